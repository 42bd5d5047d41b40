//! Proposers and copies where the replicas of a key are in several regions.

use dunlin_membership::Shortage;
use dunlin_node::{Input, Standing};
use dunlin_protocol::message::{ClientRequest, PeerRequest};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Change, Consistency, Level, NodeId, Operation, RegionSettings, Serial, Status, Terms,
};

use super::expiry::upgrade;
use super::net::{Body, Message, Net, increment, put, read, value};

/// An upgraded cluster with a node for each letter, which is its region.
pub(super) fn cluster(regions: &'static str, replicas: u8) -> Net {
    let mut net = Net::on_disks(regions.len(), replicas, 1 << 20, |config| {
        let mut topology = config.standing.topology.clone();
        for (member, region) in topology.members.iter_mut().zip(regions.chars()) {
            member.region = region.into();
        }
        config.standing = Standing::new(config.node, topology);
    });
    upgrade(&mut net);
    net
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

fn is_accept(message: &Message) -> bool {
    matches!(
        message.register(),
        Some(RegisterRequest::Accept { .. } | RegisterRequest::Fast { .. })
    )
}

fn is_hand_over(message: &Message) -> bool {
    matches!(message.body, Body::Request(_, PeerRequest::Operate(_)))
}

/// Returns a cluster of two regions, a key's first replica, and the first two replicas of the other
/// region. The proposer of that region has just been outbid.
fn contended() -> (Net, usize, [usize; 2]) {
    let mut net = cluster("aabbb", 5);
    let replicas = net.replicas("k");
    let first = replicas[0];
    let mut others = replicas
        .into_iter()
        .filter(|node| (*node < 2) != (first < 2));
    let (proposer, neighbour) = others.next().zip(others.next()).expect("two");
    net.hold(move |message| message.from == proposer && is_accept(message));
    let outbid = net.ask(proposer, increment("k"));
    net.pass(1);
    let won = net.operate(first, increment("k"));
    net.let_go();
    let lost = net.wait_for(outbid);
    let mut sums = [won.number, lost.number];
    sums.sort();
    assert_eq!(
        sums,
        [Some(1), Some(2)],
        "each is applied once, and knows its sum"
    );
    (net, first, [proposer, neighbour])
}

#[test]
fn a_region_proposes_for_itself_except_for_a_while_after_it_was_outbid() {
    let (mut net, first, [proposer, neighbour]) = contended();
    for (decider, sum) in [(first, 3), (proposer, 4)] {
        net.hold(move |message| is_accept(message) && message.from != decider);
        assert_eq!(net.operate(neighbour, increment("k")).number, Some(sum));
        assert!(net.held.is_empty());
        net.pass_seconds(11);
    }
}

#[test]
fn a_write_that_was_handed_on_stays_in_doubt_for_the_node_that_began_it() {
    let (mut net, first, [proposer, neighbour]) = contended();
    net.hold(move |message| message.from == first && message.to == proposer);
    let request = net.ask(neighbour, increment("k"));
    assert_eq!(
        value(&net.operate(first, read("k", Level::Serial))),
        Some(&b"3"[..])
    );
    net.hold(|message| is_hand_over(message) || message.register().is_some());
    for node in [neighbour, proposer] {
        let others = (0..5).filter(|it| ![proposer, neighbour, first].contains(it));
        for lost in others.chain([first]) {
            net.input(node, Input::PeerLost { node: id(lost) });
        }
    }
    net.run();
    let outcome = net.wait_for(request);
    assert!(outcome.status.is_indefinite(), "{outcome:?}");
}

#[test]
fn only_an_operator_gives_up_the_one_replica_that_has_a_local_write() {
    let mut net = cluster("aab", 3);
    let keyspace = net.nodes[0].placement().topology().next_keyspace;
    let request = net.send(
        0,
        ClientRequest::ChangeRegions {
            change: Change::CreateKeyspace {
                name: "carts".into(),
                settings: Vec::new(),
            },
            regions: RegionSettings::default().serial(Serial::Off),
            epoch: None,
        },
    );
    net.run();
    assert_eq!(net.wait_for(request).status, Status::Ok);
    net.pass_seconds(1);
    net.cut(&[2]);
    let write = Operation {
        keyspace,
        ..put("k", "7", Level::One)
    };
    let request = net.send(
        2,
        ClientRequest::OperateAt(write, Terms::of(Some(Consistency::LocalQuorum))),
    );
    net.run();
    assert_eq!(net.wait_for(request).status, Status::Ok);

    net.decide(0, Change::Leave(id(2)));
    net.pass_seconds(20);
    let shortages = Shortage::all(net.nodes[0].placement().topology(), |node| node != id(2));
    assert_eq!(shortages.len(), 1);
    assert!(
        shortages[0]
            .to_string()
            .contains("`carts` cannot move without node 3"),
        "{}",
        shortages[0]
    );
    net.held.clear();
    net.let_go();
    net.reconnect();
    net.settle(0);
    let found = net.operate(
        0,
        Operation {
            keyspace,
            ..read("k", Level::Quorum)
        },
    );
    assert_eq!(value(&found), Some(&b"7"[..]));
}

/// Otherwise a client takes its region for cut off, and gives up instead of allowing more time.
#[test]
fn replicas_that_are_only_slow_are_reported_as_alive() {
    let mut net = cluster("abc", 3);
    // A pending proposal at the next proposer rules out a fast round.
    net.hold(super::fast::is_batch);
    assert_eq!(net.operate(1, increment("k")).status, Status::Ok);
    // The put is refused as a plain write, and then has to prepare.
    net.hold(|message| matches!(message.register(), Some(RegisterRequest::Prepare { .. })));
    let terms = Terms::of(Some(Consistency::EachQuorum));
    let write = ClientRequest::OperateAt(put("k", "7", Level::Quorum), terms);
    let request = net.send(0, write);
    net.run();
    let outcome = net.wait_for(request);
    assert_eq!(outcome.status, Status::Unavailable, "{}", outcome.message);
    let counts = outcome.counts;
    assert!(counts.got < counts.need, "{counts:?}");
    assert!(counts.alive >= counts.need, "{counts:?}");
}
