//! The keys and partitions for which a node gets the most operations.

use std::ops::AddAssign;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{KeyspaceId, PartitionId};

/// A request for what is hottest among the operations that a node coordinates.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AskHot {
    /// The keyspaces, or `None` for all that the client may read.
    pub keyspaces: Option<Vec<KeyspaceId>>,
    /// Maximum number of keys, and of partitions. It is cut to [`MAX_LIMIT`](Self::MAX_LIMIT).
    pub limit: u32,
}

impl AskHot {
    /// Maximum number of keys, and of partitions, in a reply.
    pub const MAX_LIMIT: u32 = 200;
}

/// What a node has answered recently. All lists have the most operations first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HotReport {
    /// The time that the counts cover, up to the reply.
    pub window_millis: u32,
    /// The exact counts of each keyspace that had operations.
    pub keyspaces: Vec<(KeyspaceId, Usage)>,
    /// Estimates for the hottest partitions.
    pub partitions: Vec<((KeyspaceId, PartitionId), Usage)>,
    /// Estimates for the hottest keys.
    pub keys: Vec<(KeyName, Usage)>,
}

/// Names a key in a bounded number of bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct KeyName {
    /// The first 8 bytes of the whole key's BLAKE3 hash, little-endian.
    pub hash: u64,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The partition.
    pub partition: PartitionId,
    /// The length of the whole key in bytes.
    pub len: u32,
    /// Its first [`MAX_PREFIX`](Self::MAX_PREFIX) bytes, without a part of a character.
    pub prefix: Bytes,
}

impl KeyName {
    /// Maximum number of bytes that are kept of a key.
    pub const MAX_PREFIX: usize = 256;
}

/// Counts of answered operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Number of reads.
    pub reads: u64,
    /// Number of all other operations.
    pub writes: u64,
    /// How many of both got `OVERLOADED` or `TOO_MANY_REQUESTS`.
    pub refused: u64,
    /// Size of their keys and values, in both directions.
    pub bytes: u64,
    /// The sum of the times that the node took to answer them.
    pub micros: u64,
    /// The longest of these times.
    pub max_micros: u64,
}

impl Usage {
    /// Number of operations.
    pub fn requests(&self) -> u64 {
        self.reads.saturating_add(self.writes)
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.reads = self.reads.saturating_add(other.reads);
        self.writes = self.writes.saturating_add(other.writes);
        self.refused = self.refused.saturating_add(other.refused);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.micros = self.micros.saturating_add(other.micros);
        self.max_micros = self.max_micros.max(other.max_micros);
    }
}
