//! Limits count bytes, and are checked before an operation has any effect.

use bytes::Bytes;
use dunlin_protocol::message::PeerReplyBody;
use dunlin_protocol::register::{RegisterRequest, Want};
use dunlin_protocol::{Content, Level, Millis, Record, Stamp, Status};

use super::net::{Body, Net, increment, put, read, value};

/// Maximum number of waiting answers. It is low, so that a test reaches it.
const ANSWERS: usize = 16;

fn small_net() -> Net {
    Net::with(5, |config| config.replica.max_waiting = ANSWERS)
}

/// Fills a replica with answers that wait for its log, which hangs.
fn fill(net: &mut Net, replica: usize) {
    let mut others = (0..).map(|i| format!("other-{i}"));
    let key = others
        .find(|key| net.replicas(key).contains(&replica))
        .expect("one of so many");
    net.stalled[replica] = true;
    for i in 0..ANSWERS {
        let stamp = Stamp::new(net.wall(), i as u16, 99);
        let record = Record::plain(stamp, Content::value("v"), Millis::NONE);
        assert_eq!(
            net.call(replica, &key, RegisterRequest::Write { record }),
            None,
            "answer {i} waits"
        );
    }
}

/// Hardly any seed of the simulator gets there, because connections end long before.
#[test]
fn a_request_that_arrives_after_its_deadline_changes_nothing() {
    let mut net = Net::new(5);
    let replica = net.replicas("k")[0];
    let write = || {
        let stamp = Stamp::new(net.wall(), 0, 99);
        let record = Record::plain(stamp, Content::value("late"), Millis::NONE);
        RegisterRequest::Write { record }
    };
    let (write, deadline) = (write(), Millis(net.wall().0 - 1));
    let reply = net.call_until(deadline, replica, "k", write);
    let is_refused = matches!(
        reply,
        Some(PeerReplyBody::Refused {
            status: Status::OpExpired,
            ..
        })
    );
    assert!(is_refused, "{reply:?}");
    let found = net.operate(replica, read("k", Level::All));
    assert_eq!(found.status, Status::NotFound);
}

#[test]
fn a_write_that_is_refused_for_overload_is_not_stored() {
    let mut net = small_net();
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    replicas.iter().for_each(|replica| fill(&mut net, *replica));
    let written = net.operate(stranger, put("k", "refused", Level::Quorum));
    assert_eq!(written.status, Status::Overloaded, "{}", written.message);
    replicas.iter().for_each(|replica| net.resume(*replica));
    let found = net.operate(stranger, read("k", Level::Quorum));
    assert_eq!(
        found.status,
        Status::NotFound,
        "what was refused was stored"
    );
}

#[test]
fn an_increment_that_is_refused_and_made_again_counts_once() {
    let mut net = small_net();
    let (replicas, stranger) = (net.replicas("n"), net.stranger("n"));
    // The promises arrive when no replica has capacity for a proposal any more.
    net.hold(|message| matches!(message.body, Body::Reply(..)));
    let first = net.ask(stranger, increment("n"));
    replicas.iter().for_each(|replica| fill(&mut net, *replica));
    net.let_go();
    let refused = net.outcome(first).expect("refused at once");
    assert_eq!(refused.status, Status::Overloaded, "{}", refused.message);
    replicas.iter().for_each(|replica| net.resume(*replica));
    net.pass(1_000);
    assert_eq!(net.operate(stranger, increment("n")).number, Some(1));
}

/// The client has no id under which it could retry.
#[test]
fn a_write_without_an_id_outlasts_a_brief_overload() {
    for operation in [put("k", "1", Level::Quorum), increment("k")] {
        let mut net = small_net();
        let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
        net.hold(|message| {
            matches!(
                message.register(),
                Some(RegisterRequest::Write { .. } | RegisterRequest::Accept { .. })
            )
        });
        let request = net.ask(stranger, operation);
        replicas[1..].iter().for_each(|it| fill(&mut net, *it));
        net.let_go();
        (0..10).for_each(|_| net.pass(20));
        replicas[1..].iter().for_each(|it| net.resume(*it));
        let written = net.wait_for(request);
        assert_eq!(written.status, Status::Ok, "{}", written.message);
        let found = net.operate(stranger, read("k", Level::Quorum));
        assert_eq!(value(&found), Some(&b"1"[..]));
    }
}

/// Reads of a large value wait for a second replica, which hangs. They hold the value meanwhile.
#[test]
fn values_that_a_coordinator_holds_are_bounded_by_their_bytes() {
    const LEN: usize = 1 << 15;
    let mut net = Net::with(5, |config| {
        config.coordinator.max_in_flight_bytes = 8 * LEN;
        // Reads that share a round would hold one value together.
        config.coordinator.max_read_rounds = usize::MAX;
    });
    let (replicas, stranger) = (net.replicas("big"), net.stranger("big"));
    assert_eq!(
        net.operate(stranger, put("big", &"x".repeat(LEN), Level::All))
            .status,
        Status::Ok
    );
    net.pass(2_000);
    let near = replicas[0];
    net.hold(move |message| message.from != near && message.from != stranger);
    let requests: Vec<u64> = (0..100)
        .map(|_| net.ask(stranger, read("big", Level::Quorum)))
        .collect();
    net.pass(100);
    net.let_go();
    let outcomes = requests
        .iter()
        .map(|request| net.outcome(*request).map(|outcome| outcome.status));
    let good = outcomes
        .filter(|status| *status == Some(Status::Ok))
        .count();
    assert!((1..=8).contains(&good), "{good} values were held");
}

#[test]
fn values_in_answers_that_wait_are_bounded_by_their_bytes() {
    const LEN: usize = 1 << 15;
    let mut net = Net::with(5, |config| config.replica.max_waiting_bytes = 8 * LEN);
    let replica = net.replicas("big")[0];
    net.stalled[replica] = true;
    let content = Content::value(Bytes::from(vec![7; LEN]));
    let record = Record::plain(Stamp::new(net.wall(), 0, 99), content, Millis::NONE);
    assert_eq!(
        net.call(replica, "big", RegisterRequest::Write { record }),
        None
    );
    let mut refused = 0;
    for _ in 0..100 {
        match net.call(replica, "big", RegisterRequest::Read { want: Want::VALUE }) {
            None => {}
            Some(PeerReplyBody::Refused {
                status: Status::Overloaded,
                ..
            }) => refused += 1,
            Some(other) => panic!("{other:?}"),
        }
    }
    assert_eq!(refused, 92, "eight values wait");
    let head = net.call(replica, "big", RegisterRequest::Read { want: Want::HEAD });
    assert_eq!(head, None, "an answer without a value still has room");
}
