//! Plain writes to keys that turn serial, and values that expire.

use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Level, Operation, Stamp, Status};

use super::net::{Net, put, put_for, read, swap, value};

/// The first attempt at a put hangs in the network, and the second one succeeds. The key is
/// overwritten and turns serial. Then the first attempt arrives.
#[test]
fn a_late_first_attempt_does_not_overwrite_what_came_after_the_second() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let [a, b, c] = replicas[..] else {
        panic!("three replicas")
    };
    net.hold(move |message| {
        message.from == stranger
            && matches!(message.register(), Some(RegisterRequest::Write { .. }))
    });
    let op_id = Stamp::new(net.wall(), 0, 0xc11e47);
    let x = Operation {
        op_id,
        timeout_millis: 250,
        ..put("k", "X", Level::Quorum)
    };
    let first = net.ask(stranger, x.clone());
    net.pass(5);
    assert_eq!(
        net.operate(a, Operation { tried: true, ..x }).status,
        Status::Ok
    );
    net.pass(5);
    assert_eq!(
        net.operate(b, put("k", "Y", Level::Quorum)).status,
        Status::Ok
    );
    net.pass(5);
    assert_eq!(net.operate(c, swap("k", "Y", "S")).status, Status::Ok);
    net.pass(5);
    net.let_go();
    net.pass(5);
    let found = net.operate(c, read("k", Level::Serial));
    assert_eq!(
        value(&found),
        Some(&b"S"[..]),
        "the first attempt ended with {:?}",
        net.outcome(first)
    );
}

/// The key held a plain write when it turned serial. The id of a later write is below that one's.
#[test]
fn a_write_with_an_id_that_a_key_may_have_forgotten_is_told_to_generate_a_later_one() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let op_id = Stamp::new(net.wall(), 0, 7);
    net.pass(400);
    assert_eq!(
        net.operate(replicas[0], put("k", "X", Level::Quorum))
            .status,
        Status::Ok
    );
    assert_eq!(
        net.operate(replicas[0], swap("k", "X", "S")).status,
        Status::Ok
    );
    let slow = Operation {
        op_id,
        ..put("k", "Y", Level::Quorum)
    };
    let refused = net.operate(stranger, slow);
    assert_eq!(refused.status, Status::Redraw, "{}", refused.message);
    let again = Operation {
        seen: refused.seen,
        ..put("k", "Y", Level::Quorum)
    };
    assert_eq!(net.operate(stranger, again).status, Status::Ok);
    assert_eq!(
        value(&net.operate(stranger, read("k", Level::Serial))),
        Some(&b"Y"[..])
    );
}

/// A client reads through one node, and then through another whose clock is behind.
#[test]
fn a_value_that_was_seen_to_have_expired_does_not_come_back() {
    for level in [Level::Quorum, Level::One] {
        let mut net = Net::new(5);
        let (ahead, behind) = (0, 1);
        // The nodes compare their clocks once more before one of them is paused.
        net.pass(10);
        net.missed.insert(behind, 200);
        net.pass(200);
        assert_eq!(
            net.operate(2, put_for("k", "short", 300, Level::All))
                .status,
            Status::Ok
        );
        net.pass(350);
        let unaware = net.operate(behind, read("k", level));
        assert_eq!(unaware.status, Status::Ok);
        let gone = net.operate(ahead, read("k", level));
        assert_eq!(gone.status, Status::NotFound);
        let again = Operation {
            seen: gone.seen,
            ..read("k", level)
        };
        assert_eq!(
            net.operate(behind, again).status,
            Status::NotFound,
            "it came back at {level}"
        );
    }
}

/// The expiry of a serial record is a decision, which takes a majority. A read at `one` promises
/// less, and must not need a majority.
#[test]
fn a_read_at_one_of_an_expired_serial_record_needs_no_majority() {
    let mut net = Net::new(5);
    let replicas = net.replicas("k");
    let reader = replicas[0];
    assert_eq!(
        net.operate(reader, put_for("k", "short", 100, Level::Serial))
            .status,
        Status::Ok
    );
    net.pass(200);
    net.hold(move |message| message.from == reader || message.to == reader);
    let request = net.ask(reader, read("k", Level::One));
    assert_eq!(
        net.outcome(request).map(|outcome| outcome.status),
        Some(Status::NotFound)
    );
}
