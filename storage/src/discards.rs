//! `Discards`: the data that their owner gave up, while files may still have something of them.
//!
//! Discarded data are not erased. Flushes, compactions and replay leave them out, and maintenance
//! rewrites the tables that have some of them. So an entry of this list lasts until no file can
//! bring the data back.

use std::collections::BTreeMap;

use dunlin_protocol::{KeyspaceId, PartitionId};

use crate::error::Affected;
use crate::key::{KeyRef, PREFIX_LEN, Prefix, split_key};

/// The last moment at which discarded data may have been written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Until {
    /// Tables with lower ids may have them.
    pub(crate) table: u64,
    /// The log may have them before this position.
    pub(crate) position: u64,
}

/// What was discarded, as long as files may have something of it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Discards {
    /// Partitions and keyspaces whose entries are void, wherever they are.
    pub(crate) pairs: BTreeMap<Prefix, Until>,
    /// Partitions that were given up as a whole. Damage of what they held until then loses nothing.
    pub(crate) partitions: BTreeMap<PartitionId, Until>,
    /// How often something was discarded.
    pub(crate) count: u64,
    /// The value of `count` when the live bytes of segments were last counted anew. Until they are,
    /// discarded records count as live.
    pub(crate) counted: u64,
}

impl Discards {
    /// Whether files may still have something that was discarded.
    pub(crate) fn is_pending(&self) -> bool {
        !self.pairs.is_empty() || !self.partitions.is_empty()
    }

    /// Whether the live bytes of segments may be wrong.
    pub(crate) fn is_miscounted(&self) -> bool {
        self.counted < self.count
    }

    /// Whether an encoded key belongs to discarded data.
    #[inline]
    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        !self.pairs.is_empty()
            && key
                .first_chunk()
                .is_some_and(|prefix: &Prefix| self.pairs.contains_key(prefix))
    }

    /// Like [`has_key`](Self::has_key), for a key that is not encoded.
    pub(crate) fn has(&self, key: KeyRef<'_>) -> bool {
        !self.pairs.is_empty() && self.pairs.contains_key(&key.prefix())
    }

    /// What the loss of a change of this partition and keyspace affects.
    pub(crate) fn affected(&self, partition: PartitionId, keyspace: KeyspaceId) -> Affected {
        let key = KeyRef {
            partition,
            keyspace,
            key: b"",
        };
        if self.has(key) {
            Affected::Nothing
        } else {
            Affected::Partition(partition)
        }
    }

    /// Whether a table with this id, and with keys in this range, may have something that was
    /// discarded.
    pub(crate) fn may_be_in(&self, table: u64, smallest: &[u8], largest: &[u8]) -> bool {
        let (Some(first), Some(last)) = (split_key(smallest), split_key(largest)) else {
            return false;
        };
        let mut pairs = self.pairs.range(first.prefix()..=last.prefix());
        let mut partitions = self.partitions.range(first.partition..=last.partition);
        pairs.any(|(_, until)| table < until.table)
            || partitions.any(|(_, until)| table < until.table)
    }

    /// Whether all keys in this range are discarded.
    pub(crate) fn has_all(&self, smallest: &[u8], largest: &[u8]) -> bool {
        smallest.get(..PREFIX_LEN) == largest.get(..PREFIX_LEN) && self.has_key(smallest)
    }

    /// Whether a table with this id has nothing of a partition that counts.
    pub(crate) fn is_void_in_table(&self, partition: PartitionId, table: u64) -> bool {
        let until = self.partitions.get(&partition);
        until.is_some_and(|until| table < until.table)
    }

    /// Whether the log has nothing of a partition at this position that counts.
    pub(crate) fn is_void_in_log(&self, partition: PartitionId, position: u64) -> bool {
        let until = self.partitions.get(&partition);
        until.is_some_and(|until| position < until.position)
    }

    /// Adds partitions and keyspaces, and partitions that are given up as a whole.
    pub(crate) fn add(&mut self, pairs: &[Prefix], partitions: &[PartitionId], until: Until) {
        for pair in pairs {
            self.pairs.entry(*pair).or_insert(until);
        }
        self.partitions
            .extend(partitions.iter().map(|partition| (*partition, until)));
        self.count += 1;
    }

    /// Notes that tables were written, with ids below `next_table`, by a job that left out only
    /// what `known` has.
    ///
    /// Partitions stay as they are. A table that was begun after their discarding may have new data
    /// of theirs, and damage of it counts.
    pub(crate) fn outlast(&mut self, known: &Self, next_table: u64) {
        for (pair, until) in &mut self.pairs {
            // Comparing the moments would let concurrent jobs postpone each other's forever.
            if !known.pairs.contains_key(pair) {
                until.table = next_table;
            }
        }
    }

    /// Notes that the log ends at this position, after an opening.
    pub(crate) fn end_log(&mut self, end: u64) {
        let all = self.pairs.values_mut().chain(self.partitions.values_mut());
        all.for_each(|until| until.position = until.position.min(end));
    }

    /// Whether the log, or digests in this file, may have something that was discarded. `position`
    /// is where replay begins.
    pub(crate) fn may_be_in_log(&self, position: u64, digests: Option<u64>) -> bool {
        let mut all = self.pairs.values().chain(self.partitions.values());
        all.any(|until| position < until.position || digests.is_some_and(|id| id < until.table))
    }

    /// The partitions and keyspaces, decoded.
    pub(crate) fn named(&self) -> impl Iterator<Item = (PartitionId, KeyspaceId)> {
        let pairs = self.pairs.keys().filter_map(|pair| split_key(pair));
        pairs.map(|key| (key.partition, key.keyspace))
    }
}
