//! Messages that move records in bulk (docs/protocol.md 1.9). They need [`Version::BLOCKS`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::KeyspaceId;
use crate::key::Key;
use crate::message::repair::{AskChanges, Changes, Unit};
use crate::record::Record;
use crate::time::Ballot;
#[cfg(doc)]
use crate::version::Version;

/// Asks for a page of a unit's records, packed into blocks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AskBlocks {
    /// Which records.
    pub changes: AskChanges,
    /// The size in bytes at which the page is full.
    pub limit_bytes: u32,
    /// More keyspaces to list from their first keys, while the page is not full. Fewer than
    /// [`AskChanges::MAX_TOGETHER`].
    pub following: Vec<KeyspaceId>,
}

impl AskBlocks {
    /// Creates a request.
    pub fn new(changes: AskChanges, limit_bytes: u32) -> Self {
        Self {
            changes,
            limit_bytes,
            following: Vec::new(),
        }
    }

    /// Returns the request for each keyspace, in order.
    pub fn all(&self) -> impl Iterator<Item = AskChanges> {
        let following = self.following.iter().map(|&keyspace| AskChanges {
            unit: Unit {
                keyspace,
                ..self.changes.unit
            },
            after: None,
            ..self.changes
        });
        std::iter::once(self.changes.clone()).chain(following)
    }
}

/// A page of records in key order. Pending proposals are left out.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Blocks {
    /// The records, except large values and manifests.
    pub blocks: Vec<Block>,
    /// The number of records in the blocks.
    pub records: u32,
    /// The heads of the other records, and where the next page begins.
    pub rest: Changes,
}

impl Blocks {
    /// The size of the page in bytes.
    pub fn byte_len(&self) -> usize {
        let blocks = self.blocks.iter().map(|block| block.bytes.len());
        blocks.sum::<usize>() + self.rest.byte_len()
    }
}

/// Records that a replica stores in one step. They stay encoded inside a message, so that reader
/// threads [pack](Self::pack) and [unpack](Self::unpack) them, and not the node's thread.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Block {
    /// A list of [`BlockEntry`] in the compact encoding.
    pub bytes: Bytes,
    /// The BLAKE3 hash of the bytes.
    #[serde(with = "serde_bytes")]
    pub checksum: [u8; 32],
}

impl Block {
    /// Maximum number of entries.
    pub const MAX_ENTRIES: usize = 256;
}

/// One key of a [`Block`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct BlockEntry {
    /// The key.
    pub key: Key,
    /// The record.
    pub record: Record,
    /// The ballot at which the record was chosen, or zero if it is plain.
    pub ballot: Ballot,
    /// The highest ballot that the sender has promised, or zero.
    pub promised: Ballot,
}

impl BlockEntry {
    /// Creates an entry.
    pub fn new(key: Key, record: Record, ballot: Ballot, promised: Ballot) -> Self {
        Self {
            key,
            record,
            ballot,
            promised,
        }
    }
}

/// A replica's report to its own node on [`Blocks`] that it has stored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Ingested {
    /// The number of records that the replica lacked.
    pub stored: u32,
    /// The size of their keys and values in bytes.
    pub stored_bytes: u64,
    /// The number of records that it already had, or that were superseded.
    pub known: u32,
    /// The size of their keys and values in bytes.
    pub known_bytes: u64,
    /// The number of records that are newer than the job which stores them.
    pub recent: u32,
    /// The heads of the records that need a call of their own, and where the next page begins.
    pub rest: Changes,
}
