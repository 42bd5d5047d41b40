//! `ScanRange`: which keys a scan visits.

use dunlin_protocol::{Key, KeyspaceId, PartitionId};

/// The keys that a scan visits, in the order of partition and key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScanRange<'a> {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The first partition.
    pub first: PartitionId,
    /// The last partition, inclusive.
    pub last: PartitionId,
    /// In the first partition, only keys after this one: the last key that an earlier scan visited.
    pub after: Option<&'a [u8]>,
    /// Only keys that begin with this.
    pub prefix: &'a [u8],
    /// Only keys at or above this.
    pub start: &'a [u8],
    /// Only keys below this. No bound if it is empty.
    pub end: &'a [u8],
    /// Whether to pass over the keys that [the prefix hides](Key::is_hidden), without reading them.
    pub hides_internal: bool,
}

/// Returns the lowest key above all internal ones.
pub(super) fn past_internal() -> Vec<u8> {
    let mut key = Key::INTERNAL.to_vec();
    *key.last_mut().expect("it is not empty") += 1;
    key
}

impl ScanRange<'_> {
    /// All keys of a keyspace in these partitions.
    pub fn all(keyspace: KeyspaceId, first: PartitionId, last: PartitionId) -> Self {
        Self {
            keyspace,
            first,
            last,
            after: None,
            prefix: b"",
            start: b"",
            end: b"",
            hides_internal: false,
        }
    }

    /// Returns where the range begins in a partition, and whether that key belongs to it.
    pub(super) fn start_in(&self, partition: PartitionId) -> (&[u8], bool) {
        let first = self.start.max(self.prefix);
        match self.after {
            Some(after) if partition == self.first && after >= first => (after, false),
            _ => (first, true),
        }
    }

    /// Whether the range contains a key at or above its start.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix) && (self.end.is_empty() || key < self.end)
    }
}
