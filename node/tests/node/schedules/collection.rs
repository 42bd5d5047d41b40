//! Tombstones, expired values and old promises leave all replicas, and only all of them together.

use std::time::Duration;

use dunlin_protocol::message::{PeerRequest, RepairRequest};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Level, NodeId, Status};

use super::catch_up::{delete, progress, rejoin, write};
use super::expiry::{register, upgrade};
use super::net::{Body, Net, put, put_for, read, swap, value};

const GRACE: u64 = 300;

fn forgetful() -> Net {
    let mut net = Net::with(3, |config| config.times.grace = Duration::from_secs(GRACE));
    upgrade(&mut net);
    net
}

fn rest(net: &mut Net, seconds: u64) {
    (0..2 * seconds).for_each(|_| net.pass(500));
}

fn holders(net: &Net, key: &str) -> usize {
    (0..3)
        .filter(|node| !register(net, *node, key).is_absent())
        .count()
}

#[test]
fn all_that_has_ended_is_forgotten_after_the_grace_period() {
    let mut net = forgetful();
    write(&mut net, 0, put("stays", "1", Level::All));
    write(&mut net, 0, delete("plain", Level::All));
    write(&mut net, 0, put("serial", "1", Level::Serial));
    write(&mut net, 0, delete("serial", Level::Serial));
    write(&mut net, 0, put_for("brief", "1", 1_000, Level::All));
    write(&mut net, 0, put_for("lock", "1", 1_000, Level::Serial));
    let failed = net.operate(0, swap("promised", "1", "2"));
    assert_eq!(failed.status, Status::PreconditionFailed);
    let ended = ["plain", "serial", "brief", "lock", "promised"];
    rest(&mut net, GRACE - 10);
    assert_eq!(ended.map(|key| holders(&net, key)), [3; 5]);
    rest(&mut net, GRACE);
    assert_eq!(ended.map(|key| holders(&net, key)), [0; 5]);
    assert_eq!(
        (holders(&net, "stays"), progress(&net, 0).tombstones),
        (3, 0)
    );
    // The key is plain again.
    write(&mut net, 1, put("serial", "2", Level::All));
    assert!(!register(&net, 0, "serial").is_serial());
}

#[test]
fn deleted_key_stays_deleted_however_long_a_replica_was_away() {
    let mut net = forgetful();
    write(&mut net, 0, put("key", "1", Level::All));
    net.cut(&[2]);
    write(&mut net, 0, delete("key", Level::Quorum));
    for _ in 0..3 {
        rest(&mut net, GRACE);
        net.held.clear();
    }
    assert_eq!(holders(&net, "key"), 3);
    assert_eq!(progress(&net, 0).collection_held_back_by, Some(NodeId(3)));
    rejoin(&mut net);
    // The tombstone has to age at the last replica, too.
    rest(&mut net, GRACE - 10);
    assert_eq!(holders(&net, "key"), 3);
    rest(&mut net, GRACE / 2);
    assert_eq!(holders(&net, "key"), 0);
    assert_eq!(value(&net.operate(2, read("key", Level::All))), None);
}

#[test]
fn collection_that_reaches_only_some_replicas_is_finished_later() {
    let mut net = forgetful();
    write(&mut net, 0, delete("key", Level::Serial));
    let last = net.replicas("key")[2];
    net.hold(move |it| {
        let is_batch = matches!(
            it.body,
            Body::Request(_, PeerRequest::Repair(RepairRequest::Drops(..)))
        );
        it.to == last && (is_batch || matches!(it.register(), Some(RegisterRequest::Drop { .. })))
    });
    while net.held.is_empty() {
        assert!(
            net.now(0).tick.0 < 2_000_000_000 * GRACE,
            "no Drop was sent"
        );
        rest(&mut net, 1);
    }
    rest(&mut net, 20);
    assert_eq!(holders(&net, "key"), 2);
    net.held.clear();
    net.let_go();
    rest(&mut net, GRACE / 2);
    assert_eq!(holders(&net, "key"), 0);
}

#[test]
fn replicas_that_hold_nothing_do_not_keep_the_collector_from_dropping() {
    let mut net = forgetful();
    write(&mut net, 0, delete("key", Level::All));
    let first = net.replicas("key")[0];
    // The others drop the key, but the collector does not hear of it.
    net.hold(move |it| {
        let is_drop = matches!(
            it.body,
            Body::Request(_, PeerRequest::Repair(RepairRequest::Drops(..)))
        );
        it.from == first && is_drop
    });
    while net.held.is_empty() {
        rest(&mut net, 1);
    }
    rest(&mut net, 20);
    net.let_go();
    assert_eq!(holders(&net, "key"), 1);
    rest(&mut net, GRACE / 2);
    assert_eq!(holders(&net, "key"), 0);
}

#[test]
fn write_that_was_stalled_is_refused_by_a_replica_whose_clock_fell_back() {
    let mut net = forgetful();
    net.hold(|it| it.to == 2 && matches!(it.register(), Some(RegisterRequest::Write { .. })));
    write(&mut net, 0, put("key", "1", Level::Quorum));
    let stalled = net.held.pop().expect("the write to the third replica");
    net.let_go();
    write(&mut net, 0, delete("key", Level::All));
    rest(&mut net, 2 * GRACE);
    assert_eq!(holders(&net, "key"), 0);
    net.skew[2] = -3_600_000;
    net.restart(2);
    net.deliver(stalled);
    assert_eq!(holders(&net, "key"), 0);
}

#[test]
fn tombstone_that_was_stored_by_a_clock_far_ahead_is_collected_in_time() {
    let mut net = forgetful();
    write(&mut net, 0, put("key", "1", Level::All));
    net.cut(&[2]);
    write(&mut net, 0, delete("key", Level::Quorum));
    net.held.clear();
    net.skew[2] = 3_600_000;
    net.restart(2);
    rejoin(&mut net);
    rest(&mut net, 20);
    assert!(register(&net, 2, "key").head().tombstone);
    net.skew[2] = 0;
    rest(&mut net, 2 * GRACE);
    assert_eq!(holders(&net, "key"), 0);
}
