//! Members that are lost for good with a majority, and that come back all the same.

use std::collections::BTreeSet;

use dunlin_node::Input;
use dunlin_node::transport::Membership;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Change, Epoch, KeyspaceId, Level, NodeId, Status};

use super::net::{Body, Message, Net, newcomer, put, read, swap, value};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn cut(net: &mut Net, gone: &'static [usize]) {
    net.hold(move |m| gone.contains(&m.from) != gone.contains(&m.to));
    for node in gone {
        let lost = NodeId(*node as u64 + 1);
        for other in (0..net.nodes.len()).filter(|other| !gone.contains(other)) {
            net.input(other, Input::PeerLost { node: lost });
        }
    }
}

/// Lets the lost nodes hear of the others.
fn reunite(net: &mut Net) {
    net.let_go();
    net.reconnect();
    for _ in 0..50 {
        net.pass(100);
    }
}

fn members(net: &Net, seen_by: usize) -> Vec<u64> {
    let members = &net.nodes[seen_by].placement().topology().members;
    members.iter().map(|member| member.id.0).collect()
}

fn epoch(net: &Net, node: usize) -> Epoch {
    net.nodes[node].placement().epoch()
}

fn give_up(net: &Net, gone: &[u64]) -> Change {
    Change::Recover {
        gone: gone.iter().copied().map(NodeId).collect(),
        epoch: epoch(net, 0),
    }
}

#[test]
fn last_node_continues_and_others_join_it() {
    let mut net = Net::new(3);
    // It starts only after the loss.
    let new = net.join(0, None);
    net.lose(new);
    for key in KEYS {
        let written = net.operate(0, put(key, "old", Level::All));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    let refused = net.change(0, give_up(&net, &[2, 3]));
    assert_eq!(refused.status, Status::PreconditionFailed, "they live");
    cut(&mut net, &[1, 2]);
    let refused = net.change(0, give_up(&net, &[2]));
    assert_eq!(
        refused.status,
        Status::PreconditionFailed,
        "3 may know more"
    );
    let change = give_up(&net, &[2, 3]);
    let given_up = net.change(0, change);
    assert_eq!(given_up.status, Status::Ok, "{}", given_up.message);
    // It also works if the clock has to be confirmed again.
    net.restart(0);
    cut(&mut net, &[1, 2]);
    while !net.nodes[0].is_ready() {
        net.pass(100);
    }
    for key in KEYS {
        let found = net.operate(0, read(key, Level::Serial));
        assert_eq!(value(&found), Some(&b"old"[..]), "{}", found.message);
        let written = net.operate(0, swap(key, "old", "new"));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    // Members change again, and the new one gets everything.
    net.await_share(new, 0);
    net.settle(0);
    let found = net.operate(new, read("a", Level::Quorum));
    assert_eq!(value(&found), Some(&b"new"[..]), "{}", found.message);
}

/// The lost nodes still run, without a connection to the others, and keep deciding. Once they hear
/// of the others, nothing of that counts.
#[test]
fn members_that_come_back_answer_for_nothing() {
    let mut net = Net::new(3);
    super::expiry::upgrade(&mut net);
    let written = net.operate(0, put("a", "1", Level::All));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    cut(&mut net, &[1, 2]);
    let change = give_up(&net, &[2, 3]);
    assert_eq!(net.change(0, change).status, Status::Ok);
    // An older release may say this of a member that it never knew. A majority outvotes it.
    let (by, status, why) = (NodeId(101), Status::LeftCluster, String::new());
    net.input(1, Input::Disowned { by, status, why });
    assert!(net.stopped.is_empty());
    let changed = net.change(1, Change::Leave(NodeId(1)));
    assert_eq!(changed.status, Status::Ok, "{}", changed.message);
    assert!(epoch(&net, 1) > Epoch(1) && epoch(&net, 0) > epoch(&net, 1));
    let written = net.operate(0, swap("a", "1", "2"));
    assert_eq!(written.status, Status::Ok, "{}", written.message);

    let own = epoch(&net, 1);
    reunite(&mut net);
    assert_eq!(net.nodes[0].membership(NodeId(2)), Membership::Left);
    // The lost nodes may have given this id to a member that still runs.
    assert_eq!(net.nodes[0].membership(NodeId(4)), Membership::Unknown);
    // With the imposed topology, they would delete their data.
    assert_eq!([epoch(&net, 1), epoch(&net, 2)], [own; 2]);
    assert_eq!((members(&net, 0), &net.stopped), (vec![1], &[1, 2].into()));
    for level in [Level::One, Level::Quorum, Level::Serial] {
        let found = net.operate(0, read("a", level));
        assert_eq!(value(&found), Some(&b"2"[..]), "{level}: {}", found.message);
    }
}

/// The others were restarted meanwhile, and no majority of the members confirms their clocks.
#[test]
fn half_of_the_members_continues_after_a_restart() {
    const GONE: &[usize] = &[3, 4, 5];
    let mut net = Net::new(6);
    let keys: Vec<String> = (0..100).map(|i| format!("k{i}")).collect();
    for key in &keys {
        let written = net.operate(0, put(key, "1", Level::All));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    // Keys of which no replica is left are lost.
    let founded = net.nodes[0].placement().topology().clone();
    let is_left = |net: &Net, key: &str| {
        let holders = founded.holders(KeyspaceId::DEFAULT, net.partition(key));
        holders.expect("a partition").any(|member| member.id.0 <= 3)
    };
    let left: BTreeSet<&String> = keys.iter().filter(|key| is_left(&net, key)).collect();
    assert!(!left.is_empty() && left.len() < keys.len());
    cut(&mut net, GONE);
    (0..3).for_each(|node| net.restart(node));
    cut(&mut net, GONE);
    for _ in 0..50 {
        net.pass(100);
    }
    assert!(!net.nodes[0].is_ready());
    let change = give_up(&net, &[4, 5, 6]);
    let given_up = net.change(0, change);
    assert_eq!(given_up.status, Status::Ok, "{}", given_up.message);
    // Their places are still taken. One that comes back now may take this node for a former member.
    assert!(members(&net, 0).contains(&4));
    let disowned = Input::Disowned {
        by: NodeId(4),
        status: Status::LeftCluster,
        why: String::new(),
    };
    net.input(0, disowned);
    assert!(net.stopped.is_empty());
    net.settle(0);
    reunite(&mut net);
    assert_eq!(
        (members(&net, 2), &net.stopped),
        (vec![1, 2, 3], &[3, 4, 5].into())
    );
    for key in &keys {
        let found = net.operate(1, read(key, Level::Serial));
        let expected = left.contains(key).then_some(&b"1"[..]);
        assert_eq!(value(&found), expected, "{key}: {}", found.message);
    }
}

/// A change of the members was in progress when the majority was lost.
#[test]
fn earlier_change_does_not_undo_the_recovery() {
    let mut net = Net::new(3);
    net.hold(|m| matches!(m.register(), Some(RegisterRequest::Accept { .. })));
    let join = net.begin_change(0, Change::Join(newcomer(3)));
    net.run();
    cut(&mut net, &[1, 2]);
    let change = give_up(&net, &[2, 3]);
    let given_up = net.change(0, change);
    assert_eq!(given_up.status, Status::Ok, "{}", given_up.message);
    let joined = net.wait_for(join);
    assert_eq!(joined.status, Status::Ok, "{}", joined.message);
    // The lost nodes may have let another one join.
    assert_eq!(members(&net, 0), [1, 101]);
}

/// Three of the five old replicas are left, and only two of the four new ones.
#[test]
fn recovery_loses_nothing_while_the_old_replicas_have_a_majority() {
    let is_copy = |m: &Message| {
        matches!(
            m.body,
            Body::Request(
                _,
                PeerRequest::Scan(_)
                    | PeerRequest::FindEmpty(_)
                    | PeerRequest::Repair(dunlin_protocol::message::RepairRequest::Occupied(_))
            )
        )
    };
    let is_cut = |m: &Message| m.from >= 3 || m.to >= 3;
    let mut net = Net::replicated(5, 5, |_| {});
    net.hold(|m| m.to < 2 && matches!(m.register(), Some(RegisterRequest::Write { .. })));
    let written = net.operate(2, put("k", "1", Level::Quorum));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    net.hold(is_copy);
    net.decide(0, Change::Leave(NodeId(3)));
    net.pass_seconds(5);
    // The node that leaves is slow to answer copies.
    net.hold(move |m| is_cut(m) || m.to == 2 && is_copy(m));
    net.lose(3);
    net.lose(4);
    let (gone, epoch) = (vec![NodeId(4), NodeId(5)], net.nodes[0].placement().epoch());
    net.decide(0, Change::Recover { gone, epoch });
    net.pass_seconds(60);
    net.hold(is_cut);
    net.settle(0);
    let found = net.operate(0, read("k", Level::Quorum));
    assert_eq!(value(&found), Some(&b"1"[..]), "{}", found.message);
}
