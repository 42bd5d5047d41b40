//! `Operation`: what a client asks for on one key, and `Outcome`: how it ended.
//!
//! A write has `condition`s and a `mutation`. A `receipt` says what the cluster did.

pub(crate) mod condition;
pub(crate) mod mutation;
pub(crate) mod receipt;

use serde::{Deserialize, Serialize};

use crate::consistency::Consistency;
use crate::consistency::level::Level;
use crate::id::{Epoch, KeyspaceId};
use crate::key::Key;
use crate::operation::condition::Condition;
use crate::operation::mutation::Mutation;
use crate::operation::receipt::Receipt;
use crate::record::Content;
use crate::status::Status;
use crate::time::{Millis, OpId, Stamp};
use crate::topology::{DefaultLevels, Keyspace};

/// What an operation does.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Action {
    /// Read the key.
    Read {
        /// Whether to return the value, or only its version and expiry.
        value: bool,
    },
    /// Write the key. A write with conditions is always serial, and so is one that changes the
    /// value that is there.
    Write {
        /// The conditions, which must all hold.
        conditions: Vec<Condition>,
        /// What the write does.
        mutation: Mutation,
    },
    /// Find out whether the operation with this id was applied. If it was not, it never will be
    /// (docs/protocol.md 1.8).
    Outcome,
}

impl Action {
    /// Whether the action always needs a proposer, whatever its level.
    pub fn is_conditional(&self) -> bool {
        match self {
            Self::Read { .. } => false,
            Self::Outcome => true,
            Self::Write {
                conditions,
                mutation,
            } => !conditions.is_empty() || matches!(mutation, Mutation::Edit { .. }),
        }
    }

    /// Returns the level of the action in a keyspace, if its request names none.
    pub fn default_level(&self, keyspace: &Keyspace) -> Level {
        match self {
            _ if self.is_conditional() => Level::Serial,
            Self::Write { .. } => keyspace.write_level,
            _ => keyspace.read_level,
        }
    }

    /// Returns the region-aware default that overrides [`default_level`](Self::default_level).
    pub fn regional_default(&self, levels: DefaultLevels) -> Option<Consistency> {
        let level = if self.is_write() {
            levels.write
        } else {
            levels.read
        };
        level.filter(|_| !self.is_conditional())
    }

    /// The conditions that make a write a *probe*, which only asks whether its id has applied the
    /// same write. They never hold, and a fingerprint omits them (docs/protocol.md 2.1).
    #[doc(hidden)]
    pub const PROBE: [Condition; 2] = [const { Condition::Version(Stamp::ZERO) }; 2];

    /// Whether the action is a [probe](Self::PROBE), to which no size limit or quota applies.
    #[doc(hidden)]
    pub fn is_probe(&self) -> bool {
        matches!(self, Self::Write { conditions, .. } if conditions.ends_with(&Self::PROBE))
    }

    /// Whether the action may change the key.
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. })
    }
}

/// An operation on one key, as a client sends it to a coordinator.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Operation {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: Key,
    /// The consistency level, or `None` for the default of the keyspace.
    pub level: Option<Level>,
    /// The operation id, or zero to let the coordinator generate one.
    pub op_id: OpId,
    /// Whether an earlier attempt may take effect, which makes some answers more careful (P4, P5).
    pub tried: bool,
    /// How long the client waits for this attempt, in milliseconds.
    pub timeout_millis: u32,
    /// The highest stamp that the client has seen. The operation is ordered after it.
    pub seen: Stamp,
    /// The epoch by which the client chose the node. 0 if it knows no topology.
    pub epoch: Epoch,
    /// What the operation does.
    pub action: Action,
    /// Whether the application chose the id. It may have used the id before, even for another
    /// value, and only a proposer can find out. So such a write is always serial.
    #[serde(default)]
    pub is_foreign: bool,
    /// Whether a failed condition brings the value that made it fail.
    #[serde(default)]
    pub wants_current: bool,
    /// Whether the outcome has a receipt. As the last field it takes no bytes if it is `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wants_receipt: bool,
}

impl Operation {
    /// The level of the operation in its keyspace. Without one of its own, a conditional operation
    /// is serial, and others have the default of the keyspace.
    pub fn level_in(&self, keyspace: &Keyspace) -> Level {
        self.level.unwrap_or(self.action.default_level(keyspace))
    }

    /// The number of bytes of the key and of all values in the operation.
    pub fn byte_len(&self) -> usize {
        let carried = match &self.action {
            Action::Read { .. } | Action::Outcome => 0,
            Action::Write {
                conditions,
                mutation,
            } => {
                let named = conditions.iter().map(Condition::byte_len);
                named.sum::<usize>() + mutation.byte_len()
            }
        };
        self.key.as_bytes().len() + carried
    }
}

/// What version 2 adds to an [`Operation`]. An operation with terms that wants a receipt gets a
/// [`RegionalReceipt`](crate::RegionalReceipt).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Terms {
    /// The consistency, which takes the place of the operation's level.
    pub consistency: Option<Consistency>,
    /// The version of the key that the session knows, or zero. Any replica that has it, or a
    /// higher one, may answer a read at the level `session`.
    pub version: Stamp,
    /// When all that the session knows of the key was acknowledged, at the latest. Any replica
    /// whose `fresh` is past this may answer. It is none if the session knows nothing.
    pub acknowledged_by: Millis,
}

impl Terms {
    /// Creates the terms of an operation that belongs to no session.
    pub fn of(consistency: Option<Consistency>) -> Self {
        Self {
            consistency,
            ..Self::default()
        }
    }
}

/// How an operation ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The status.
    pub status: Status,
    /// Details for a person. Empty if the status says enough.
    pub message: String,
    /// The version that was read or written or, after a failed condition, the current one. Zero if
    /// there is none.
    pub version: Stamp,
    /// When the value expires.
    pub expires_at: Millis,
    /// The value that was read, with its attributes. After a failed condition, the current value,
    /// if the operation asked for it.
    pub content: Option<Content>,
    /// The sum after an increment, or the length after an append. A retry may no longer know it.
    pub number: Option<i64>,
    /// How many replicas were needed, confirmed and alive.
    pub counts: Counts,
    /// The highest ballot or stamp that this attempt used or saw. The client sends it as `seen`
    /// with its next operation.
    pub seen: Stamp,
    /// What the cluster did, if the operation asked for it. As the last field it takes no bytes
    /// otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<Receipt>,
}

/// How many replicas were needed, confirmed, and were thought alive.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// The number that the level needs.
    pub need: u8,
    /// The number that confirmed in time.
    pub got: u8,
    /// The number that were thought alive.
    pub alive: u8,
}

impl Outcome {
    /// Returns a refusal that tells the client to retry, and to allow more time. Every release
    /// understands it as replicas that are alive, but slow.
    #[doc(hidden)]
    pub fn late(why: impl Into<String>) -> Self {
        let mut late = Self::because(Status::Unavailable, why);
        (late.counts.need, late.counts.alive) = (1, 1);
        late
    }

    /// Creates the refusal of a tried write whose value exceeds a limit that may have been lowered
    /// since an earlier attempt. Clients before 0.1.2 would take `VALUE_TOO_LARGE` as final, so the
    /// status travels in `number`.
    #[doc(hidden)]
    pub fn too_large_now(message: String) -> Self {
        Self {
            number: Some(u16::from(Status::ValueTooLarge).into()),
            ..Self::because(Status::Timeout, message)
        }
    }

    /// Returns whether [`too_large_now`](Self::too_large_now) created this.
    #[doc(hidden)]
    pub fn is_too_large_now(&self) -> bool {
        self.status == Status::Timeout
            && self.number == Some(u16::from(Status::ValueTooLarge).into())
    }

    /// Returns whether a plain write has met a higher stamp, and may have lost to a write that
    /// ended before it began (docs/protocol.md 1.4).
    pub fn is_superseded(&self) -> bool {
        self.message.starts_with(crate::status::phrase::SUPERSEDED)
    }

    /// Creates an outcome with only a status.
    pub fn of(status: Status) -> Self {
        Self {
            status,
            message: String::new(),
            version: Stamp::ZERO,
            expires_at: Millis::NONE,
            content: None,
            number: None,
            counts: Counts::default(),
            seen: Stamp::ZERO,
            receipt: None,
        }
    }

    /// Creates an outcome with a status and a message.
    pub fn because(status: Status, message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            ..Self::of(status)
        }
    }
}
