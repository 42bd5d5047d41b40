//! Keyspaces with few replicas meet damage and lost members, beside keyspaces with more.

use dunlin_protocol::message::{Health, PeerRequest};
use dunlin_protocol::{Change, KeyspaceId, Level, NodeId, PartitionId, Status};

use super::batches::upgraded;
use super::chunks::Upload;
use super::keyspaces::within;
use super::net::{Body, Net, put, read, value};

/// Writes keys at both levels that a quorum confirms.
fn fill(net: &mut Net, keyspace: KeyspaceId) -> Vec<String> {
    let keys: Vec<String> = (0..40).map(|i| format!("k{i}")).collect();
    for (key, level) in keys
        .iter()
        .zip([Level::Quorum, Level::Serial].iter().cycle())
    {
        let written = net.operate(0, within(keyspace, put(key, "1", *level)));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
    }
    keys
}

fn status_of(net: &mut Net, keyspace: KeyspaceId, key: &str, level: Level) -> Status {
    let found = net.operate(0, within(keyspace, read(key, level)));
    assert!(value(&found).is_none_or(|value| value == b"1"));
    found.status
}

/// Returns a key whose first replica is on a node, and its partition. The topology is elsewhere.
fn key_of(net: &Net, keyspace: KeyspaceId, node: u64) -> (String, PartitionId) {
    let topology = net.nodes[0].placement().topology();
    let place = |key: String| {
        let partition = topology.partition_of(keyspace, key.as_bytes());
        let first = topology.replicas(keyspace, partition)?.nodes().next()?;
        let is_fit = first == NodeId(node) && partition != topology.own_partition();
        is_fit.then_some((key, partition))
    };
    let mut keys = (0..40).map(|i| format!("k{i}"));
    keys.find_map(place).expect("a key")
}

pub(super) fn accept_damage(net: &mut Net, node: usize) {
    let (gone, epoch) = (Vec::new(), net.nodes[node].placement().epoch());
    net.decide(node, Change::Recover { gone, epoch });
    net.pass_seconds(10);
}

#[test]
fn damage_heals_beside_a_keyspace_with_one_replica() {
    let mut net = Net::new(3);
    let single = net.create_keyspace("single", 1);
    let keys = fill(&mut net, single);
    let (lost, partition) = key_of(&net, single, 2);
    let mut others = (0..).map(|i| format!("d{i}"));
    let other = others.find(|key| net.partition(key) == partition);
    let other = other.expect("a key");
    net.operate(0, put(&other, "1", Level::All));
    // Later damage of the healed replica is noticed, too.
    for _ in 0..2 {
        net.engines[1].mark_suspect(partition).expect("marked");
        let found = status_of(&mut net, KeyspaceId::DEFAULT, &other, Level::All);
        assert_eq!(found, Status::Suspect);
        net.pass_seconds(15);
        let found = status_of(&mut net, KeyspaceId::DEFAULT, &other, Level::All);
        assert_eq!(found, Status::Ok);
    }
    // The only replica keeps what it has, and stays silent.
    net.lose_power(1);
    net.pass_seconds(10);
    let found = status_of(&mut net, single, &lost, Level::One);
    assert_eq!(found, Status::Suspect);
    let (health, reason) = net.health(1);
    assert_eq!(health, Health::Suspect);
    let names_the_way = reason.contains("`single`") && reason.contains("`dunlin recover`");
    assert!(names_the_way && !reason.contains("`default`"), "{reason}");

    accept_damage(&mut net, 1);
    assert_eq!(net.health(1).0, Health::Ready);
    for key in &keys {
        assert_eq!(status_of(&mut net, single, key, Level::Serial), Status::Ok);
    }
}

/// A quorum of two replicas is both, so each of them has all that a quorum confirmed.
#[test]
fn one_of_two_replicas_heals_from_the_other() {
    let mut net = Net::new(3);
    let pair = net.create_keyspace("pair", 2);
    let keys = fill(&mut net, pair);
    let (_, partition) = key_of(&net, pair, 2);
    net.engines[1].mark_suspect(partition).expect("marked");
    net.pass_seconds(15);
    assert_eq!(net.health(1).0, Health::Ready);
    for key in &keys {
        assert_eq!(status_of(&mut net, pair, key, Level::All), Status::Ok);
    }
}

/// The move needs the damaged replica for its quorum, so the healing must not wait for the move.
#[test]
fn one_of_four_replicas_heals_while_a_lost_one_leaves() {
    let mut net = Net::new(5);
    let wide = net.create_keyspace("wide", 4);
    let keys = fill(&mut net, wide);
    let (_, partition) = key_of(&net, wide, 2);
    let topology = net.nodes[0].placement().topology().clone();
    let replicas = topology.replicas(wide, partition).expect("it exists");
    let lost = replicas
        .nodes()
        .find(|it| it.0 > 2)
        .expect("there are four");
    net.lose(lost.0 as usize - 1);
    net.engines[1].mark_suspect(partition).expect("marked");
    net.decide(0, Change::Leave(lost));
    net.pass_seconds(60);
    let (_, reason) = net.health(1);
    assert!(!reason.contains("`wide`"), "{reason}");
    for key in &keys {
        assert_eq!(status_of(&mut net, wide, key, Level::All), Status::Ok);
    }
}

/// A member of 2bbb64f reports its damage only to the keeper whose turn it is.
#[test]
fn damaged_replica_is_not_taken_for_healthy_when_a_turn_begins() {
    let mut net = Net::new(3);
    let pair = net.create_keyspace("pair", 2);
    let (_, partition) = key_of(&net, pair, 3);
    let topology = net.nodes[0].placement().topology().clone();
    let replicas = topology.replicas(pair, partition).expect("placed");
    for node in replicas.nodes() {
        let engine = &net.engines[node.0 as usize - 1];
        engine.mark_suspect(partition).expect("marked");
    }
    let keepers: Vec<NodeId> = topology.keepers.nodes().collect();
    for _ in 0..350 {
        let turn = (net.wall().0 + 100) / 10_000;
        let steward = keepers[turn as usize % keepers.len()].0 as usize - 1;
        net.hold(move |m| {
            let is_report = matches!(
                m.body,
                Body::Request(_, PeerRequest::Change(Change::Renew { .. }))
            );
            is_report && m.from == 2 && m.to != steward
        });
        net.pass(100);
    }
    let topology = net.nodes[0].placement().topology();
    assert_eq!(topology.replicas(pair, partition), Some(replicas));
}

#[test]
fn lost_member_is_replaced_or_leaves_although_keys_have_two_replicas() {
    for is_replaced in [true, false] {
        let mut net = Net::new(4);
        let pair = net.create_keyspace("pair", 2);
        let keys = fill(&mut net, pair);
        net.cut(&[2]);
        if is_replaced {
            net.join(0, Some(2));
        } else {
            net.decide(0, Change::Leave(NodeId(3)))
        }
        net.pass_seconds(1);
        net.settle(0);
        net.pass_seconds(2);
        let topology = net.nodes[0].placement().topology();
        assert!(topology.member(NodeId(3)).is_none());
        for key in &keys {
            assert_eq!(status_of(&mut net, pair, key, Level::All), Status::Ok);
        }
    }
}

/// The member that is down has the only healthy copy.
#[test]
fn no_partition_continues_with_a_damaged_replica_alone() {
    let mut net = Net::new(4);
    let pair = net.create_keyspace("pair", 2);
    fill(&mut net, pair);
    let (key, partition) = key_of(&net, pair, 3);
    let topology = net.nodes[0].placement().topology();
    let mut nodes = topology.replicas(pair, partition).expect("placed").nodes();
    let other = nodes.nth(1).expect("two").0 as usize - 1;
    drop(nodes);
    net.engines[other].mark_suspect(partition).expect("marked");
    net.cut(&[2]);
    net.decide(0, Change::Leave(NodeId(3)));
    net.pass_seconds(40);
    let (_, reason) = net.health(other);
    assert!(reason.contains("node 3"), "{reason}");
    net.let_go();
    net.reconnect();
    net.settle(0);
    assert_eq!(status_of(&mut net, pair, &key, Level::Serial), Status::Ok);
}

#[test]
fn partition_with_two_damaged_replicas_continues_with_the_third_when_asked() {
    let mut net = Net::new(3);
    let keyspace = KeyspaceId::DEFAULT;
    let (key, partition) = key_of(&net, keyspace, 2);
    net.operate(0, put(&key, "1", Level::All));
    for node in [1, 2] {
        net.engines[node].mark_suspect(partition).expect("marked");
    }
    net.pass_seconds(3);
    for node in [1, 2] {
        let (_, reason) = net.health(node);
        assert!(reason.contains("`dunlin recover`"), "{reason}");
    }
    accept_damage(&mut net, 1);
    assert!((0..3).all(|node| net.health(node).0 == Health::Ready));
    assert_eq!(status_of(&mut net, keyspace, &key, Level::All), Status::Ok);
}

#[test]
fn only_node_continues_when_asked_although_its_topology_is_damaged() {
    let mut net = Net::replicated(1, 1, |_| {});
    let keyspace = net.create_keyspace("a", 1);
    let (key, _) = {
        fill(&mut net, keyspace);
        key_of(&net, keyspace, 1)
    };
    let own = net.nodes[0].placement().topology().own_partition();
    net.engines[0].mark_suspect(own).expect("marked");
    net.pass_seconds(3);
    accept_damage(&mut net, 0);
    assert_eq!(net.health(0).0, Health::Ready);
    assert_eq!(status_of(&mut net, keyspace, &key, Level::All), Status::Ok);
    net.create_keyspace("b", 1);
}

#[test]
fn damage_that_heals_automatically_is_not_given_up() {
    let mut net = Net::new(3);
    let (_, partition) = key_of(&net, KeyspaceId::DEFAULT, 2);
    net.cut(&[2]);
    net.engines[1].mark_suspect(partition).expect("marked");
    net.pass_seconds(3);
    let epoch = net.nodes[1].placement().epoch();
    accept_damage(&mut net, 1);
    assert_eq!(net.nodes[1].placement().epoch(), epoch);
}

/// Three nodes of a partition are alive, but only one of the two that held it.
#[test]
fn refusal_counts_the_replicas_that_are_too_few() {
    let mut net = Net::new(4);
    let pair = net.create_keyspace("pair", 2);
    let (key, _) = key_of(&net, pair, 3);
    net.cut(&[2]);
    net.decide(0, Change::Leave(NodeId(3)));
    net.pass_seconds(1);
    let reads = [Level::Quorum, Level::Serial].map(|level| read(&key, level));
    let writes = [Level::Quorum, Level::Serial].map(|level| put(&key, "1", level));
    for operation in reads.into_iter().chain(writes) {
        let refused = net.operate(0, within(pair, operation));
        assert_eq!(refused.status, Status::Unavailable);
        let counts = (refused.counts.need, refused.counts.alive);
        assert_eq!(counts, (2, 1), "{}", refused.message);
    }
}

#[test]
fn a_chunk_that_all_sources_have_lost_comes_from_the_fallback() {
    let mut net = upgraded(3);
    let upload = Upload::new(&net, "k", 1, 2500);
    net.upload(&upload);
    assert_eq!(net.operate(0, upload.finish(Level::All)).status, Status::Ok);
    for source in [0, 1] {
        net.damage_first_chunk(source, &upload);
    }
    let partition = net.partition("k");
    net.engines[2].mark_suspect(partition).expect("marked");
    net.pass_seconds(5);
    net.settle(0);
    assert_eq!(net.health(2).0, Health::Ready);
    assert!(net.value_of(&upload) == Some(upload.value));
}
