//! Expiry and collection keep up with writes, whatever the distance.

use std::time::Duration;

use dunlin_protocol::{Action, KeyspaceId, Level, Operation, Setting, Status};

use super::catch_up::{delete, progress, rejoin, write};
use super::chunks::Upload;
use super::expiry::{register, upgrade, upgraded};
use super::keyspaces::limit;
use super::net::{Body, Net, put, put_for};

fn single() -> Net {
    let mut net = Net::replicated(1, 1, |_| {});
    upgrade(&mut net);
    net
}

fn store(net: &mut Net, key: &'static str, id: u128, len: usize) -> Upload {
    let upload = Upload::new(net, key, id, len);
    net.upload(&upload);
    write(net, 0, upload.finish(Level::Quorum));
    net.replies.clear();
    upload
}

fn write_all(net: &mut Net, count: usize, operation: impl Fn(&str) -> Operation) {
    for number in 0..count {
        write(net, 0, operation(&number.to_string()));
        net.replies.clear();
    }
}

/// Returns the number of values that a node holds.
fn values(net: &Net, node: usize, keyspace: KeyspaceId) -> u64 {
    (net.engines[node].sizes().get(&keyspace)).map_or(0, |size| size.keys)
}

/// Lets a round trip take 200 ms. Returns how many pass while `left` falls to zero.
fn round_trips_to_drain(net: &mut Net, left: impl Fn(&Net) -> u64) -> usize {
    net.hold(|_| true);
    let (all, mut hops) = (left(net), 0);
    for _ in 0..1_000 {
        net.advance(100);
        net.deliver_held(|_| true);
        match left(net) {
            0 => return hops / 2,
            left => hops += usize::from(left < all),
        }
    }
    panic!("{} of {all} are left", left(net));
}

#[test]
fn serial_values_expire_in_few_round_trips() {
    let mut net = upgraded();
    write_all(&mut net, 1_000, |it| put_for(it, "v", 1_000, Level::Serial));
    let trips = round_trips_to_drain(&mut net, |net| values(net, 0, KeyspaceId::DEFAULT));
    assert!(trips <= 10, "{trips}");
}

#[test]
fn tombstones_of_all_partitions_are_collected_in_few_round_trips() {
    let mut net = Net::with(3, |config| {
        config.times.op_lifetime = Duration::from_secs(10);
        config.times.grace = Duration::from_secs(45);
    });
    upgrade(&mut net);
    write_all(&mut net, 300, |key| delete(key, Level::All));
    let trips = round_trips_to_drain(&mut net, |net| progress(net, 0).tombstones);
    assert!(trips <= 16, "{trips}");
}

#[test]
fn overwritten_values_beyond_the_quota_go_together_also_after_a_restart() {
    for restarts in [false, true] {
        let mut net = single();
        limit(&mut net, KeyspaceId::DEFAULT, Setting::MaxBytes(1_000));
        for id in 1..=600 {
            let upload = store(&mut net, "k", id, 100);
            write(&mut net, 0, upload.read_chunk(0));
        }
        if restarts {
            net.restart(0);
        }
        net.pass_seconds(15);
        assert_eq!(values(&net, 0, KeyspaceId::DEFAULT.chunks()), 2 * 600);
        net.pass_seconds(25);
        assert_eq!(values(&net, 0, KeyspaceId::DEFAULT.chunks()), 2);
    }
}

#[test]
fn lack_of_space_shortens_the_grace_period_but_spares_downloads() {
    let mut net = single();
    let keys = ["finished", "stalled", "slow"];
    let uploads = [0, 1, 2].map(|at| store(&mut net, keys[at], at as u128 + 1, 2_000));
    for (key, upload) in keys.iter().zip(&uploads) {
        write(&mut net, 0, upload.read_chunk(0));
        write(&mut net, 0, delete(key, Level::All));
    }
    let heartbeat = Operation {
        action: Action::Read { value: false },
        ..uploads[1].read_chunk(0)
    };
    for (free, held) in [(1 << 30, [3; 3]), (1 << 20, [0, 3, 3])] {
        net.disks[0].set_capacity(Some(net.disks[0].used() + free));
        for _ in 0..5 {
            write(&mut net, 0, heartbeat.clone());
            write(&mut net, 0, uploads[2].read_chunk(1));
            net.pass_seconds(10);
        }
        assert_eq!(uploads.each_ref().map(|it| net.held_of(0, it)), held);
    }
    net.pass_seconds(25);
    assert_eq!(values(&net, 0, KeyspaceId::DEFAULT.chunks()), 0);
}

#[test]
fn upload_can_resume_after_its_manifest_was_refused() {
    let mut net = single();
    net.disks[0].set_capacity(Some(net.disks[0].used() + (8 << 20)));
    let upload = Upload::new(&net, "k", 1, 2_000);
    write(&mut net, 0, upload.put_chunk(0));
    let refused = net.operate(0, upload.finish(Level::All));
    assert_eq!(refused.status, Status::MissingChunks);
    net.pass_seconds(60);
    assert_eq!(net.held_of(0, &upload), 1);
}

#[test]
fn catch_up_stops_fetching_a_deleted_value() {
    let mut net = Net::with(3, |config| {
        config.coordinator.copy_rate = 2_048;
        config.replica.collector.replaced_grace = Duration::from_secs(10);
    });
    upgrade(&mut net);
    net.cut(&[2]);
    let upload = store(&mut net, "k", 1, 100 << 10);
    rejoin(&mut net);
    net.pass_seconds(10);
    assert!(net.held_of(2, &upload) > 0);
    write(&mut net, 0, delete("k", Level::All));
    net.pass_seconds(25);
    assert_eq!([0, 1, 2].map(|node| net.held_of(node, &upload)), [0; 3]);
}

/// One replica gets the manifest before the chunks, and another only after the next write.
#[test]
fn chunks_of_a_manifest_that_a_replica_never_stored_count_as_replaced() {
    let mut net = Net::replicated(5, 5, |config| {
        config.replica.collector.replaced_grace = Duration::from_secs(10);
    });
    net.pass_seconds(1);
    let upload = Upload::new(&net, "k", 1, 2_000);
    net.hold(|it| it.to == 3 && it.register().is_some());
    net.upload(&upload);
    net.hold(|it| it.to == 4 && matches!(it.body, Body::Request(..)));
    write(&mut net, 0, upload.finish(Level::Quorum));
    net.hold(|_| false);
    write(&mut net, 0, put("k", "small", Level::All));
    net.let_go();
    assert_eq!([3, 4].map(|node| net.held_of(node, &upload)), [2, 3]);
    net.pass_seconds(18);
    assert_eq!([3, 4].map(|node| net.held_of(node, &upload)), [0, 0]);
}

#[test]
fn idle_keyspaces_cause_no_searches() {
    let mut net = single();
    store(&mut net, "k", 1, 2_000);
    net.pass_seconds(10);
    net.paused[0] = Some(Vec::new());
    net.pass_seconds(60);
    let reads = net.paused[0].take().expect("paused");
    assert!(reads.is_empty(), "{reads:?}");
}

#[test]
fn catch_up_of_chunks_keeps_to_the_copy_rate_and_clients_do_not_wait_for_it() {
    let mut net = Net::with(3, |config| config.coordinator.copy_rate = 4_096);
    upgrade(&mut net);
    net.cut(&[2]);
    let missed = store(&mut net, "missed", 1, 64 << 10);
    let urgent = Upload::new(&net, "urgent", 2, 32 << 10);
    net.upload(&urgent);
    rejoin(&mut net);
    net.pass_seconds(10);
    let held = net.held_of(2, &missed);
    assert!((1..=40).contains(&held), "{held}");
    assert_eq!(
        net.operate(0, urgent.finish(Level::Quorum)).status,
        Status::Ok
    );
    assert_eq!(net.held_of(2, &urgent), 32);
    net.pass_seconds(60);
    assert!(register(&net, 2, "missed").record.is_some());
}
