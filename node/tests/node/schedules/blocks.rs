//! Partitions move in blocks, and the comparison with a quorum finds what these leave out.

use std::cell::Cell;
use std::rc::Rc;

use dunlin_node::Input;
use dunlin_protocol::message::{
    AskChanges, PeerReplyBody, PeerRequest, RepairReply, RepairRequest, Unit,
};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Content, KeyspaceId, Level, Millis, Record, Stamp, Status};

use super::catch_up::{delete, write};
use super::expiry::{register, upgrade};
use super::net::{Body, Message, Net, put, read};
use super::renaming::rename;

fn cluster(copy_rate: u64) -> Net {
    let mut net = Net::with(3, |config| config.coordinator.copy_rate = copy_rate);
    upgrade(&mut net);
    net
}

/// Returns keys of one partition, in order.
fn keys(net: &Net, count: usize) -> Vec<String> {
    let (names, partition) = ((0..).map(|it| format!("k{it:06}")), net.partition("k"));
    names
        .filter(|it| net.partition(it) == partition)
        .take(count)
        .collect()
}

/// Stores values directly in some replicas.
fn fill(net: &mut Net, nodes: &[usize], keys: &[String], len: usize) {
    let record = Record::plain(
        Stamp::new(net.wall(), 0, 7),
        Content::value(vec![1; len]),
        Millis::NONE,
    );
    for key in keys {
        for node in nodes {
            let record = record.clone();
            net.call(*node, key, RegisterRequest::Write { record });
        }
    }
    net.pass(10);
}

fn is_blocks(message: &Message) -> bool {
    matches!(&message.body, Body::Reply(_, reply)
        if matches!(reply.body, PeerReplyBody::Repair(RepairReply::Blocks(_))))
}

fn damage_blocks(net: &mut Net) {
    for message in &mut net.held {
        if let Body::Reply(_, reply) = &mut message.body
            && let PeerReplyBody::Repair(RepairReply::Blocks(pages)) = &mut reply.body
        {
            pages[0].blocks[0].checksum[0] ^= 1;
        }
    }
}

/// Counts the pages that are listed key by key, and holds catch-up back.
fn count_lists(net: &mut Net) -> Rc<Cell<usize>> {
    let count = Rc::new(Cell::new(0));
    let seen = count.clone();
    net.hold(move |message| {
        let is_list = matches!(&message.body, Body::Request(_, PeerRequest::Scan(scan))
            if !scan.digest_only && scan.keyspace == KeyspaceId::DEFAULT);
        seen.set(seen.get() + usize::from(is_list && message.from == 3));
        matches!(&message.body, Body::Reply(_, reply)
            if matches!(reply.body, PeerReplyBody::Repair(RepairReply::Roots(_))))
            && message.to != 3
    });
    count
}

#[track_caller]
fn assert_same(net: &Net, nodes: [usize; 2], keys: &[String]) {
    for key in keys {
        let held = nodes.map(|node| register(net, node, key));
        let [one, two] = held.map(|it| (it.head(), it.ballot, it.promised));
        assert_eq!(one, two, "{key}");
    }
}

/// Starts a join, and holds its first page of blocks back.
fn join_until_blocks(net: &mut Net) -> usize {
    net.hold(is_blocks);
    let new = net.join(0, Some(2));
    net.await_share(new, new);
    net.pass_seconds(1);
    assert!(!net.held.is_empty());
    new
}

#[test]
fn records_and_promises_arrive_without_a_list() {
    let mut net = cluster(0);
    let keys = keys(&net, 700);
    fill(&mut net, &[0, 1, 2], &keys, 100);
    write(&mut net, 0, put(&keys[1], "serial", Level::Serial));
    write(&mut net, 0, put(&keys[2], &"x".repeat(9_000), Level::All));
    write(&mut net, 0, delete(&keys[3], Level::All));
    net.pass_seconds(1);
    let lists = count_lists(&mut net);
    let new = net.join(0, Some(2));
    net.settle(new);
    assert_same(&net, [0, new], &keys);
    assert_eq!(lists.get(), 0);
}

#[test]
fn what_blocks_lack_is_listed_only_near_the_difference() {
    let mut net = cluster(0);
    let keys = keys(&net, 1_100);
    fill(&mut net, &[0, 1, 2], &keys, 1);
    let lists = count_lists(&mut net);
    // Whichever replica is the source, it has missed a write.
    for (nodes, key) in [[0, 1], [0, 2], [1, 2]].iter().zip(keys.rchunks(1)) {
        fill(&mut net, nodes, key, 2);
    }
    fill(&mut net, &[0, 1, 2], &keys[1_090..1_091], 70_000);
    let new = net.join(0, Some(2));
    net.settle(new);
    let len = |at: usize| register(&net, new, &keys[at]).head().value_len;
    assert_eq!([1_090, 1_097, 1_098, 1_099].map(len), [70_000, 2, 2, 2]);
    assert_eq!(lists.get(), 4, "two pages of two replicas");
}

#[test]
fn late_block_replaces_nothing_newer() {
    let mut net = cluster(0);
    let keys = keys(&net, 4);
    fill(&mut net, &[0, 1, 2], &keys, 100);
    let new = join_until_blocks(&mut net);
    net.pass_seconds(4);
    write(&mut net, 0, put(&keys[0], "plain", Level::Quorum));
    write(&mut net, 0, put(&keys[1], "serial", Level::Serial));
    write(&mut net, 0, delete(&keys[2], Level::Quorum));
    net.pass(200);
    // No comparison may repair the result.
    net.hold(|it| matches!(it.body, Body::Request(_, PeerRequest::Scan(_))));
    net.deliver_held(is_blocks);
    assert_same(&net, [0, new], &keys);
}

#[test]
fn copy_does_without_a_damaged_or_lost_block() {
    for is_lost in [false, true] {
        let mut net = cluster(0);
        let keys = keys(&net, 4);
        fill(&mut net, &[0, 1, 2], &keys, 100);
        let new = join_until_blocks(&mut net);
        net.held.retain(|_| !is_lost);
        damage_blocks(&mut net);
        net.let_go();
        net.settle(new);
        assert_same(&net, [0, new], &keys);
    }
}

#[test]
fn copy_rate_is_a_ceiling_on_an_idle_cluster() {
    const RATE: u64 = 400_000;
    let mut net = cluster(RATE);
    let keys = keys(&net, 60);
    fill(&mut net, &[0, 1, 2], &keys, 40_000);
    let new = join_until_blocks(&mut net);
    net.let_go();
    (0..200).for_each(|_| net.pass(20));
    let copied = net.nodes[new].counters().copied_bytes;
    assert!((3 * RATE..9 * RATE / 2).contains(&copied), "{copied}");
}

/// The reads never reach the new node.
#[test]
fn default_rate_applies_only_while_some_member_has_clients() {
    let largest_page = |reads: usize| {
        let mut net = cluster(0);
        let keys = keys(&net, 60);
        fill(&mut net, &[0, 1, 2], &keys, 40_000);
        let new = join_until_blocks(&mut net);
        let page = |_| {
            let before = net.nodes[new].counters().copied_bytes;
            (0..reads).for_each(|_| drop(net.operate(0, read("k", Level::One))));
            net.deliver_held(is_blocks);
            net.pass(100);
            net.nodes[new].counters().copied_bytes - before
        };
        (0..30).map(page).max()
    };
    assert!(largest_page(20) < Some(100_000));
    assert!(largest_page(0) > Some(250_000));
}

/// Lets the third node miss what `write` stores, and holds its pages of blocks back.
fn return_until_blocks(net: &mut Net, write: impl FnOnce(&mut Net)) {
    net.pass_seconds(3);
    net.cut(&[2]);
    write(net);
    net.pass_seconds(20);
    net.held.clear();
    net.hold(is_blocks);
    net.reconnect();
    net.pass_seconds(3);
    assert_eq!(net.held.len(), 1);
}

#[test]
fn node_that_missed_a_partition_catches_up_in_blocks() {
    let mut net = cluster(0);
    let keys = keys(&net, 300);
    return_until_blocks(&mut net, |net| {
        fill(net, &[0, 1], &keys, 10);
        fill(net, &[0, 1], &keys[..1], 70_000);
        write(net, 0, delete(&keys[1], Level::Quorum));
    });
    net.deliver_held(is_blocks);
    net.pass(200);
    assert_same(&net, [0, 2], &keys);
}

#[test]
fn catch_up_does_without_damaged_blocks() {
    let mut net = cluster(0);
    let keys = keys(&net, 4);
    return_until_blocks(&mut net, |net| fill(net, &[0, 1], &keys, 10));
    for _ in 0..25 {
        damage_blocks(&mut net);
        net.deliver_held(is_blocks);
        net.pass_seconds(1);
    }
    assert_same(&net, [0, 2], &keys);
}

#[test]
fn overloaded_replica_gets_a_page_only_once() {
    const READS: usize = 32;
    for joins in [false, true] {
        let mut net = Net::with(3, |config| config.replica.max_reading = READS);
        upgrade(&mut net);
        let (keys, mut node) = (keys(&net, 4), 2);
        if joins {
            fill(&mut net, &[0, 1, 2], &keys, 10);
            node = join_until_blocks(&mut net);
        } else {
            return_until_blocks(&mut net, |net| fill(net, &[0, 1], &keys, 10));
        }
        // Lists for a peer fill the queue of its disk.
        net.paused[node] = Some(Vec::new());
        let (keyspace, partition) = (KeyspaceId::DEFAULT, net.partition("k"));
        let topology = net.nodes[node].placement().topology().clone();
        let list = PeerRequest::Repair(RepairRequest::Changes(AskChanges {
            unit: Unit {
                keyspace,
                partition,
            },
            number: topology
                .replicas(keyspace, partition)
                .expect("placed")
                .number,
            since: None,
            after: None,
        }));
        for _ in 0..READS {
            net.deliver(Message {
                from: 0,
                to: node,
                body: Body::Request(0, list.clone()),
            });
        }
        assert_eq!(net.paused[node].as_ref().map(Vec::len), Some(READS));
        net.deliver_held(is_blocks);
        net.pass(200);
        for read in net.paused[node].take().expect("paused") {
            net.input(node, Input::Read(read.carry_out()));
        }
        assert!(register(&net, node, &keys[3]).is_absent());
        net.pass_seconds(1);
        assert_same(&net, [0, node], &keys);
    }
}

#[test]
fn discards_are_batched_while_partitions_still_leave() {
    let mut net = cluster(0);
    fill(
        &mut net,
        &[0, 1, 2],
        &Vec::from_iter((0..20).map(|it| format!("k{it}"))),
        1,
    );
    let stuck = net.partition("k0");
    net.hold(move |it| matches!(&it.body, Body::Request(_, PeerRequest::Scan(scan)) if scan.first == stuck));
    let new = net.join(0, Some(2));
    net.await_share(new, new);
    let mut discards_after = |seconds| {
        net.pass_seconds(seconds);
        net.engines[2].discarded().len()
    };
    assert_eq!(discards_after(15), 0);
    assert!(discards_after(25) > 0);
}

#[test]
fn first_pages_that_arrive_together_open_few_keys() {
    let mut net = cluster(0);
    let names = (0..).map(|it| format!("k{it}"));
    let keys = Vec::from_iter(names.filter(|it| net.partition(it).0 < 8).take(600));
    net.pass_seconds(3);
    fill(&mut net, &[0], &keys, 1);
    net.hold(|it| {
        matches!(&it.body, Body::Reply(_, reply)
            if matches!(reply.body, PeerReplyBody::Repair(RepairReply::Changes(_))))
    });
    net.pass_seconds(6);
    net.stalled[2] = true;
    net.let_go();
    let stored = keys.iter().filter(|it| !register(&net, 2, it).is_absent());
    assert_eq!(stored.count(), 256);
    net.resume(2);
    assert_same(&net, [0, 2], &keys);
}

#[test]
fn a_rename_restarts_no_transfer() {
    let mut net = cluster(0);
    let other = net.create_keyspace("other", 3);
    let assignment = |id| Some(net.nodes[0].placement().topology().keyspace(id)?.assignment);
    assert_eq!(assignment(other), assignment(KeyspaceId::DEFAULT));
    let keys = keys(&net, 2_000);
    fill(&mut net, &[0, 1, 2], &keys, 1_000);
    let new = join_until_blocks(&mut net);
    while register(&net, new, &keys[0]).is_absent() {
        net.deliver_held(is_blocks);
        net.pass(100);
    }
    assert!(register(&net, new, &keys[1_999]).is_absent());
    let restarts = Rc::new(Cell::new(0));
    let seen = restarts.clone();
    net.hold(move |it| {
        let is_first = matches!(&it.body, Body::Request(_, PeerRequest::Repair(RepairRequest::Blocks(asked)))
            if asked.all().any(|it| it.after.is_none() && it.unit.keyspace == KeyspaceId::DEFAULT));
        seen.set(seen.get() + usize::from(is_first && it.from == new));
        false
    });
    assert_eq!(rename(&mut net, other, "renamed").status, Status::Ok);
    net.deliver_held(is_blocks);
    net.settle(new);
    assert_same(&net, [0, new], &keys);
    assert_eq!(restarts.get(), 0);
}
