//! Messages of the change feed, on which watches and backups stand (docs/protocol.md 2.11). They
//! came with version 2, and witnesses with version 3.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{Epoch, KeyspaceId, NodeId};
use crate::message::client::{EntryView, ScanCursor};
use crate::message::repair::Cut;
use crate::time::Millis;

/// What a reader has of some partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Since {
    /// Nothing. It wants all live keys.
    Start,
    /// It wants only what changes from now on.
    Now,
    /// All that the node held at this cut, in the partitions that it had in this epoch.
    Cut(Epoch, Cut),
    /// Any keys, from a listing that began at this time and went beyond its token. It wants all,
    /// also deleted ones. From version 5.
    Unknown(Millis),
}

/// Asks a node what has changed in its own replicas.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AskFeed {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// Encoded [sets of partitions](crate::PartitionSet), each with what the reader has of it.
    pub sets: Vec<(Bytes, Since)>,
    /// The prefix that all keys must have.
    pub prefix: Bytes,
    /// Whether the prefix is the whole key.
    pub is_exact: bool,
    /// The key after which one of the partitions begins.
    pub resume: Option<ScanCursor>,
    /// Whether to leave out the values.
    pub keys_only: bool,
    /// The size in bytes at which a page is full.
    pub limit_bytes: u32,
    /// How many milliseconds the node may wait for a change.
    pub wait_millis: u32,
    /// Maximum age in milliseconds of each partition's watermark `fresh`.
    pub fresh_millis: Option<u64>,
    /// Whether keys that a transaction has claimed come without content. From version 4.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub marks_claims: bool,
}

impl AskFeed {
    /// Maximum number of sets.
    pub const MAX_SETS: usize = 64;
}

/// A node's answer to an [`AskFeed`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FeedReply {
    /// Changes.
    Page(FeedPage),
    /// The node lists nothing, because of the partitions in these encoded sets.
    Declined {
        /// It does not answer for them.
        refused: Bytes,
        /// Their watermark is too old.
        stale: Bytes,
        /// It cannot tell all that has changed in them since the reader's cut.
        reset: Bytes,
    },
    /// Changes, for a reader that keeps witnesses.
    Witnessed {
        /// The changes.
        page: FeedPage,
        /// Covers this page and all earlier ones of the node.
        witness: Witness,
        /// The topology's [losses](crate::Extension::losses), or `None` if the cluster's version
        /// records none.
        losses: Option<BTreeMap<NodeId, Epoch>>,
    },
    /// The reader's witness or cut is not part of the node's history: the node has lost the end of
    /// its log, or runs on an older copy of its data.
    Undone,
}

/// A point in a node's history that covers all that a reader got from the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Witness {
    /// The id of the node's [life](crate::message::Life).
    pub life: u64,
    /// The end of its log after the page was read.
    pub position: u64,
}

/// The present state of keys that have changed, in the order of partition and key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FeedPage {
    /// The keys. The content of a deleted one is a tombstone.
    pub entries: Vec<EntryView>,
    /// Where the next page begins, or `None` if this is the last one.
    pub next: Option<ScanCursor>,
    /// The epoch of the cuts.
    pub epoch: Epoch,
    /// A cut of the node from before it read the page. And for other replicas of the partitions a
    /// cut of theirs that it had whole by then.
    pub cuts: Vec<(NodeId, Cut)>,
    /// At its cut, the node held every write that was acknowledged at a quorum more than this many
    /// milliseconds before the reply.
    pub fresh_millis: Option<u64>,
}
