//! A coordinator gets around nodes that answer calls, but cannot do their work.

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Level, NodeId, Operation, Status};

use super::net::{Body, Net, increment, put, read};

/// Sends an operation every 10 ms. Returns how many were not carried out at once.
fn count_slow(net: &mut Net, node: usize, count: usize, operation: &Operation) -> usize {
    let is_slow = |_: &usize| {
        let request = net.ask(node, operation.clone());
        let status = net.outcome(request).map(|outcome| outcome.status);
        net.pass(10);
        status != Some(Status::Ok)
    };
    (0..count).filter(is_slow).count()
}

fn avoided_by(net: &Net, node: usize) -> Vec<NodeId> {
    net.nodes[node].repair_status(net.now(node)).avoided
}

/// The reads of the coordinator's own disk hang. Its log works.
#[test]
fn reads_do_not_wait_again_and_again_for_the_coordinators_disk() {
    for level in [Level::One, Level::Quorum] {
        let mut net = Net::new(3);
        assert_eq!(net.operate(0, put("k", "1", Level::All)).status, Status::Ok);
        net.pass(100);
        #[expect(deprecated, reason = "it flushes at once")]
        let flushed = net.engines[0].snapshot("flushed");
        assert!(flushed.expect("flushes"));
        net.disks[0].set_cold(100, 0);
        net.unreadable[0] = true;
        let reading = read("k", level);
        assert!(count_slow(&mut net, 0, 25, &reading) > 0);
        assert_eq!(count_slow(&mut net, 0, 400, &reading), 0);
        assert_eq!(avoided_by(&net, 0), [NodeId(1)]);
        assert_eq!(count_slow(&mut net, 0, 5, &put("k", "2", level)), 0);
    }
}

#[test]
fn an_avoided_replica_gets_every_write_and_counts_for_a_quorum() {
    let mut net = Net::new(3);
    net.stalled[2] = true;
    let writing = put("k", "1", Level::Quorum);
    assert_eq!(count_slow(&mut net, 0, 25, &writing), 0);
    assert_eq!(avoided_by(&net, 0), [NodeId(3)]);
    net.stalled[2] = false;
    assert_eq!(net.operate(0, put("k", "2", Level::All)).status, Status::Ok);
    net.hold(|message| message.to == 1);
    assert_eq!(net.operate(0, read("k", Level::Quorum)).status, Status::Ok);
    assert_eq!(avoided_by(&net, 0), [NodeId(3)]);
}

#[test]
fn a_slow_log_does_not_move_a_proposer() {
    let mut net = Net::new(5);
    let (first, stranger) = (net.replicas("k")[0], net.stranger("k"));
    net.stalled[first] = true;
    count_slow(&mut net, stranger, 25, &put("k", "1", Level::Quorum));
    assert_eq!(avoided_by(&net, stranger), [NodeId(first as u64 + 1)]);
    net.hold(move |message| {
        matches!(message.body, Body::Request(_, PeerRequest::Operate(_))) && message.to != first
    });
    assert_eq!(count_slow(&mut net, stranger, 5, &increment("k")), 0);
}

#[test]
fn a_first_replica_without_capacity_does_not_keep_its_keys() {
    let mut net = Net::with(5, |config| config.coordinator.max_in_flight = 1);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let [first, _, last] = replicas[..] else {
        panic!("three replicas")
    };
    net.hold(move |message| message.from == first && message.to == last);
    net.ask(first, read("k", Level::All));
    assert_eq!(net.operate(stranger, increment("k")).status, Status::Ok);
}

#[test]
fn a_slow_proposer_with_clients_of_its_own_is_not_outbid_for_ever() {
    let mut net = Net::new(3);
    let [slow, fast, _] = net.replicas("k")[..] else {
        panic!("three replicas")
    };
    assert_eq!(count_slow(&mut net, fast, 20, &increment("k")), 0);
    net.hold(move |message| message.from == slow || message.to == slow);
    let mut own = Vec::new();
    for step in 0..1_500 {
        if step % 5 == 0 {
            net.ask(fast, increment("k"));
        }
        if step % 50 == 0 {
            own.push(net.ask(slow, increment("k")));
        }
        // Its messages take 80 ms.
        if step % 8 == 0 {
            net.deliver_held(|_| true);
        }
        net.pass(10);
    }
    let late = own[16..26]
        .iter()
        .map(|it| net.outcome(*it).map(|it| it.status));
    assert_eq!(Vec::from_iter(late), [Some(Status::Ok); 10]);
}
