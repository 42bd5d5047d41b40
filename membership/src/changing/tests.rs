use dunlin_protocol::{PartitionId, Setting};

use super::*;
use crate::founding::tests::{founded, founders};

fn changed(topology: &Topology, change: &Change) -> Topology {
    let next = next_topology(topology, change).expect("possible");
    let next = next.expect("something changes");
    next.validate().expect("valid");
    next
}

#[test]
fn damaged_partition_begins_anew_in_the_keyspaces_that_have_other_replicas() {
    let single = Change::CreateKeyspace {
        name: "single".into(),
        settings: vec![Setting::Replicas(1)],
    };
    let topology = changed(&founded("changing", 3), &single);
    let is_held = |(_, replicas): &(PartitionId, &Replicas)| replicas.since(NodeId(1)).is_some();
    let mut all = topology
        .partitioning
        .all()
        .zip(&topology.assignments[1].partitions);
    let (partition, _) = all.find(is_held).expect("it has some");
    let moving = |assignment| Moving {
        assignment,
        partition,
        number: topology.epoch,
    };
    let renew = |partitions| Change::Renew {
        node: NodeId(1),
        partitions,
    };
    let both = renew(vec![moving(0), moving(1)]);
    let next = changed(&topology, &both);
    assert_eq!(next, changed(&topology, &renew(vec![moving(0)])));
    assert_eq!(next.assignments[1], topology.assignments[1]);
}

/// More nodes than a set of replicas can have would hold each partition while it moves.
#[test]
fn topology_that_no_node_would_take_is_refused() {
    let wide = Change::CreateKeyspace {
        name: "wide".into(),
        settings: vec![Setting::Replicas(32)],
    };
    let topology = changed(&founded("changing", 32), &wide);
    let joined = changed(
        &topology,
        &Change::Replace {
            gone: NodeId(1),
            by: newcomer(33),
        },
    );
    let settled = next_topology(&joined, &Change::Settle(vec![NodeId(33)]));
    assert!(
        matches!(settled, Err(ChangeError::Invalid(_))),
        "{settled:?}"
    );
}

/// Lets every partition finish.
fn copied(topology: &Topology) -> Topology {
    let partitions = topology
        .partitioning
        .all()
        .zip(&topology.assignments[0].partitions);
    let moving = partitions
        .filter(|(_, r)| r.new.is_some())
        .map(|(partition, r)| Moving {
            assignment: 0,
            partition,
            number: r.number,
        });
    let change = Change::Copied {
        node: NodeId(1),
        partitions: moving.collect(),
    };
    changed(topology, &change)
}

fn newcomer(id: u64) -> Member {
    founders("changing", id).members.pop().expect("a member")
}

fn ids(topology: &Topology) -> Vec<u64> {
    topology.members.iter().map(|m| m.id.0).collect()
}

fn holds(topology: &Topology, node: u64) -> usize {
    let partitions = topology.assignments[0].partitions.iter();
    partitions
        .filter(|r| r.nodes().any(|n| n == NodeId(node)))
        .count()
}

#[test]
fn members_come_and_go() {
    let three = founded("changing", 3);
    let joined = changed(&three, &Change::Join(newcomer(4)));
    assert_eq!((ids(&joined), joined.epoch), (vec![1, 2, 3, 4], Epoch(2)));
    assert_eq!(joined.assignments, three.assignments, "it does not run yet");
    let joining = changed(&joined, &Change::Settle(vec![NodeId(4)]));
    assert!(
        joining.assignments[0]
            .partitions
            .iter()
            .any(|r| r.new.is_some())
    );
    assert!(holds(&joining, 4) > 0);
    let four = copied(&joining);
    assert!(
        four.assignments[0]
            .partitions
            .iter()
            .all(|r| r.new.is_none())
    );

    let leaving = changed(&four, &Change::Leave(NodeId(2)));
    assert_eq!(
        ids(&leaving),
        [1, 2, 3, 4],
        "it holds everything until others do"
    );
    let left = copied(&leaving);
    assert_eq!((ids(&left), holds(&left, 2)), (vec![1, 3, 4], 0));

    let replacing = changed(
        &left,
        &Change::Replace {
            gone: NodeId(4),
            by: newcomer(5),
        },
    );
    assert_eq!(replacing.assignments, left.assignments);
    let replaced = changed(&replacing, &Change::Settle(vec![NodeId(5)]));
    assert_eq!(
        ids(&copied(&replaced)),
        [1, 3, 5],
        "ids are never used again"
    );
}

#[test]
fn new_node_that_never_ran_is_replaced() {
    let three = founded("changing", 3);
    let replace = |gone, by: Member| Change::Replace {
        gone: NodeId(gone),
        by,
    };
    // The machine got another disk, and kept its address.
    let same = Member {
        data: DataId(77),
        ..three.members[1].clone()
    };
    let first = changed(&three, &replace(2, same));
    let second = changed(&first, &replace(4, newcomer(5)));
    assert_eq!(ids(&second), [1, 2, 3, 5]);
    let settled = changed(&second, &Change::Settle(vec![NodeId(4), NodeId(5)]));
    assert_eq!(ids(&copied(&settled)), [1, 3, 5]);
    let late = next_topology(&copied(&settled), &Change::Settle(vec![NodeId(5)]));
    assert_eq!(late, Ok(None));
    let left = changed(&first, &Change::Leave(NodeId(4)));
    assert_eq!((ids(&left), left.newcomers.len()), (vec![1, 2, 3], 0));
}

#[test]
fn partitions_follow_weights_and_not_addresses() {
    let four = founded("changing", 4);
    let set = |node, to| Change::Set {
        node: NodeId(node),
        to,
    };
    let address = Some("127.0.0.1:9000".to_owned());
    let moved = MemberChange {
        host: Some("another".into()),
        address: address.clone(),
        ..MemberChange::default()
    };
    let moved = changed(&four, &set(2, moved));
    assert_eq!(moved.members[1].address, "127.0.0.1:9000");
    assert_eq!(moved.assignments, four.assignments);
    let taken = MemberChange {
        address,
        ..MemberChange::default()
    };
    let refused = next_topology(&moved, &set(3, taken)).expect_err("taken");
    assert!(matches!(refused, ChangeError::KnownAddress { .. }));
    let lighter = MemberChange {
        weight: Some(32),
        ..MemberChange::default()
    };
    let lighter = copied(&changed(&moved, &set(2, lighter)));
    assert!(holds(&lighter, 2) < holds(&four, 2) / 2);
}

#[test]
fn impossible_changes_are_refused() {
    let one = founded("changing", 1);
    let refused = |change| next_topology(&one, &change).expect_err("refused");
    assert_eq!(
        refused(Change::Leave(NodeId(1))),
        ChangeError::LastMember(NodeId(1))
    );
    assert_eq!(
        refused(Change::Leave(NodeId(7))),
        ChangeError::NoMember(NodeId(7))
    );
    let same = one.members[0].clone();
    assert_eq!(
        refused(Change::Join(same.clone())),
        ChangeError::KnownDirectory(same.data)
    );
    let elsewhere = Member {
        data: DataId(77),
        ..same
    };
    assert!(matches!(
        refused(Change::Join(elsewhere.clone())),
        ChangeError::KnownAddress { .. }
    ));
    let nowhere = Member {
        address: "nowhere".into(),
        ..elsewhere
    };
    assert!(matches!(
        refused(Change::Join(nowhere)),
        ChangeError::Member(FoundingError::Address { .. })
    ));
}

#[test]
fn one_replica_begins_anew_at_a_time() {
    let three = founded("changing", 3);
    let renew = |node, number| Change::Renew {
        node: NodeId(node),
        partitions: vec![Moving {
            assignment: 0,
            partition: dunlin_protocol::PartitionId(7),
            number: Epoch(number),
        }],
    };
    let renewing = changed(&three, &renew(2, 1));
    assert_eq!(
        renewing.assignments[0].partitions[7].since(NodeId(2)),
        Some(Epoch(2))
    );
    for other in [renew(1, 1), renew(2, 1)] {
        assert_eq!(next_topology(&renewing, &other), Ok(None));
    }
    // Every quorum of two has both, so the other one is enough.
    let one_of_two = changed(&founded("changing", 2), &renew(1, 1));
    for alone in [&one_of_two, &founded("changing", 1)] {
        let only = alone.assignments[0].partitions[7].old[0].node;
        assert_eq!(
            next_topology(alone, &renew(only.0, 1)),
            Ok(None),
            "it has the only copy"
        );
    }
}

#[test]
fn late_reports_change_nothing() {
    let joined = changed(&founded("changing", 3), &Change::Join(newcomer(4)));
    let joining = changed(&joined, &Change::Settle(vec![NodeId(4)]));
    let replicas = &joining.assignments[0].partitions;
    let place = replicas
        .iter()
        .position(|r| r.new.is_some())
        .expect("one moves");
    let late = Change::Copied {
        node: NodeId(1),
        partitions: vec![Moving {
            assignment: 0,
            partition: dunlin_protocol::PartitionId(place as u16),
            number: Epoch(1),
        }],
    };
    let next = next_topology(&joining, &late).expect("possible");
    assert!(next.is_none_or(|next| next.assignments == joining.assignments));
}
