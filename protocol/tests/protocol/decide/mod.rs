//! The rule of a replica, line by line (docs/protocol.md 1.3, with Drop of 1.10 and the age of
//! 1.2).

mod collection;
mod plain;
mod random;
mod serial;

use std::time::Duration;

use dunlin_protocol::register::{
    Change, Decision, Held, Register, RegisterReply, RegisterRequest, Want,
};
use dunlin_protocol::{Ballot, Content, Millis, Record, Stamp, Times};

#[allow(deprecated)]
const TIMES: Times = Times {
    op_lifetime: Duration::from_millis(10),
    hint_window: Duration::from_millis(20),
    grace: Duration::from_millis(100),
    max_clock_skew: Duration::from_millis(5),
    redraw_window: Duration::from_millis(5),
};
const NOW: Millis = Millis(1000);

fn at(millis: u64) -> Stamp {
    match millis {
        0 => Stamp::ZERO,
        millis => Stamp::new(Millis(millis), 0, 1),
    }
}

fn value(stamp: u64) -> Record {
    Record::plain(at(stamp), Content::value(&b"v"[..]), Millis::NONE)
}

fn tombstone(stamp: u64) -> Record {
    Record::plain(at(stamp), Content::Tombstone, Millis::NONE)
}

fn held(record: &Record) -> Held<u64> {
    Held {
        head: record.head(),
        place: record.stamp.wall().0,
    }
}

/// Creates a register with a record (unless its stamp is 0), its ballot, a promise, and a pending
/// proposal with this ballot and stamp.
fn register(stamp: u64, ballot: u64, promised: u64, pending: Option<(u64, u64)>) -> Register<u64> {
    Register {
        record: (stamp > 0).then(|| held(&value(stamp))),
        ballot: at(ballot),
        promised: at(promised),
        pending: pending.map(|(ballot, stamp)| (at(ballot), held(&value(stamp)))),
        stored_at: Millis(1),
    }
}

fn with_tombstone(register: Register<u64>) -> Register<u64> {
    Register {
        record: register.record.map(|held| Held {
            head: tombstone(held.place).head(),
            ..held
        }),
        ..register
    }
}

fn check(
    rule: &str,
    register: Register<u64>,
    request: RegisterRequest,
    reply: RegisterReply<Want>,
    change: Option<Change>,
) {
    let decision = register.decide(&request, NOW, &TIMES);
    assert_eq!(
        decision,
        Decision { reply, change },
        "{rule}: {request:?} at {register:?}"
    );
}

fn prepare(ballot: u64) -> RegisterRequest {
    RegisterRequest::Prepare {
        ballot: at(ballot),
        want: Want::ALL,
    }
}

fn accept(ballot: u64, stamp: u64, next: u64) -> RegisterRequest {
    RegisterRequest::Accept {
        ballot: at(ballot),
        record: value(stamp),
        next: at(next),
    }
}

fn commit(ballot: u64, stamp: u64) -> RegisterRequest {
    RegisterRequest::Commit {
        ballot: at(ballot),
        stamp: at(stamp),
        record: Some(value(stamp)),
    }
}

fn commit_by_name(ballot: u64, stamp: u64) -> RegisterRequest {
    RegisterRequest::Commit {
        ballot: at(ballot),
        stamp: at(stamp),
        record: None,
    }
}

fn write(stamp: u64) -> RegisterRequest {
    RegisterRequest::Write {
        record: value(stamp),
    }
}

fn install(ballot: u64, record: Record) -> RegisterRequest {
    RegisterRequest::Install {
        ballot: at(ballot),
        record,
    }
}

fn drop_request(ballot: u64, stamp: u64, started_at: u64) -> RegisterRequest {
    RegisterRequest::Drop {
        ballot: at(ballot),
        stamp: at(stamp),
        started_at: Millis(started_at),
    }
}

#[test]
fn read_shows_and_changes_nothing() {
    for register in [
        Register::default(),
        register(5, 0, 0, None),
        register(5, 4, 7, Some((7, 8))),
    ] {
        check(
            "read",
            register,
            RegisterRequest::Read { want: Want::HEAD },
            RegisterReply::View(Want::HEAD),
            None,
        );
    }
}

#[test]
fn changes_are_carried_out() {
    let mut it: Register<u64> = Register::default();
    it.apply(
        Change::Store {
            ballot: Ballot::ZERO,
        },
        Some(held(&value(3))),
        Millis(10),
    );
    assert_eq!(
        it,
        Register {
            stored_at: Millis(10),
            ..register(3, 0, 0, None)
        }
    );
    it.apply(Change::Promise { ballot: at(5) }, None, Millis(11));
    it.apply(
        Change::Accept {
            ballot: at(5),
            promised: at(8),
        },
        Some(held(&value(6))),
        Millis(12),
    );
    assert_eq!(
        it,
        Register {
            stored_at: Millis(10),
            ..register(3, 0, 8, Some((5, 6)))
        },
        "only a stored record is"
    );
    let mut stored = it;
    stored.apply(
        Change::Store { ballot: at(4) },
        Some(held(&value(5))),
        Millis(13),
    );
    assert_eq!(
        stored,
        Register {
            stored_at: Millis(13),
            ..register(5, 4, 8, Some((5, 6)))
        },
        "below the pending"
    );
    stored.apply(
        Change::Store { ballot: at(9) },
        Some(held(&value(7))),
        Millis(14),
    );
    assert_eq!(
        stored,
        Register {
            stored_at: Millis(14),
            ..register(7, 9, 8, None)
        },
        "above the pending"
    );
    it.apply(Change::Commit { ballot: at(5) }, None, Millis(15));
    assert_eq!(
        it,
        Register {
            stored_at: Millis(15),
            ..register(6, 5, 8, None)
        }
    );
    it.apply(Change::Purge, None, Millis(16));
    assert_eq!(
        it,
        Register {
            stored_at: Millis(15),
            ..register(6, 5, 0, None)
        }
    );
    it.apply(Change::Forget, None, Millis(17));
    assert_eq!(it, Register::default());
    assert!(it.is_absent() && !it.is_serial());
}
