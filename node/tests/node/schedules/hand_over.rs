//! Serial operations in the hands of other nodes, which are late, cut off or stopping.

use std::cell::RefCell;
use std::rc::Rc;

use dunlin_node::Input;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Level, NodeId, Operation, Stamp, Status};

use super::net::{Body, Message, Net, put, read, swap, value};

fn is_hand_over(message: &Message) -> bool {
    matches!(message.body, Body::Request(_, PeerRequest::Operate(_)))
}

/// Holds back the messages for which `hold` returns `true`. Returns the list of the nodes that
/// operations are handed to.
fn watch(net: &mut Net, hold: impl Fn(&Message) -> bool + 'static) -> Rc<RefCell<Vec<usize>>> {
    let nodes = Rc::new(RefCell::new(Vec::new()));
    let seen = nodes.clone();
    net.hold(move |message| {
        if is_hand_over(message) {
            seen.borrow_mut().push(message.to);
        }
        hold(message)
    });
    nodes
}

/// `a` finds the condition false, and its answer is late. The coordinator has handed the operation
/// to `b` meanwhile. Then the condition becomes true.
#[test]
fn a_late_refusal_does_not_count_once_another_node_has_the_operation() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let [a, b, c] = replicas[..] else {
        panic!("three replicas")
    };
    let written = net.operate(c, put("k", "0", Level::Serial));
    assert_eq!(written.status, Status::Ok);
    let handed = watch(&mut net, move |m| {
        m.from == a && m.to == stranger || m.to == b && is_hand_over(m)
    });
    let swapping = net.ask(stranger, swap("k", "1", "2"));
    while handed.borrow().len() < 2 {
        net.pass(10);
    }
    net.deliver_held(move |m| m.from == a);
    let written = net.operate(c, put("k", "1", Level::Serial));
    assert_eq!(written.status, Status::Ok);
    net.let_go();
    net.pass(10);
    let found = net.operate(c, read("k", Level::Serial));
    let told = net.outcome(swapping).map(|outcome| outcome.status);
    assert_eq!((value(&found), told), (Some(&b"2"[..]), Some(Status::Ok)));
}

/// `a` has lost its connections to the other replicas. The coordinator still has them. An operation
/// that was tried before must not wait at `a` either, and each write under an id that the
/// application chose counts as such.
#[test]
fn an_operation_continues_if_the_first_replica_sees_no_majority() {
    for tried in [false, true] {
        let mut net = Net::new(5);
        let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
        let a = replicas[0];
        for other in &replicas[1..] {
            let node = NodeId(*other as u64 + 1);
            net.input(a, Input::PeerLost { node });
        }
        net.hold(move |message| message.from == a && message.to != stranger);
        let operation = Operation {
            op_id: Stamp::new(net.wall(), 0, 0xc11e47),
            tried,
            timeout_millis: 1_000,
            ..put("k", "1", Level::Serial)
        };
        let written = net.operate(stranger, operation);
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
}

/// The logs of the other replicas hang, so `a` has an operation that it cannot decide. The next one
/// waits, or takes part in a later round. Each message takes 5 ms. The client must hear in time
/// that its operation was never proposed. Otherwise it would have to count it as tried.
#[test]
fn an_operation_that_was_never_proposed_is_not_left_in_doubt() {
    for (timeout_millis, expected) in [(250, Status::Overloaded), (400, Status::Unavailable)] {
        let mut net = Net::new(5);
        let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
        let [a, b, c] = replicas[..] else {
            panic!("three replicas")
        };
        net.hold(|_| true);
        let answer = |net: &mut Net, request| {
            while net.outcome(request).is_none() {
                net.advance(5);
                net.deliver_held(|_| true);
            }
            net.outcome(request).expect("just seen")
        };
        for _ in 0..5 {
            let request = net.ask(stranger, read("k", Level::All));
            assert_eq!(answer(&mut net, request).status, Status::NotFound);
        }
        (net.stalled[b], net.stalled[c]) = (true, true);
        net.ask(a, put("k", "1", Level::Serial));
        let operation = Operation {
            timeout_millis,
            ..put("k", "2", Level::Serial)
        };
        let request = net.ask(stranger, operation);
        let outcome = answer(&mut net, request);
        assert_eq!(outcome.status, expected, "{}", outcome.message);
    }
}

/// If each coordinator decided independently then, their ballots would fight each other.
#[test]
fn an_operation_that_a_node_refuses_goes_to_the_next_replica() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    net.input(replicas[0], Input::Stopping);
    let handed = watch(&mut net, |_| false);
    let written = net.operate(stranger, put("k", "1", Level::Serial));
    assert_eq!(written.status, Status::Ok);
    assert_eq!(*handed.borrow(), replicas[..2]);
}

/// The logs of the other replicas hang, so `a` cannot decide. Each of its messages takes up to 15
/// ms, which is nothing unusual.
#[test]
fn a_node_is_not_suspected_because_an_operation_runs_out_of_time() {
    let mut net = Net::new(5);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    let [a, b, c] = replicas[..] else {
        panic!("three replicas")
    };
    (net.stalled[b], net.stalled[c]) = (true, true);
    let handed = watch(&mut net, move |m| m.from == a && m.to == stranger);
    let operation = Operation {
        timeout_millis: 400,
        ..put("k", "1", Level::Serial)
    };
    let request = net.ask(stranger, operation);
    while net.outcome(request).is_none() {
        (0..3).for_each(|_| net.pass(5));
        net.deliver_held(|_| true);
    }
    assert_eq!(*handed.borrow(), [a]);
}
