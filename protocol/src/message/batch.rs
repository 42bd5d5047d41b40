//! Batches: the first attempt of many plain operations in one message (docs/protocol.md 2.2).

use bytes::Bytes;

use crate::consistency::Consistency;
use crate::consistency::level::Level;
use crate::id::{Epoch, KeyspaceId, PartitionId};
use crate::key::Key;
use crate::operation::mutation::{Mutation, after};
use crate::operation::{Action, Operation};
use crate::record::{Attributes, Content, Record, RecordHead};
use crate::time::{Ballot, Millis, OpId, Stamp};

/// A value with its attributes.
pub type BatchValue = (Bytes, Attributes);

/// Reads or plain writes of one keyspace, as a client sends them to a coordinator.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Batch {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// As in [`Operation`].
    pub level: Option<Level>,
    /// As in [`Terms`](crate::Terms).
    pub consistency: Option<Consistency>,
    /// The id of the first write, from which [the other ids](Self::op_id_of) follow. Zero for
    /// reads.
    pub op_id: OpId,
    /// As in [`Operation`].
    pub timeout_millis: u32,
    /// As in [`Operation`].
    pub seen: Stamp,
    /// As in [`Operation`].
    pub epoch: Epoch,
    /// The keys. Either all are read, or all are written.
    pub items: Vec<(Key, BatchAction)>,
    /// Whether the batch is part of bulk work that the client paces.
    pub is_background: bool,
    /// The id of each write, if remote clients have chosen them, and may have sent the writes
    /// before. `op_id` then only tells when the batch left. Needs version 5.
    pub write_ids: Vec<OpId>,
}

/// What a batch does with a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum BatchAction {
    /// Read the value.
    Get {
        /// As in [`Terms`](crate::Terms).
        version: Stamp,
        /// As in [`Terms`](crate::Terms).
        acknowledged_by: Millis,
    },
    /// Store a value or a tombstone.
    Write {
        /// The value, or `None` to delete the key.
        value: Option<BatchValue>,
        /// The value's time to live, or 0 if it never expires.
        ttl_millis: u64,
    },
}

/// How a key of a batch ended.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum BatchResult {
    /// The key was read.
    Read {
        /// The version, or zero if the key was never written.
        version: Stamp,
        /// When the value expires.
        expires_at: Millis,
        /// The value, if there is one.
        value: Option<BatchValue>,
    },
    /// The key was written. Its version is the operation id.
    Written,
    /// The key needs a single operation. This attempt has no effect.
    Skipped,
    /// The key needs a single operation under the same id, because its write may take effect.
    Tried,
    /// The write has lost to another one while the node's clock may have stood still.
    Unknown,
    /// Like `Written`, but a replica had a higher stamp. Needs a client of version 5.
    Superseded,
}

/// The reply to a [`Batch`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct BatchReply {
    /// As in [`Outcome`](crate::Outcome), for all keys.
    pub seen: Stamp,
    /// The results, in the order of the keys.
    pub results: Vec<BatchResult>,
}

/// A request to a replica about its keys of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct BatchCall {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// As in [`RegisterCall`](super::RegisterCall).
    pub deadline: Millis,
    /// The keys.
    pub keys: Vec<KeyCall>,
}

/// One key of a [`BatchCall`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyCall {
    /// The key's partition.
    pub partition: PartitionId,
    /// As in [`RegisterCall`](super::RegisterCall).
    pub number: Epoch,
    /// The key.
    pub key: Key,
    /// What the replica should do.
    pub request: KeyRequest,
}

/// What a replica is asked to do with a key of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum KeyRequest {
    /// Show the record without its value.
    Head,
    /// Show the record with its value.
    Value,
    /// Store a plain record.
    Write {
        /// Its stamp.
        op_id: OpId,
        /// As in [`BatchAction::Write`].
        value: Option<BatchValue>,
        /// As in [`BatchAction::Write`].
        ttl_millis: u64,
    },
}

/// The part of a decided record that replicas must agree on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyHead {
    /// As in [`RecordHead`].
    pub stamp: Stamp,
    /// As in [`RecordHead`].
    pub version: Stamp,
    /// The record's ballot, or zero if it is plain or absent.
    pub ballot: Ballot,
    /// As in [`RecordHead`].
    pub expires_at: Millis,
    /// As in [`RecordHead`].
    pub tombstone: bool,
}

/// A replica's answer to a [`KeyRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum KeyReply {
    /// The record, with its value if that was asked for.
    Held(KeyHead, Option<BatchValue>),
    /// The write is stored.
    Written,
    /// The write is confirmed, because a later plain record is stored.
    Superseded,
    /// The key is serial, undecided or too large for a batch. Nothing was stored.
    Declined,
    /// The replica does not vote on this key. Nothing was stored.
    Refused,
    /// The replica does not vote on this key, but may have stored the write.
    InDoubt,
}

/// The reply to a [`BatchCall`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyReplies {
    /// The answers, in the order of the keys.
    pub keys: Vec<KeyReply>,
}

impl Batch {
    /// Maximum number of keys. It bounds how long a batch keeps other requests waiting.
    pub const MAX_KEYS: usize = 128;

    /// Maximum size in bytes of a key with its value and attributes.
    pub const MAX_ITEM_BYTES: usize = 8 << 10;

    /// Creates a batch whose keys share all other fields with the operation of the first key.
    pub fn new(
        first: &Operation,
        consistency: Option<Consistency>,
        items: Vec<(Key, BatchAction)>,
    ) -> Self {
        Self {
            keyspace: first.keyspace,
            level: first.level,
            consistency,
            op_id: first.op_id,
            timeout_millis: first.timeout_millis,
            seen: first.seen,
            epoch: first.epoch,
            items,
            is_background: false,
            write_ids: Vec::new(),
        }
    }

    /// Returns the id of the write with this index, given the id of the first write.
    pub fn op_id_of(first: OpId, index: usize) -> OpId {
        Stamp::from_hlc(first.hlc().saturating_add(index as u64), first.origin())
    }

    /// Returns the stamp of the write with this index.
    pub fn stamp_at(&self, index: usize) -> OpId {
        let chosen = self.write_ids.get(index).copied();
        chosen.unwrap_or_else(|| Self::op_id_of(self.op_id, index))
    }

    /// Whether any key is written.
    pub fn is_write(&self) -> bool {
        self.items.iter().any(|(_, action)| action.is_write())
    }

    /// Returns the single operation that the key with this index stands for, without its write id.
    pub fn operation(&self, index: usize) -> Option<Operation> {
        let (key, action) = self.items.get(index)?;
        Some(Operation {
            keyspace: self.keyspace,
            key: key.clone(),
            level: self.level,
            op_id: if action.is_write() {
                Self::op_id_of(self.op_id, index)
            } else {
                OpId::ZERO
            },
            tried: false,
            timeout_millis: self.timeout_millis,
            seen: self.seen,
            epoch: self.epoch,
            action: action.to_action(),
            is_foreign: false,
            wants_current: false,
            wants_receipt: false,
        })
    }

    /// Size of all keys and values.
    pub fn byte_len(&self) -> usize {
        self.items
            .iter()
            .map(|(key, action)| key.as_bytes().len() + action.byte_len())
            .sum()
    }
}

impl BatchAction {
    /// A read that belongs to no session.
    pub const GET: Self = Self::Get {
        version: Stamp::ZERO,
        acknowledged_by: Millis::NONE,
    };

    /// Whether the action may change the key.
    #[inline]
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. })
    }

    /// Size of the value and its attributes.
    #[inline]
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Get { .. } => 0,
            Self::Write { value, .. } => len_of(value),
        }
    }

    /// Returns the action of the equivalent single operation.
    pub fn to_action(&self) -> Action {
        let mutation = match self.clone() {
            Self::Get { .. } => return Action::Read { value: true },
            Self::Write { value: None, .. } => Mutation::Delete,
            Self::Write {
                value: Some((value, attributes)),
                ttl_millis,
            } => Mutation::Put {
                value,
                attributes,
                ttl_millis,
            },
        };
        Action::Write {
            conditions: Vec::new(),
            mutation,
        }
    }
}

impl BatchResult {
    /// Size of the value and its attributes.
    #[inline]
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Read { value, .. } => len_of(value),
            _ => 0,
        }
    }
}

impl BatchReply {
    /// Size of all values.
    pub fn byte_len(&self) -> usize {
        self.results.iter().map(BatchResult::byte_len).sum()
    }
}

impl BatchCall {
    /// Creates a call.
    pub fn new(keyspace: KeyspaceId, deadline: Millis, keys: Vec<KeyCall>) -> Self {
        Self {
            keyspace,
            deadline,
            keys,
        }
    }

    /// Whether any key is written.
    pub fn is_write(&self) -> bool {
        self.keys
            .iter()
            .any(|it| matches!(it.request, KeyRequest::Write { .. }))
    }

    /// Returns the highest placement number of the keys.
    pub fn number(&self) -> Epoch {
        self.keys
            .iter()
            .map(|it| it.number)
            .max()
            .unwrap_or_default()
    }

    /// The number of bytes that the keys take in memory.
    pub fn byte_len(&self) -> usize {
        let of = |call: &KeyCall| match &call.request {
            KeyRequest::Write { value, .. } => call.key.as_bytes().len() + len_of(value),
            KeyRequest::Head | KeyRequest::Value => call.key.as_bytes().len(),
        };
        size_of_val(&*self.keys) + self.keys.iter().map(of).sum::<usize>()
    }
}

impl KeyCall {
    /// Creates a call.
    #[inline]
    pub fn new(partition: PartitionId, number: Epoch, key: Key, request: KeyRequest) -> Self {
        Self {
            partition,
            number,
            key,
            request,
        }
    }
}

impl KeyRequest {
    /// Returns the record of a write.
    #[inline]
    pub fn record(&self) -> Option<Record> {
        let Self::Write {
            op_id,
            value,
            ttl_millis,
        } = self
        else {
            return None;
        };
        Some(match value.clone() {
            Some((value, attributes)) => Record::plain(
                *op_id,
                Content::Value(value, attributes),
                after(*op_id, *ttl_millis),
            ),
            None => Record::plain(*op_id, Content::Tombstone, Millis::NONE),
        })
    }
}

impl KeyHead {
    /// Describes a record with this ballot.
    #[inline]
    pub fn new(head: &RecordHead, ballot: Ballot) -> Self {
        let RecordHead {
            stamp,
            version,
            expires_at,
            tombstone,
            ..
        } = *head;
        Self {
            stamp,
            version,
            ballot,
            expires_at,
            tombstone,
        }
    }

    /// As [`RecordHead::is_expired`].
    #[inline]
    pub fn is_expired(&self, now: Millis) -> bool {
        let Self {
            expires_at,
            tombstone,
            ..
        } = *self;
        RecordHead {
            expires_at,
            tombstone,
            ..RecordHead::ABSENT
        }
        .is_expired(now)
    }
}

impl KeyReplies {
    /// The number of bytes that the answers take in memory.
    pub fn byte_len(&self) -> usize {
        let of = |reply: &KeyReply| match reply {
            KeyReply::Held(_, value) => len_of(value),
            _ => 0,
        };
        size_of_val(&*self.keys) + self.keys.iter().map(of).sum::<usize>()
    }
}

impl From<Vec<KeyReply>> for KeyReplies {
    fn from(keys: Vec<KeyReply>) -> Self {
        Self { keys }
    }
}

/// Counts the memory of each attribute too, since attributes may be empty.
#[inline]
fn len_of(value: &Option<BatchValue>) -> usize {
    value.as_ref().map_or(0, |(value, attributes)| {
        value.len() + attributes.byte_len() + size_of_val(&*attributes.0)
    })
}
