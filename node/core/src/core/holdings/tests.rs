//! What a node holds through changes of the topology, some of which it misses.

mod histories;

use dunlin_membership::{Founders, next_topology};
use dunlin_protocol::{Change, DataId, Member, Partitioning, Setting};

use super::*;

const ME: NodeId = NodeId(1);
const PLACE: (KeyspaceId, PartitionId) = (KeyspaceId::DEFAULT, PartitionId(7));

fn founded() -> Topology {
    founded_by(3)
}

fn founded_by(count: u64) -> Topology {
    let member = |id| Member {
        id: NodeId(id),
        address: format!("node-{id}:7400"),
        region: String::new(),
        zone: format!("z{id}"),
        host: String::new(),
        weight: 1,
        data: DataId(id.into()),
        is_leaving: false,
    };
    let founders = Founders {
        name: "holdings".into(),
        members: (1..=count).map(member).collect(),
        partitioning: Partitioning::new(6).expect("in range"),
    };
    Topology {
        epoch: Epoch(1),
        ..founders.draft(3).expect("drafted")
    }
}

/// Lets the node forget the partition once more.
fn forget(me: NodeId, topology: &mut Topology) -> Epoch {
    topology.epoch = Epoch(topology.epoch.0.max(1) + 1);
    let replicas = &mut topology.assignments[0].partitions[usize::from(PLACE.1.0)];
    replicas.retarget(topology.epoch, &[1, 2, 3].map(NodeId), &[me]);
    replicas.finish(topology.epoch);
    topology.epoch
}

#[test]
fn node_that_forgot_a_partition_is_silent_under_a_topology_that_does_not_know_it() {
    let (me, mut topology) = (NodeId(1), founded());
    let before = Holdings::default().under(me, &topology);
    assert!(before.answers(PLACE.0, PLACE.1, Epoch(1)));
    let replicas = &mut topology.assignments[0].partitions[usize::from(PLACE.1.0)];
    let earlier = std::mem::replace(replicas, Replicas::founded(Epoch(1), [NodeId(2)]));
    topology.epoch = Epoch(8);
    let gone = before.under(me, &topology);
    topology.assignments[0].partitions[usize::from(PLACE.1.0)] = earlier;
    topology.epoch = Epoch(1 << 24);
    assert!(
        !gone
            .under(me, &topology)
            .answers(PLACE.0, PLACE.1, Epoch(1))
    );
    let gone = gone.under(me, &topology);
    assert!(gone.is_damaged(PLACE.0, PLACE.1));
    let since = forget(me, &mut topology);
    assert!(gone.under(me, &topology).answers(PLACE.0, PLACE.1, since));
}

#[test]
fn generation_waits_until_the_engine_has_given_it_up() {
    let (me, mut topology) = (NodeId(1), founded());
    let mut holdings = Holdings::default().under(me, &topology);
    let mut answered = 0;
    for _ in 0..2 * u64::from(GENERATIONS) {
        let since = forget(me, &mut topology);
        holdings = holdings.under(me, &topology);
        if holdings.answers(PLACE.0, PLACE.1, since) {
            answered += 1;
            let stored = (PLACE.1, holdings.stored(PLACE.0, PLACE.1));
            assert!(!holdings.stale().contains(&stored), "after {answered}");
        }
    }
    assert_eq!(answered, u64::from(GENERATIONS) - 1);
    let given_up = holdings.stale().iter().copied().collect();
    let since = forget(me, &mut topology);
    holdings = holdings.without_stale(&given_up).under(me, &topology);
    assert!(holdings.answers(PLACE.0, PLACE.1, since));
}

fn create(name: &str, replicas: u8) -> Change {
    Change::CreateKeyspace {
        name: name.to_owned(),
        settings: vec![Setting::Replicas(replicas)],
    }
}

fn alter(keyspace: u32, replicas: u8) -> Change {
    Change::AlterKeyspace {
        keyspace: KeyspaceId(keyspace),
        settings: vec![Setting::Replicas(replicas)],
    }
}

/// Whether the node answers for all that the topology gives it.
fn is_complete(holdings: &Holdings, topology: &Topology) -> bool {
    let keyspaces = topology.keyspaces.iter().map(|k| k.id);
    let all = keyspaces.flat_map(|id| topology.partitioning.all().map(move |p| (id, p)));
    let mut all = all.filter_map(|(id, p)| Some((id, p, topology.replicas(id, p)?.since(ME)?)));
    all.all(|(id, partition, since)| holdings.answers(id, partition, since))
}

#[test]
fn node_that_missed_epochs_holds_what_the_last_one_gives_it() {
    let mut topologies = vec![founded()];
    for change in [
        create("a", 1),
        create("b", 2),
        Change::DropKeyspace(KeyspaceId(2)),
        create("c", 1),
        alter(3, 3),
        alter(1, 1),
        alter(3, 1),
        Change::DropKeyspace(KeyspaceId(3)),
        Change::DropKeyspace(KeyspaceId(4)),
        create("d", 2),
    ] {
        let last = topologies.last().expect("the first one");
        let next = next_topology(last, &change).expect("possible");
        topologies.push(next.expect("something changes"));
    }
    for skipped in 1..1u32 << (topologies.len() - 1) {
        let mut holdings = Holdings::default();
        for (at, topology) in topologies.iter().enumerate() {
            if at + 1 == topologies.len() || skipped >> at & 1 == 0 {
                holdings = holdings.under(ME, topology);
                assert!(is_complete(&holdings, topology), "{skipped:b} {at}");
            }
        }
    }
}

#[test]
fn dropped_keyspace_is_stale_with_its_chunks() {
    let before = next_topology(&founded(), &create("a", 1)).expect("possible");
    let before = before.expect("something changes");
    let a = before.keyspace_named("a").expect("created").id;
    let own = before.partitioning.all().filter(|partition| {
        let replicas = before.replicas(a, *partition).expect("placed");
        replicas.since(ME).is_some()
    });
    let expected: Vec<_> = own.flat_map(|p| [(p, a), (p, a.chunks())]).collect();
    let after = next_topology(&before, &Change::DropKeyspace(a)).expect("possible");
    let holdings = Holdings::default().under(ME, &before);
    let holdings = holdings.under(ME, &after.expect("something changes"));
    assert!(!expected.is_empty());
    assert_eq!(holdings.stale(), expected);
}

#[test]
fn first_topology_of_a_new_member_opens_again_although_it_names_regions() {
    let off = dunlin_protocol::RegionSettings::default().serial("off".into());
    let next = dunlin_membership::next_topology_with(&founded(), &create("off", 3), &off);
    let standing = Standing::new(ME, next.expect("possible").expect("it changes"));
    assert_eq!(
        Standing::decode(&standing.encode()).expect("valid"),
        standing
    );
}

#[test]
fn a_later_replica_does_not_hide_what_a_failover_has_abandoned() {
    let (me, mut topology) = (NodeId(1), founded());
    let mut holdings = Holdings::default().under(me, &topology);
    let abandoned = holdings.stored(PLACE.0, PLACE.1);
    let mut failover = dunlin_protocol::Failover::default();
    failover.region.clone_from(&topology.members[0].region);
    for is_restoring in [false, true, true] {
        let last = topology.clone();
        failover.is_restoring = is_restoring;
        topology.assignments[0].replication.failover = Some(failover.clone());
        forget(me, &mut topology);
        holdings = holdings.moved(me, Some(&last), &topology);
        assert_eq!(
            holdings.former(PLACE.0, &[]).stored(PLACE.0, PLACE.1),
            abandoned
        );
    }
}
