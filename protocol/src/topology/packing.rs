//! The compressed form of a large topology, from version 5 (docs/protocol.md 2.4).
//!
//! It is a MessagePack map. `extension` has only the version, and `packed` is a DEFLATE stream of
//! five byte strings: the plain topology without its placements, and four columns of LEB128
//! numbers. The columns go partition by partition, because all rules follow the same ring.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{Assignment, Holder, MAX_REPLICAS, Replicas, Topology};
use crate::id::{Epoch, NodeId};
use crate::version::Version;

/// Maximum number of partitions in all assignments together.
pub const MAX_PLACEMENTS: usize = 1 << 19;
/// Maximum size of a topology that is not compressed.
pub const MAX_UNPACKED_BYTES: usize = 64 << 20;
/// How every packed topology begins, and no plain one.
const START: &[u8] = b"\x82\xa6packed";

#[derive(Serialize, Deserialize)]
struct Envelope {
    packed: ByteBuf,
    extension: Label,
}

#[derive(Serialize, Deserialize)]
struct Label {
    version: Version,
}

/// The placements of a packed topology.
#[derive(Debug, Default)]
pub struct Columns<T = Vec<u8>> {
    /// Old's length, then New's length plus one, or 0. For each holder of New, 0 if it is not
    /// the same in Old, or else one more than its distance from the expected place there.
    shapes: T,
    /// The other holders, by an [`Index`] for each partition. The flag marks a follower.
    nodes: T,
    /// Epochs, by an [`Index`] for each assignment.
    numbers: T,
    since: T,
}

/// Numbers values as they first appear. A column has twice the number plus a flag, and then the
/// value itself if it is new.
#[derive(Default)]
struct Index {
    numbers: BTreeMap<u64, u64>,
    values: Vec<u64>,
}

impl Index {
    fn push(&mut self, column: &mut Vec<u8>, value: u64, flag: bool) {
        let next = self.numbers.len() as u64;
        let number = *self.numbers.entry(value).or_insert(next);
        push(column, 2 * number + u64::from(flag));
        if number == next {
            push(column, value);
        }
    }

    fn pull(&mut self, column: &mut &[u8]) -> Option<(u64, bool)> {
        let code = pull(column)?;
        let number = usize::try_from(code / 2).ok()?;
        if number == self.values.len() {
            self.values.push(pull(column)?);
        }
        Some((*self.values.get(number)?, code % 2 == 1))
    }
}

fn push(column: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        column.push(number as u8 | 0x80);
        number >>= 7;
    }
    column.push(number as u8);
}

fn pull(column: &mut &[u8]) -> Option<u64> {
    let len = column.iter().take(10).position(|it| *it < 0x80)? + 1;
    let bytes = column.split_off(..len)?.iter().rev();
    Some(bytes.fold(0, |sum, it| sum << 7 | u64::from(it & 0x7f)))
}

/// Packs a topology. `encode` writes the plain form. Returns `None` if [`unpack`] would refuse it.
pub fn pack(
    topology: &Topology,
    version: Version,
    encode: impl FnOnce(&Topology) -> Bytes,
) -> Option<Bytes> {
    let count = topology.partitioning.count() as usize;
    let mut columns = Columns::<Vec<u8>>::default();
    let mut epochs = Vec::from_iter(topology.assignments.iter().map(|_| Index::default()));
    for partition in 0..count {
        let mut nodes = Index::default();
        for (assignment, epochs) in topology.assignments.iter().zip(&mut epochs) {
            columns.add(assignment.partitions.get(partition)?, &mut nodes, epochs);
        }
    }
    let bare = |it: &Assignment| Assignment {
        factor: it.factor,
        partitions: Vec::new(),
        replication: it.replication.clone(),
    };
    let rest = encode(&Topology {
        members: topology.members.clone(),
        newcomers: topology.newcomers.clone(),
        keepers: topology.keepers.clone(),
        keyspaces: topology.keyspaces.clone(),
        assignments: topology.assignments.iter().map(bare).collect(),
        ..*topology
    });
    let Columns {
        shapes,
        numbers,
        nodes,
        since,
    } = columns;
    let parts = [rest.into(), shapes, numbers, nodes, since].map(ByteBuf::from);
    let parts = rmp_serde::to_vec(&parts).ok()?;
    if parts.len() > MAX_UNPACKED_BYTES || count * topology.assignments.len() > MAX_PLACEMENTS {
        return None;
    }
    let envelope = Envelope {
        packed: miniz_oxide::deflate::compress_to_vec(&parts, 6).into(),
        extension: Label { version },
    };
    Some(rmp_serde::to_vec_named(&envelope).ok()?.into())
}

fn malformed() -> rmp_serde::decode::Error {
    rmp_serde::decode::Error::Syntax("the packed placements are damaged".to_owned())
}

/// Returns a plain topology without placements, and these. Returns `None` if it is not packed.
pub fn unpack(bytes: &[u8]) -> Result<Option<(Vec<u8>, Columns)>, rmp_serde::decode::Error> {
    if !bytes.starts_with(START) {
        return Ok(None);
    }
    let Envelope { packed, .. } = rmp_serde::from_slice(bytes)?;
    let parts = miniz_oxide::inflate::decompress_to_vec_with_limit(&packed, MAX_UNPACKED_BYTES);
    let parts: [ByteBuf; 5] = rmp_serde::from_slice(&parts.map_err(|_| malformed())?)?;
    let [rest, shapes, numbers, nodes, since] = parts.map(ByteBuf::into_vec);
    let columns = Columns {
        shapes,
        numbers,
        nodes,
        since,
    };
    Ok(Some((rest, columns)))
}

impl Columns {
    /// Gives the unpacked topology its placements. Validate it afterwards.
    pub fn fill(&self, topology: &mut Topology) -> Result<(), rmp_serde::decode::Error> {
        let count = topology.partitioning.count() as usize;
        if count * topology.assignments.len() > MAX_PLACEMENTS {
            return Err(malformed());
        }
        let mut left = Columns {
            shapes: &*self.shapes,
            numbers: &*self.numbers,
            nodes: &*self.nodes,
            since: &*self.since,
        };
        let mut epochs = Vec::from_iter(topology.assignments.iter().map(|_| Index::default()));
        for _ in 0..count {
            let mut nodes = Index::default();
            for (assignment, epochs) in topology.assignments.iter_mut().zip(&mut epochs) {
                let replicas = left.next(&mut nodes, epochs).ok_or_else(malformed)?;
                assignment.partitions.push(replicas);
            }
        }
        Ok(())
    }

    fn add(&mut self, replicas: &Replicas, nodes: &mut Index, epochs: &mut Index) {
        let Replicas { number, old, new } = replicas;
        push(&mut self.shapes, old.len() as u64);
        push(
            &mut self.shapes,
            new.as_ref().map_or(0, |it| it.len() as u64 + 1),
        );
        let (mut listed, mut expected) = (old.clone(), 0);
        for holder in new.iter().flatten() {
            let distance = (0..old.len()).find(|it| old[(expected + it) % old.len()] == *holder);
            push(&mut self.shapes, distance.map_or(0, |it| it as u64 + 1));
            listed.extend(distance.is_none().then_some(*holder));
            expected += distance.unwrap_or(0) + 1;
        }
        for holder in listed {
            nodes.push(&mut self.nodes, holder.node.0, holder.is_follower);
            epochs.push(&mut self.since, holder.since.0, false);
        }
        epochs.push(&mut self.numbers, number.0, false);
    }
}

impl Columns<&[u8]> {
    fn next(&mut self, nodes: &mut Index, epochs: &mut Index) -> Option<Replicas> {
        // Old may be padded with silenced members (H2).
        let mut small = || pull(&mut self.shapes).filter(|it| *it <= 2 * MAX_REPLICAS as u64);
        let mut listed = || {
            let (node, is_follower) = nodes.pull(&mut self.nodes)?;
            let since = Epoch(epochs.pull(&mut self.since)?.0);
            Some(Holder {
                node: NodeId(node),
                since,
                is_follower,
            })
        };
        let (old_len, new_len) = (small()? as usize, small()?.checked_sub(1));
        let mut old = Vec::with_capacity(old_len);
        for _ in 0..old_len {
            old.push(listed()?);
        }
        let (mut new, mut expected) = (Vec::new(), 0);
        for _ in 0..new_len.unwrap_or(0) {
            let distance = (small()? as usize).checked_sub(1);
            new.push(match distance {
                Some(it) => old[(expected + it).checked_rem(old_len)?],
                None => listed()?,
            });
            expected += distance.unwrap_or(0) + 1;
        }
        let (number, new) = (
            Epoch(epochs.pull(&mut self.numbers)?.0),
            new_len.map(|_| new),
        );
        Some(Replicas { number, old, new })
    }
}
