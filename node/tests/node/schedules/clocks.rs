//! A fast clock must do no harm to clients that never use its node.

use std::time::Duration;

use dunlin_client::{Attempts, Event, Session, Step};
use dunlin_protocol::{Action, Condition, Level, NodeId, Operation, Stamp, Status};

use super::net::{Net, increment, put, put_for, read};

/// Returns the session of a client that has already used a node with a right clock.
fn experienced(net: &mut Net, node: usize) -> Session {
    let (now, id) = (net.now(node), NodeId(node as u64 + 1));
    let mut session = Session::new(77);
    session.welcomed(id, now.tick, now.tick, now.wall);
    let request = net.ask(node, increment("counter"));
    while net.outcome(request).is_none() {
        net.pass(1);
    }
    let then = net.now(node);
    let reply = net.reply(request).expect("just seen").clone();
    session.replied(id, now.tick, then.tick, &reply);
    session
}

/// Returns a cluster with a clock that is 4.5 s ahead, and another node. One client has written
/// through the fast node. The clients of the tests never use it.
fn with_a_fast_clock() -> (Net, usize) {
    let mut net = Net::new(5);
    net.skew[0] = 4_500;
    (0..50).for_each(|_| net.pass(100));
    let key = (0..)
        .map(|i| format!("k{i}"))
        .find(|key| net.replicas(key).contains(&0))
        .expect("one of many");
    let other = net
        .replicas(&key)
        .into_iter()
        .find(|n| *n != 0)
        .expect("three");
    assert_eq!(
        net.operate(0, put(&key, "0", Level::Serial)).status,
        Status::Ok
    );
    (net, other)
}

fn lock() -> Operation {
    let mut lock = put_for("lock", "mine", 3_000, Level::Serial);
    if let Action::Write { conditions, .. } = &mut lock.action {
        conditions.push(Condition::Absent);
    }
    lock
}

#[test]
fn a_lock_is_not_free_at_once_for_a_client_that_has_done_something_before() {
    let (mut net, other) = with_a_fast_clock();
    let mut session = experienced(&mut net, other);
    let first = Operation {
        op_id: Stamp::new(net.wall(), 0, 1),
        ..lock()
    };
    assert_eq!(net.operate(other, first).status, Status::Ok);
    let op_id = session
        .draw(NodeId(other as u64 + 1), net.now(other).tick)
        .expect("known");
    let ahead = op_id.wall().since(net.wall());
    let second = Operation {
        op_id,
        seen: session.seen(),
        ..lock()
    };
    let taken = net.operate(other, second);
    assert_eq!(
        taken.status,
        Status::PreconditionFailed,
        "two hold the lock; the id is {ahead:?} ahead"
    );
}

#[test]
fn a_read_does_not_delete_a_live_value() {
    let (mut net, other) = with_a_fast_clock();
    let session = experienced(&mut net, other);
    let write = Operation {
        op_id: Stamp::new(net.wall(), 0, 1),
        ..put_for("v", "x", 3_000, Level::Serial)
    };
    assert_eq!(net.operate(other, write).status, Status::Ok);
    assert_eq!(
        net.operate(other, read("v", Level::Quorum)).status,
        Status::Ok
    );
    let theirs = Operation {
        seen: session.seen(),
        ..read("v", Level::Quorum)
    };
    let seen = net.operate(other, theirs).status;
    let fresh = net.operate(other, read("v", Level::Quorum)).status;
    assert_eq!(
        (seen, fresh),
        (Status::Ok, Status::Ok),
        "of a value that lives for 3 s"
    );
}

#[test]
fn a_fast_clock_does_not_silence_a_good_node_for_those_who_saw_it() {
    let mut net = Net::new(5);
    (net.skew[0], net.skew[1]) = (4_500, -1_000);
    (0..50).for_each(|_| net.pass(100));
    let key = (0..)
        .map(|i| format!("k{i}"))
        .find(|key| net.replicas(key).contains(&1))
        .expect("one of many");
    let written = net.operate(0, put(&key, "1", Level::Serial));
    assert_eq!(written.status, Status::Ok);
    let found = net.operate(
        1,
        Operation {
            seen: written.seen,
            ..read(&key, Level::One)
        },
    );
    assert_eq!(found.status, Status::Ok, "{}", found.message);
}

/// A clock that is 4.8 s ahead is still confirmed. The other nodes refused clients that never used
/// the fast node.
#[test]
fn a_confirmed_clock_does_not_silence_the_whole_cluster() {
    let mut net = Net::new(5);
    net.skew[0] = 4_800;
    (0..50).for_each(|_| net.pass(100));
    assert!(net.nodes.iter().all(dunlin_node::Node::is_ready));
    let mut sessions: Vec<Session> = (1..5)
        .map(|node| {
            let (now, id) = (net.now(node), NodeId(node as u64 + 1));
            let mut session = Session::new(100 + node as u64);
            session.welcomed(id, now.tick, now.tick, now.wall);
            session
        })
        .collect();
    let mut statuses = std::collections::BTreeMap::<String, usize>::new();
    for round in 0..40 {
        // Another client uses the node whose clock is ahead.
        net.operate(0, put(&format!("k{round}"), "0", Level::Serial));
        for node in 1..5 {
            let session = &mut sessions[node - 1];
            let (now, id) = (net.now(node), NodeId(node as u64 + 1));
            let asked = Operation {
                seen: session.seen(),
                ..put("mine", "1", Level::Serial)
            };
            let request = net.ask(node, asked);
            while net.outcome(request).is_none() {
                net.pass(1);
            }
            let reply = net.reply(request).expect("just seen").clone();
            session.replied(id, now.tick, net.now(node).tick, &reply);
            let status = net.outcome(request).expect("just seen").status;
            *statuses.entry(status.to_string()).or_default() += 1;
        }
        net.pass(20);
    }
    assert_eq!(statuses.keys().collect::<Vec<_>>(), ["OK"], "{statuses:?}");
}

/// Like `a_confirmed_clock...`, but with the client library's handling of refusals. Returns how
/// long ten increments take, one after the other, while other clients use the node whose clock is
/// ahead.
fn ten_increments(ahead: i64) -> (Duration, Vec<String>) {
    let mut net = Net::new(5);
    net.skew[0] = ahead;
    (0..50).for_each(|_| net.pass(100));
    let key = (0..)
        .map(|i| format!("m{i}"))
        .find(|key| !net.replicas(key).contains(&0))
        .expect("one of many");
    let nodes: Vec<_> = net
        .replicas(&key)
        .iter()
        .map(|n| NodeId(*n as u64 + 1))
        .collect();
    let mut session = Session::new(500);
    for id in &nodes {
        let now = net.now(id.0 as usize - 1);
        session.welcomed(*id, now.tick, now.tick, now.wall);
    }
    let (began, mut ended, mut others) = (net.wall(), Vec::new(), 0);
    for seed in 0..10 {
        let now = net.now(1).tick;
        let mut attempts = Attempts::new(
            increment(&key),
            Duration::from_secs(5),
            nodes.clone(),
            now,
            seed,
        );
        let mut sent: Vec<(u32, u64)> = Vec::new();
        let outcome = loop {
            match attempts.poll(net.now(1).tick, &mut session) {
                Step::Send { node, attempt } => {
                    let request = net.ask(node.0 as usize - 1, attempts.operation().clone());
                    sent.push((attempt, request));
                }
                Step::Done(outcome) => break outcome,
                Step::Wait(_) => {
                    net.pass(2);
                    others += 1;
                    if others % 10 == 0 {
                        net.ask(0, put(&format!("o{others}"), "0", Level::Serial));
                    }
                }
                Step::Refresh => panic!("the time is known"),
            }
            let now = net.now(1).tick;
            sent.retain(|(attempt, request)| match net.reply(*request) {
                Some(reply) => {
                    attempts.handle(now, &mut session, *attempt, Event::Reply(reply.clone()));
                    false
                }
                None => true,
            });
        };
        ended.push(outcome.status.to_string());
        // The other clients continue.
        net.ask(0, put(&format!("n{seed}"), "0", Level::Serial));
        net.pass(2);
    }
    (net.wall().since(began), ended)
}

#[test]
fn a_client_of_the_library_is_not_slowed_down_by_a_confirmed_clock() {
    let (normal, _) = ten_increments(0);
    let (slow, ended) = ten_increments(4_800);
    assert!(
        slow < normal * 5,
        "{normal:?} with good clocks, and {slow:?}: {ended:?}"
    );
}
