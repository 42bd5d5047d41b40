//! What a node knows of others gets old, also while its own clocks stand still.

use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, PeerRequest};
use dunlin_protocol::{Consistency, Level, Status, Terms};

use super::expiry::upgraded;
use super::net::{Body, Net, put, read, value};

/// Pauses node 0 as a hypervisor does. The key is overwritten after the first second, and node 2
/// dies at the end.
fn paused(seconds: u64) -> Net {
    let mut net = upgraded();
    net.operate(0, put("k", "oldest", Level::All));
    net.pass_seconds(5);
    net.hold(|it| it.to == 0 || it.from == 0);
    for second in 0..seconds {
        *net.missed.entry(0).or_default() += 1_000;
        net.pass(1_000);
        if second == 0 {
            net.ask(1, put("k", "earlier", Level::Quorum));
        }
    }
    net.held.clear();
    // Catch-up would hide a stale read.
    net.hold(|it| {
        it.to == 2 || it.from == 2 || matches!(it.body, Body::Request(_, PeerRequest::Repair(_)))
    });
    net
}

#[test]
fn a_write_after_a_pause_fails_or_wins() {
    for seconds in [0, 2, 7] {
        let mut net = paused(35);
        net.pass_seconds(seconds);
        let written = net.operate(0, put("k", "later", Level::Quorum));
        if written.status == Status::Ok {
            let age = net.wall().since(written.version.wall());
            assert!(age < Duration::from_secs(10), "{age:?} after {seconds} s");
        }
        assert!(seconds < 7 || written.status == Status::Ok, "it recovers");
    }
}

#[test]
fn the_age_of_a_watermark_includes_a_pause() {
    for (seconds, bound) in [(4, 6), (35, 20)] {
        let mut net = paused(seconds);
        net.pass_seconds(if seconds < 5 { 3 } else { 6 });
        let terms = Terms::of(Some(Consistency::Bounded(Duration::from_secs(bound))));
        let request = net.send(0, ClientRequest::OperateAt(read("k", Level::One), terms));
        assert_eq!(value(&net.wait_for(request)), Some(&b"earlier"[..]));
    }
}

#[test]
fn samples_expire_while_a_node_that_is_alone_keeps_serving() {
    let mut net = Net::new(3);
    net.cut(&[0]);
    net.pass_seconds(15);
    let peers = net.nodes[0].metrics(net.now(0)).peers;
    assert!(peers.iter().all(|peer| peer.clock_offset.is_none()));
    assert_eq!(net.operate(0, put("k", "1", Level::One)).status, Status::Ok);
}

#[test]
fn a_damaged_replica_that_hangs_is_not_taken_for_healthy() {
    let mut net = Net::new(3);
    let pair = net.create_keyspace("pair", 2);
    let topology = net.nodes[0].placement().topology().clone();
    let others = topology.partitioning.all();
    let (partition, replicas) = others
        .filter(|it| *it != topology.own_partition())
        .filter_map(|it| Some((it, topology.replicas(pair, it)?)))
        .find(|(_, it)| it.nodes().any(|node| node.0 == 3))
        .expect("a partition");
    for node in replicas.nodes() {
        let engine = &net.engines[node.0 as usize - 1];
        engine.mark_suspect(partition).expect("marked");
    }
    net.pass_seconds(2);
    net.hold(|it| it.from == 2 || it.to == 2);
    net.pass_seconds(25);
    let topology = net.nodes[0].placement().topology();
    assert_eq!(topology.replicas(pair, partition), Some(replicas));
}
