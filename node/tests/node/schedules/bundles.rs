//! Single operations that arrive together share frames, and keep their own outcomes.

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Level, Operation, Status};

use super::batches::upgraded;
use super::net::{Body, Message, Net, increment, put, read, value};

/// A bundle has the id of none of its calls, or a slow link would drop all of them with that one.
fn is_bundle(message: &Message) -> bool {
    matches!(message.body, Body::Request(0, PeerRequest::Calls(_)))
}

fn puts(keys: &[&str]) -> Vec<Operation> {
    let of = |(at, key): (usize, &&str)| put(key, &at.to_string(), Level::All);
    keys.iter().enumerate().map(of).collect()
}

fn statuses(net: &Net, requests: &[u64]) -> Vec<Option<Status>> {
    let status = |it: &u64| net.outcome(*it).map(|it| it.status);
    requests.iter().map(status).collect()
}

#[test]
fn puts_share_one_frame_each_way_once_all_members_know_bundles() {
    for (mut net, messages) in [(upgraded(3), 4), (Net::new(3), 16)] {
        let before = net.delivered;
        let requests = net.begin_all(0, puts(&["a", "b", "a", "c"]));
        net.run();
        assert_eq!(statuses(&net, &requests), [Some(Status::Ok); 4]);
        assert_eq!(net.delivered - before, messages);
        for node in 0..3 {
            let found = net.operate(node, read("a", Level::One));
            assert_eq!(value(&found), Some(&b"2"[..]));
        }
    }
}

#[test]
fn the_rounds_of_different_keys_share_frames() {
    let mut net = upgraded(3);
    let keys = (0..).map(|it| format!("k{it}"));
    let keys = Vec::from_iter(keys.filter(|it| net.replicas(it)[0] == 0).take(8));
    for sum in 1..=2 {
        let before = net.delivered;
        let requests = net.begin_all(0, keys.iter().map(|it| increment(it)).collect());
        net.run();
        for request in requests {
            assert_eq!(net.outcome(request).and_then(|it| it.number), Some(sum));
        }
        // For each peer: the proposals, the votes and the Commits.
        assert!(sum == 1 || net.delivered - before == 6);
    }
}

#[test]
fn a_cold_or_serial_key_holds_up_no_other() {
    let mut net = upgraded(3);
    net.operate(0, put("cold", "old", Level::All));
    #[expect(deprecated, reason = "it flushes at once")]
    let flushed = net.engines[1].snapshot("flushed");
    assert!(flushed.expect("flushes"));
    net.operate(0, increment("serial"));
    net.pass(20);
    net.disks[1].set_cold(100, 0);
    net.paused[1] = Some(Vec::new());
    let requests = net.begin_all(0, puts(&["cold", "a", "serial", "b"]));
    assert_eq!(net.queue.iter().filter(|it| is_bundle(it)).count(), 2);
    net.run();
    let ok = Some(Status::Ok);
    assert_eq!(statuses(&net, &requests), [None, ok, ok, ok]);
    for read in net.paused[1].take().expect("it was paused") {
        net.input(1, dunlin_node::Input::Read(read.carry_out()));
    }
    assert_eq!(net.wait_for(requests[0]).status, Status::Ok);
}

#[test]
fn no_vote_leaves_before_its_write_is_durable() {
    let mut net = upgraded(3);
    net.stalled[2] = true;
    let requests = net.begin_all(0, puts(&["a", "b", "c"]));
    net.run();
    assert_eq!(statuses(&net, &requests), [None; 3]);
    net.resume(2);
    assert_eq!(statuses(&net, &requests), [Some(Status::Ok); 3]);
}

#[test]
fn large_values_and_many_calls_take_several_frames() {
    let mut net = upgraded(3);
    let mut operations = Vec::from_iter((0..70).map(|it| put(&it.to_string(), "", Level::All)));
    operations.push(put("large", &"v".repeat(5_000), Level::All));
    let requests = net.begin_all(0, operations);
    assert_eq!(net.queue.iter().filter(|it| it.to == 1).count(), 3);
    net.run();
    assert_eq!(statuses(&net, &requests), [Some(Status::Ok); 71]);
}
