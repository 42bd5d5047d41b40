//! Disks that fail for a moment or rot, on one replica or on all at once.

use dunlin_protocol::message::{Health, PeerRequest, RepairStatus};
use dunlin_protocol::{Change, KeyspaceId, Level, Millis, NodeId, Status, register};
use dunlin_storage::{KeyRef, MemoryDisk};

use super::catch_up::{rejoin, write};
use super::chunks::{Upload, tidy_net};
use super::expiry::upgrade;
use super::healing::accept_damage;
use super::keyspaces::within;
use super::net::{Body, Message, Net, put, read, value};

fn cluster() -> Net {
    let mut net = Net::on_disks(3, 3, 64 << 10, |_| {});
    upgrade(&mut net);
    net
}

/// A value that is too long for the index.
fn text(key: &str) -> String {
    format!("<{key}>").repeat(300)
}

fn uploaded(net: &mut Net) -> Upload {
    let upload = Upload::new(net, "film", 1, 2048);
    net.upload(&upload);
    write(net, 0, upload.finish(Level::All));
    upload
}

/// Returns the file and the offset of these bytes.
fn find(disk: &MemoryDisk, bytes: &[u8]) -> (String, u64) {
    let found = disk.names().into_iter().find_map(|name| {
        let at = disk
            .contents(&name)?
            .windows(bytes.len())
            .position(|it| it == bytes)?;
        Some((name, at as u64))
    });
    found.expect("they are on the disk")
}

fn rot(disk: &MemoryDisk, bytes: &[u8]) {
    let (name, at) = find(disk, bytes);
    disk.flip_bit(&name, 8 * at);
}

#[track_caller]
fn fail_to_read(net: &Net, node: usize, key: &str) {
    let key = KeyRef {
        partition: net.partition(key),
        keyspace: KeyspaceId::DEFAULT,
        key: key.as_bytes(),
    };
    assert!(net.engines[node].get(key).is_err());
}

pub(super) fn tidy(net: &Net, node: usize) {
    let engine = &net.engines[node];
    while engine.maintain(1 << 20).expect("maintains") || engine.rest().expect("rests") {}
}

fn missing(net: &Net, node: usize) -> u64 {
    net.nodes[node]
        .repair_status(net.now(node))
        .missing_chunks(KeyspaceId::DEFAULT)
}

#[track_caller]
fn assert_ready(net: &mut Net) {
    for node in 0..3 {
        assert_eq!(net.health(node), (Health::Ready, String::new()));
    }
}

#[track_caller]
fn assert_has(net: &mut Net, keyspace: KeyspaceId, key: &str) {
    let found = net.operate(0, within(keyspace, read(key, Level::All)));
    assert_eq!(
        value(&found),
        Some(text(key).as_bytes()),
        "{key}: {}",
        found.message
    );
}

#[test]
fn an_outage_of_all_disks_leaves_nothing_behind() {
    for fault in [MemoryDisk::fail_reads, MemoryDisk::garble_reads] {
        let mut net = cluster();
        let keyspaces = [KeyspaceId::DEFAULT, net.create_keyspace("single", 1)];
        let upload = uploaded(&mut net);
        for keyspace in keyspaces {
            write(
                &mut net,
                0,
                within(keyspace, put("k", &text("k"), Level::All)),
            );
        }
        net.disks.iter().for_each(|disk| fault(disk, u64::MAX));
        for node in 0..3 {
            let reads = keyspaces.map(|it| within(it, read("k", Level::One)));
            for read in reads.into_iter().chain([upload.read_chunk(0)]) {
                assert_ne!(net.operate(node, read).status, Status::Ok);
            }
        }
        net.pass_seconds(25);
        assert_ne!(net.health(0).0, Health::Ready);
        net.disks.iter().for_each(|disk| disk.heal());
        net.lose_power(0);
        net.pass_seconds(15);
        assert_ready(&mut net);
        for keyspace in keyspaces {
            assert_has(&mut net, keyspace, "k");
        }
        assert_eq!(
            value(&net.operate(0, upload.read_chunk(0))),
            Some(&upload.value[..1024])
        );
    }
}

#[test]
fn a_replica_that_a_check_has_cleared_forgets_nothing() {
    let mut net = cluster();
    write(&mut net, 0, put("k", &text("k"), Level::All));
    let epoch = net.nodes[0].placement().epoch();
    for _ in 0..3 {
        net.disks[0].garble_reads(u64::MAX);
        fail_to_read(&net, 0, "k");
        net.pass_seconds(1);
        assert_eq!(net.health(0).0, Health::Suspect);
        net.disks[0].heal();
        net.pass_seconds(6);
        assert_ready(&mut net);
    }
    assert_eq!(net.nodes[0].placement().epoch(), epoch);
}

#[test]
fn a_broken_sector_heals() {
    let mut net = cluster();
    write(&mut net, 0, put("k", &text("k"), Level::All));
    let (name, at) = find(&net.disks[0], text("k").as_bytes());
    net.disks[0].break_range(&name, at..at + 1);
    fail_to_read(&net, 0, "k");
    assert_eq!(net.operate(0, read("k", Level::Quorum)).status, Status::Ok);
    let epoch = net.nodes[0].placement().epoch();
    net.pass_seconds(40);
    assert!(net.nodes[0].placement().epoch() > epoch);
    assert_ready(&mut net);
    assert_has(&mut net, KeyspaceId::DEFAULT, "k");
}

fn asks_for_a_copy(message: &Message) -> bool {
    use PeerRequest::*;
    matches!(
        message.body,
        Body::Request(_, Scan(_) | FindEmpty(_) | Repair(_))
    )
}

/// A cluster whose first node has begun anew after rot, and cannot copy yet.
fn with_fallback() -> Net {
    let mut net = cluster();
    write(&mut net, 0, put("k", &text("k"), Level::All));
    net.pass_seconds(5);
    net.hold(asks_for_a_copy);
    rot(&net.disks[0], text("k").as_bytes());
    fail_to_read(&net, 0, "k");
    net.pass_seconds(10);
    assert!(net.moves(0));
    net
}

#[test]
fn rot_in_a_fallback_does_not_make_the_new_replica_suspect() {
    let net = with_fallback();
    let engine = &net.engines[0];
    tidy(&net, 0);
    assert!(engine.scrub(u64::MAX).expect("reads").ended);
    engine.check_partitions(&[net.partition("k")]);
    assert!(engine.suspect_partitions().is_empty());
}

#[test]
fn the_keys_of_a_fallback_are_not_counted() {
    let net = with_fallback();
    let sizes = net.engines[0].sizes();
    assert_eq!(sizes.get(&KeyspaceId::DEFAULT).map_or(0, |it| it.keys), 0);
}

/// The sources rot before the first replica forgets, or afterwards.
#[test]
fn healing_loses_no_record_that_has_rotted_on_all_its_sources() {
    for has_forgotten in [false, true] {
        let mut net = cluster();
        let mut keys = (0..).map(|n| format!("k{n}"));
        let other = keys.find(|key| net.partition(key) == net.partition("film"));
        let other = &*other.expect("a key");
        for key in ["film", other] {
            write(&mut net, 0, put(key, &text(key), Level::All));
        }
        net.pass_seconds(5);
        rot(&net.disks[0], text("film").as_bytes());
        fail_to_read(&net, 0, "film");
        let epoch = net.nodes[0].placement().epoch();
        if has_forgotten {
            net.hold(asks_for_a_copy);
            net.pass_seconds(10);
        }
        (1..3).for_each(|node| rot(&net.disks[node], text(other).as_bytes()));
        net.let_go();
        net.pass_seconds(15);
        assert_eq!(net.nodes[0].placement().epoch() > epoch, has_forgotten);
        accept_damage(&mut net, 1);
        net.pass_seconds(20);
        assert_ready(&mut net);
        for key in ["film", other] {
            for node in 0..3 {
                let found = net.operate(node, read(key, Level::One));
                assert_eq!(value(&found), Some(text(key).as_bytes()), "{key} at {node}");
            }
        }
    }
}

#[test]
fn a_healing_replica_keeps_its_records_until_it_has_copied() {
    for loses_sources in [false, true] {
        let mut net = cluster();
        let (partition, upload) = (net.partition("film"), uploaded(&mut net));
        let keys = (0..).map(|n| format!("k{n}"));
        let keys = keys.filter(|key| net.partition(key) == partition);
        let keys: Vec<_> = keys.take(80).collect();
        for (n, key) in keys.iter().enumerate() {
            write(
                &mut net,
                0,
                put(key, &text(key), [Level::All, Level::Serial][n % 2]),
            );
        }
        net.pass_seconds(2);
        let count = net.engines[0].stats().keys;
        net.hold(asks_for_a_copy);
        rot(&net.disks[0], text(&keys[0]).as_bytes());
        fail_to_read(&net, 0, &keys[0]);
        net.pass_seconds(10);
        assert!(net.moves(0));
        net.lose_power(0);
        tidy(&net, 0);
        net.pass_seconds(10);
        if loses_sources {
            net.cut(&[1, 2]);
            (1..3).for_each(|node| net.lose(node));
            net.pass_seconds(10);
            for epoch in [Change::ANNOUNCED, net.nodes[0].placement().epoch()] {
                let gone = vec![NodeId(2), NodeId(3)];
                net.decide(0, Change::Recover { gone, epoch });
                net.pass_seconds(10);
            }
        } else {
            net.let_go();
            net.pass_seconds(20);
            assert_eq!(net.engines[0].stats().keys, count, "the fallback is gone");
        }
        for key in &keys[usize::from(loses_sources)..] {
            let found = net.operate(0, read(key, Level::One));
            assert_eq!(
                value(&found),
                Some(text(key).as_bytes()),
                "{key}: {}",
                found.message
            );
        }
        let chunk = net.operate(0, upload.read_chunk(1));
        assert_eq!(value(&chunk), Some(&upload.value[1024..]));
    }
}

/// Each key is damaged on another subset of the replicas.
#[test]
fn recovery_keeps_every_record_that_some_replica_can_read() {
    let mut net = cluster();
    let partition = net.partition("film");
    let keys = (0..)
        .map(|n| format!("k{n}"))
        .filter(|key| net.partition(key) == partition);
    let keys: Vec<_> = keys.take(16).collect();
    let upload = uploaded(&mut net);
    for (n, key) in keys.iter().enumerate() {
        write(
            &mut net,
            0,
            put(key, &text(key), [Level::All, Level::Serial][n / 8]),
        );
    }
    net.pass_seconds(5);
    for (n, key) in keys.iter().enumerate() {
        for node in (0..3).filter(|node| n >> node & 1 == 1) {
            rot(&net.disks[node], text(key).as_bytes());
            fail_to_read(&net, node, key);
        }
    }
    net.pass_seconds(3);
    accept_damage(&mut net, 1);
    (0..3).for_each(|node| net.lose_power(node));
    net.pass_seconds(10);
    assert_ready(&mut net);
    for (n, key) in keys.iter().enumerate() {
        for node in 0..3 {
            let (found, text) = (net.operate(node, read(key, Level::One)), text(key));
            assert_eq!(
                value(&found),
                (n % 8 < 7).then_some(text.as_bytes()),
                "{n} at {node}"
            );
        }
        write(&mut net, 0, put(key, "new", Level::Serial));
    }
    assert_eq!(net.held_of(0, &upload), 3);
}

/// The damage holds up the rebalancing, and the salvaged replicas are a quorum for its copy.
#[test]
fn recovery_keeps_a_record_that_only_a_leaving_replica_can_read() {
    for healthy in 0..3 {
        let mut net = cluster();
        write(&mut net, 0, put("k", &text("k"), Level::All));
        net.pass_seconds(5);
        for node in (0..3).filter(|node| *node != healthy) {
            rot(&net.disks[node], text("k").as_bytes());
            fail_to_read(&net, node, "k");
        }
        net.pass_seconds(3);
        let staying = (healthy + 1) % 3;
        net.join(staying, None);
        net.decide(staying, Change::Leave(NodeId(healthy as u64 + 1)));
        net.pass_seconds(5);
        accept_damage(&mut net, staying);
        net.settle(staying);
        let found = net.operate(staying, read("k", Level::All));
        assert_eq!(value(&found), Some(text("k").as_bytes()), "{healthy}");
    }
}

/// The node is alive but sends no roots, so its peers get no cursor for the new keyspace.
#[test]
fn a_node_whose_disk_hangs_can_be_removed() {
    let mut net = Net::on_disks(4, 3, 64 << 10, |_| {});
    upgrade(&mut net);
    net.stalled[2] = true;
    for key in ["a", "b", "c"] {
        write(&mut net, 0, put(key, "v", Level::Quorum));
    }
    net.create_keyspace("new", 3);
    net.decide(0, Change::Leave(NodeId(3)));
    net.settle(0);
}

#[test]
fn damage_that_cannot_heal_does_not_restart_the_healing_of_other_keyspaces() {
    let mut net = cluster();
    let single = net.create_keyspace("single", 1);
    write(
        &mut net,
        0,
        within(single, put("k", &text("k"), Level::One)),
    );
    let topology = net.nodes[0].placement().topology().clone();
    let partition = topology.partition_of(single, b"k");
    let mut nodes = topology
        .replicas(single, partition)
        .expect("placed")
        .nodes();
    let node = nodes.next().expect("one").0 as usize - 1;
    for _ in 0..50 {
        write(&mut net, 0, put("other", &text("other"), Level::All));
    }
    tidy(&net, node);
    rot(&net.disks[node], text("k").as_bytes());
    let epochs = [(); 3].map(|()| {
        while !net.engines[node].scrub(1 << 20).expect("reads").ended {}
        net.pass_seconds(25);
        net.nodes[0].placement().epoch()
    });
    assert!(
        epochs[0] > topology.epoch && epochs[0] == epochs[2],
        "{epochs:?}"
    );
    assert_eq!(net.health(node).0, Health::Suspect);
    accept_damage(&mut net, node);
    let found = net.operate(0, within(single, read("k", Level::One)));
    assert_eq!(found.status, Status::NotFound);
}

#[test]
fn a_chunk_that_the_scrubber_finds_counts_until_it_is_replaced() {
    let mut net = cluster();
    let upload = uploaded(&mut net);
    // The log leaves the chunk's segment.
    for _ in 0..50 {
        write(&mut net, 0, put("k", &text("k"), Level::All));
    }
    tidy(&net, 0);
    net.cut(&[0]);
    rot(&net.disks[0], &upload.value[..1024]);
    while !net.engines[0].scrub(1 << 20).expect("reads").ended {}
    let status = net.nodes[0].repair_status(net.now(0));
    assert_eq!(status.tasks(RepairStatus::CHUNK_AUDIT), 1);
    assert_ne!(net.health(0).0, Health::Ready);
    net.pass_seconds(2);
    assert_eq!((net.health(0).0, missing(&net, 0)), (Health::Suspect, 1));
    net.lose_power(0);
    net.pass_seconds(2);
    assert_eq!((net.held_of(0, &upload), missing(&net, 0)), (3, 1));
    rejoin(&mut net);
    net.pass_seconds(15);
    assert_ready(&mut net);
    tidy(&net, 0);
    assert_eq!(
        dunlin_storage::verify(&*net.disks[0])
            .expect("reads")
            .damaged,
        []
    );
}

fn forget(net: &Net, node: usize, keyspace: KeyspaceId, key: &[u8]) {
    let key = KeyRef {
        partition: net.partition("film"),
        keyspace,
        key,
    };
    let rule = |_: &_| ((), Some(register::Change::Forget));
    net.engines[node]
        .update(key, None, Millis::NONE, rule)
        .expect("forgets");
}

#[test]
fn a_missing_chunk_is_fetched_or_counts_while_a_value_needs_it() {
    let mut net = cluster();
    let upload = uploaded(&mut net);
    for (node, index) in [(0, 0), (0, 1), (1, 1), (2, 1)] {
        forget(
            &net,
            node,
            KeyspaceId::DEFAULT.chunks(),
            upload.chunk_key(index).to_key().as_bytes(),
        );
    }
    net.restart(0);
    net.pass_seconds(10);
    assert_eq!(net.held_of(0, &upload), 2);
    assert_eq!([0, 1, 2].map(|node| missing(&net, node)), [1; 3]);
    write(&mut net, 1, put("film", "small", Level::All));
    net.pass_seconds(2);
    assert_ready(&mut net);
}

#[test]
fn chunks_stay_while_damage_may_hide_their_manifest() {
    let mut net = tidy_net();
    let upload = uploaded(&mut net);
    let node = net.replicas("film")[0];
    net.engines[node]
        .mark_suspect(net.partition("film"))
        .expect("marked");
    forget(&net, node, KeyspaceId::DEFAULT, b"film");
    net.collect(500);
    assert_eq!(net.held_of(node, &upload), 3);
}
