//! The fast round, and Commits in batches (docs/protocol.md 1.3 and 1.13).

use std::time::Duration;

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::register::{Register, RegisterRequest, Want};
use dunlin_protocol::{
    Change, Content, KeyspaceId, Level, Millis, Operation, Record, Setting, Stamp, Status,
};
use dunlin_storage::{KeyRef, Place};

use super::chunks::Upload;
use super::disks::tidy;
use super::net::{Body, Message, Net, increment, put, read, swap, value};
use super::upgrades::upgraded;

pub(super) fn is_batch(message: &Message) -> bool {
    matches!(message.body, Body::Request(_, PeerRequest::Commits(_)))
}

fn replicas(net: &Net) -> [usize; 3] {
    net.replicas("k").try_into().expect("three replicas")
}

fn register(net: &Net, node: usize, key: &str) -> Register<Place> {
    let partition = net.partition(key);
    let keyspace = net.nodes[node].stored(KeyspaceId::DEFAULT, partition);
    let key = KeyRef {
        partition,
        keyspace,
        key: key.as_bytes(),
    };
    net.engines[node].entry(key).expect("readable").register
}

/// Returns the round trips of an operation that succeeds without any timeout.
#[track_caller]
fn round_trips(net: &mut Net, node: usize, operation: Operation) -> u32 {
    let request = net.ask(
        node,
        Operation {
            wants_receipt: true,
            ..operation
        },
    );
    let outcome = net.outcome(request).expect("it waits for nothing");
    assert_eq!(outcome.status, Status::Ok);
    outcome.receipt.expect("it was asked for").round_trips
}

#[test]
fn a_cold_key_takes_one_round_trip_unless_a_replica_is_down() {
    let mut net = upgraded();
    let [a, _, c] = replicas(&net);
    net.operate(a, put("k", "X", Level::All));
    assert_eq!(round_trips(&mut net, a, swap("k", "X", "1")), 1);
    for expected in [1, 2] {
        tidy(&net, a);
        net.lose_power(a);
        net.pass_seconds(3);
        if expected == 2 {
            net.lose(c);
        }
        assert_eq!(round_trips(&mut net, a, increment("k")), expected);
    }
}

/// That is why the explorers need no chunks.
#[test]
fn a_manifest_is_never_proposed_fast() {
    let mut net = upgraded();
    let [a, ..] = replicas(&net);
    let upload = Upload::new(&net, "k", 1, 1_500);
    for index in 0..2 {
        net.operate(a, upload.put_chunk(index));
    }
    net.hold(|it| matches!(it.register(), Some(RegisterRequest::Fast { .. })));
    assert_eq!(round_trips(&mut net, a, upload.finish(Level::Serial)), 2);
    assert!(net.held.is_empty());
}

#[test]
fn nothing_new_is_sent_before_the_upgrade() {
    let mut net = Net::new(3);
    let [a, ..] = replicas(&net);
    net.hold(|it| is_batch(it) || matches!(it.register(), Some(RegisterRequest::Fast { .. })));
    assert_eq!(round_trips(&mut net, a, increment("k")), 2);
    assert!(net.held.is_empty());
}

#[test]
fn commits_share_a_message_and_get_no_reply() {
    let mut net = upgraded();
    let keys = (0..).map(|it: u32| it.to_string());
    let keys = Vec::from_iter(keys.filter(|it| net.replicas(it)[0] == 0).take(20));
    net.hold(is_batch);
    for key in &keys {
        net.begin(0, increment(key));
    }
    net.run();
    let before = net.delivered;
    net.let_go();
    assert_eq!(net.delivered - before, 2);
    for node in 0..3 {
        assert!(
            keys.iter()
                .all(|key| register(&net, node, key).ballot.is_fast())
        );
    }
}

#[test]
fn a_commit_wakes_the_log_writer_only_for_a_reply_or_after_a_delay() {
    for is_read in [true, false] {
        let mut net = upgraded();
        let [a, b, _] = replicas(&net);
        net.hold(is_batch);
        net.operate(a, increment("k"));
        net.stalled[b] = true;
        net.let_go();
        assert!(register(&net, b, "k").pending.is_none());
        assert!(!net.engines[b].wait_pending(Duration::ZERO));
        if is_read {
            let request = net.ask(b, read("k", Level::One));
            assert_eq!(net.outcome(request), None, "it is not durable");
        } else {
            net.advance(100);
        }
        assert!(net.engines[b].wait_pending(Duration::ZERO));
    }
}

#[test]
fn a_write_at_all_waits_for_its_commits() {
    let mut net = upgraded();
    let [a, _, c] = replicas(&net);
    net.hold(move |it| it.to == c && matches!(it.register(), Some(RegisterRequest::Commit { .. })));
    let request = net.ask(
        a,
        Operation {
            is_foreign: true,
            op_id: Stamp::new(net.wall(), 0, 77),
            ..put("k", "X", Level::All)
        },
    );
    assert_eq!(net.outcome(request), None);
    net.let_go();
    assert_eq!(net.outcome(request).map(|it| it.status), Some(Status::Ok));
}

#[test]
fn a_write_survives_its_proposer_and_all_commits() {
    let mut net = upgraded();
    let [a, b, c] = replicas(&net);
    net.hold(is_batch);
    assert_eq!(net.operate(a, increment("k")).status, Status::Ok);
    net.hold(move |it| it.from == a || it.to == a);
    net.lose_power(b);
    net.lose_power(c);
    net.lose(a);
    net.pass_seconds(10);
    for node in [b, c] {
        assert_eq!(
            value(&net.operate(node, read("k", Level::One))),
            Some(&b"1"[..])
        );
    }
}

#[test]
fn a_copy_waits_until_an_illegal_proposal_is_settled() {
    let mut net = upgraded();
    let [a, b, c] = replicas(&net);
    let [ballot, fast, next] = [1, 2, 3].map(|it| Stamp::new(net.wall(), it, 9));
    let record = |stamp, value| Record::plain(stamp, Content::value(value), Millis::NONE);
    let illegal = RegisterRequest::Fast {
        ballot: fast.to_fast().expect("a small origin"),
        base: Stamp::ZERO,
        record: record(fast, "illegal"),
        next,
        want: Want::HEAD,
    };
    net.call(a, "k", illegal);
    for node in [a, b, c] {
        net.call(
            node,
            "k",
            RegisterRequest::Install {
                ballot,
                record: record(ballot, "chosen"),
            },
        );
    }
    net.decide(
        a,
        Change::AlterKeyspace {
            keyspace: KeyspaceId::DEFAULT,
            settings: vec![Setting::Replicas(1)],
        },
    );
    net.pass(100);
    net.settle(a);
    let list = net.nodes[a]
        .placement()
        .preference_list(KeyspaceId::DEFAULT, net.partition("k"));
    assert_eq!(*list.expect("placed").nodes, [net.nodes[a].id()]);
    assert_eq!(
        value(&net.operate(a, read("k", Level::Serial))),
        Some(&b"chosen"[..])
    );
}
