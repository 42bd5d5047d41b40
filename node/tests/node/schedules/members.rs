//! Members come and go, and no write is lost.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use dunlin_node::Input;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Change, KeyspaceId, Level, NodeId, Status};

use super::net::{Body, Message, Net, increment, newcomer, put, read, swap, value};

const KEYS: usize = 200;

fn key(i: usize) -> String {
    format!("k{i}")
}

/// Writes some keys, every third one serially.
fn fill(net: &mut Net, through: usize, text: &str) {
    for i in 0..KEYS {
        let level = if i % 3 == 0 {
            Level::Serial
        } else {
            Level::Quorum
        };
        let written = net.operate(through, put(&key(i), text, level));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
}

fn check(net: &mut Net, through: usize, text: &str) {
    for i in 0..KEYS {
        for level in [Level::Quorum, Level::Serial] {
            let found = net.operate(through, read(&key(i), level));
            assert_eq!(
                value(&found),
                Some(text.as_bytes()),
                "{} {}",
                key(i),
                found.message
            );
        }
    }
}

/// The number of partitions that a node holds, as another one sees it.
fn holds(net: &Net, seen_by: usize, node: usize) -> usize {
    let topology = net.nodes[seen_by].placement().topology();
    let partitions = topology.partitioning.all();
    let replicas = partitions.filter_map(|p| topology.replicas(KeyspaceId::DEFAULT, p));
    let id = NodeId(node as u64 + 1);
    replicas.filter(|r| r.nodes().any(|n| n == id)).count()
}

#[test]
fn nodes_join_and_leave_until_none_of_the_first_is_left() {
    let mut net = Net::new(3);
    fill(&mut net, 0, "old");
    for gone in 0..3 {
        let new = net.join(gone, None);
        fill(&mut net, gone, "moving");
        net.settle(new);
        assert!(holds(&net, new, new) > 0);
        let left = net.change(new, Change::Leave(NodeId(gone as u64 + 1)));
        assert_eq!(left.status, Status::Ok, "{}", left.message);
        net.settle(new);
        assert_eq!(holds(&net, new, gone), 0);
        check(&mut net, new, "moving");
        fill(&mut net, new, "old");
    }
    let members = &net.nodes[5].placement().topology().members;
    assert_eq!(
        members.iter().map(|m| m.id.0).collect::<Vec<_>>(),
        [4, 5, 6]
    );
    check(&mut net, 3, "old");
}

#[test]
fn dead_node_is_replaced() {
    let mut net = Net::new(3);
    fill(&mut net, 0, "old");
    net.hold(|message| message.from == 1 || message.to == 1);
    net.lose(1);
    let new = net.join(0, Some(1));
    fill(&mut net, 2, "new");
    net.settle(new);
    assert_eq!((holds(&net, new, 1), holds(&net, new, new)), (0, 64));
    // Without another one of the old nodes, the new one has to have everything.
    net.hold(|message| [0, 1].contains(&message.from) || [0, 1].contains(&message.to));
    net.lose(0);
    check(&mut net, new, "new");
}

/// A new node is often started a little after it joined, or never.
#[test]
fn nothing_waits_for_new_nodes_that_do_not_run() {
    let mut net = Net::new(3);
    for new in 3..6 {
        let joined = net.change(0, Change::Join(newcomer(new)));
        assert_eq!(joined.status, Status::Ok, "{}", joined.message);
    }
    for _ in 0..100 {
        net.pass(100);
    }
    assert_eq!(net.nodes[2].placement().topology().newcomers.len(), 3);
    // Two of six members are enough for everything.
    net.hold(|message| message.from == 1 || message.to == 1);
    net.lose(1);
    net.restart(0);
    while !net.nodes[0].is_ready() {
        net.pass(100);
    }
    fill(&mut net, 0, "old");
    check(&mut net, 2, "old");
    let left = net.change(2, Change::Leave(NodeId(5)));
    assert_eq!(left.status, Status::Ok, "{}", left.message);
}

#[test]
fn nodes_that_start_together_get_their_share_in_one_step() {
    let mut net = Net::new(3);
    let new = [net.join(0, None), net.join(0, None)];
    let epoch = |net: &Net| net.nodes[0].placement().epoch();
    let joined = epoch(&net);
    net.await_share(new[0], 0);
    assert!(new.iter().all(|new| holds(&net, 0, *new) > 0));
    assert_eq!(epoch(&net).0, joined.0 + 1);
}

/// Operations wait for the others until they know the new topology.
#[test]
#[ignore = "long"]
fn all_members_learn_a_new_topology_at_once() {
    // More than one node tells at once.
    let mut net = Net::new(30);
    for number in 0..5 {
        let settings = Vec::new();
        let name = format!("k{number}");
        let made = net.change(number, Change::CreateKeyspace { name, settings });
        assert_eq!(made.status, Status::Ok, "{}", made.message);
        // No timer of 100 ms is due in this time.
        (0..5).for_each(|_| net.pass(1));
        let epochs = net.nodes.iter().map(|node| node.placement().epoch());
        let epochs: BTreeSet<_> = epochs.collect();
        assert_eq!(epochs.len(), 1, "{epochs:?}");
    }
}

#[test]
fn change_waits_for_a_new_node_that_goes_down() {
    let mut net = Net::new(3);
    fill(&mut net, 0, "old");
    net.hold(|message| message.from == 1 || message.to == 1);
    net.lose(1);
    let new = net.join(0, Some(1));
    net.pass(1);
    // It has reported its time, but hears nothing of its share, and so copies nothing.
    net.hold(move |message| [1, new].contains(&message.from) || [1, new].contains(&message.to));
    net.await_share(new, 0);
    let is_down = move |node| node == 1 || node == new;
    net.hold(move |message| is_down(message.from) || is_down(message.to));
    net.lose(new);
    for _ in 0..100 {
        net.pass(100);
    }
    let topology = net.nodes[0].placement().topology();
    let mut partitions = topology.assignments[0].partitions.iter();
    assert!(partitions.all(|replicas| replicas.new.is_some()));

    net.hold(|message| message.from == 1 || message.to == 1);
    net.restart(new);
    net.lose(1);
    net.settle(new);
    net.hold(|message| [0, 1].contains(&message.from) || [0, 1].contains(&message.to));
    net.lose(0);
    check(&mut net, new, "old");
}

#[test]
fn counter_is_exact_while_its_replicas_change() {
    let mut net = Net::new(3);
    let mut sum = 0;
    let mut count = |net: &mut Net, node: usize| {
        for _ in 0..20 {
            sum += 1;
            let counted = net.operate(node, increment("n"));
            assert_eq!((counted.status, counted.number), (Status::Ok, Some(sum)));
        }
    };
    count(&mut net, 0);
    let new = net.join(1, None);
    net.await_share(new, 1);
    count(&mut net, 2);
    count(&mut net, new);
    net.settle(0);
    count(&mut net, new);
    let swapped = net.operate(1, swap("n", "80", "0"));
    assert_eq!(swapped.status, Status::Ok, "{}", swapped.message);
}

#[test]
fn damaged_replica_heals_if_it_is_the_only_one() {
    let mut net = Net::new(3);
    fill(&mut net, 0, "old");
    let (one, two) = (net.partition("k1"), net.partition("k3"));
    assert_ne!(one, two);
    let suspect = |net: &Net, node: usize, partition| {
        net.engines[node].suspect_partitions().contains(partition)
    };
    for (node, partition) in [(0, one), (1, two), (2, two)] {
        net.engines[node].mark_suspect(partition).expect("marked");
    }
    for _ in 0..200 {
        net.pass(100);
    }
    assert!(!suspect(&net, 0, one), "two others have the data");
    assert!(
        suspect(&net, 1, two) && suspect(&net, 2, two),
        "nobody forgets what may be needed"
    );
    // The healed replica has everything again.
    net.hold(|message| message.from == 1 || message.to == 1);
    net.lose(1);
    let found = net.operate(0, read("k1", Level::Quorum));
    assert_eq!(value(&found), Some(&b"old"[..]), "{}", found.message);
}

/// It tells of its damage only a moment after it has come back.
#[test]
fn damaged_replica_waits_for_another_one_that_comes_back() {
    for shift in 0..12 {
        let mut net = Net::new(3);
        let partition = net.partition("k");
        net.hold(|message| message.from == 1 || message.to == 1);
        net.lose(1);
        for node in [0, 1] {
            net.engines[node].mark_suspect(partition).expect("marked");
        }
        for _ in 0..60 + shift {
            net.pass(100);
        }
        net.let_go();
        net.restart(1);
        for _ in 0..300 {
            net.pass(100);
        }
        for node in [0, 1] {
            let suspects = net.engines[node].suspect_partitions();
            assert!(suspects.contains(partition), "{node} after {shift}");
        }
    }
}

/// The old replica forgets its data as soon as the change is finished.
#[test]
fn change_does_not_count_on_nodes_that_died_after_copying() {
    let mut net = Net::replicated(3, 1, |_| {});
    fill(&mut net, 0, "old");
    let (new, is_dead) = (3, Rc::new(Cell::new(false)));
    let dies = is_dead.clone();
    let has_copied = move |message: &Message| {
        let request = match &message.body {
            Body::Request(_, request) => request,
            Body::Reply(..) => return false,
        };
        message.from == new && matches!(request, PeerRequest::Change(Change::Copied { .. }))
    };
    net.hold(move |message| {
        let is_held = dies.get() && (message.from == new || message.to == new);
        dies.set(dies.get() || has_copied(message));
        is_held
    });
    assert_eq!(net.join(0, None), new);
    while !is_dead.get() {
        net.pass(100);
    }
    net.lose(new);
    for _ in 0..200 {
        net.pass(100);
    }
    let left = net.change(0, Change::Leave(NodeId(new as u64 + 1)));
    assert_eq!(left.status, Status::Ok, "{}", left.message);
    net.settle(0);
    check(&mut net, 0, "old");
}

/// The engine forgets the damage of the whole partition at once.
#[test]
fn renewed_replica_stores_nothing_until_its_damage_is_forgotten() {
    let mut net = Net::new(3);
    fill(&mut net, 0, "old");
    let partition = net.partition("k1");
    let since = |net: &Net| {
        let topology = net.nodes[0].placement().topology();
        let replicas = topology.replicas(KeyspaceId::DEFAULT, partition);
        replicas.and_then(|replicas| replicas.since(NodeId(1)))
    };
    let before = since(&net);
    net.paused[0] = Some(Vec::new());
    net.engines[0].mark_suspect(partition).expect("marked");
    while since(&net) == before {
        net.pass(100);
    }
    let written = net.operate(1, put("k1", "new", Level::Quorum));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    net.pass(10);
    let stored = net.nodes[0].stored(KeyspaceId::DEFAULT, partition);
    let (roots, _) = net.engines[0].digest_roots(stored, partition, partition);
    assert!(roots.is_empty(), "it stored {roots:?}");

    for read in net.paused[0].take().expect("paused") {
        net.input(0, Input::Read(read.carry_out()));
    }
    while net.engines[0].suspect_partitions().contains(partition) {
        net.pass(100);
    }
    net.settle(1);
    net.hold(|message| message.from == 1 || message.to == 1);
    net.lose(1);
    let found = net.operate(0, read("k1", Level::Quorum));
    assert_eq!(value(&found), Some(&b"new"[..]), "{}", found.message);
}

#[test]
fn node_that_decides_its_own_removal_stays_until_a_member_knows() {
    let mut net = Net::replicated(1, 1, |_| {});
    let new = net.join(0, None);
    net.hold(|m| matches!(&m.body, Body::Request(_, PeerRequest::Change(_))));
    net.await_share(new, new);
    net.hold(|m| {
        matches!(
            &m.body,
            Body::Request(_, PeerRequest::Change(_) | PeerRequest::Topology { .. })
        )
    });
    net.decide(new, Change::Leave(NodeId(2)));
    net.restart(0);
    net.pass_seconds(2);
    assert!(net.stopped.is_empty());
    net.let_go();
    net.pass_seconds(3);
    assert_eq!(net.stopped, [new].into());
    assert_eq!(net.nodes[0].placement().topology().members.len(), 1);
    assert!(net.nodes[0].is_ready());
}

#[test]
fn a_new_node_gets_its_share_as_soon_as_its_clock_agrees_with_the_median() {
    let mut net = Net::new(12);
    let keeper = net.nodes[0].placement().topology().keepers.nodes().next();
    let keeper = keeper.expect("a keeper").0 as usize - 1;
    net.skew[keeper] = 4_000;
    net.pass_seconds(3);
    for _ in 0..2 {
        let new = net.nodes.len();
        // The harness appends the new node's skew, so this one takes its place.
        net.skew.insert(new, 8_000);
        net.join(keeper, None);
        let waits = |net: &Net| net.nodes[keeper].placement().topology().newcomers.len();
        net.pass_seconds(3);
        assert_eq!(waits(&net), 1, "it agrees only with the keeper's own clock");
        net.skew[new] = 4_000;
        (0..25).for_each(|_| net.pass(100));
        assert_eq!(waits(&net), 0);
    }
}

#[test]
fn a_delayed_reply_does_not_hide_that_a_new_clock_is_ahead() {
    let mut net = Net::new(3);
    net.skew.insert(3, 8_000);
    net.join(0, None);
    net.pass_seconds(3);
    let is_time = |it: &PeerRequest| matches!(it, PeerRequest::Topology { .. });
    net.hold(|it| it.from == 3 && matches!(it.body, Body::Reply(..)));
    net.pass(1_000);
    // No later reply corrects the first one.
    net.hold(move |it| it.to == 3 && matches!(&it.body, Body::Request(_, it) if is_time(it)));
    (0..35).for_each(|_| net.pass(100));
    net.deliver_held(|it| it.from == 3);
    (0..15).for_each(|_| net.pass(100));
    assert_eq!(net.nodes[0].placement().topology().newcomers.len(), 1);
}
