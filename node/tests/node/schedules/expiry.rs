//! The space of expired values is freed without a read and without the other replicas.

use dunlin_protocol::message::{ClientRequest, Upgrade};
use dunlin_protocol::register::Register;
use dunlin_protocol::{Action, Epoch, KeyspaceId, Level, Mutation, Setting, Status, Version};
use dunlin_storage::{KeyRef, Place};

use super::chunks::Upload;
use super::keyspaces::limit;
use super::net::{Net, put, put_for, read, swap, value};

pub(super) fn upgrade(net: &mut Net) {
    let version = Version::NEWEST;
    for node in 0..net.nodes.len() {
        net.send(node, ClientRequest::Upgrade(Upgrade::Lock(version)));
    }
    net.run();
    let epoch: Epoch = net.nodes[0].placement().epoch();
    let finish = ClientRequest::Upgrade(Upgrade::Finish { version, epoch });
    let request = net.send(0, finish);
    net.run();
    assert_eq!(net.wait_for(request).status, Status::Ok);
    net.pass_seconds(1);
}

pub(super) fn upgraded() -> Net {
    let mut net = Net::new(3);
    upgrade(&mut net);
    net
}

pub(super) fn register(net: &Net, node: usize, key: &str) -> Register<Place> {
    let key = KeyRef {
        partition: net.partition(key),
        keyspace: KeyspaceId::DEFAULT,
        key: key.as_bytes(),
    };
    net.engines[node].entry(key).expect("reads").register
}

fn stubs(net: &Net, key: &str) -> [bool; 3] {
    [0, 1, 2].map(|node| register(net, node, key).head().is_stub())
}

fn store(net: &mut Net, key: &str, ttl_millis: u64) {
    let written = net.operate(0, put_for(key, "value", ttl_millis, Level::All));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
}

#[test]
fn value_becomes_a_stub_after_the_margin_while_a_replica_is_away() {
    let mut net = upgraded();
    store(&mut net, "short", 1_000);
    store(&mut net, "long", 600_000);
    let before = register(&net, 0, "short");
    net.cut(&[2]);
    net.lose(2);
    net.pass_seconds(20);
    assert_eq!(stubs(&net, "short"), [false; 3]);
    net.pass_seconds(4);
    assert_eq!(stubs(&net, "short")[..2], [true; 2]);
    assert_eq!(register(&net, 0, "short").stored_at, before.stored_at);
    let found = net.operate(0, read("short", Level::Quorum));
    assert_eq!(found.status, Status::NotFound);
    let found = net.operate(0, read("long", Level::Quorum));
    assert_eq!(value(&found), Some(&b"value"[..]));
}

#[test]
fn nothing_becomes_a_stub_before_the_upgrade_is_finished() {
    let mut net = Net::new(3);
    store(&mut net, "k", 1_000);
    net.pass_seconds(30);
    assert_eq!(stubs(&net, "k"), [false; 3]);
    upgrade(&mut net);
    net.pass_seconds(2);
    assert_eq!(stubs(&net, "k"), [true; 3]);
}

#[test]
fn clock_that_is_a_day_ahead_destroys_nothing() {
    for restarts in [false, true] {
        let mut net = upgraded();
        store(&mut net, "k", 600_000);
        net.skew[1] = 24 * 3_600_000;
        if restarts {
            net.restart(1);
        }
        net.pass_seconds(5);
        assert_eq!(stubs(&net, "k"), [false; 3]);
    }
}

#[test]
fn short_disk_halves_the_margin() {
    let mut net = upgraded();
    net.disks[0].set_capacity(Some(net.disks[0].used() + (1 << 20)));
    store(&mut net, "k", 1_000);
    net.pass_seconds(10);
    assert_eq!(stubs(&net, "k"), [false; 3]);
    net.pass_seconds(4);
    assert_eq!(stubs(&net, "k"), [true, false, false]);
}

#[test]
fn quota_stops_counting_expired_values() {
    let mut net = upgraded();
    limit(&mut net, KeyspaceId::DEFAULT, Setting::MaxKeys(3));
    for key in ["a", "b", "c"] {
        store(&mut net, key, 10_000);
    }
    net.pass_seconds(8);
    let status = |net: &mut Net| net.operate(0, put("d", "x", Level::Quorum)).status;
    assert_eq!(status(&mut net), Status::KeyspaceFull);
    net.pass_seconds(32);
    assert_eq!(status(&mut net), Status::Ok);
}

/// Stores a value of three chunks that lives for a second.
fn store_large(net: &mut Net, level: Level) -> Upload {
    let upload = Upload::new(net, "k", 1, 3000);
    net.upload(&upload);
    let mut finish = upload.finish(level);
    if let Action::Write {
        mutation: Mutation::PutChunked { ttl_millis, .. },
        ..
    } = &mut finish.action
    {
        *ttl_millis = 1_000;
    }
    let written = net.operate(0, finish);
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    upload
}

#[test]
fn chunks_of_an_expired_value_go_within_a_minute_also_after_a_restart() {
    let mut net = upgraded();
    let upload = store_large(&mut net, Level::All);
    net.pass_seconds(25);
    assert_eq!(stubs(&net, "k"), [true; 3]);
    assert_eq!(net.held_of(0, &upload), 3 + 1);
    net.restart(1);
    net.pass_seconds(35);
    assert_eq!([0, 1, 2].map(|node| net.held_of(node, &upload)), [0; 3]);
}

#[test]
fn chunks_of_an_expired_value_stay_while_they_are_read() {
    let mut net = upgraded();
    let upload = store_large(&mut net, Level::All);
    for _ in 0..10 {
        net.pass_seconds(5);
        assert_eq!(net.operate(0, upload.read_chunk(0)).status, Status::Ok);
    }
    assert_eq!(stubs(&net, "k"), [true; 3]);
}

#[test]
fn serial_value_gets_no_stub_and_its_chunks_go_with_its_tombstone() {
    let mut net = upgraded();
    let upload = store_large(&mut net, Level::Serial);
    net.pass_seconds(24);
    assert_eq!(stubs(&net, "k"), [false; 3]);
    let found = net.operate(0, read("k", Level::Serial));
    assert_eq!(found.status, Status::NotFound);
    net.pass_seconds(20);
    assert_eq!([0, 1, 2].map(|node| net.held_of(node, &upload)), [0; 3]);
}

#[test]
#[ignore = "long"]
fn values_of_ten_times_the_disk_pass_through_it() {
    const DISK: u64 = 16 << 20;
    const EACH_SECOND: u64 = 24;
    let mut net = Net::on_disks(1, 1, 512 << 10, |_| {});
    upgrade(&mut net);
    net.disks[0].set_capacity(Some(DISK));
    let value = "v".repeat(16 << 10);
    let mut used = Vec::new();
    for second in 0..=10 * DISK / (EACH_SECOND << 14) {
        for n in 0..EACH_SECOND {
            let put = put_for(&format!("{second}-{n}"), &value, 10_000, Level::Quorum);
            let written = net.operate(0, put);
            assert_eq!(written.status, Status::Ok, "{second}: {}", written.message);
        }
        net.replies.clear();
        net.pass_seconds(1);
        while net.engines[0].maintain(1 << 20).expect("maintains") {}
        used.push(net.disks[0].used());
    }
    let most = |seconds: &[u64]| seconds.iter().copied().max().expect("some");
    let (early, late) = used[60..].split_at(120);
    assert!(most(late) <= most(early) + (1 << 20), "{used:?}");
}

#[test]
fn a_value_that_a_quorum_read_has_found_expired_is_not_changed_afterwards() {
    let mut net = upgraded();
    store(&mut net, "k", 1_000);
    net.pass(999);
    let (proposer, reader) = (net.replicas("k")[0], net.replicas("k")[1]);
    net.hold(move |it| [it.from, it.to].contains(&proposer) && it.register().is_some());
    let swapped = net.ask(proposer, swap("k", "value", "new"));
    net.pass(1);
    let found = net.operate(reader, read("k", Level::Quorum));
    net.let_go();
    let statuses = (found.status, net.wait_for(swapped).status);
    assert_eq!(statuses, (Status::NotFound, Status::PreconditionFailed));
}
