//! Tests of the checker with histories whose verdict is known.
mod changes;
mod expiry;
mod plain;
mod serial;

use dunlin_protocol::{Millis, Stamp};

use crate::checker::history::{
    Call, Ending, Event, Expect, Expiry, History, Promise, Reply, Value,
};

use super::{Claim, check};

pub(super) fn version(n: u64) -> Stamp {
    match n {
        0 => Stamp::ZERO,
        n => Stamp::new(Millis(n), 0, 1),
    }
}

pub(super) fn event(
    client: u32,
    invoked_at: u64,
    returned_at: u64,
    promise: Promise,
    call: Call,
    ending: Ending,
) -> Event {
    let returned = Some((returned_at, ending));
    // An id that no version is equal to, unless a test says otherwise.
    let (op_id, expiry) = (Stamp::new(Millis(invoked_at), 1, 9), Expiry::NEVER);
    Event {
        client,
        key: 1,
        promise,
        call,
        op_id,
        expiry,
        invoked_at,
        returned,
        life: 0,
    }
}

fn serial(client: u32, (invoked_at, returned_at): (u64, u64), call: Call, reply: Reply) -> Event {
    event(
        client,
        invoked_at,
        returned_at,
        Promise::Serial,
        call,
        Ending::Done(reply),
    )
}

fn unknown(event: Event) -> Event {
    Event {
        returned: event.returned.map(|(at, _)| (at, Ending::Unknown)),
        ..event
    }
}

fn weak(event: Event) -> Event {
    Event {
        promise: Promise::Weak,
        ..event
    }
}

fn quorum(event: Event) -> Event {
    Event {
        promise: Promise::Quorum,
        ..event
    }
}

/// A plain put that was acknowledged plainly, with this stamp.
fn plain_put(
    client: u32,
    (invoked_at, returned_at): (u64, u64),
    value: Value,
    stamp: u64,
) -> Event {
    let written = Ending::Done(Reply::Written {
        version: version(stamp),
        number: None,
    });
    let event = event(
        client,
        invoked_at,
        returned_at,
        Promise::Quorum,
        Call::Put(value),
        written,
    );
    Event {
        op_id: version(stamp),
        ..event
    }
}

fn is(value: Value, at: u64) -> Reply {
    Reply::Read {
        value: Some(value),
        version: version(at),
    }
}

fn none() -> Reply {
    Reply::Read {
        value: None,
        version: Stamp::ZERO,
    }
}

pub(super) fn done(at: u64) -> Reply {
    Reply::Written {
        version: version(at),
        number: None,
    }
}

fn sum(number: Value, at: u64) -> Reply {
    Reply::Written {
        version: version(at),
        number: Some(number),
    }
}

fn failed(at: u64) -> Reply {
    Reply::ConditionFailed {
        version: version(at),
    }
}

fn cas(expect: Value, new: Value) -> Call {
    Call::Cas {
        expect: Expect::Value(expect),
        new: Some(new),
    }
}

pub(super) fn history(events: Vec<Event>) -> History {
    let mut events = events;
    events.sort_by_key(|e| e.invoked_at);
    events.into_iter().collect()
}

/// The claim that the checker finds broken, if any.
fn verdict(events: Vec<Event>) -> Option<Claim> {
    match check(&history(events)) {
        Ok(checked) => {
            assert!(checked.undecided.is_empty());
            None
        }
        Err(violation) => {
            assert!(
                !violation.window.is_empty()
                    && violation.to_string().lines().count() == 1 + violation.window.len()
            );
            Some(violation.claim)
        }
    }
}

const ONE: (u64, u64) = (0, 10);
const TWO: (u64, u64) = (20, 30);
const THREE: (u64, u64) = (40, 50);
const FOUR: (u64, u64) = (60, 70);

#[test]
fn the_explanation_is_the_shortest_window() {
    let mut events = Vec::new();
    for i in 0..40u64 {
        let when = (i * 20, i * 20 + 10);
        let (value, at) = (i as Value / 2 + 1, i / 2 + 1);
        match i % 2 {
            0 => events.push(serial(1, when, Call::Put(value), done(at))),
            _ => events.push(serial(2, when, Call::Read, is(value, at))),
        }
    }
    // Event 25 reads what was there before event 24.
    events[25].returned = Some((510, Ending::Done(is(12, 12))));
    let violation = check(&history(events.clone())).expect_err("a stale read");
    assert_eq!(violation.claim, Claim::Linearizable);
    assert_eq!(violation.window, events[24..=25]);
    let text = violation.to_string();
    assert!(
        text.starts_with(
            "key 1: no order of these operations explains what was answered (Linearizable)\n"
        ),
        "{text}"
    );
    assert!(
        text.contains("c1   |--------------|") && text.contains("serial put 13 => done at 13.0@1"),
        "{text}"
    );
    assert!(text.contains("serial read => 12 at 12.0@1"), "{text}");
}
