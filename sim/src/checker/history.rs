//! `History`: what clients asked and what they were told, as input for the checker.

use std::fmt;

use dunlin_protocol::Stamp;

use super::change::Change;

/// A value of the workload, stored as decimal text. Every write uses a number of its own, so far
/// from all others that increments never reach them. Only keys with a [`Call::Change`] have numbers
/// that occur again.
pub(crate) type Value = i64;

/// What the level of an operation promises.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Promise {
    /// Less than a majority. A read returns something that was written, and nothing else is
    /// promised.
    Weak,
    /// Quorum or more, on the plain path as long as the key is plain.
    Quorum,
    /// Linearizable.
    Serial,
}

/// The condition of a write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Expect {
    /// The key has this version.
    Version(Stamp),
    /// The key has no value.
    Absent,
    /// The key has a value.
    Present,
    /// The key has this value.
    Value(Value),
    /// The key has no value, or one below this.
    Below(Value),
    /// The key has no value, or one above this.
    Above(Value),
    /// The key has no value, or one whose text sorts before that of this.
    Before(Value),
    /// The key has no value, or one whose text sorts after that of this.
    After(Value),
}

/// What a client asks of a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Call {
    /// Reads the value.
    Read,
    /// Stores a value.
    Put(Value),
    /// Deletes the value.
    Delete,
    /// Stores or deletes the value if a condition holds.
    Cas {
        /// The condition.
        expect: Expect,
        /// The value to store. `None` deletes.
        new: Option<Value>,
    },
    /// Adds to the value. A missing value counts as 0.
    Increment(Value),
    /// Changes the value if several conditions or limits allow it.
    Change(Change),
    /// An outcome query (docs/protocol.md 1.8). The key keeps its value, but may get another
    /// version.
    ///
    /// What the query found out belongs to the event that it asked about. If that write was
    /// applied, it ends with [`Reply::Written`] without a version. If not, it ends with
    /// [`Ending::Failed`].
    Outcome,
}

impl Call {
    /// Returns whether the call may change the key.
    pub(crate) fn is_write(self) -> bool {
        self != Self::Read
    }

    /// Returns whether the call needs the serial path, whatever its level.
    pub(crate) fn is_conditional(self) -> bool {
        matches!(
            self,
            Self::Cas { .. } | Self::Increment(_) | Self::Change(_) | Self::Outcome
        )
    }
}

/// What a client was told. A zero version means that the client was not told any.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Reply {
    /// The answer to a read.
    Read {
        /// The value. `None` if the key has none.
        value: Option<Value>,
        /// Version of the key.
        version: Stamp,
    },
    /// A write was applied, or an outcome query was answered.
    Written {
        /// The new version.
        version: Stamp,
        /// The sum after an increment, if the client was told.
        number: Option<Value>,
    },
    /// The condition of a write did not hold.
    ConditionFailed {
        /// Current version of the key.
        version: Stamp,
    },
}

impl Reply {
    /// Returns the version that the client was told. Zero if none.
    pub(crate) fn version(&self) -> Stamp {
        match self {
            Self::Read { version, .. }
            | Self::Written { version, .. }
            | Self::ConditionFailed { version } => *version,
        }
    }
}

/// How a call ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Ending {
    /// The client got this reply.
    Done(Reply),
    /// The call had no effect, and never will.
    Failed,
    /// The call may take effect at any time after its invocation, or never.
    Unknown,
}

/// When a value expires, by the observer's clock. It is a span of time, because the clocks of the
/// nodes differ.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Expiry {
    /// Reads that end before this see the value.
    pub(crate) earliest: u64,
    /// Reads that begin after this do not see it.
    pub(crate) latest: u64,
}

impl Expiry {
    /// The value never expires.
    pub(crate) const NEVER: Self = Self {
        earliest: u64::MAX,
        latest: u64::MAX,
    };
    /// The value may expire at any time.
    pub(crate) const UNKNOWN: Self = Self {
        earliest: 0,
        latest: u64::MAX,
    };
}

/// One operation of one client. All attempts under one operation id are one event.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Event {
    /// Number of the client. A client has one operation at a time.
    pub(crate) client: u32,
    /// Number of the key.
    pub(crate) key: u32,
    /// What the level of the operation promises.
    pub(crate) promise: Promise,
    /// What the client asked for.
    pub(crate) call: Call,
    /// Id of the operation. The version of a plain write is its id. So if such a write is
    /// acknowledged with its id as version, it never left the plain path.
    pub(crate) op_id: Stamp,
    /// When the value that the call stores expires.
    pub(crate) expiry: Expiry,
    /// Start of the call, by the observer's clock.
    pub(crate) invoked_at: u64,
    /// When and how the call ended. `None` if it had not ended when the history was closed.
    pub(crate) returned: Option<(u64, Ending)>,
    /// Rises whenever the key is collected, which makes it plain again. See
    /// [`number_lives`](super::lives::number_lives).
    pub(crate) life: u32,
}

impl Event {
    /// Returns the reply and its time.
    pub(crate) fn reply(&self) -> Option<(u64, Reply)> {
        match self.returned {
            Some((at, Ending::Done(reply))) => Some((at, reply)),
            _ => None,
        }
    }

    /// Returns the version and the value that the event connects: those of a read, or those of a
    /// write.
    pub(crate) fn naming(&self) -> Option<(Stamp, Option<Value>)> {
        let (_, reply) = self.reply()?;
        let value = match (self.call, reply) {
            (_, Reply::Read { value, .. }) => value,
            (Call::Put(value), Reply::Written { .. }) => Some(value),
            (Call::Delete, Reply::Written { .. }) => None,
            (Call::Cas { new, .. }, Reply::Written { .. }) => new,
            (Call::Change(change), Reply::Written { number, .. }) => change.edit.told(number)?,
            (
                Call::Increment(_),
                Reply::Written {
                    number: Some(number),
                    ..
                },
            ) => Some(number),
            _ => return None,
        };
        Some((reply.version(), value)).filter(|(version, _)| !version.is_zero())
    }

    /// Returns whether the call certainly had no effect.
    pub(crate) fn is_failed(&self) -> bool {
        matches!(self.returned, Some((_, Ending::Failed)))
    }

    /// Returns whether this is a write that may stay on the plain path.
    pub(crate) fn is_plain_write(&self) -> bool {
        self.promise != Promise::Serial && matches!(self.call, Call::Put(_) | Call::Delete)
    }

    /// Returns whether the operation makes the key serial at a quorum before it is answered.
    pub(crate) fn turns_serial(&self) -> bool {
        self.call.is_conditional() || self.call.is_write() && self.promise == Promise::Serial
    }

    /// Returns whether plain writes to a quorum alone have acknowledged this write.
    pub(crate) fn is_acknowledged_plainly(&self) -> bool {
        let plainly = |(_, reply): (u64, Reply)| matches!(reply, Reply::Written { version, .. } if version == self.op_id);
        self.is_plain_write()
            && self.promise == Promise::Quorum
            && self.reply().is_some_and(plainly)
    }
}

/// The events of a run, in order of invocation.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct History {
    events: Vec<Event>,
}

impl History {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Adds an event.
    ///
    /// # Panics
    /// If a plain write has no operation id, or if the event is older than the last one. Both are
    /// bugs of the simulator.
    pub(crate) fn push(&mut self, event: Event) {
        assert!(
            !event.is_plain_write() || !event.op_id.is_zero(),
            "a plain write carries its operation id"
        );
        assert!(
            self.events
                .last()
                .is_none_or(|e| e.invoked_at <= event.invoked_at),
            "events come in order of invocation"
        );
        self.events.push(event);
    }

    /// Returns all events, in order of invocation.
    #[cfg(test)]
    pub(crate) fn events(&self) -> &[Event] {
        &self.events
    }

    /// Returns the keys that occur, in ascending order.
    pub(crate) fn keys(&self) -> Vec<u32> {
        let mut keys: Vec<u32> = self.events.iter().map(|e| e.key).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    /// Returns the events of one key, in order of invocation.
    pub(crate) fn of_key(&self, key: u32) -> Vec<Event> {
        self.events
            .iter()
            .filter(|e| e.key == key)
            .copied()
            .collect()
    }
}

impl FromIterator<Event> for History {
    fn from_iter<I: IntoIterator<Item = Event>>(events: I) -> Self {
        let mut history = Self::new();
        for event in events {
            history.push(event);
        }
        history
    }
}

impl fmt::Display for Expect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => write!(f, "version {version:?}"),
            Self::Absent => f.write_str("absent"),
            Self::Present => f.write_str("present"),
            Self::Value(value) => write!(f, "value {value}"),
            Self::Below(bound) => write!(f, "below {bound}"),
            Self::Above(bound) => write!(f, "above {bound}"),
            Self::Before(bound) => write!(f, "before the text {bound}"),
            Self::After(bound) => write!(f, "after the text {bound}"),
        }
    }
}

fn or_none(value: Option<Value>) -> String {
    value.map_or_else(|| "none".to_owned(), |v| v.to_string())
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let promise = match self.promise {
            Promise::Weak => "weak",
            Promise::Quorum => "quorum",
            Promise::Serial => "serial",
        };
        write!(f, "{promise} ")?;
        match self.call {
            Call::Read => f.write_str("read")?,
            Call::Put(value) => write!(f, "put {value}")?,
            Call::Delete => f.write_str("delete")?,
            Call::Increment(by) => write!(f, "increment by {by}")?,
            Call::Outcome => f.write_str("outcome query")?,
            Call::Change(change) => write!(f, "{change}")?,
            Call::Cas { expect, new } => write!(f, "cas {} if {expect}", or_none(new))?,
        }
        if self.is_plain_write() {
            write!(f, " id {:?}", self.op_id)?;
        }
        if self.expiry != Expiry::NEVER {
            write!(
                f,
                " until {} to {}",
                self.expiry.earliest, self.expiry.latest
            )?;
        }
        match self.returned {
            None => f.write_str(" => still under way"),
            Some((_, Ending::Unknown)) => f.write_str(" => unknown"),
            Some((_, Ending::Failed)) => f.write_str(" => failed"),
            Some((_, Ending::Done(Reply::Read { value, version }))) => {
                write!(f, " => {} at {version:?}", or_none(value))
            }
            Some((
                _,
                Ending::Done(Reply::Written {
                    version,
                    number: None,
                }),
            )) => write!(f, " => done at {version:?}"),
            Some((
                _,
                Ending::Done(Reply::Written {
                    version,
                    number: Some(number),
                }),
            )) => {
                write!(f, " => {number} at {version:?}")
            }
            Some((_, Ending::Done(Reply::ConditionFailed { version }))) => {
                write!(f, " => condition failed at {version:?}")
            }
        }
    }
}
