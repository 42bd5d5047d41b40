//! Neither a key nor the topology is stuck on a proposal that only a minority can store.

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Change, Level, Status};

use super::chunks::pending_manifest;
use super::net::{Body, Net, increment, put, read, value};

/// Fills the disks of the nodes 1 and 2.
fn fill_majority(net: &mut Net) {
    for disk in &net.disks[1..] {
        disk.set_capacity(Some(disk.used()));
    }
    let filling = "x".repeat(4_000);
    for number in 0..1_000 {
        net.operate(0, put(&format!("f{number}"), &filling, Level::All));
        if net.engines[1..].iter().all(|engine| engine.is_disk_full()) {
            return;
        }
    }
    panic!("the disks do not fill up");
}

#[test]
fn values_lineages_and_the_topology_may_be_larger_than_a_segment() {
    let mut net = Net::on_disks(3, 3, 4 << 10, |_| {});
    let large = "x".repeat(20_000);
    for (key, level) in [("plain", Level::All), ("serial", Level::Serial)] {
        let written = net.operate(0, put(key, &large, level));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    let requests: Vec<_> = (0..300).map(|_| net.begin(0, increment("sum"))).collect();
    for request in requests {
        assert_eq!(net.wait_for(request).status, Status::Ok);
    }
    for replicas in 1..=9 {
        net.create_keyspace(&format!("space{replicas}"), replicas);
    }
    let topology = dunlin_membership::encode_topology(net.nodes[0].placement().topology());
    assert!(topology.len() > 4 << 10);
    (0..3).for_each(|node| net.lose_power(node));
    net.pass_seconds(5);
    for (key, expected) in [("plain", &*large), ("serial", &large), ("sum", "300")] {
        let found = net.operate(0, read(key, Level::All));
        assert!(
            value(&found) == Some(expected.as_bytes()),
            "{}",
            found.message
        );
    }
}

#[test]
fn the_replicas_that_refuse_a_proposal_answer_without_it() {
    let mut net = Net::on_disks(3, 3, 256 << 10, |_| {});
    let mut keys = (0..).map(|i| format!("k{i}"));
    let key = keys.find(|key| net.replicas(key)[0] == 0).expect("a key");
    assert_eq!(
        net.operate(0, put(&key, "old", Level::Serial)).status,
        Status::Ok
    );
    fill_majority(&mut net);
    let written = net.operate(0, put(&key, "new", Level::Serial));
    assert!(written.status.is_indefinite(), "{written:?}");
    for node in 0..3 {
        let found = net.operate(node, read(&key, Level::Serial));
        assert_eq!(value(&found), Some(&b"old"[..]), "{}", found.message);
    }
}

#[test]
fn keepers_with_full_disks_decide_the_drop_that_frees_them() {
    let mut net = Net::on_disks(3, 3, 256 << 10, |_| {});
    let keyspace = net.create_keyspace("logs", 3);
    fill_majority(&mut net);
    net.decide(0, Change::DropKeyspace(keyspace));
}

#[test]
fn a_pending_manifest_whose_chunks_nobody_gets_is_bypassed() {
    let (mut net, _) = pending_manifest();
    net.hold(|message| match &message.body {
        Body::Request(_, PeerRequest::Register(call)) => call.keyspace.is_chunks(),
        _ => false,
    });
    let first = net.replicas("k")[0];
    net.operate(first, read("k", Level::Serial));
    let found = net.operate(first, read("k", Level::Serial));
    assert_eq!(found.status, Status::NotFound, "{}", found.message);
}
