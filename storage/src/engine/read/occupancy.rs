//! [`Occupancy`]: lets a caller track which partitions of which keyspaces hold anything, without
//! asking for each of them.

use dunlin_protocol::{KeyspaceId, PartitionId, Size};

use crate::engine::Engine;
use crate::index::digest::Digest;
use crate::key::Prefix;

/// What a partition holds of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Occupancy {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The partition.
    pub partition: PartitionId,
    /// The digest root, or `None` if nothing is left, not even a promise.
    pub root: Option<Digest>,
    /// [`Engine::root_as_of`] undoes nothing for this second or a later one.
    pub latest_second: u64,
    /// The number of tombstones and stubs.
    pub tombstones: u64,
    /// The number of values under users' keys, and the length of all but bookkeeping.
    pub size: Size,
    /// The number of values under internal keys, without bookkeeping.
    pub internal: u64,
    /// The number of values with bookkeeping.
    pub bookkeeping: u64,
}

impl Engine {
    /// Returns the partitions and keyspaces that hold anything, in no order. Does no I/O.
    pub fn occupied(&self) -> Vec<(PartitionId, KeyspaceId)> {
        let mut all = Vec::new();
        self.memtable
            .each_digests(|digests| all.extend(digests.iter().map(|(it, _)| pair(it))));
        all
    }

    /// Makes the next [`take_occupancy`](Self::take_occupancy) report all that the engine holds.
    pub fn track_occupancy(&self) {
        self.memtable.each_digests(|digests| digests.track());
    }

    /// Returns what has changed since the last call, in no order. It serves one caller only, and
    /// returns nothing before [`track_occupancy`](Self::track_occupancy). Does no I/O.
    pub fn take_occupancy(&self) -> Vec<Occupancy> {
        let mut changed = Vec::new();
        self.memtable.each_digests(|digests| {
            digests.take_changed(|prefix, summary, latest_second| {
                let (partition, keyspace) = pair(prefix);
                changed.push(Occupancy {
                    keyspace,
                    partition,
                    root: (!summary.is_empty()).then_some(summary.root),
                    latest_second,
                    tombstones: summary.records.saturating_sub(summary.values),
                    size: summary.size(),
                    internal: summary.internal.saturating_sub(summary.bookkeeping),
                    bookkeeping: summary.bookkeeping,
                });
            });
        });
        changed
    }
}

fn pair([p0, p1, keyspace @ ..]: Prefix) -> (PartitionId, KeyspaceId) {
    (
        PartitionId(u16::from_be_bytes([p0, p1])),
        KeyspaceId(u32::from_be_bytes(keyspace)),
    )
}
