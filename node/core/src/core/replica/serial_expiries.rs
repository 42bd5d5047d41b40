//! [`SerialExpiries`]: the expired serial values that wait for their Paxos round.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::message::Unit;
use dunlin_protocol::{Key, KeyspaceId, PartitionId};
use dunlin_storage::ExpiryGroup;

/// Maximum size of the queued keys.
pub(super) const MAX_BYTES: usize = 1 << 20;
/// Maximum number of skipped groups. The engine finds the others again within a minute.
const MAX_SKIPPED: usize = 1 << 18;
/// Number of skipped groups that one step searches again.
const REVISITS: usize = 128;

/// An expired serial value.
#[derive(Debug)]
pub(crate) struct ExpiredValue {
    pub(crate) unit: Unit,
    pub(crate) key: Key,
    pub(crate) len: u32,
}

/// A bounded queue of keys. Of the keys that do not fit, it remembers only where they were found,
/// so that the search for plain values need not wait.
#[derive(Default)]
pub(crate) struct SerialExpiries {
    /// Sorted by key, which spreads the rounds over partitions and their replicas.
    queue: BTreeMap<(Key, KeyspaceId), (PartitionId, u32)>,
    bytes: usize,
    skipped: BTreeSet<ExpiryGroup>,
    /// Counts the proposals with a TTL that this replica accepts. The settler resets it.
    pub(crate) accepted: u64,
}

impl SerialExpiries {
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn push(&mut self, value: ExpiredValue, group: ExpiryGroup) {
        let ExpiredValue { unit, key, len } = value;
        let (bytes, key) = (queued_bytes(&key), (key, unit.keyspace));
        if self.bytes + bytes > MAX_BYTES {
            if self.skipped.len() < MAX_SKIPPED {
                self.skipped.insert(group);
            }
        } else if self.queue.insert(key, (unit.partition, len)).is_none() {
            self.bytes += bytes;
        }
    }

    /// Takes the next value. Unless a round replaces it, it is queued again within a minute.
    pub(crate) fn pop(&mut self) -> Option<ExpiredValue> {
        let ((key, keyspace), (partition, len)) = self.queue.pop_first()?;
        self.bytes -= queued_bytes(&key);
        let unit = Unit {
            keyspace,
            partition,
        };
        Some(ExpiredValue { unit, key, len })
    }

    pub(super) fn has_skipped(&self) -> bool {
        !self.skipped.is_empty()
    }

    /// Takes skipped groups to search again, if the queue has capacity.
    pub(super) fn take_skipped(&mut self) -> Vec<ExpiryGroup> {
        if self.bytes > MAX_BYTES / 2 {
            return Vec::new();
        }
        let groups = std::iter::from_fn(|| self.skipped.pop_first());
        groups.take(REVISITS).collect()
    }
}

fn queued_bytes(key: &Key) -> usize {
    key.as_bytes().len() + 64
}
