//! Has the checker judge the history of a key (docs/protocol.md 1.11).
//!
//! If an operator has given up writes at a quorum, the history has a gap. It continues with the
//! first value that is read or written after the recovery.

use dunlin_protocol::{OpId, Stamp, Status, Tick};

use super::calls::{call_of, ending_of, query_of};
use super::{Case, Findings};
use crate::checker;
use crate::checker::history::{Call, Ending, Event, Expiry, History, Promise, Reply};
use crate::checker::lives::{number_lives, serial_from};
use crate::trial::invariant::Invariant;
use crate::trial::journal::facts::Loss;
use crate::trial::journal::op_record::OpRecord;

/// Stands for an operation id that the coordinator generated, and that no client was told.
const UNNAMED: OpId = Stamp::from_bits(1);

impl Case<'_> {
    pub(super) fn check_history(self, findings: &mut Findings) {
        let (mut events, mut from) = (self.events(), Tick(0));
        let gaps = self
            .key
            .losses
            .iter()
            .filter(|it| it.has_quorum)
            .map(|it| (it.time.clone(), it.fresh));
        let mut gaps = Vec::from_iter(gaps.chain([(Tick::NEVER..Tick::NEVER, Tick(0))]));
        gaps.sort_by_key(|it| it.0.start);
        // The first event after the last loss that may have made the key plain again.
        let mut first = 0;
        for (gap, fresh) in gaps {
            let piece = match from {
                Tick(0) => Some(until(&events, gap.start.0)),
                _ => resumed(self.reopened(until(&events, gap.start.0), from), from.0),
            };
            if let Some(piece) = piece.filter(|it| !it.is_empty()) {
                self.check_piece(&piece.into_iter().collect(), findings);
            }
            from = from.max(gap.end);
            let is_kept = |it: &Event| matches!(it.reply(), Some((at, Reply::Written { .. })) if at < fresh.0);
            if !(events[first..].iter()).any(|it| it.turns_serial() && is_kept(it)) {
                first = events.partition_point(|it| it.invoked_at <= from.0);
                self.forgive_unsynced(&mut events[first..]);
            }
        }
    }

    /// A write that was in flight during a snapshot may be pending in it. After a rollback before
    /// this time, its outcome is open again.
    fn reopened(self, mut events: Vec<Event>, by: Tick) -> Vec<Event> {
        let rollbacks = self
            .key
            .losses
            .iter()
            .filter(|it| it.is_rollback() && it.time.end <= by);
        for taken in rollbacks.map(|it| it.fresh.0) {
            for event in events.iter_mut().filter(|it| it.invoked_at < taken) {
                event.returned.take_if(|(at, _)| taken < *at);
            }
        }
        events
    }

    fn check_piece(self, history: &History, findings: &mut Findings) {
        let checked = if self.key.subject.is_off {
            checker::check_stamps(history)
        } else {
            checker::check(history).map(|checked| {
                findings.searches += 1;
                findings.undecided += checked.undecided.len() as u64;
            })
        };
        if let Err(broken) = checked {
            findings.add(Invariant::Linearizable, self, broken.to_string());
        }
    }

    fn events(self) -> Vec<Event> {
        let events = self.key.ops.iter().flat_map(|it| {
            let (mut event, repetition) = (self.event_of(it), self.repetition_of(it));
            if let (Some((at, _)), Some(again)) = (&mut event.returned, repetition)
                && it.written().is_some()
            {
                *at = again.invoked_at.min(*at);
            }
            [Some(event), repetition, query_of(it)]
        });
        let mut events = Vec::from_iter(events.flatten());
        events.sort_by_key(|event| (event.invoked_at, event.client));
        for unnamed in 0..events.len() {
            if let Some(version) = name_of(unnamed, &events) {
                events[unnamed].op_id = version;
            }
        }
        number_lives(
            &mut events,
            &Vec::from_iter(self.key.collections.iter().map(|(at, _)| at.0)),
        );
        self.forgive_unsynced(&mut events);
        events
    }

    /// A write that is sent again after a loss has undone it may take effect anew. If its success
    /// was reported only after the loss, it takes effect at most once since, and its own event ends
    /// where this one begins.
    fn repetition_of(self, op: &OpRecord) -> Option<Event> {
        let asked = op
            .asked
            .as_ref()
            .filter(|it| it.is_repeated && it.outcome.status != Status::NotApplied)?;
        let is_kept = |it: &Loss| {
            op.outcome.status == Status::Ok && op.is_covered() && op.returned < it.fresh
        };
        let mut losses = self
            .key
            .losses
            .iter()
            .filter(|it| it.has_quorum && !is_kept(it));
        let may_be_anew = op.written().is_some_and(|it| it != asked.outcome.version);
        let (loss, since) = losses.find_map(|it| {
            if op.returned < it.time.end {
                (it.time.start < asked.returned).then_some((it, asked.since))
            } else {
                (may_be_anew && op.invoked < it.time.start).then_some((it, op.invoked))
            }
        })?;
        Some(Event {
            invoked_at: since.max(loss.time.start).0,
            returned: Some((asked.returned.0, Ending::Unknown)),
            ..self.event_of(op)
        })
    }

    /// Whether an operation is a refused increment that may have met a non-numeric value.
    fn may_meet_text(self, op: &OpRecord) -> bool {
        let stores_text = |it: &OpRecord| {
            it.may_have_written()
                && it.invoked < op.returned
                && it.bytes().is_some_and(|it| it.contains(&b' '))
        };
        op.outcome.status == Status::NotApplied
            && matches!(call_of(&op.intent.action), Call::Increment(_))
            && self.key.ops.iter().any(stores_text)
    }

    fn event_of(self, op: &OpRecord) -> Event {
        let call = call_of(&op.intent.action);
        // Only `off` takes a covered write below a quorum.
        let is_quorum =
            op.is_at_quorum || call.is_write() && op.is_covered() && !self.key.subject.is_off;
        Event {
            client: op.user as u32,
            key: op.intent.key as u32,
            promise: match op.is_serial() {
                true => Promise::Serial,
                false if is_quorum => Promise::Quorum,
                false => Promise::Weak,
            },
            call,
            // If the coordinator generated the id, the client sees only a plain write's version.
            op_id: if op.op_id.is_zero() {
                op.outcome.version.max(UNNAMED)
            } else {
                op.op_id
            },
            expiry: self.expiry(op),
            invoked_at: op.invoked.0,
            returned: Some((op.returned.0, ending_of(call, op, self.may_meet_text(op)))),
            life: 0,
        }
    }

    /// If plain writes are synced late, a power failure may lose the latest ones, and with them
    /// what reads have seen. This removes the promises of such writes and reads.
    fn forgive_unsynced(self, events: &mut [Event]) {
        let serial_from = serial_from(events);
        // A serial read of a plain key shows the same as a quorum read.
        for event in events
            .iter_mut()
            .filter(|it| it.promise == Promise::Quorum || it.call == Call::Read)
        {
            let Some((at, _)) = event.reply() else {
                continue;
            };
            // Decisions of the serial path are synced before they are answered.
            if event.invoked_at <= serial_from(event)
                && self.facts.is_unsynced(&(Tick(event.invoked_at)..Tick(at)))
            {
                match event.call {
                    Call::Read => event.promise = Promise::Weak,
                    _ => event.returned = Some((at, Ending::Unknown)),
                }
            }
        }
    }
}

/// Returns the events as they were known at a time.
fn until(events: &[Event], end: u64) -> Vec<Event> {
    let begun = events.iter().filter(|it| it.invoked_at < end);
    begun
        .map(|it| Event {
            returned: it.returned.filter(|(at, _)| *at < end),
            ..*it
        })
        .collect()
}

/// Returns the events from the first one after `from` that tells the key's value for certain. That
/// becomes a put of the value. Writes that had not ended before it may take effect later, or never.
fn resumed(events: Vec<Event>, from: u64) -> Option<Vec<Event>> {
    let is_certain = |it: &&Event| {
        it.invoked_at > from
            && (it.turns_serial() || it.call == Call::Read && it.promise != Promise::Weak)
    };
    let (first, version, value) = events.iter().filter(is_certain).find_map(|it| {
        let (version, value) = it.naming()?;
        Some((*it, version, value?))
    })?;
    let (known_at, _) = first.reply()?;
    let put = Event {
        // Later plain writes lose to its version, unless the key is known to be serial.
        promise: if events.iter().any(Event::is_plain_write) {
            Promise::Quorum
        } else {
            Promise::Serial
        },
        call: Call::Put(value),
        op_id: version,
        expiry: if events.iter().all(|it| it.expiry == Expiry::NEVER) {
            Expiry::NEVER
        } else {
            Expiry::UNKNOWN
        },
        returned: Some((
            known_at,
            Ending::Done(Reply::Written {
                version,
                number: None,
            }),
        )),
        ..first
    };
    let kept = events.into_iter().filter_map(|event| match event.reply() {
        _ if event == first => Some(put),
        // It may show what was written before the gap.
        _ if event.call == Call::Read && event.promise == Promise::Weak => None,
        _ if event.invoked_at > known_at => Some(event),
        _ if event.is_failed() => None,
        Some((at, _)) if at < first.invoked_at && event.promise != Promise::Weak => None,
        Some((_, Reply::ConditionFailed { .. })) => None,
        _ => Some(Event {
            returned: None,
            ..event
        }),
    });
    Some(kept.collect())
}

/// Finds the id of a plain write that the client was not told. It is the version with which another
/// operation has read the written value, unless that version belongs to another write.
fn name_of(unnamed: usize, events: &[Event]) -> Option<OpId> {
    let event = &events[unnamed];
    let written = match event.call {
        Call::Put(value) => Some(value),
        Call::Delete => None,
        _ => return None,
    };
    if event.op_id != UNNAMED {
        return None;
    }
    let of_key = || events.iter().filter(|e| e.key == event.key);
    let is_named = |version: Stamp| {
        let writes = |e: &Event| matches!(e.reply(), Some((_, reply @ Reply::Written { .. })) if reply.version() == version);
        of_key().any(|e| e.call.is_write() && (e.op_id == version || writes(e)))
    };
    let read = |e: &Event| match e.reply() {
        Some((at, Reply::Read { value, version }))
            if value == written && at >= event.invoked_at =>
        {
            Some(version)
        }
        _ => None,
    };
    of_key()
        .filter_map(read)
        .filter(|version| !version.is_zero() && !is_named(*version))
        .min()
}
