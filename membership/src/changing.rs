//! [`next_topology`]: what the topology becomes when something changes (docs/protocol.md 1.9, 2.4).

mod chore;
mod invariants;
mod recovery;

use std::collections::BTreeSet;

use dunlin_protocol::RegionSettings;
use dunlin_protocol::{
    Change, DataId, Epoch, InvalidTopology, Mark, Member, MemberChange, Moving, NodeId, Replicas,
    Status, Topology,
};

use crate::founding::{FoundingError, check_member};
use crate::keepers::choose_keepers;
use crate::keyspaces::{self, KeyspaceError};
use crate::proposal::ProposalError;
use crate::replication;
use crate::topology_codec::{MAX_TOPOLOGY_BYTES, encode_topology};

pub use self::chore::{Chore, give_up_damaged};
use self::invariants::debug_assert_follows;
use self::recovery::give_up;
pub use self::recovery::{impose, is_void};

/// Why the topology cannot change like this.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// There is no such member.
    #[error("node {0} is no member of the cluster")]
    NoMember(NodeId),
    /// The new node has no data directory, or one that is a member's.
    #[error("the data directory {0} belongs to a member")]
    KnownDirectory(DataId),
    /// The address belongs to a member.
    #[error("node {node} has the address {address} already")]
    KnownAddress {
        /// The member.
        node: NodeId,
        /// The address.
        address: String,
    },
    /// The new node's address, place or weight is not valid.
    #[error(transparent)]
    Member(#[from] FoundingError),
    /// The last member cannot leave.
    #[error("node {0} is the last member, and cannot leave")]
    LastMember(NodeId),
    /// The member holds partitions of a keyspace that is placed by region.
    #[error(
        "node {node} cannot change its region, because it holds the keyspace `{keyspace}` for that region: give it the weight 0 first, and wait until its partitions have moved"
    )]
    BoundToRegion {
        /// The member.
        node: NodeId,
        /// The name of the keyspace.
        keyspace: String,
    },
    /// There is no assignment of partitions to these members.
    #[error(transparent)]
    Proposal(#[from] ProposalError),
    /// The keyspace cannot be created or changed like this.
    #[error(transparent)]
    Keyspace(#[from] KeyspaceError),
    /// No node would use the topology.
    #[error(transparent)]
    Invalid(#[from] InvalidTopology),
    /// The topology would not fit into a message.
    #[error("the topology would have {0} bytes, and the maximum is {MAX_TOPOLOGY_BYTES}")]
    TooLarge(usize),
}

impl ChangeError {
    /// The status with which the change is refused.
    pub fn status(&self) -> Status {
        match self {
            Self::Keyspace(error) => error.status(),
            _ => Status::InvalidArgument,
        }
    }
}

/// Returns the topology that follows `topology` with a change, or `None` if nothing changes.
pub fn next_topology(
    topology: &Topology,
    change: &Change,
) -> Result<Option<Topology>, ChangeError> {
    next_topology_with(topology, change, &RegionSettings::default())
}

/// Like [`next_topology`]. `regional` has more settings for a keyspace that is created or altered.
pub fn next_topology_with(
    topology: &Topology,
    change: &Change,
    regional: &RegionSettings,
) -> Result<Option<Topology>, ChangeError> {
    follow(topology, |next| apply(next, change, regional))
}

fn apply(
    next: &mut Topology,
    change: &Change,
    regional: &RegionSettings,
) -> Result<(), ChangeError> {
    match change {
        Change::Join(member) => join(next, member, None)?,
        Change::Leave(node) => {
            leave(next, *node)?;
            retarget(next)?;
        }
        Change::Replace { gone, by } => replace(next, *gone, by)?,
        Change::Set { node, to } => set(next, *node, to)?,
        Change::Recover { gone, .. } => give_up(next, gone)?,
        Change::Settle(nodes) => settle(next, nodes)?,
        Change::Copied { partitions, .. } => {
            for moving in partitions {
                finish(next, *moving);
            }
        }
        Change::Renew { node, partitions } => renew(next, *node, partitions),
        Change::CreateKeyspace { name, settings } => {
            keyspaces::create(next, name, settings, regional)?
        }
        Change::DropKeyspace(keyspace) => keyspaces::begin_drop(next, *keyspace)?,
        Change::AlterKeyspace { keyspace, settings } => {
            keyspaces::alter(next, *keyspace, settings, regional)?;
        }
    }
    Ok(())
}

/// Returns the topology of the next epoch as `edit` leaves it, or `None` if nothing changes.
fn follow(
    topology: &Topology,
    edit: impl FnOnce(&mut Topology) -> Result<(), ChangeError>,
) -> Result<Option<Topology>, ChangeError> {
    let mut next = topology.clone();
    next.epoch = Epoch(topology.epoch.0 + 1);
    // Whoever decides this topology needs a majority of the old keepers and of the new ones. So the
    // new ones have it, and nothing is left to copy.
    next.keepers.finish(next.epoch);
    edit(&mut next)?;
    keyspaces::clear_drops(&mut next);
    remove_idle(&mut next);
    let is_same = (&next.members, &next.newcomers) == (&topology.members, &topology.newcomers)
        && (&next.assignments, &next.keepers) == (&topology.assignments, &topology.keepers)
        && next.keyspaces == topology.keyspaces;
    if is_same {
        return Ok(None);
    }
    next.validate()?;
    debug_assert_follows(topology, &next);
    match encode_topology(&next).len() {
        len if len > MAX_TOPOLOGY_BYTES => Err(ChangeError::TooLarge(len)),
        _ => Ok(Some(next)),
    }
}

/// Adds a member that holds nothing yet.
fn join(next: &mut Topology, member: &Member, replaces: Option<NodeId>) -> Result<(), ChangeError> {
    let is_known = next.members.iter().any(|m| m.data == member.data);
    if is_known || member.data == DataId::UNKNOWN {
        return Err(ChangeError::KnownDirectory(member.data));
    }
    // A machine whose disk was lost keeps its address.
    check_address(next, &member.address, replaces)?;
    let last = next.members.last().map_or(NodeId(0), |m| m.id);
    let id = next.next_node.max(NodeId(last.0 + 1));
    next.next_node = NodeId(id.0 + 1);
    let member = Member {
        id,
        is_leaving: false,
        ..member.clone()
    };
    check_member(&member)?;
    next.members.push(member);
    next.newcomers.insert(id, replaces);
    Ok(())
}

/// Adds a member that takes the place of another one once it runs.
fn replace(next: &mut Topology, gone: NodeId, by: &Member) -> Result<(), ChangeError> {
    next.member(gone).ok_or(ChangeError::NoMember(gone))?;
    // One that never ran holds nothing, and goes at once. The new node does what it should have
    // done.
    let replaces = match next.newcomers.remove(&gone) {
        Some(replaces) => {
            next.members.retain(|m| m.id != gone);
            replaces
        }
        None => Some(gone),
    };
    join(next, by, replaces)
}

/// Gives newly started members their partitions. The members that they replace then leave.
fn settle(next: &mut Topology, nodes: &[NodeId]) -> Result<(), ChangeError> {
    let settled = nodes.iter().filter_map(|node| next.newcomers.remove(node));
    let settled: Vec<Option<NodeId>> = settled.collect();
    for gone in settled.iter().flatten() {
        if next.member(*gone).is_some() {
            leave(next, *gone)?;
        }
    }
    match settled.is_empty() {
        true => Ok(()),
        false => retarget(next),
    }
}

/// Checks that an address is free, or belongs to this member.
fn check_address(next: &Topology, address: &str, of: Option<NodeId>) -> Result<(), ChangeError> {
    let mut others = next.members.iter().filter(|m| Some(m.id) != of);
    match others.find(|m| m.address == address) {
        Some(known) => Err(ChangeError::KnownAddress {
            node: known.id,
            address: known.address.clone(),
        }),
        None => Ok(()),
    }
}

/// Changes what is known of a member.
fn set(next: &mut Topology, node: NodeId, to: &MemberChange) -> Result<(), ChangeError> {
    let member = next.member(node).ok_or(ChangeError::NoMember(node))?;
    let changed = to.of(member);
    check_member(&changed)?;
    if changed.region != member.region {
        replication::check_new_region(next, node)?;
    }
    if let Some(address) = &to.address {
        check_address(next, address, Some(node))?;
    }
    let place = next.members.iter().position(|m| m.id == node);
    next.members[place.expect("it is a member")] = changed;
    retarget(next)
}

fn leave(next: &mut Topology, node: NodeId) -> Result<(), ChangeError> {
    if next.staying().all(|m| m.id == node) {
        return Err(ChangeError::LastMember(node));
    }
    let member = next.members.iter_mut().find(|m| m.id == node);
    member.ok_or(ChangeError::NoMember(node))?.is_leaving = true;
    next.newcomers.remove(&node);
    Ok(())
}

/// Names the members that shall hold each partition now.
fn retarget(next: &mut Topology) -> Result<(), ChangeError> {
    let staying: Vec<Member> = next.staying().cloned().collect();
    for assignment in next.assignments.iter_mut().filter(|a| !a.is_dropped()) {
        replication::retarget(assignment, (next.partitioning, next.epoch), &staying, false)?;
    }
    let present: Vec<NodeId> = next.keepers.target().iter().map(|h| h.node).collect();
    let keepers = choose_keepers(&staying, &present);
    if keepers.iter().collect::<BTreeSet<_>>() != present.iter().collect() {
        next.keepers.retarget(next.epoch, &keepers, &[]);
    }
    Ok(())
}

fn replicas_of(next: &mut Topology, moving: Moving) -> Option<&mut Replicas> {
    if moving.assignment == Moving::KEEPERS {
        return Some(&mut next.keepers);
    }
    let assignment = next.assignments.get_mut(usize::from(moving.assignment))?;
    assignment
        .partitions
        .get_mut(usize::from(moving.partition.0))
}

/// Lets the old replicas of a partition go, unless it has changed again since it was copied.
fn finish(next: &mut Topology, moving: Moving) {
    let epoch = next.epoch;
    let replicas = replicas_of(next, moving);
    if let Some(replicas) = replicas.filter(|r| r.number == moving.number) {
        replicas.finish(epoch);
    }
}

/// Makes a member that may have lost something a new replica. It stays as it is unless the others
/// have all that a quorum confirmed, since nobody could give it what it forgets. One that is only
/// about to hold the partition has nothing that others need.
fn renew(next: &mut Topology, node: NodeId, partitions: &[Moving]) {
    let epoch = next.epoch;
    for moving in partitions {
        let Some(replicas) = replicas_of(next, *moving) else {
            continue;
        };
        let others = replicas.voters().filter(|h| h.node != node).count();
        let is_spare = match moving.assignment {
            _ if others == replicas.voters().count() => true,
            // Keepers are not copied. Those that decide this have to be a majority.
            Moving::KEEPERS => others > replicas.old.len() / 2,
            _ => replicas.meets_every_quorum(|other| other != node),
        };
        if is_spare && replicas.since(node).is_some_and(|s| s <= moving.number) {
            replicas.renew(epoch, &[node]);
            Mark::ReplicaRenewed.meet();
        }
    }
}

/// Removes the members that have left and hold nothing any more.
fn remove_idle(next: &mut Topology) {
    let partitions = next.assignments.iter().flat_map(|a| &a.partitions);
    let replicas = partitions.chain([&next.keepers]);
    let busy: BTreeSet<NodeId> = replicas.flat_map(|replicas| replicas.nodes()).collect();
    next.members
        .retain(|m| !m.is_leaving || busy.contains(&m.id));
}

#[cfg(test)]
mod tests {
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
        let is_held =
            |(_, replicas): &(PartitionId, &Replicas)| replicas.since(NodeId(1)).is_some();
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
}
