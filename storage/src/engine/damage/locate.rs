//! Finding the records that damage of a segment affects, and remembering damaged chunks.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_protocol::{Canary, KeyspaceId, PartitionId};

use crate::disk::Wait;
use crate::engine::Engine;
use crate::error::{Affected, Damage, DamageKind, ReadError};
use crate::index::indexed::Indexed;
use crate::key::{KeyRef, encode_key, split_key};
use crate::log::segment::Segment;
use crate::place::{Place, SegmentId};
use crate::sync::atomic::Ordering;
use crate::table::{PassedOver, TableId};

/// Maximum number of damaged chunks that are remembered. The scrubber finds the others again.
const MAX_CHUNKS: usize = 65_536;

/// The records in a segment that the index refers to, and perhaps some superseded ones.
pub(crate) struct References {
    /// Encoded keys and places, by offset.
    pub(crate) records: BTreeMap<u64, (Vec<u8>, Place)>,
    /// `false` if a damaged part of the index may refer to more.
    pub(crate) is_complete: bool,
}

impl Engine {
    /// Names all partitions and keyspaces that the owner keeps but does not serve. Their damaged
    /// records make nothing suspect when the scrubber, a collection or a check finds them. This
    /// replaces the previous list, and is not durable.
    pub fn set_aside(&self, pairs: &[(PartitionId, KeyspaceId)]) {
        *self.rot.aside() = pairs.iter().copied().collect();
    }

    /// Whether damage of a key's record makes no partition suspect.
    pub(super) fn is_expendable(&self, key: KeyRef<'_>) -> bool {
        key.keyspace.is_chunks() || self.rot.aside().contains(&(key.partition, key.keyspace))
    }

    /// The chunks of large values whose last read has found damage. They stay stored.
    pub fn damaged_chunks(&self) -> Vec<(PartitionId, KeyspaceId, Vec<u8>)> {
        let chunks = self.rot.chunks();
        let keys = chunks.iter().filter_map(|key| split_key(key));
        keys.map(|it| (it.partition, it.keyspace, it.key.to_vec()))
            .collect()
    }

    /// Whether there are [damaged chunks](Self::damaged_chunks). Cheap.
    pub fn has_damaged_chunks(&self) -> bool {
        !self.rot.chunks().is_empty()
    }

    /// Whether a key is one of the [damaged chunks](Self::damaged_chunks).
    pub fn is_damaged_chunk(&self, key: KeyRef<'_>) -> bool {
        if Canary::ChunksStayRotten.is_planted() {
            return false;
        }
        key.keyspace.is_chunks() && self.rot.chunks().contains(&encode_key(key))
    }

    /// Adds a key to the [damaged chunks](Self::damaged_chunks), if it names a chunk.
    pub fn note_damaged_chunk(&self, key: KeyRef<'_>) {
        let mut chunks = self.rot.chunks();
        if key.keyspace.is_chunks() && chunks.len() < MAX_CHUNKS {
            chunks.insert(encode_key(key));
        }
    }

    /// Notes that a chunk is intact, replaced or gone.
    pub fn clear_damaged_chunk(&self, key: KeyRef<'_>) {
        if key.keyspace.is_chunks() && self.rot.chunks().remove(&encode_key(key)) {
            self.rot.note_repair();
        }
    }

    pub(in crate::engine) fn segment_named(&self, file: &str) -> Option<Arc<Segment>> {
        self.segments
            .get(SegmentId::of_file(file.split_once('/')?.1)?)
    }

    /// Has a damaged segment collected, so that the file goes once nothing needs the damaged part.
    pub(in crate::engine) fn note_rotten(&self, segment: &Segment) {
        if !segment.is_rotten.swap(true, Ordering::Relaxed) {
            let is_covered = segment.base + segment.capacity <= self.backlog.covered();
            self.rot.note_segment(!segment.is_cold && !is_covered);
        }
    }

    /// Schedules the rewrite of a damaged table.
    pub(super) fn condemn(&self, table: TableId) {
        self.rot.condemned().insert(table);
        self.backlog.is_due.store(true, Ordering::Relaxed);
    }

    /// Returns the damage of the live records in a damaged segment. Reads the whole index.
    pub(in crate::engine) fn find_losses(
        &self,
        segment: &Segment,
    ) -> Result<Vec<Damage>, ReadError> {
        self.note_rotten(segment);
        let mut damaged = Vec::new();
        if segment.live() > 0 {
            for (key, place) in self.references(segment.id)?.records.values() {
                let Some(key) = split_key(key) else { continue };
                match self.refers(key, place) {
                    Ok(true) => damaged.extend(self.damage_at(key, place)?),
                    Ok(false) => {}
                    // A damaged table must not hide the losses of other partitions.
                    Err(error @ ReadError::Damaged(_)) => self.note_read_error(&error),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(damaged)
    }

    /// Reads a record, and returns its damage if the key still needs it. Makes nothing suspect.
    pub(in crate::engine) fn damage_at(
        &self,
        key: KeyRef<'_>,
        place: &Place,
    ) -> Result<Option<Damage>, ReadError> {
        let mut damage = match self.load_frame(None, key, place, Wait::Allowed) {
            Ok(_) => return Ok(None),
            Err(ReadError::Damaged(damage)) => damage,
            Err(ReadError::Gone { segment }) => Damage {
                affected: key.affected(),
                ..crate::disk::blob::damage(&segment.file_name(), DamageKind::MissingFile, 1, 0)
            },
            Err(error) => return Err(error),
        };
        if self.is_expendable(key) {
            damage.affected = Affected::Nothing;
        }
        Ok(self.refers(key, place)?.then_some(damage))
    }

    /// Searches the whole index for the records in a segment.
    pub(in crate::engine) fn references(&self, id: SegmentId) -> Result<References, ReadError> {
        let (mut records, mut is_complete) = (BTreeMap::new(), true);
        let discards = self.view().discards.clone();
        let mut add = |key: &[u8], body: &[u8]| match Indexed::decode(body) {
            _ if discards.has_key(key) => {}
            Ok(indexed) => {
                for (held, _) in indexed
                    .held()
                    .filter(|(it, _)| it.place.segment() == Some(id))
                {
                    records.insert(held.place.offset, (key.to_vec(), held.place));
                }
            }
            Err(_) => is_complete = false,
        };
        // The memtable comes first, because a freeze moves its entries into the view.
        for number in 0..self.options.shards {
            let shard = self.memtable.lock_shard(number);
            shard.entries().for_each(|(_, key, body)| add(key, body));
        }
        let passed = PassedOver::default();
        let mut merging = self.view().sources(&[], Some(&passed), Wait::Allowed)?;
        while let Some(key) = merging.key() {
            add(key, merging.body());
            merging.advance()?;
        }
        is_complete &= passed.damaged().is_empty();
        Ok(References {
            records,
            is_complete,
        })
    }
}
