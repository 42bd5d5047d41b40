//! How records reach the replicas that a quorum has left behind: Commits and read repair.

use dunlin_protocol::message::{PeerReplyBody, PeerRequest};
use dunlin_protocol::register::{RegisterReply, RegisterRequest, Want};
use dunlin_protocol::{Level, Stamp, Status, Times};

use super::net::{Body, Message, Net, increment, put, read};

fn is_commit(message: &Message) -> bool {
    matches!(message.register(), Some(RegisterRequest::Commit { .. }))
}

/// Returns the stamp of the record that a read of this replica alone would find.
fn stamp_at(net: &mut Net, replica: usize) -> Stamp {
    match net.call(replica, "k", RegisterRequest::Read { want: Want::HEAD }) {
        Some(PeerReplyBody::Register(RegisterReply::View(view))) => view.record.head.stamp,
        other => panic!("{other:?}"),
    }
}

/// An increment arrives at every step. A message takes one step, or seven if it is from or to C.
/// The steps are enough for the proposer to rename its requests.
#[test]
fn writes_at_all_succeed_on_a_busy_key_with_a_slow_replica() {
    let mut net = Net::new(3);
    let [a, _, c] = net.replicas("k")[..] else {
        panic!("three replicas")
    };
    net.hold(|_| true);
    let mut in_flight: Vec<(usize, Message)> = Vec::new();
    let mut waiting = None;
    for step in 0..600 {
        net.begin(a, increment("k"));
        for message in std::mem::take(&mut net.held) {
            let is_slow = message.from == c || message.to == c;
            in_flight.push((step + if is_slow { 6 } else { 0 }, message));
        }
        for (_, message) in in_flight.extract_if(.., |(due, _)| *due == step) {
            net.deliver(message);
        }
        if step % 50 != 0 {
            continue;
        }
        let at_all = put("k", "0", Level::All);
        if let Some(request) = waiting.replace(net.begin(a, at_all)) {
            let outcome = net.outcome(request).expect("an answer within 50 steps");
            assert_eq!((outcome.status, outcome.counts.got), (Status::Ok, 3));
            assert!(stamp_at(&mut net, c) >= outcome.version, "at step {step}");
        }
    }
}

/// With two replicas, a quorum is as many as `all`.
#[test]
fn only_all_waits_for_commits() {
    for replicas in [2, 3] {
        let mut net = Net::replicated(3, replicas, |_| {});
        let a = net.replicas("k")[0];
        net.operate(a, put("k", "1", Level::Serial));
        net.hold(is_commit);
        let at_quorum = net.ask(a, put("k", "2", Level::Quorum));
        assert_eq!(net.outcome(at_quorum).map(|o| o.status), Some(Status::Ok));
        let at_all = net.ask(a, put("k", "3", Level::All));
        assert_eq!(net.outcome(at_all), None, "{replicas} replicas");
        net.let_go();
        assert_eq!(net.outcome(at_all).map(|o| o.status), Some(Status::Ok));
    }
}

/// However long the coordinator has stalled, its repair cannot bring back what was collected since.
#[test]
fn the_deadline_of_a_repair_counts_from_when_its_record_was_asked_for() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let (a, c) = (replicas[0], replicas[2]);
    net.hold(move |message| message.to == c);
    net.operate(a, put("k", "1", Level::Serial));
    net.held.clear();
    let is_install = |it: &Message| matches!(it.register(), Some(RegisterRequest::Install { .. }));
    net.hold(move |message| message.from == c || is_install(message));
    let asked = net.wall();
    net.ask(stranger, read("k", Level::All));
    net.pass(200);
    net.deliver_held(move |message| message.from == c);
    let install = net.held.iter().find(|message| is_install(message));
    let Some(Body::Request(_, PeerRequest::Register(call))) = install.map(|it| &it.body) else {
        panic!("no repair in {:?}", net.held);
    };
    assert_eq!(call.deadline, asked + Times::default().op_lifetime);
}
