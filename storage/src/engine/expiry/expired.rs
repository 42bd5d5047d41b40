//! `Expired`: a key whose value has expired.

use dunlin_protocol::register::Register;
use dunlin_protocol::{KeyspaceId, PartitionId};

use crate::key::KeyRef;
use crate::place::Place;

/// A key whose value has expired, as [`Engine::expired`](crate::Engine::expired) has found it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Expired {
    /// The partition.
    pub partition: PartitionId,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: Vec<u8>,
    /// What the key held.
    pub register: Register<Place>,
    /// Where it was found, for [`Engine::revisit`](crate::Engine::revisit).
    pub group: ExpiryGroup,
}

/// Entries that are searched together: a block of a table, or a run of the memtable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub struct ExpiryGroup {
    pub(super) is_table: bool,
    /// The id of the table, or the number of the memtable's shard.
    pub(super) owner: u64,
    pub(super) number: u32,
}

impl Expired {
    /// The key, and where it belongs.
    pub fn at(&self) -> KeyRef<'_> {
        KeyRef {
            partition: self.partition,
            keyspace: self.keyspace,
            key: &self.key,
        }
    }
}
