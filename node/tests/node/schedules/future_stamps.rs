//! Stamps and ballots from a wrong clock block nothing (docs/protocol.md 2.7).

use std::time::Duration;

use dunlin_protocol::message::Health;
use dunlin_protocol::register::{Register, RegisterRequest, Want};
use dunlin_protocol::{Change, Content, KeyspaceId, Level, Millis, NodeId, Record, Stamp, Status};
use dunlin_storage::{KeyRef, Place};

use super::catch_up::{delete, progress, rejoin, write};
use super::expiry::{register, upgrade};
use super::net::{Net, increment, put, read, value};

const DAY: Duration = Duration::from_secs(86_400);

/// Returns five nodes, and a key whose replicas include the first two.
fn cluster() -> (Net, String) {
    let (mut net, key) = old_cluster();
    upgrade(&mut net);
    (net, key)
}

/// The same before its upgrade is finished.
fn old_cluster() -> (Net, String) {
    let net = Net::on_disks(5, 3, 256 << 10, |_| {});
    let is_fit = |key: &String| [0, 1].iter().all(|it| net.replicas(key).contains(it));
    let key = (0..).map(|it| format!("k{it}")).find(is_fit).expect("some");
    (net, key)
}

/// Stores what an earlier release has let through.
fn plant(net: &Net, node: usize, key: &str, request: &RegisterRequest) {
    let key = KeyRef {
        partition: net.partition(key),
        keyspace: KeyspaceId::DEFAULT,
        key: key.as_bytes(),
    };
    let record = match request {
        RegisterRequest::Install { record, .. } | RegisterRequest::Accept { record, .. } => {
            Some(record)
        }
        _ => None,
    };
    let rule = |register: &Register<Place>| {
        let decision = register.decide(request, net.wall(), &Default::default());
        ((), decision.change)
    };
    let engine = &net.engines[node];
    let stored = engine.update(key, record, net.wall(), rule);
    stored.expect("a disk without faults");
}

#[test]
fn an_unconfirmed_clock_lets_no_future_stamp_in() {
    for level in [Level::Serial, Level::Quorum] {
        let (mut net, key) = cluster();
        // Only the first node hears two others with the wrong time.
        net.hold(|it| it.from > 2 || it.to > 2 || it.from > 0 && it.to > 0);
        for node in 0..3 {
            net.skew[node] = DAY.as_millis() as i64;
            net.restart(node);
        }
        net.pass_seconds(4);
        assert!(net.nodes[0].is_ready() && !net.nodes[1].is_ready());
        net.operate(0, put(&key, "1", level));
        net.pass_seconds(4);
        assert!(register(&net, 1, &key).is_absent());
    }
}

#[test]
fn a_node_whose_own_clock_is_off_stores_what_the_majority_has_reached() {
    let (mut net, key) = cluster();
    net.cut(&[1]);
    net.unreserved[1] = true;
    net.pass_seconds(30);
    net.skew[1] = 7_000;
    net.restart(1);
    rejoin(&mut net);
    net.pass_seconds(2);
    assert!(!net.nodes[1].is_ready());
    write(&mut net, 0, put(&key, "1", Level::All));
}

#[test]
fn stored_future_stamps_are_reported_and_block_nothing() {
    for kind in ["promise", "pending", "chosen", "forgetful", "plain"] {
        let (mut net, key) = cluster();
        write(&mut net, 0, put(&key, "1", Level::All));
        let (ballot, want) = (Stamp::new(net.wall() + DAY, 0, 1), Want::HEAD);
        let mut record = Record::plain(ballot, Content::value("5"), Millis::NONE);
        if matches!(kind, "pending" | "chosen") {
            record.reach = Stamp::ZERO;
        }
        let request = match kind {
            "promise" => RegisterRequest::Prepare { ballot, want },
            "pending" => RegisterRequest::Accept {
                ballot,
                record,
                next: ballot,
            },
            "plain" => RegisterRequest::Install {
                ballot: Stamp::ZERO,
                record,
            },
            _ => RegisterRequest::Install { ballot, record },
        };
        net.cut(&[0]);
        plant(&net, 1, &key, &request);
        net.restart(1);
        net.cut(&[0]);
        net.pass_seconds(4);
        let (health, reason) = net.health(1);
        let is_named = reason.contains("future ballots") && reason.contains("`default`");

        net.decide(2, Change::Leave(NodeId(1)));
        net.pass_seconds(1);
        net.settle(2);
        // A client generates a new id after `REDRAW`.
        let mut added = net.operate(2, increment(&key));
        if added.status == Status::Redraw && kind == "forgetful" {
            net.pass(10);
            added = net.operate(2, increment(&key));
        }
        let sum = if kind == "promise" { 2 } else { 6 };
        assert_eq!(added.number, Some(sum), "{kind}: {added:?}");
        assert_eq!(added.version > ballot, kind != "promise", "{kind}");
        for node in 1..5 {
            write(&mut net, node, put(&key, &node.to_string(), Level::All));
            let found = net.operate(5 - node, read(&key, Level::Quorum));
            assert_eq!(value(&found), Some(node.to_string().as_bytes()), "{kind}");
        }
        write(&mut net, 3, delete(&key, Level::Quorum));
        net.pass_seconds(10);
        let found = net.operate(4, read(&key, Level::All));
        assert_eq!(found.status, Status::NotFound, "{kind}");
        for node in 1..5 {
            assert!(progress(&net, node).complete_millis.expect("known") < 6_000);
            let other = net.operate(node, increment("other"));
            assert!(other.status == Status::Ok && other.version.wall() <= net.wall());
        }
        assert!(health == Health::Ready && is_named, "{kind}: {reason}");
    }
}

#[test]
fn a_future_ballot_spreads_only_after_the_upgrade() {
    let (mut net, key) = old_cluster();
    let (ballot, want) = (Stamp::new(net.wall() + DAY, 0, 1), Want::HEAD);
    plant(&net, 1, &key, &RegisterRequest::Prepare { ballot, want });
    for (sum, node) in (1..).zip([0, 1, 2, 3, 4, 0]) {
        assert_eq!(net.operate(node, increment(&key)).number, Some(sum));
        net.pass_seconds(3);
    }
    net.cut(&[0]);
    assert_ne!(net.operate(1, increment(&key)).status, Status::Ok);
    rejoin(&mut net);
    net.pass_seconds(5);
    for node in net.replicas(&key).into_iter().filter(|it| *it != 1) {
        assert!(register(&net, node, &key).promised.wall() <= net.wall());
    }

    upgrade(&mut net);
    net.cut(&[0]);
    net.pass_seconds(10);
    let added = net.operate(1, increment(&key));
    assert_eq!(added.status, Status::Ok, "{added:?}");
    assert!(added.seen.wall() <= net.wall(), "{added:?}");
}

#[test]
fn a_future_record_on_all_replicas_swallows_no_write() {
    for node in 0..5 {
        let (mut net, key) = old_cluster();
        let (ballot, stamp) = (Stamp::ZERO, Stamp::new(net.wall() + DAY, 0, 1));
        let record = Record::plain(stamp, Content::value("old"), Millis::NONE);
        let request = RegisterRequest::Install { ballot, record };
        for replica in net.replicas(&key) {
            plant(&net, replica, &key, &request);
        }
        net.pass_seconds(2);
        let refused = net.operate(node, put(&key, "new", Level::Quorum));
        assert_eq!(refused.status, Status::ClockSkew, "{refused:?}");

        upgrade(&mut net);
        // A client generates a new id after `REDRAW`.
        if net.operate(node, put(&key, "new", Level::Quorum)).status == Status::Redraw {
            net.pass(10);
            write(&mut net, node, put(&key, "new", Level::Quorum));
        }
        let found = net.operate(4 - node, read(&key, Level::Quorum));
        assert_eq!(value(&found), Some(b"new".as_slice()), "{found:?}");
    }
}
