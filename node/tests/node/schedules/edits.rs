//! Writes that change the value that is there, and writes under ids that the application chose.

use std::time::Duration;

use dunlin_protocol::{
    Action, Bound, Condition, Edit, Expiry, Level, Mutation, Operation, Stamp, Status, WHOLE_LEN,
};

use super::net::{Net, operation, put, put_for, read, swap, value};

fn edit(key: &str, edit: Edit) -> Operation {
    let mutation = Mutation::Edit {
        edit,
        expiry: Expiry::Keep,
    };
    let conditions = Vec::new();
    let action = Action::Write {
        conditions,
        mutation,
    };
    operation(key, action, Level::Serial)
}

fn append(key: &str, bytes: &str) -> Operation {
    let bytes = bytes.to_owned().into();
    let max_len = None;
    edit(key, Edit::Append { bytes, max_len })
}

/// Gives an operation an id that the application chose.
fn with_id(net: &Net, number: u64, operation: Operation) -> Operation {
    Operation {
        op_id: Stamp::new(net.wall(), 0, number),
        is_foreign: true,
        ..operation
    }
}

#[test]
fn an_append_that_is_sent_again_is_applied_once() {
    let mut net = Net::new(5);
    let first = with_id(&net, 7, append("log", "a"));
    assert_eq!(net.operate(0, first.clone()).number, Some(1));
    net.pass(100);
    let again = net.operate(1, first.clone());
    assert_eq!((again.status, again.number), (Status::Ok, Some(1)));
    let other = net.operate(2, append("log", "b"));
    assert_eq!((other.status, other.number), (Status::Ok, Some(2)));
    assert_eq!(net.operate(3, first.clone()).status, Status::Ok);
    let found = net.operate(4, read("log", Level::Serial));
    assert_eq!(value(&found), Some(&b"ab"[..]));
    // Another operation under the same id is refused while the key shows what the id did.
    let third = with_id(&net, 8, append("log", "c"));
    assert_eq!(net.operate(0, third.clone()).status, Status::Ok);
    let action = append("log", "d").action;
    let reused = net.operate(1, Operation { action, ..third });
    assert_eq!(reused.status, Status::OpIdReused);
}

/// Later writes have replaced what the id made, and the node that decided it has forgotten all.
#[test]
fn another_write_under_an_id_is_refused_by_the_next_proposer() {
    let mut net = Net::new(3);
    let first = with_id(&net, 7, append("log", "ab"));
    assert_eq!(net.operate(0, first.clone()).status, Status::Ok);
    assert_eq!(net.operate(0, append("log", "b")).status, Status::Ok);
    let proposer = net.replicas("log")[0];
    net.restart(proposer);
    net.pass_seconds(3);
    let action = append("log", "b").action;
    let other = Operation {
        action,
        ..first.clone()
    };
    assert_eq!(net.operate(0, other).status, Status::OpIdReused);
    assert_eq!(net.operate(0, first).status, Status::Ok);
    let found = net.operate(0, read("log", Level::Serial));
    assert_eq!(value(&found), Some(&b"abb"[..]));
}

/// For `If-Match: *`, a gateway of 2bbb64f reads the version before each attempt, and does not mark
/// the condition as derived.
#[test]
fn write_that_is_sent_again_with_the_version_that_it_made_is_the_same_write() {
    let mut net = Net::new(3);
    let before = net.operate(0, put("k", "0", Level::Serial)).version;
    let id = with_id(&net, 7, put("k", "", Level::Serial));
    let attempt = |net: &mut Net, version, value| {
        let mut action = put("k", value, Level::Serial).action;
        if let Action::Write { conditions, .. } = &mut action {
            conditions.push(Condition::Version(version));
        }
        let id = id.clone();
        let outcome = net.operate(0, Operation { action, ..id });
        (outcome.status, outcome.version)
    };
    let (status, made) = attempt(&mut net, before, "1");
    assert_eq!(status, Status::Ok);
    assert_eq!(attempt(&mut net, made, "1"), (Status::Ok, made));
    let later = net.operate(0, put("k", "2", Level::Serial)).version;
    assert_eq!(attempt(&mut net, later, "1"), (Status::Ok, made));
    assert_eq!(attempt(&mut net, later, "3").0, Status::OpIdReused);
    let earlier = Stamp::from_hlc(before.hlc() - 1, 1);
    assert_eq!(attempt(&mut net, earlier, "1").0, Status::OpIdReused);
    let found = net.operate(0, read("k", Level::Serial));
    assert_eq!(value(&found), Some(&b"2"[..]));
}

/// Any attempt under such an id may be the second one, whatever the client says. After a failed
/// condition, no other attempt may still apply the write.
#[test]
fn a_refused_write_under_an_id_of_the_application_never_takes_effect() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    for coordinator in [stranger, replicas[0], replicas[1]] {
        assert_eq!(
            net.operate(0, put("k", "0", Level::Serial)).status,
            Status::Ok
        );
        let write = with_id(&net, 7, swap("k", "1", "2"));
        let refused = net.operate(coordinator, write.clone());
        assert_eq!(refused.status, Status::PreconditionFailed);
        assert_eq!(
            net.operate(0, put("k", "1", Level::Serial)).status,
            Status::Ok
        );
        let again = net.operate(coordinator, write);
        assert_eq!(again.status, Status::NotApplied, "{}", again.message);
        net.pass(10);
    }
}

#[test]
fn limits_of_size_and_number_are_definite() {
    let mut net = Net::new(5);
    let piece = "x".repeat(WHOLE_LEN / 2);
    for expected in [Status::Ok, Status::Ok, Status::ValueTooLarge] {
        let appended = net.operate(0, append("log", &piece));
        assert_eq!(appended.status, expected, "{}", appended.message);
    }
    let found = net.operate(0, read("log", Level::Serial));
    assert_eq!(value(&found).map(<[u8]>::len), Some(WHOLE_LEN));
    let with = |condition: Condition, count| {
        let mut write = put("k", "1", Level::Serial);
        if let Action::Write { conditions, .. } = &mut write.action {
            *conditions = vec![condition; count];
        }
        write
    };
    let large = Condition::Below(Bound::Bytes(vec![0; 600 << 10].into()));
    for (write, expected) in [
        (with(Condition::Absent, 9), Status::InvalidArgument),
        (with(large, 2), Status::ValueTooLarge),
        (with(Condition::Absent, 8), Status::Ok),
    ] {
        let written = net.operate(1, write);
        assert_eq!(written.status, expected, "{}", written.message);
    }
}

/// An application makes ids by a clock that is 4 s ahead. Values expire by the ids of the
/// operations that find them, so nobody may take such an id for the time: neither that application,
/// nor another client that saw what it wrote.
#[test]
fn an_id_from_a_fast_clock_does_not_end_a_lock_early() {
    let mut net = Net::new(5);
    let node = net.replicas("lock")[0];
    let lock = |op_id, seen, is_foreign| {
        let mut lock = put_for("lock", "mine", 3_000, Level::Serial);
        if let Action::Write { conditions, .. } = &mut lock.action {
            conditions.push(Condition::Absent);
        }
        Operation {
            op_id,
            seen,
            is_foreign,
            ..lock
        }
    };
    let now = Stamp::new(net.wall(), 0, 1);
    let early = |number| Stamp::new(net.wall() + Duration::from_secs(4), 0, number);
    let (of_lock, of_other) = (early(2), early(3));
    let taken = net.operate(node, lock(now, Stamp::ZERO, false));
    assert_eq!(taken.status, Status::Ok);
    let again = net.operate(node, lock(of_lock, Stamp::ZERO, true));
    assert_ne!(again.status, Status::Ok, "two clients hold the lock");
    let other = Operation {
        op_id: of_other,
        is_foreign: true,
        ..put("other", "1", Level::Serial)
    };
    let seen = net.operate(node, other).seen;
    // The client library generates ids above all that it has seen.
    let above = Stamp::from_hlc(seen.hlc().max(now.hlc()) + 1, 4);
    let again = net.operate(node, lock(above, seen, false));
    assert_eq!(again.status, Status::PreconditionFailed);
}

#[test]
fn a_full_queue_refuses_a_chosen_id_with_its_cause() {
    let mut net = Net::with(3, |config| {
        config.coordinator.max_queued = 1;
        config.standing.extension =
            dunlin_protocol::Extension::of(dunlin_protocol::Version::NEWEST);
    });
    let [first, second, third] = net.replicas("k")[..] else {
        panic!("it has three replicas");
    };
    net.stalled.fill(true);
    net.ask(first, with_id(&net, 1, put("k", "1", Level::Serial)));
    net.run();
    for (number, node) in [(2, first), (3, second), (4, third)] {
        let refused = net.operate(node, with_id(&net, number, put("k", "2", Level::Serial)));
        assert_eq!(refused.status, Status::Overloaded, "{}", refused.message);
    }
}
