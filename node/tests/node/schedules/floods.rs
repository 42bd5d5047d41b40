//! A flood on one key or in one keyspace leaves capacity for the others.
//!
//! Each test also runs with the shares switched off, to show that its flood would starve them.

use bytes::Bytes;
use dunlin_node::{Input, NodeConfig, ReplyTo};
use dunlin_protocol::message::{
    AskHot, ClientRequest, HotReport, PeerRequest, ReplyBody, ScanRequest,
};
use dunlin_protocol::{
    Canary, KeyspaceId, Level, Operation, Right, Rights, Stamp, Status, Version,
};

use super::keyspaces::{await_all, create, within};
use super::net::{Body, Net, put, read};

const FLOODED: KeyspaceId = KeyspaceId::DEFAULT;

/// Three nodes, and a second keyspace.
fn cluster(set: impl Fn(&mut NodeConfig)) -> (Net, KeyspaceId) {
    let mut net = Net::with(3, set);
    let quiet = create(&mut net, 0, "quiet");
    await_all(&mut net, quiet);
    (net, quiet)
}

/// Checks the status that the other client gets, without shares and with them.
fn check(flood: impl Fn() -> Status, expected: Status) {
    if Canary::ARE_BUILT {
        Canary::plant(Some(Canary::RoomIsNotShared));
        assert_eq!(flood(), Status::Overloaded, "without shares");
        Canary::plant(None);
    }
    assert_eq!(flood(), expected);
}

/// Sends requests to node 0, which gets no replies meanwhile, and then a write in a keyspace.
fn flood_coordinator(
    set: fn(&mut NodeConfig),
    request: impl Fn(usize) -> ClientRequest,
    is_same_keyspace: bool,
) -> Status {
    let (mut net, quiet) = cluster(set);
    net.hold(|it| it.to == 0 && matches!(it.body, Body::Reply(..)));
    for i in 0..300 {
        net.send(0, request(i));
    }
    let keyspace = if is_same_keyspace { FLOODED } else { quiet };
    let large = "v".repeat(40_000);
    let other = net.begin(0, within(keyspace, put("other", &large, Level::Quorum)));
    // Nothing of the flood reaches the other nodes, which saves time.
    net.queue.retain(|it| match &it.body {
        Body::Request(_, PeerRequest::Register(call)) => call.key.as_bytes() == b"other",
        _ => false,
    });
    net.let_go();
    net.wait_for(other).status
}

fn few(config: &mut NodeConfig) {
    config.coordinator.max_in_flight = 200;
}

#[test]
fn a_hot_key_leaves_capacity_for_other_keys() {
    for operation in [read("hot", Level::Quorum), put("hot", "v", Level::Quorum)] {
        let request = |_| ClientRequest::Operate(operation.clone());
        check(|| flood_coordinator(few, request, true), Status::Ok);
    }
}

#[test]
fn a_keyspace_leaves_capacity_for_other_keyspaces() {
    let reads = |i: usize| ClientRequest::Operate(read(&i.to_string(), Level::Quorum));
    check(|| flood_coordinator(few, reads, false), Status::Ok);
    let scan = ClientRequest::Scan(ScanRequest {
        keyspace: FLOODED,
        level: Some(Level::Quorum),
        cursor: None,
        prefix: Bytes::new(),
        start: Bytes::new(),
        end: Bytes::new(),
        limit: 10,
        keys_only: true,
        timeout_millis: 5_000,
        seen: Stamp::ZERO,
    });
    let scans = |_| scan.clone();
    check(|| flood_coordinator(few, scans, false), Status::Ok);
}

#[test]
fn values_of_a_keyspace_leave_memory_for_other_keyspaces() {
    let small = |it: &mut NodeConfig| it.coordinator.max_in_flight_bytes = 6 << 20;
    let value = "v".repeat(30_000);
    let puts = |i: usize| ClientRequest::Operate(put(&i.to_string(), &value, Level::Quorum));
    check(|| flood_coordinator(small, puts, false), Status::Ok);
}

#[test]
fn a_flood_of_writes_leaves_capacity_in_the_queue_for_the_log() {
    let flood = |key: fn(usize) -> String, is_same_keyspace| {
        let (mut net, quiet) = cluster(|it| it.replica.max_waiting = 100);
        net.stalled.fill(true);
        for i in 0..120 {
            net.ask(i % 3, put(&key(i), "v", Level::Quorum));
        }
        let keyspace = if is_same_keyspace { FLOODED } else { quiet };
        let other = net.ask(0, within(keyspace, put("other", "v", Level::Quorum)));
        (0..3).for_each(|node| net.resume(node));
        net.wait_for(other).status
    };
    check(|| flood(|i| i.to_string(), false), Status::Ok);
    check(|| flood(|_| "hot".to_owned(), true), Status::Ok);
}

#[test]
fn a_flood_of_cold_reads_leaves_capacity_at_the_disk_and_waits_behind_others() {
    let flood = || {
        let (mut net, quiet) = cluster(|it| it.replica.max_reading = 400);
        let keys = (0..450).map(|i| (FLOODED, i.to_string()));
        let keys: Vec<_> = keys.chain([(quiet, "other".to_owned())]).collect();
        for (keyspace, key) in &keys {
            net.ask(0, within(*keyspace, put(key, "v", Level::All)));
        }
        #[expect(deprecated, reason = "it flushes at once")]
        let flushed = net.engines[0].snapshot("flushed");
        assert!(flushed.expect("flushes"));
        net.disks[0].set_cold(100, 0);
        net.paused[0] = Some(Vec::new());
        let ask =
            |(keyspace, key): &(_, String)| net.begin(0, within(*keyspace, read(key, Level::All)));
        let requests: Vec<_> = keys.iter().map(ask).collect();
        net.run();
        let at_disk = net.paused[0].take().expect("paused");
        assert!(at_disk.len() == 129 || Canary::RoomIsNotShared.is_planted());
        for read in at_disk {
            net.input(0, Input::Read(read.carry_out()));
        }
        let statuses = Vec::from_iter(requests.iter().map(|it| net.wait_for(*it).status));
        assert_eq!(statuses[..350], [Status::Ok; 350]);
        statuses[450]
    };
    check(flood, Status::Ok);
}

#[test]
fn hot_keys_are_shown_only_to_those_who_may_read_them() {
    let (mut net, quiet) = cluster(|it| it.coordinator.max_in_flight = 1);
    net.operate(0, within(quiet, put("secret", "v", Level::Quorum)));
    let operations: [Operation; 3] = [
        put("hot", "value", Level::All),
        read("hot", Level::Quorum),
        read("hot", Level::Quorum),
    ];
    // The first one takes all the capacity, for 3 ms.
    for operation in operations {
        net.begin(0, operation);
    }
    net.pass(3);
    let mut ask = |rights: Rights, keyspaces| {
        let input = Input::ClientRequest {
            reply_to: ReplyTo {
                stream: 1 << 40,
                request_id: 0,
            },
            rights,
            version: Version::NEWEST,
            request: ClientRequest::Hot(AskHot {
                keyspaces,
                limit: 10,
            }),
        };
        net.input(0, input);
        match net.replies.pop().expect("it answers at once").1.body {
            ReplyBody::Hot(report) => Ok(report),
            ReplyBody::Outcome(outcome) => Err(outcome.status),
            other => panic!("{other:?}"),
        }
    };
    let reader = || Rights::default().with("default", Right::Read);
    let report = ask(reader(), None).expect("allowed");
    let ([(key, usage)], 1, 1) = (
        &report.keys[..],
        report.partitions.len(),
        report.keyspaces.len(),
    ) else {
        panic!("{report:?}");
    };
    assert_eq!(key.prefix, "hot");
    assert_eq!((usage.reads, usage.writes, usage.refused), (2, 1, 2));
    assert_eq!((usage.bytes, usage.max_micros), (14, 3_000));
    assert_eq!(ask(reader(), Some(vec![quiet])), Err(Status::Forbidden));
    let count = |report: HotReport| report.keys.len();
    assert_eq!(ask(Rights::default(), None).map(count), Ok(0));
    assert_eq!(ask(Rights::all(), None).map(count), Ok(2));
    assert_eq!(ask(Rights::all(), Some(vec![quiet])).map(count), Ok(1));
}
