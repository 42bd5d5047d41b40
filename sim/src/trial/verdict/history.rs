//! Converts what the clients saw into a history for the checker.

use std::time::Duration;

use dunlin_protocol::message::ScanCursor;
use dunlin_protocol::{
    self as protocol, Action, Bound, Condition, Edit, Level, Mutation, OpId, Outcome, Stamp,
    Status, Tick, Times,
};

use crate::checker::change::{self, Change, Renewal};
use crate::checker::history::{
    Call, Ending, Event, Expect, Expiry, History, Promise, Reply, Value,
};
use crate::checker::lives::{number_lives, serial_from};
use crate::faults::Kind;
use crate::machine::clock::EPOCH;
use crate::trial::run::Run;
use crate::trial::run::finished::Finished;
use crate::trial::run::scanned::{Page, Scanned};

/// Maximum error of a client's estimate of a node's clock, from which it draws operation ids.
const ESTIMATE_ERROR: Duration = Duration::from_millis(600);

/// Returns the history of a run.
pub(super) fn history_of(run: &Run) -> History {
    let of_operation = |f| [Some(event_of(f, run)), query_of(f)];
    let mut events: Vec<Event> = run
        .finished
        .iter()
        .flat_map(of_operation)
        .flatten()
        .collect();
    events.extend(
        run.scanned
            .iter()
            .flat_map(|scanned| events_of_scan(scanned, run)),
    );
    sort_and_name(&mut events);
    number_lives(&mut events, least_age(run.scenario.times().grace));
    forgive_lost_writes(run, &mut events);
    events.into_iter().collect()
}

/// Returns the true time after which a key may seem older than `grace` to confirmed clocks.
pub(in crate::trial) fn least_age(grace: Duration) -> u64 {
    nanos(grace.saturating_sub(Duration::from_secs(10)))
}

/// Sorts events by their start, and finds the ids of the [`UNNAMED`] ones.
pub(in crate::trial) fn sort_and_name(events: &mut [Event]) {
    events.sort_by_key(|event| (event.invoked_at, event.client));
    for unnamed in 0..events.len() {
        if let Some(version) = name_of(unnamed, events) {
            events[unnamed].op_id = version;
        }
    }
}

/// Returns whether a power failure may have lost a plain write. That can happen only if writes are
/// synced after they are acknowledged.
pub(super) fn may_be_lost(run: &Run, invoked: Tick, returned: Tick) -> bool {
    let Some(interval) = run.scenario.sync_interval else {
        return false;
    };
    let synced = returned + interval + Duration::from_millis(10);
    run.power_losses
        .iter()
        .any(|loss| invoked <= *loss && *loss <= synced)
}

/// If plain writes are synced late, a power failure may lose the latest ones, and with them what
/// reads have seen. This removes the promises of such writes and reads.
fn forgive_lost_writes(run: &Run, events: &mut [Event]) {
    let serial_from = serial_from(events);
    // A serial read of a plain key shows the same as a quorum read.
    let may_be_plain = |event: &Event| event.promise == Promise::Quorum || event.call == Call::Read;
    for event in events
        .iter_mut()
        .filter(|event| may_be_plain(event) && !event.call.is_conditional())
    {
        let Some((at, _)) = event.reply() else {
            continue;
        };
        // Decisions of the serial path are synced before they are answered.
        if event.invoked_at > serial_from(event)
            || !may_be_lost(run, Tick(event.invoked_at), Tick(at))
        {
            continue;
        }
        match event.call {
            Call::Read => event.promise = Promise::Weak,
            _ => event.returned = Some((at, Ending::Unknown)),
        }
    }
}

/// Converts a page of a scan. It counts as a read of every key between its bounds, including those
/// that it does not list.
fn events_of_scan(scanned: &Scanned, run: &Run) -> Vec<Event> {
    let Ok(Page {
        prefix,
        from,
        upto,
        entries,
    }) = &scanned.ending
    else {
        return Vec::new();
    };
    let place = |cursor: &ScanCursor| (cursor.partition, cursor.after.clone());
    let (from, upto) = (from.as_ref().map(place), upto.as_ref().map(place));
    let mut events = Vec::new();
    for (number, (key, partition)) in run.keys.iter().zip(&run.partitions).enumerate() {
        let at = Some((*partition, Some(key.clone())));
        if !key.as_bytes().starts_with(prefix) || at <= from || upto.is_some() && at > upto {
            continue;
        }
        let entry = entries.iter().find(|(name, ..)| name == key);
        let reply = match entry {
            Some((_, version, Some(value))) => Reply::Read {
                value: Some(number_in(value)),
                version: *version,
            },
            Some((_, _, None)) => continue,
            None => Reply::Read {
                value: None,
                version: Stamp::ZERO,
            },
        };
        events.push(Event {
            client: scanned.client as u32,
            key: number as u32,
            // A serial scan promises the same as a quorum scan.
            promise: match run.scenario.is_quorum(scanned.level) {
                true => Promise::Quorum,
                false => Promise::Weak,
            },
            call: Call::Read,
            op_id: Stamp::ZERO,
            expiry: Expiry::NEVER,
            invoked_at: scanned.invoked.0,
            returned: Some((scanned.returned.0, Ending::Done(reply))),
            life: 0,
        });
    }
    events
}

/// Stands for an operation id that the coordinator drew, and that no client was told.
pub(in crate::trial) const UNNAMED: OpId = Stamp::from_bits(1);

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

/// An outcome query is an event of its own, because it may give the key another version.
fn query_of(finished: &Finished) -> Option<Event> {
    let asked = finished.asked.as_ref()?;
    let ending = match asked.outcome.status {
        Status::Ok | Status::NotApplied => Ending::Done(Reply::Written {
            version: Stamp::ZERO,
            number: None,
        }),
        _ => Ending::Unknown,
    };
    Some(Event {
        client: finished.client as u32,
        key: finished.intent.key as u32,
        promise: Promise::Serial,
        call: Call::Outcome,
        op_id: finished.op_id,
        expiry: Expiry::NEVER,
        invoked_at: asked.since.0,
        returned: Some((asked.returned.0, ending)),
        life: 0,
    })
}

fn event_of(finished: &Finished, run: &Run) -> Event {
    let intent = &finished.intent;
    let promise = match intent.level {
        Level::Serial => Promise::Serial,
        level if run.scenario.is_quorum(level) => Promise::Quorum,
        _ => Promise::Weak,
    };
    let call = call_of(&intent.action);
    Event {
        client: finished.client as u32,
        key: intent.key as u32,
        promise,
        call,
        op_id: op_id_of(finished),
        expiry: expiry_of(finished, run),
        invoked_at: finished.invoked.0,
        returned: Some((finished.returned.0, ending_of(call, finished))),
        life: 0,
    }
}

/// Returns the id of an operation. If the coordinator drew it, the client knows it only as the
/// version of a plain write.
fn op_id_of(finished: &Finished) -> OpId {
    match finished.op_id.is_zero() {
        true => finished.outcome.version.max(UNNAMED),
        false => finished.op_id,
    }
}

/// Returns when the value of a write expires. Reads decide that by their own ids, which come from
/// clocks that differ.
fn expiry_of(finished: &Finished, run: &Run) -> Expiry {
    let ttl = match &finished.intent.action {
        Action::Write {
            mutation: Mutation::Put { ttl_millis, .. },
            ..
        } => *ttl_millis,
        Action::Write {
            mutation:
                Mutation::Edit {
                    expiry: protocol::Expiry::IfNew(millis) | protocol::Expiry::After(millis),
                    ..
                },
            ..
        } => *millis,
        _ => 0,
    };
    if ttl == 0 {
        return Expiry::NEVER;
    }
    // A node whose clock is wrong by more than this does not coordinate operations.
    let tolerated = Times::default().max_clock_skew / 2;
    let set = run.faults.iter().filter_map(|(fault, _)| match fault.kind {
        Kind::Clock { millis, .. } => {
            Some(Duration::from_millis(millis.unsigned_abs()).min(tolerated))
        }
        Kind::Drift { millionths, .. } => {
            let length = fault.ends - fault.begins;
            Some(length.mul_f64(millionths.unsigned_abs() as f64 / 1e6))
        }
        _ => None,
    });
    let error = run.clock_error + set.max().unwrap_or_default();
    let (too_early, too_late) = (
        nanos(error.max(lead(run)) + ESTIMATE_ERROR),
        nanos(error + ESTIMATE_ERROR),
    );
    let ttl = nanos(Duration::from_millis(ttl));
    let op_id = op_id_of(finished);
    let (first, last) = match op_id == UNNAMED {
        // The coordinator drew the id, perhaps after the client had given up.
        true => (finished.invoked.0, u64::MAX),
        false => {
            let drawn = nanos(op_id.wall().since(EPOCH));
            (drawn, drawn)
        }
    };
    Expiry {
        earliest: (first + ttl).saturating_sub(too_early),
        latest: last.saturating_add(ttl + too_late),
    }
}

/// Returns how far the hybrid clocks ran ahead of the true time, judging by the stamps that clients
/// were told. They follow the fastest physical clock.
fn lead(run: &Run) -> Duration {
    // The client library does not report the highest stamp it has seen with every outcome.
    let told = |f: &Finished| f.outcome.seen.max(f.outcome.version).max(f.op_id);
    let ahead = |f: &Finished| told(f).wall().since(EPOCH + f.returned.since(Tick(0)));
    run.finished.iter().map(ahead).max().unwrap_or_default()
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn call_of(action: &Action) -> Call {
    let (conditions, mutation) = match action {
        Action::Read { .. } | Action::Outcome => return Call::Read,
        Action::Write {
            conditions,
            mutation,
        } => (&conditions[..], mutation),
    };
    let new = match mutation {
        Mutation::Put { value, .. } => Some(number_in(value)),
        _ => None,
    };
    match (conditions, mutation) {
        (
            [],
            Mutation::Edit {
                edit:
                    Edit::Increment {
                        by,
                        min: None,
                        max: None,
                    },
                expiry: protocol::Expiry::Keep,
            },
        ) => Call::Increment(*by),
        ([], Mutation::Put { value, .. }) => Call::Put(number_in(value)),
        ([], Mutation::Delete) => Call::Delete,
        (
            [only @ (Condition::Version(_) | Condition::Absent | Condition::Value(_))],
            Mutation::Put { .. } | Mutation::Delete,
        ) => Call::Cas {
            expect: expect_of(only),
            new,
        },
        _ => Call::Change(change_of(conditions, mutation)),
    }
}

fn expect_of(condition: &Condition) -> Expect {
    match condition {
        Condition::Version(version) => Expect::Version(*version),
        Condition::Absent => Expect::Absent,
        Condition::Present => Expect::Present,
        Condition::Value(value) => Expect::Value(number_in(value)),
        Condition::Below(Bound::Number(bound)) => Expect::Below(*bound),
        Condition::Above(Bound::Number(bound)) => Expect::Above(*bound),
        Condition::Below(Bound::Bytes(bound)) => Expect::Before(number_in(bound)),
        Condition::Above(Bound::Bytes(bound)) => Expect::After(number_in(bound)),
    }
}

fn change_of(conditions: &[Condition], mutation: &Mutation) -> Change {
    assert!(conditions.len() <= 2, "clients have at most two conditions");
    let (edit, renewal) = match mutation {
        Mutation::Put { value, .. } => (change::Edit::Store(number_in(value)), Renewal::Always),
        Mutation::PutChunked { .. } => unreachable!("clients write numbers only"),
        Mutation::Delete => (change::Edit::Delete, Renewal::Always),
        Mutation::Edit { edit, expiry } => {
            let edit = match edit {
                Edit::Keep => change::Edit::Keep,
                Edit::Increment { by, min, max } => change::Edit::Add {
                    by: *by,
                    min: *min,
                    max: *max,
                },
                Edit::Append { bytes, max_len } => change::Edit::Append {
                    digit: number_in(bytes),
                    max_len: *max_len,
                },
            };
            let renewal = match expiry {
                protocol::Expiry::Keep => Renewal::Never,
                protocol::Expiry::IfNew(_) => Renewal::IfNew,
                protocol::Expiry::After(_) => Renewal::Always,
            };
            (edit, renewal)
        }
    };
    Change {
        conditions: [0, 1].map(|at| conditions.get(at).map(expect_of)),
        edit,
        renewal,
    }
}

fn number_in(value: &[u8]) -> Value {
    std::str::from_utf8(value)
        .ok()
        .and_then(|text| text.parse().ok())
        .expect("clients write numbers only")
}

fn ending_of(call: Call, finished: &Finished) -> Ending {
    let Outcome {
        status,
        version,
        number: told,
        content,
        ..
    } = &finished.outcome;
    let version = *version;
    if let Some(asked) = &finished.asked
        && status.is_indefinite()
    {
        return match asked.outcome.status {
            Status::Ok => Ending::Done(Reply::Written {
                // The version of a plain write may be that of the query itself.
                version: match call.is_conditional() {
                    true => asked.outcome.version,
                    false => Stamp::ZERO,
                },
                number: None,
            }),
            Status::NotApplied => Ending::Failed,
            _ => Ending::Unknown,
        };
    }
    match (call, status) {
        (Call::Read, Status::Ok) => {
            let value = content
                .as_ref()
                .and_then(|c| c.bytes())
                .map(|bytes| number_in(bytes));
            Ending::Done(Reply::Read { value, version })
        }
        (Call::Read, Status::NotFound) => Ending::Done(Reply::Read {
            value: None,
            version,
        }),
        (_, Status::Ok) => Ending::Done(Reply::Written {
            version,
            number: *told,
        }),
        (_, Status::PreconditionFailed) => Ending::Done(Reply::ConditionFailed { version }),
        (_, status) if status.is_indefinite() => Ending::Unknown,
        _ => Ending::Failed,
    }
}
