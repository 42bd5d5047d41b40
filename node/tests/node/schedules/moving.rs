//! Messages that are late, and nodes that are damaged or hang, while members come and go.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dunlin_node::Input;
use dunlin_protocol::message::{ClientRequest, PeerReplyBody, PeerRequest};
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{Change, Content, Epoch, KeyspaceId, Level, NodeId, Setting, Status};

use super::net::{Body, Message, Net, newcomer, put, read, swap, value};

fn is_hand_over(message: &Message) -> bool {
    matches!(message.body, Body::Request(_, PeerRequest::Operate(_)))
}

fn has_topology(message: &Message) -> bool {
    matches!(&message.body, Body::Reply(_, reply) if matches!(reply.body, PeerReplyBody::Topology { .. }))
}

fn epoch(net: &Net, node: usize) -> Epoch {
    net.nodes[node].placement().epoch()
}

/// The first replica finds the condition false, and its answer is late. The replicas change, and
/// the coordinator hands the operation to the same node again. Then the condition becomes true.
#[test]
fn late_refusal_does_not_count_once_the_replicas_have_changed() {
    let mut net = Net::new(3);
    let [first, asked, gone] = net.replicas("k")[..] else {
        panic!("three replicas")
    };
    let written = net.operate(first, put("k", "0", Level::Serial));
    assert_eq!(written.status, Status::Ok);
    let is_late = move |m: &Message| {
        let is_outcome =
            matches!(&m.body, Body::Reply(_, r) if matches!(r.body, PeerReplyBody::Outcome(_)));
        m.from == first && m.to == asked && is_outcome
    };
    net.hold(is_late);
    let swapping = net.ask(asked, swap("k", "1", "2"));
    net.hold(move |m| is_late(m) || m.from == asked && is_hand_over(m));
    let new = net.join(first, Some(gone));
    net.await_share(new, first);
    while epoch(&net, asked) < Epoch(3) {
        net.pass(10);
    }
    net.deliver_held(move |m| m.from == first);
    let written = net.operate(first, put("k", "1", Level::Serial));
    assert_eq!(written.status, Status::Ok);
    net.let_go();
    net.pass(10);
    let found = net.operate(first, read("k", Level::Serial));
    let told = net.outcome(swapping).map(|outcome| outcome.status);
    assert_eq!((value(&found), told), (Some(&b"2"[..]), Some(Status::Ok)));
}

/// The first replica has proposed an operation that another node handed to it. Then it loses its
/// connections, and the replicas change.
#[test]
fn node_remembers_what_it_tried_when_the_replicas_change() {
    let mut net = Net::new(4);
    let stranger = net.stranger("k");
    let [first, second, third] = net.replicas("k")[..] else {
        panic!("three replicas")
    };
    let written = net.operate(first, put("k", "0", Level::Serial));
    assert_eq!(written.status, Status::Ok);
    let told = Rc::new(RefCell::new(Vec::new()));
    let seen = told.clone();
    net.hold(move |m| match &m.body {
        Body::Reply(_, reply) => match &reply.body {
            PeerReplyBody::Outcome(outcome) if (m.from, m.to) == (first, stranger) => {
                seen.borrow_mut().push(outcome.status);
                false
            }
            PeerReplyBody::Register(_) => m.to == first,
            PeerReplyBody::Topology { .. } => m.to == stranger,
            _ => false,
        },
        Body::Request(..) => false,
    });
    net.ask(stranger, swap("k", "0", "1"));
    for lost in [second, third] {
        let node = NodeId(lost as u64 + 1);
        net.input(first, Input::PeerLost { node });
    }
    net.begin_change(second, Change::Leave(NodeId(third as u64 + 1)));
    net.run();
    while epoch(&net, first) < Epoch(2) {
        net.pass(10);
    }
    let told = told.borrow();
    assert!(told.iter().all(|status| status.is_indefinite()), "{told:?}");
}

/// All replicas have stored a write, and their answers are late. Then the new ones are named, and
/// are down.
#[test]
fn stored_write_is_not_refused_when_the_replicas_change() {
    let mut net = Net::new(3);
    net.hold(|m| {
        let is_written = |body: &PeerReplyBody| {
            matches!(body, PeerReplyBody::Register(RegisterReply::Written { .. }))
        };
        m.to == 0 && matches!(&m.body, Body::Reply(_, reply) if is_written(&reply.body))
    });
    let writing = net.ask(0, put("k", "1", Level::Quorum));
    for gone in [1, 2] {
        let (by, new) = (newcomer(gone + 2), NodeId(gone as u64 + 3));
        let gone = NodeId(gone as u64 + 1);
        for change in [Change::Replace { gone, by }, Change::Settle(vec![new])] {
            let changed = net.change(1, change);
            assert_eq!(changed.status, Status::Ok, "{}", changed.message);
        }
    }
    while epoch(&net, 0) < Epoch(5) {
        net.pass(10);
    }
    let told = net.outcome(writing).map(|outcome| outcome.status);
    assert!(told.is_none_or(Status::is_indefinite), "{told:?}");
}

/// Two members change the topology after each other. The first keeper does not know of the first
/// change when the second one is made, and then dies.
#[test]
fn new_keepers_have_the_topology() {
    let mut net = Net::new(4);
    let is_cut = |m: &Message| {
        let is_vote = matches!(&m.body, Body::Request(_, PeerRequest::Register(call))
            if call.keyspace == KeyspaceId::TOPOLOGY);
        m.from == 0 && m.to == 1 && is_vote
    };
    net.hold(move |m| is_cut(m) || [0, 2].contains(&m.to) && has_topology(m));
    let left = net.change(1, Change::Leave(NodeId(3)));
    assert_eq!(left.status, Status::Ok, "{}", left.message);
    let joining = net.begin_change(1, Change::Join(newcomer(4)));
    net.run();
    net.hold(|m| m.from == 0 || m.to == 0);
    net.lose(0);
    let joined = net.wait_for(joining);
    assert_eq!(joined.status, Status::Ok, "{}", joined.message);
    for _ in 0..20 {
        net.pass(100);
    }
    let left = net.change(1, Change::Leave(NodeId(5)));
    assert_eq!(left.status, Status::Ok, "{}", left.message);
}

/// A member learns from another one that its change was made, before the keepers tell it.
#[test]
fn member_continues_after_a_change_that_it_heard_of() {
    let mut net = Net::new(3);
    let proposals = RefCell::new(BTreeSet::new());
    net.hold(move |m| match (&m.body, m.register()) {
        (Body::Request(id, _), Some(RegisterRequest::Accept { record, .. })) if m.from == 0 => {
            if record.content != Content::Tombstone {
                proposals.borrow_mut().insert(*id);
            }
            false
        }
        (Body::Reply(_, reply), _) => {
            let is_vote = matches!(reply.body, PeerReplyBody::Register(_));
            m.to == 0 && is_vote && !proposals.borrow().is_empty()
        }
        _ => false,
    });
    let first = net.begin_change(0, Change::Join(newcomer(3)));
    net.run();
    net.input(1, Input::PeerLost { node: NodeId(1) });
    let second = net.change(1, Change::Join(newcomer(4)));
    assert_eq!(second.status, Status::Ok, "{}", second.message);
    while epoch(&net, 0) < Epoch(3) {
        net.pass(10);
    }
    net.let_go();
    let joined = net.wait_for(first);
    assert_eq!(joined.status, Status::Ok, "{}", joined.message);
    let left = net.change(0, Change::Leave(NodeId(5)));
    assert_eq!(left.status, Status::Ok, "{}", left.message);
}

/// The member that proposes it hears nothing until its time is over, and another change follows.
#[test]
fn join_in_doubt_is_not_refused() {
    let mut net = Net::new(3);
    let (is_cut, is_proposed) = (Rc::new(Cell::new(true)), Cell::new(false));
    let cut = is_cut.clone();
    net.hold(move |m| {
        if let (0, Some(RegisterRequest::Accept { record, .. })) = (m.from, m.register()) {
            is_proposed.set(is_proposed.get() || record.content != Content::Tombstone);
        }
        let is_vote = |body: &PeerReplyBody| matches!(body, PeerReplyBody::Register(_));
        let is_answer = matches!(&m.body, Body::Reply(_, reply) if is_vote(&reply.body));
        m.to == 0 && is_answer && cut.get() && is_proposed.get()
    });
    let began = net.wall();
    let first = net.begin_change(0, Change::Join(newcomer(3)));
    let second = net.change(1, Change::Join(newcomer(4)));
    assert_eq!(second.status, Status::Ok, "{}", second.message);
    while net.wall().since(began) < Duration::from_millis(4_900) {
        net.pass(50);
    }
    while net.wall().since(began) < Duration::from_millis(5_000) {
        net.advance(50);
    }
    is_cut.set(false);
    let joined = net.wait_for(first);
    assert_eq!(joined.status, Status::Ok, "{}", joined.message);
}

#[test]
fn damage_in_a_new_replica_does_not_stop_the_change() {
    let mut net = Net::new(3);
    let written = net.operate(0, put("k", "1", Level::Quorum));
    assert_eq!(written.status, Status::Ok);
    let new = net.join(0, Some(2));
    // It reports its time, but copies nothing yet.
    let is_time = |body: &PeerReplyBody| matches!(body, PeerReplyBody::Topology { .. });
    net.hold(move |m| m.from == new && !matches!(&m.body, Body::Reply(_, it) if is_time(&it.body)));
    net.await_share(new, 0);
    let partition = net.partition("k");
    net.engines[new].mark_suspect(partition).expect("marked");
    net.let_go();
    net.settle(new);
    for _ in 0..200 {
        net.pass(100);
    }
    net.settle(new);
    assert!(!net.engines[new].suspect_partitions().contains(partition));
    net.hold(|m| m.from == 0 || m.to == 0);
    net.lose(0);
    let found = net.operate(new, read("k", Level::Quorum));
    assert_eq!(value(&found), Some(&b"1"[..]), "{}", found.message);
}

#[test]
fn node_whose_disk_hangs_is_replaced() {
    let mut net = Net::new(3);
    let written = net.operate(0, put("k", "1", Level::Quorum));
    assert_eq!(written.status, Status::Ok);
    net.unreadable[0] = true;
    let new = net.join(1, Some(0));
    net.settle(new);
    let found = net.operate(new, read("k", Level::Quorum));
    assert_eq!(value(&found), Some(&b"1"[..]), "{}", found.message);
}

/// The members report to it what they have copied, but it cannot generate stamps.
#[test]
fn first_keeper_may_hang() {
    let mut net = Net::new(3);
    let written = net.operate(0, put("k", "1", Level::Quorum));
    assert_eq!(written.status, Status::Ok);
    net.unreserved[0] = true;
    (0..200).for_each(|_| net.pass(100));
    let new = net.join(1, Some(0));
    net.settle(new);
    let found = net.operate(new, read("k", Level::Quorum));
    assert_eq!(value(&found), Some(&b"1"[..]), "{}", found.message);
}

/// Two of the three old replicas are healthy, and one of the two new ones.
#[test]
fn damaged_replica_heals_while_the_replicas_get_fewer() {
    let mut net = Net::new(3);
    let own = net.nodes[0].placement().topology().own_partition();
    let mut keys = (0..).map(|i| format!("k{i}"));
    let key = keys.find(|key| net.partition(key) != own).expect("a key");
    let written = net.operate(0, put(&key, "1", Level::All));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    let partition = net.partition(&key);
    net.engines[0].mark_suspect(partition).expect("marked");
    net.decide(1, Change::Leave(NodeId(3)));
    net.pass_seconds(1);
    net.settle(1);
    let found = net.operate(1, read(&key, Level::Quorum));
    assert_eq!(value(&found), Some(&b"1"[..]), "{}", found.message);
}

/// A client sends a change through a second node, because the first one is slow.
#[test]
fn late_attempt_at_a_change_does_not_undo_a_later_one() {
    let mut net = Net::new(3);
    let alter = |millis| Change::AlterKeyspace {
        keyspace: KeyspaceId::DEFAULT,
        settings: vec![Setting::Ttl(millis)],
    };
    net.hold(|m| m.from == 0 && m.register().is_some());
    let (change, epoch) = (alter(5_000), Some(epoch(&net, 0)));
    let slow = net.send(0, ClientRequest::Change { change, epoch });
    net.pass_seconds(1);
    net.decide(1, alter(5_000));
    net.decide(1, alter(0));
    net.let_go();
    assert_eq!(net.wait_for(slow).status, Status::StaleEpoch);
    let topology = net.nodes[0].placement().topology();
    let keyspace = topology.keyspace(KeyspaceId::DEFAULT).expect("it exists");
    assert_eq!(keyspace.ttl_millis, 0);
}

/// A node that has decided its own removal stops at once, for example.
#[test]
fn change_becomes_known_although_its_node_is_lost() {
    let mut net = Net::new(3);
    net.hold(|m| m.from == 2 && has_topology(m));
    let (name, settings) = ("logs".to_owned(), Vec::new());
    net.decide(2, Change::CreateKeyspace { name, settings });
    net.hold(|m| m.from == 2 || m.to == 2);
    net.lose(2);
    assert_eq!([epoch(&net, 0), epoch(&net, 1)], [Epoch(1); 2]);
    net.pass_seconds(10);
    assert_eq!([epoch(&net, 0), epoch(&net, 1)], [Epoch(2); 2]);
}

#[test]
fn change_becomes_known_although_its_node_restarts_before_storing_it() {
    // With a wrong clock, that node cannot read the topology itself.
    for (skew, seconds) in [(0, 3), (86_400_000, 220)] {
        let mut net = Net::new(3);
        let standing = net.configs[2].standing.clone();
        net.hold(|m| m.from == 2 && has_topology(m));
        let (name, settings) = ("logs".to_owned(), Vec::new());
        net.decide(2, Change::CreateKeyspace { name, settings });
        (net.configs[2].standing, net.skew[2]) = (standing, skew);
        net.restart(2);
        net.let_go();
        assert_eq!([0, 1, 2].map(|it| epoch(&net, it)), [Epoch(1); 3]);
        net.pass_seconds(seconds);
        assert_eq!([0, 1].map(|it| epoch(&net, it)), [Epoch(2); 2]);
    }
}
