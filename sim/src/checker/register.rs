//! A model of one key for the search: serial operations, quorum reads and plain writes together
//! (docs/protocol.md 1.11).

use std::cmp::Ordering;
use std::collections::BTreeMap;

use dunlin_protocol::Stamp;

use super::change::Renewal;
use super::history::{Call, Event, Expect, Expiry, Promise, Reply, Value};
use super::lives::serial_from;

use crate::search::{Interval, Model};

/// A possible state of the key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct State {
    pub(crate) value: Option<Value>,
    pub(crate) expiry: Expiry,
    pub(crate) version: Version,
    /// The highest stamp of a plain write so far.
    pub(crate) newest_plain: Stamp,
}

/// What is known about the version of the value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Version {
    /// A client was told this version.
    Is(Stamp),
    /// No client was told the version yet. It lies at or above that of the value before (P6).
    From(Stamp),
}

impl Version {
    fn stamp(self) -> Stamp {
        match self {
            Self::Is(stamp) | Self::From(stamp) => stamp,
        }
    }

    fn may_be(self, told: Stamp) -> bool {
        match self {
            Self::Is(stamp) => told == stamp,
            Self::From(stamp) => told >= stamp,
        }
    }
}

impl State {
    /// Returns a state of which only the value is known.
    pub(crate) fn of(value: Option<Value>, expiry: Expiry) -> Self {
        Self {
            value,
            expiry,
            version: Version::From(Stamp::ZERO),
            newest_plain: Stamp::ZERO,
        }
    }

    /// Returns the state after a decision that the value has expired.
    fn expired(&self) -> Self {
        Self {
            value: None,
            expiry: Expiry::NEVER,
            version: Version::From(self.version.stamp()),
            ..*self
        }
    }
}

/// How plain writes are ordered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PlainOrder {
    /// By their stamps. A write that arrives late with a lower stamp has no effect.
    Stamps,
    /// Like everything else. Their stamps rise with their invocations, so the whole history is
    /// linearizable (C3).
    RealTime,
}

/// An event as the model sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    call: Call,
    op_id: Stamp,
    reply: Option<Reply>,
    kind: Kind,
    /// When the value that the operation stores expires.
    expiry: Expiry,
    invoked_at: u64,
    returned_at: u64,
    /// Whether the operation decides that a value has expired if it finds it so. A read of a plain
    /// key does not: it goes by its own time, and another read may still see the value.
    decides: bool,
}

impl Operation {
    /// Returns whether the answer depends on the value of the key.
    fn depends_on_value(&self) -> bool {
        matches!(
            self.call,
            Call::Read | Call::Cas { .. } | Call::Increment(_) | Call::Change(_)
        )
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// An operation on the serial path, or a read.
    Serial,
    /// A write that was acknowledged as plain, and invoked before the key was known to be serial at
    /// a quorum.
    Plain,
    /// A plain write that may have ended on either path.
    Either,
}

/// A key as a sequential object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Register {
    pub(crate) plain_order: PlainOrder,
    /// Whether no write is plain, so that versions only rise (P6).
    pub(crate) is_serial: bool,
    /// Whether there are only increments by more than 0, so that the value only rises.
    pub(crate) rises: bool,
}

impl Register {
    /// Returns the model of a key with these events.
    pub(crate) fn of(events: &[Event]) -> Self {
        let rises = |event: &Event| match event.call {
            Call::Increment(by) => by > 0,
            call => !call.is_write() || call == Call::Outcome,
        };
        Self {
            plain_order: plain_order(events),
            is_serial: !events.iter().any(Event::is_plain_write),
            rises: events.iter().all(rises) && events.iter().any(|e| e.call.is_write()),
        }
    }
}

impl Model for Register {
    type State = State;
    type Operation = Operation;

    fn is_read_only(&self, operation: &Operation) -> bool {
        matches!(operation.call, Call::Read | Call::Outcome)
            || matches!(operation.reply, Some(Reply::ConditionFailed { .. }))
    }

    fn is_too_late(&self, state: &State, operation: &Operation) -> bool {
        let told = operation.reply.map_or(Stamp::ZERO, |reply| reply.version());
        if self.is_serial && !told.is_zero() && told < state.version.stamp() {
            return true;
        }
        let before = match (operation.call, operation.reply) {
            (Call::Read, Some(Reply::Read { value, .. })) => Some(value.unwrap_or(0)),
            (Call::Increment(by), Some(Reply::Written { number, .. })) => {
                number.map(|sum| sum - by)
            }
            _ => None,
        };
        self.rises && before.is_some_and(|before| state.value.unwrap_or(0) > before)
    }

    /// Plain writes have no twins, because their ids order them.
    fn are_twins(&self, one: &Operation, other: &Operation) -> bool {
        let of = |operation: &Operation| (operation.kind, operation.call, operation.expiry);
        one.kind == Kind::Serial && of(one) == of(other)
    }

    fn successor(&self, state: &State, operation: &Operation, choice: usize) -> Option<State> {
        if state.expiry == Expiry::NEVER || !operation.depends_on_value() {
            return self.follow(state, operation, choice);
        }
        // Operations that depend on the value are serial or reads. They can find the value present
        // or expired, and each case has one result.
        let sees_value = operation.invoked_at <= state.expiry.latest;
        let misses_value = operation.returned_at >= state.expiry.earliest;
        let with_value = sees_value
            .then(|| self.follow(state, operation, 0))
            .flatten();
        let without = misses_value
            .then(|| self.follow(&state.expired(), operation, 0))
            .flatten();
        // The read decides nothing, so the state does not change.
        let undecided = without.filter(|_| !operation.decides).map(|_| *state);
        [with_value, without, undecided]
            .into_iter()
            .flatten()
            .nth(choice)
    }
}

impl Register {
    /// Returns the next state if the value has not expired.
    fn follow(&self, state: &State, operation: &Operation, choice: usize) -> Option<State> {
        let Operation {
            call,
            op_id,
            reply,
            kind,
            expiry,
            ..
        } = *operation;
        let newer = op_id > state.newest_plain;
        let told = reply.map_or(Stamp::ZERO, |r| r.version());
        let as_plain = |value| State {
            value,
            expiry,
            version: Version::Is(op_id),
            newest_plain: op_id,
        };
        let as_serial = || apply(state, call, reply, expiry);
        let written = match call {
            Call::Put(value) => Some(value),
            _ => None,
        };
        match (kind, self.plain_order) {
            (Kind::Serial, _) => (choice == 0).then(as_serial).flatten(),
            (Kind::Plain, PlainOrder::Stamps) => match choice {
                0 if newer => Some(as_plain(written)),
                0 => Some(*state),
                _ => None,
            },
            (Kind::Plain, PlainOrder::RealTime) => (choice == 0).then(|| State {
                newest_plain: state.newest_plain.max(op_id),
                ..as_plain(written)
            }),
            (Kind::Either, _) => match choice {
                // A plain write that was acknowledged with a version above its id has left the
                // plain path.
                0 if newer && (told.is_zero() || told == op_id) => Some(as_plain(written)),
                0 | 1 if choice == usize::from(newer && (told.is_zero() || told == op_id)) => {
                    as_serial()
                }
                _ => None,
            },
        }
    }
}

/// Applies a call on the serial path. Returns `None` if the reply contradicts the state.
fn apply(state: &State, call: Call, reply: Option<Reply>, expiry: Expiry) -> Option<State> {
    let told = reply.map_or(Stamp::ZERO, |r| r.version());
    if let (Call::Read, Some(Reply::Read { value, .. })) = (call, reply) {
        return (value == state.value).then(|| see(state, told)).flatten();
    }
    if call == Call::Outcome {
        return Some(*state);
    }
    let holds = match call {
        Call::Cas { expect, .. } => meets(state, expect, reply),
        Call::Change(change) => {
            let mut conditions = change.conditions.into_iter().flatten();
            conditions.all(|expect| meets(state, expect, reply))
                && change.edit.of(state.value).is_some()
        }
        _ => true,
    };
    if let Some(Reply::ConditionFailed { .. }) = reply {
        return (!holds).then(|| see(state, told)).flatten();
    }
    let value = match call {
        Call::Read | Call::Outcome => return None,
        Call::Put(value) => Some(value),
        Call::Delete => None,
        Call::Cas { new, .. } => new,
        Call::Increment(by) => Some(state.value.unwrap_or(0).checked_add(by)?),
        Call::Change(change) => change.edit.of(state.value)?,
    };
    let expiry = match call {
        Call::Increment(_) => state.expiry,
        Call::Change(change) => match change.renewal {
            Renewal::Never => state.expiry,
            Renewal::IfNew if state.value.is_some() => state.expiry,
            Renewal::IfNew | Renewal::Always => expiry,
        },
        _ => expiry,
    };
    let number_now = match call {
        Call::Change(change) => change.edit.number_of(value),
        _ => value,
    };
    if let Some(Reply::Written {
        number: Some(number),
        ..
    }) = reply
        && number_now != Some(number)
    {
        return None;
    }
    // P6: every record has a higher version than all records before it.
    let version = if told.is_zero() {
        Version::From(state.version.stamp())
    } else {
        Version::Is(told)
    };
    let rises = told.is_zero() || told > state.version.stamp();
    (holds && rises).then_some(State {
        value,
        expiry,
        version,
        ..*state
    })
}

/// Returns whether a condition holds, given what the client was told.
fn meets(state: &State, expect: Expect, reply: Option<Reply>) -> bool {
    let compares = |bound: Value, expected: Ordering| {
        let text = |value: Value| value.to_string();
        state
            .value
            .is_none_or(|value| text(value).cmp(&text(bound)) == expected)
    };
    match expect {
        Expect::Before(bound) => compares(bound, Ordering::Less),
        Expect::After(bound) => compares(bound, Ordering::Greater),
        Expect::Absent => state.value.is_none(),
        Expect::Present => state.value.is_some(),
        Expect::Value(value) => state.value == Some(value),
        Expect::Below(bound) => state.value.is_none_or(|value| value < bound),
        Expect::Above(bound) => state.value.is_none_or(|value| value > bound),
        // An absent key has no version that a condition could name.
        Expect::Version(_) if state.value.is_none() => false,
        Expect::Version(expected) => match (state.version, reply) {
            (Version::From(_), Some(Reply::ConditionFailed { version })) => version == expected,
            (version, _) => version.may_be(expected),
        },
    }
}

/// Returns the state after a client was told its version. Returns `None` if that contradicts the
/// state.
fn see(state: &State, told: Stamp) -> Option<State> {
    if told.is_zero() {
        Some(*state)
    } else {
        state.version.may_be(told).then_some(State {
            version: Version::Is(told),
            ..*state
        })
    }
}

/// Converts the events of one key for the search, given what was known at `until`. Events that had
/// not returned by then have an unknown outcome.
///
/// Unknown writes that nothing can depend on are left out. They do not change whether there is a
/// legal order, and each of them would double the search.
pub(crate) fn intervals(events: &[Event], until: u64) -> Vec<Interval<Operation>> {
    let serial_from = serial_from(events);
    let named: BTreeMap<Stamp, Option<Value>> = events.iter().filter_map(Event::naming).collect();
    let begun: Vec<&Event> = events
        .iter()
        .filter(|e| e.invoked_at <= until && !e.is_failed())
        .collect();
    let mut intervals = Vec::new();
    for event in &begun {
        let reply = event
            .reply()
            .filter(|(at, _)| *at <= until && event.promise != Promise::Weak);
        if reply.is_none() {
            let written = match event.call {
                Call::Read | Call::Outcome => continue,
                Call::Put(value)
                | Call::Cas {
                    new: Some(value), ..
                } => Some(value),
                _ => None,
            };
            // A write with a time to live may explain a missing value even if nobody saw its own.
            let ends = event.expiry != Expiry::NEVER;
            if written
                .is_some_and(|value| !ends && !begun.iter().any(|e| observes(e, value, &named)))
            {
                continue;
            }
        }
        if event.invoked_at <= serial_from(event) && reads_a_loser(event, &begun) {
            continue;
        }
        let kind = match event.is_plain_write() {
            false => Kind::Serial,
            true if reply.is_some()
                && event.is_acknowledged_plainly()
                && event.invoked_at <= serial_from(event) =>
            {
                Kind::Plain
            }
            true => Kind::Either,
        };
        let returned_at = reply.map(|(at, _)| at);
        let operation = Operation {
            call: event.call,
            op_id: event.op_id,
            reply: reply.map(|(_, r)| r),
            kind,
            expiry: event.expiry,
            invoked_at: event.invoked_at,
            returned_at: returned_at.unwrap_or(u64::MAX),
            decides: event.promise == Promise::Serial
                || event.call.is_conditional()
                || event.invoked_at > serial_from(event),
        };
        intervals.push(Interval {
            operation,
            invoked_at: event.invoked_at,
            returned_at,
            is_certain: returned_at.is_some(),
        });
    }
    if intervals.iter().all(|i| i.operation.kind == Kind::Serial) {
        narrow(&mut intervals);
    }
    intervals
}

/// Returns whether a quorum read has returned a plain write that had lost when it began: a higher
/// stamp was generated before it (docs/protocol.md 1.6). Only the claims judge such a read.
fn reads_a_loser(read: &Event, events: &[&Event]) -> bool {
    let (Promise::Quorum, Some((_, Reply::Read { version, .. }))) = (read.promise, read.reply())
    else {
        return false;
    };
    let writes = || events.iter().filter(|it| it.is_plain_write());
    writes().any(|lost| {
        lost.op_id == version
            && read.invoked_at < lost.invoked_at
            && writes().any(|won| won.op_id > version && won.invoked_at < lost.invoked_at)
    })
}

/// Narrows the times in which operations can have taken effect. Versions rise on the serial path
/// (P6), so an operation took effect before all that were told a higher version than it. This
/// spares the search most wrong turns.
///
/// At equal times, the search takes the first of the intervals. So they are put in the order of
/// their versions.
fn narrow(intervals: &mut [Interval<Operation>]) {
    let told = |interval: &Interval<Operation>| {
        let version = interval.operation.reply.map(|reply| reply.version());
        version.filter(|version| !version.is_zero())
    };
    let known: Vec<(Stamp, u64, Option<u64>)> = intervals
        .iter()
        .filter_map(|i| Some((told(i)?, i.invoked_at, i.returned_at)))
        .collect();
    for interval in &mut *intervals {
        let Some(version) = told(interval) else {
            continue;
        };
        let before = known.iter().filter(|(other, ..)| *other < version);
        let after = known.iter().filter(|(other, ..)| *other > version);
        let (begun, ended) = (before.map(|b| b.1).max(), after.filter_map(|a| a.2).min());
        interval.invoked_at = interval.invoked_at.max(begun.unwrap_or(0));
        interval.returned_at = interval.returned_at.into_iter().chain(ended).min();
    }
    intervals.sort_by_key(|interval| told(interval).map_or((true, Stamp::ZERO), |v| (false, v)));
}

/// Returns whether the event may depend on `value` having been there. `named` has the values of
/// known versions.
fn observes(event: &Event, value: Value, named: &BTreeMap<Stamp, Option<Value>>) -> bool {
    let is_of = |version: Stamp| {
        named
            .get(&version)
            .is_none_or(|named| *named == Some(value))
    };
    match (event.call, event.reply().map(|(_, reply)| reply)) {
        // It may depend on any value that is there, or on whether there is one.
        (Call::Change(_), _) => true,
        (_, Some(Reply::Read { value: read, .. })) => read == Some(value),
        (_, Some(Reply::ConditionFailed { version })) => is_of(version),
        (
            Call::Cas {
                expect: Expect::Value(expected),
                ..
            },
            _,
        ) => expected == value,
        (
            Call::Cas {
                expect: Expect::Version(expected),
                ..
            },
            _,
        ) => is_of(expected),
        (
            Call::Increment(by),
            Some(Reply::Written {
                number: Some(number),
                ..
            }),
        ) => value.checked_add(by) == Some(number),
        (Call::Increment(_), _) => true,
        _ => false,
    }
}

/// Returns whether the stamps of plain writes rise with their invocations.
pub(crate) fn plain_order(events: &[Event]) -> PlainOrder {
    let stamps = events
        .iter()
        .filter(|e| e.is_plain_write() && !e.is_failed())
        .map(|e| e.op_id);
    let weak = events
        .iter()
        .any(|e| e.is_plain_write() && e.promise == Promise::Weak);
    if !weak && stamps.is_sorted() {
        PlainOrder::RealTime
    } else {
        PlainOrder::Stamps
    }
}
