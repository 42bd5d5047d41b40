//! What the plan for a lost region vouches for.

use std::sync::Arc;

use dunlin_membership::Founders;
use dunlin_protocol::message::{KeyspaceRepair, RepairStatus};
use dunlin_protocol::{DataId, KeyspaceId, Member, Partitioning, Replicas};

use super::*;
use crate::admin::Lags;
use crate::admin::loss::Doubt;

fn ids<T: FromIterator<NodeId>>(nodes: &[u64]) -> T {
    nodes.iter().copied().map(NodeId).collect()
}

/// Nodes 1 to 3 are in eu. Nodes 4 to 6 are in us, and down. Partitions move from `old` to `new`.
fn damage(old: &[u64], new: &[u64]) -> Damage {
    let member = |id| Member {
        id: NodeId(id),
        address: format!("node-{id}:7400"),
        region: if id <= 3 { "eu" } else { "us" }.into(),
        zone: String::new(),
        host: String::new(),
        weight: 64,
        data: DataId::UNKNOWN,
        is_leaving: false,
    };
    let founders = Founders {
        name: "loss".into(),
        members: (1..=6).map(member).collect(),
        partitioning: Partitioning::new(6).expect("valid"),
    };
    let mut topology = founders.draft(3).expect("valid");
    let mut replicas = Replicas::founded(topology.keepers.number, ids::<Vec<_>>(old));
    replicas.retarget(replicas.number, &ids::<Vec<_>>(new), &[]);
    for assignment in &mut topology.assignments {
        assignment.partitions.fill(replicas.clone());
    }
    Damage {
        topology: Arc::new(topology),
        by: NodeId(1),
        is_old_release: false,
        unaware: Vec::new(),
        gone: ids(&[4, 5, 6]),
        is_awaiting: false,
        damaged: Default::default(),
        undecided: Default::default(),
        survivors: ids(&[1, 2, 3]),
    }
}

fn half() -> Damage {
    damage(&[1, 2, 3, 4, 5, 6], &[1, 2, 3, 4, 5, 6])
}

fn loss(damage: &Damage) -> KeyspaceLoss {
    RegionLoss::of(damage, "us").keyspaces.remove(1)
}

#[test]
fn half_is_vouched_for_only_without_doubt() {
    let (mut damaged, mut old) = (half(), half());
    damaged.damaged.insert(NodeId(2), String::new());
    old.is_old_release = true;
    let accepted = RegionLoss::of(&half(), "us");
    assert!(loss(&half()).loss == Loss::BelowQuorum && accepted.covers(&accepted));
    for (damage, doubt) in [
        (damaged, Doubt::Damaged),
        (old, Doubt::OldRelease),
        (damage(&[1, 2, 3], &[3, 4, 5]), Doubt::Moved),
    ] {
        let found = loss(&damage);
        assert_eq!((found.loss, found.doubt), (Loss::Majority, Some(doubt)));
        assert!(!accepted.covers(&RegionLoss::of(&damage, "us")));
    }
}

#[test]
fn survivors_cannot_rule_out_a_failover_that_the_lost_keepers_could_decide() {
    for (keepers, region) in [([1, 4, 5], Some("eu")), ([1, 2, 4], None)] {
        let mut damage = half();
        let kept = &mut Arc::make_mut(&mut damage.topology).keepers;
        *kept = Replicas::founded(kept.number, ids::<Vec<_>>(&keepers));
        let found = loss(&damage);
        assert_eq!(found.loss, Loss::BelowQuorum);
        assert_eq!(found.unless_failed_over.as_deref(), region);
    }
}

#[test]
fn a_replica_that_still_copies_saves_no_partition() {
    let damage = damage(&[4, 5], &[1, 4]);
    assert_eq!(loss(&damage).empty, 64);
    let losses = Losses::with_only(&damage.topology, |node| node.0 <= 3);
    assert_eq!(losses.empty, losses.partitions);
}

#[test]
fn a_sole_survivor_counts_only_if_it_is_known_to_be_complete() {
    let settled = || damage(&[1, 4, 5], &[1, 4, 5]);
    assert_eq!(loss(&settled()).empty, 0);
    let mut damaged = settled();
    damaged.damaged.insert(NodeId(1), String::new());
    // An earlier loss has silenced node 5, and has made node 1 a voter before its copy.
    let mut copying = damage(&[1, 4, 5], &[1, 4, 6]);
    let assignments = &mut Arc::make_mut(&mut copying.topology).assignments;
    for replicas in assignments.iter_mut().flat_map(|it| &mut it.partitions) {
        replicas.old[0].since.0 += 1;
        replicas.old[2].since.0 = 0;
    }
    for found in [loss(&damaged), loss(&copying)] {
        assert_eq!((found.empty, found.partial), (64, 64));
    }
}

#[test]
fn a_survivor_that_is_down_is_named() {
    let mut damage = half();
    damage.gone.insert(NodeId(2));
    assert_eq!(loss(&damage).waits_for, ids(&[2]));
}

#[test]
fn watermarks_age_and_must_cover_every_partition_and_survivor() {
    let vouched = |damage: Damage, answering: &[u64]| {
        let (mut status, mut repair) = (RepairStatus::default(), KeyspaceRepair::default());
        repair.keyspace = KeyspaceId::DEFAULT;
        (repair.fresh_millis, repair.complete_millis) = (Some(1_000), Some(9_000));
        status.keyspaces.push(repair);
        let answers = answering.iter().map(|it| (NodeId(*it), status.clone()));
        let (mut loss, age) = (loss(&damage), Duration::from_millis(500));
        loss.vouch(
            &Lags(answers.collect()),
            age,
            &damage.topology,
            &damage.gone,
        );
        loss.fresh_millis.zip(loss.complete_millis)
    };
    assert_eq!(vouched(half(), &[1, 2, 3]), Some((1_500, 9_500)));
    assert_eq!(vouched(half(), &[1, 2]), None);
    assert_eq!(vouched(damage(&[4], &[4]), &[1, 2, 3]), None);
}

#[test]
fn leaving_members_are_not_given_up_while_they_vote() {
    for (old, expected) in [([1, 2, 6], false), ([1, 2, 3], true)] {
        let mut topology = Arc::unwrap_or_clone(damage(&old, &[1, 2, 3]).topology);
        topology.members[5].is_leaving = true;
        assert_eq!(is_given_up(&topology, &ids(&[6])), expected);
    }
}
