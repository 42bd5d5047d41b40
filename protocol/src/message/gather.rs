//! Messages of sorted scans and counts, which ask each node once for all its partitions
//! (docs/protocol.md 2.12). They came with version 2.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{Epoch, KeyspaceId, PartitionId};
use crate::key::Key;
use crate::message::client::ScanCursor;
use crate::message::peer::PageEntry;
use crate::time::{Millis, Stamp};

/// The order of a sorted scan. Keys are compared by their bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Direction {
    /// The lowest key first.
    Ascending,
    /// The highest key first.
    Descending,
}

impl Direction {
    /// Returns [`Ordering::Less`] if `a` comes before `b`.
    pub fn compare(self, a: &Key, b: &Key) -> Ordering {
        match self {
            Self::Ascending => a.cmp(b),
            Self::Descending => b.cmp(a),
        }
    }

    /// What the cursors of this order have in place of a partition. No cluster with fewer than
    /// 65,536 partitions has it, so a scan can refuse the cursor of another order.
    pub fn mark(self) -> PartitionId {
        match self {
            Self::Ascending => PartitionId(u16::MAX),
            Self::Descending => PartitionId(u16::MAX - 1),
        }
    }

    /// Returns the cursor after a key, or the initial cursor.
    pub fn cursor(self, after: Option<Key>) -> ScanCursor {
        ScanCursor {
            partition: self.mark(),
            after,
        }
    }
}

/// The number of live keys from a count's cursor up to the next one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Counted {
    /// The number.
    pub keys: u64,
    /// Where the count continues, or `None` if it is complete.
    pub next: Option<ScanCursor>,
    /// As in [`ScanPage`](super::ScanPage).
    pub seen: Stamp,
}

/// A request to a node about a range of keys in any set of its partitions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Gather {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The coordinator's epoch.
    pub epoch: Epoch,
    /// The highest number that the placements of these partitions have in this epoch.
    pub number: Epoch,
    /// The time after which the node refuses the request, by its own clock.
    pub deadline: Millis,
    /// The encoded [set of partitions](crate::PartitionSet).
    pub partitions: Bytes,
    /// The prefix that all keys must have.
    pub prefix: Bytes,
    /// The lowest key, or empty for no limit.
    pub start: Bytes,
    /// The key before which the range ends, or empty for no limit.
    pub end: Bytes,
    /// What to show of the range.
    pub task: GatherTask,
}

/// What a [`Gather`] asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GatherTask {
    /// The first keys of all partitions together.
    Keys {
        /// Their order.
        direction: Direction,
        /// The key after which they begin, in this order.
        after: Option<Key>,
        /// The encoded set of the partitions whose values are wanted.
        with_values: Bytes,
        /// Maximum number of entries.
        limit: u32,
        /// Maximum number of bytes, approximately.
        limit_bytes: u32,
        /// Whether only the attributes of values are wanted. Needs version 3.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        attributes_only: bool,
    },
    /// A tally of each partition, from the lowest one on.
    Tallies {
        /// The time that decides which values have expired.
        wall: Millis,
    },
    /// The first keys in the order of partition and key. Needs version 5.
    Partitions {
        /// The encoded set of the partitions whose values are wanted.
        with_values: Bytes,
        /// Maximum number of entries.
        limit: u32,
        /// Maximum number of bytes, approximately.
        limit_bytes: u32,
    },
}

/// A node's answer to a [`Gather`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Gathered {
    /// The encoded set of the partitions that may have lost data. The node does not answer for
    /// them, and whatever it shows of them does not count.
    pub suspect: Bytes,
    /// What it holds in the others.
    pub share: Share,
}

/// What one node contributes to a sorted page or a count.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Share {
    /// The answer to [`GatherTask::Keys`] or [`GatherTask::Partitions`].
    Keys {
        /// The entries in the order that was asked for, tombstones included.
        entries: Vec<PageEntry>,
        /// The last key that they cover, or `None` if they cover the rest of the range. In the
        /// order of partitions, it is the key of the last entry.
        upto: Option<Key>,
    },
    /// The answer to [`GatherTask::Tallies`].
    Tallies {
        /// The tallies in the order of their partitions. One that holds nothing has none.
        tallies: Vec<Tally>,
        /// The last partition that they cover, or `None` if they cover all.
        upto: Option<PartitionId>,
    },
}

/// What a replica holds of a range in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tally {
    /// The partition.
    pub partition: PartitionId,
    /// The number of live keys, or `None` if they have to be judged one by one: a key is undecided,
    /// or there are too many for one request.
    pub live: Option<u32>,
    /// A cryptographic hash of all keys, their stamps and ballots, and whether they are live.
    #[serde(with = "serde_bytes")]
    pub hash: [u8; 16],
}

impl Gathered {
    /// The number of bytes that it takes in memory.
    pub fn byte_len(&self) -> usize {
        let of = |entry: &PageEntry| {
            size_of::<PageEntry>() + entry.key.as_bytes().len() + entry.view.byte_len()
        };
        match &self.share {
            Share::Keys { entries, .. } => entries.iter().map(of).sum(),
            Share::Tallies { tallies, .. } => size_of_val(&**tallies),
        }
    }
}
