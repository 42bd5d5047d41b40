//! What a replica spends on sorted scans and counts, and on whose.

use std::time::Duration;

use dunlin_node::{Input, NodeConfig};
use dunlin_protocol::message::{ClientRequest, PeerRequest, ReplyBody, ScanRequest};
use dunlin_protocol::{KeyspaceId, Level, Status, Times};

use super::net::{Body, Net, put};
use super::sorted::{count, everything, is_gather, log_requests, sorted, upgrade};

const FLOODED: KeyspaceId = KeyspaceId::DEFAULT;

/// Returns three nodes and a second keyspace. The reads of node 0 wait for [`read_one`].
fn paused(set: impl Fn(&mut NodeConfig)) -> (Net, KeyspaceId) {
    let mut net = upgrade(Net::with(3, set));
    let quiet = net.create_keyspace("quiet", 3);
    net.paused[0] = Some(Vec::new());
    (net, quiet)
}

/// Carries out the oldest read of node 0. Returns `false` if there is none.
fn read_one(net: &mut Net) -> bool {
    net.run();
    let reads = net.paused[0].as_mut().expect("paused");
    if reads.is_empty() {
        return false;
    }
    let done = reads.remove(0).carry_out();
    net.input(0, Input::Read(done));
    net.run();
    true
}

/// Returns a scan that needs every node.
fn scan(keyspace: KeyspaceId) -> ScanRequest {
    ScanRequest {
        keyspace,
        level: Some(Level::All),
        ..everything(10)
    }
}

fn has_page(net: &Net, request: u64) -> bool {
    (net.reply(request)).is_some_and(|reply| matches!(reply.body, ReplyBody::Page(_)))
}

#[test]
fn a_gather_that_has_waited_is_read_though_its_keyspace_has_its_share() {
    let (mut net, quiet) = paused(|it| it.replica.max_reading = 40);
    let pages = [(); 6].map(|()| net.send(0, sorted(scan(FLOODED))));
    for keyspace in [FLOODED, quiet] {
        for _ in 0..40 {
            net.send(0, ClientRequest::Scan(scan(keyspace)));
        }
    }
    assert_eq!(net.paused[0].as_ref().map(Vec::len), Some(40));
    while read_one(&mut net) {}
    assert_eq!(pages.map(|page| has_page(&net, page)), [true; 6]);
}

#[test]
fn gathers_of_one_keyspace_leave_capacity_and_turns_to_another() {
    let (mut net, quiet) = paused(|_| {});
    for _ in 0..270 {
        net.send(0, sorted(scan(FLOODED)));
        net.run();
    }
    let page = net.send(0, sorted(scan(quiet)));
    // Four are being read, and the flood has the next turn.
    for _ in 0..6 {
        assert!(read_one(&mut net));
    }
    assert!(has_page(&net, page), "{:?}", net.reply(page));
}

#[test]
fn gathers_end_with_their_scan() {
    let mut net = upgrade(Net::new(3));
    net.hold(is_gather);
    net.send(0, sorted(scan(FLOODED)));
    let end = net.wall() + Duration::from_secs(4) + Times::default().max_clock_skew;
    let deadlines = net.held.iter().map(|message| match &message.body {
        Body::Request(_, PeerRequest::Gather(gather)) => gather.deadline,
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(deadlines), [end; 2]);
}

#[test]
fn gathers_of_a_count_are_bounded_and_add_up() {
    let mut net = upgrade(Net::with(3, |it| it.replica.max_tallied_keys = 2_048));
    for key in 0..100 {
        let written = net.operate(0, put(&key.to_string(), "v", Level::All));
        assert_eq!(written.status, Status::Ok);
    }
    let asked = log_requests(&mut net);
    assert_eq!(count(&mut net, 0, scan(FLOODED)), 100);
    // Each of two peers gets through 8 of its 64 partitions with a request.
    assert_eq!(asked.take().len(), 2 * 8);
}
