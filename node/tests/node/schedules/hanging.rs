//! Replicas and disks that work for a while, and then hang.

use dunlin_protocol::message::{PeerReply, PeerReplyBody};
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{Level, Operation, Stamp, Status};

use super::net::{Body, Message, Net, increment, put, read};

/// One replica was slow for a moment, so all three were asked. The replica with the newest version
/// hangs. The other two have answered, and are a quorum.
#[test]
fn a_read_does_not_wait_for_a_replica_that_hangs_when_all_were_asked() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let [a, b, _] = replicas[..] else {
        panic!("three replicas")
    };
    assert_eq!(
        net.operate(stranger, put("k", "1", Level::All)).status,
        Status::Ok
    );
    net.pass(2_000);
    // Only `b` has a second version.
    net.hold(move |m| m.to != b && matches!(m.register(), Some(RegisterRequest::Write { .. })));
    assert_eq!(
        net.operate(stranger, put("k", "2", Level::One)).status,
        Status::Ok
    );
    net.hold(move |m| m.from == a && matches!(m.body, Body::Reply(..)));
    net.deliver_held(|_| false);
    let reading = net.begin(stranger, read("k", Level::Quorum));
    // `b` answers the first request, but not the second one.
    net.hold(move |m| {
        m.from == a && matches!(m.body, Body::Reply(..)) || m.from == stranger && m.to == b
    });
    net.run();
    net.pass(100);
    assert_eq!(
        net.outcome(reading),
        None,
        "the newest version is being fetched"
    );
    // `a` was slow for 100 ms.
    net.deliver_held(move |m| m.from == a && matches!(m.body, Body::Reply(..)));
    net.hold(move |m| m.from == stranger && m.to == b || m.from == b);
    let mut waited = 0;
    while net.outcome(reading).is_none() && waited < 6_000 {
        net.pass(10);
        waited += 10;
    }
    let outcome = net.outcome(reading).expect("an answer");
    assert!(
        outcome.status == Status::Ok && waited < 500,
        "{} after {waited} ms",
        outcome.status
    );
}

/// The coordinator's own disk hangs for reads, as in `slow.rs`, and a few reads already wait for
/// it.
#[test]
fn a_plain_write_proceeds_although_many_reads_wait_for_the_coordinators_disk() {
    let mut net = Net::with(5, |config| config.replica.max_reading = 4);
    let reader = net.replicas("k")[0];
    assert_eq!(
        net.operate(reader, put("k", "1", Level::All)).status,
        Status::Ok
    );
    net.pass(100);
    #[expect(deprecated, reason = "it flushes at once")]
    let flushed = net.engines[reader].snapshot("flushed");
    assert!(flushed.expect("flushes"));
    net.disks[reader].set_cold(100, 0);
    net.unreadable[reader] = true;
    let mut statuses = Vec::new();
    for _ in 0..8 {
        let written = net.operate(reader, put("k", "2", Level::Quorum));
        statuses.push(written.status);
        net.pass(100);
    }
    assert!(
        statuses.iter().all(|status| *status == Status::Ok),
        "{statuses:?}"
    );
}

/// `c` was slow a few times, and then hangs. The key is serial, and the other two replicas say so
/// at once.
#[test]
fn a_plain_write_does_not_wait_for_a_replica_that_was_slow_before_it_hung() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let c = replicas[2];
    assert_eq!(
        net.operate(stranger, put("k", "S", Level::Serial)).status,
        Status::Ok
    );
    let plain = (0..)
        .map(|i| format!("p{i}"))
        .find(|key| net.replicas(key).contains(&c) && !net.replicas(key).contains(&stranger))
        .expect("one of many");
    net.pass(2_000);
    for _ in 0..3 {
        net.hold(move |m| m.from == c);
        assert_eq!(
            net.operate(stranger, put(&plain, "1", Level::Quorum))
                .status,
            Status::Ok
        );
        net.pass(900);
        net.let_go();
        net.pass(1_000);
    }
    net.hold(move |m| m.from == c);
    // The timeout of a client library's first attempt.
    let operation = Operation {
        timeout_millis: 250,
        ..put("k", "Y", Level::Quorum)
    };
    let began = net.wall();
    let written = net.operate(stranger, operation);
    let took = net.wall().since(began);
    assert_eq!(
        written.status,
        Status::Ok,
        "after {took:?}: {}",
        written.message
    );
}

/// `c` is slow, and the proposer at `a` continues without it for hundreds of rounds. Only `a`
/// accepts the last proposal. Then the old answers of `c` arrive. One of them would have the id of
/// the last request if ids were used again after 2,048 requests.
#[test]
fn an_old_answer_does_not_count_for_a_later_proposal() {
    let mut net = Net::new(5);
    let [a, _, c] = net.replicas("k")[..] else {
        panic!("three replicas")
    };
    let is_accepted = |message: &Message| {
        let Body::Reply(_, PeerReply { body, .. }) = &message.body else {
            return false;
        };
        matches!(
            body,
            PeerReplyBody::Register(RegisterReply::Accepted { .. })
        )
    };
    let count = |net: &mut Net, rounds: usize| {
        for _ in 0..rounds {
            assert_eq!(net.operate(a, increment("k")).status, Status::Ok);
        }
    };
    count(&mut net, 1);
    // A round has six requests, but only five if `c` does not answer: 5 + 3 * 6 + 405 * 5 = 2,048.
    let hold = move |message: &Message| message.from == c && is_accepted(message);
    net.hold(hold);
    count(&mut net, 1);
    net.hold(|_| false);
    count(&mut net, 3);
    net.hold(hold);
    count(&mut net, 405);
    net.hold(move |message| message.from == a);
    let last = net.ask(a, increment("k"));
    net.deliver_held(move |message| message.from == c);
    assert_eq!(net.outcome(last), None, "only one replica has accepted");
}

/// The disk of `a` hangs, and stores nothing. So the clock of `a` stops after a while, and `a` can
/// propose nothing. But it still answers calls.
#[test]
fn a_serial_write_does_not_wait_for_a_first_replica_whose_disk_hangs() {
    let mut net = Net::new(5);
    let (a, stranger) = (net.replicas("k")[0], net.stranger("k"));
    (net.stalled[a], net.unreserved[a]) = (true, true);
    (0..200).for_each(|_| net.pass(10));
    for tried in [false, true] {
        let operation = Operation {
            op_id: Stamp::new(net.wall(), 0, 0xc11e47),
            tried,
            timeout_millis: 1_000,
            ..put("k", "1", Level::Serial)
        };
        let written = net.operate(stranger, operation);
        assert_eq!(written.status, Status::Ok, "{}", written.message);
        net.pass(10);
    }
}
