//! [`next_topology`]: what the topology becomes when something changes (docs/protocol.md 1.9, 2.4).

mod chore;
mod failover;
mod invariants;
mod recovery;
mod region;

use std::collections::BTreeSet;

use dunlin_protocol::{
    Change, DataId, Epoch, InvalidTopology, Mark, Member, MemberChange, Moving, NodeId, Replicas,
    Status, Topology,
};
use dunlin_protocol::{KeyspaceId, RegionSettings};

use crate::founding::{FoundingError, check_member};
use crate::keepers::choose_keepers;
use crate::keyspaces::{self, KeyspaceError};
use crate::proposal::ProposalError;
use crate::replication::{self, Candidates};
use crate::shortage::can_renew;
use crate::topology_codec::MAX_TOPOLOGY_BYTES;

pub use self::chore::{Chore, give_up_damaged};
pub use self::failover::change_region;
use self::invariants::debug_assert_follows;
use self::recovery::give_up;
pub use self::recovery::{follows_imposition, impose, is_void};
pub use self::region::{leave_region, without_region};

/// Why the topology cannot change like this.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// There is no such member.
    #[error("node {0} is not a member of the cluster")]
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
    /// The change needs a region that has been failed over.
    #[error(
        "the region {0:?} is suspended after a failover: run `dunlin region restore {0:?}` first. Until then its nodes stay, because they may have unexported writes, and new keyspaces need `--replicas` and a home in other regions"
    )]
    Suspended(String),
    /// A keyspace that should survive any region needs this one.
    #[error(
        "`--survive region` is impossible, because the region {0:?} would hold half of the votes or more. It needs replicas in three regions and no home. The third can be a witness: `dunlin node invite --witness HOST`"
    )]
    Essential(String),
    /// The cluster is not in the state for which a failover or restore was planned.
    #[error("{0}: run the command again")]
    Outdated(String),
    /// There is no assignment of partitions to these members.
    #[error(transparent)]
    Proposal(#[from] ProposalError),
    /// The keyspace cannot be created or changed like this.
    #[error(transparent)]
    Keyspace(#[from] KeyspaceError),
    /// No node would use the topology.
    #[error(transparent)]
    Invalid(#[from] InvalidTopology),
    /// The keepers could not store the topology.
    #[error(
        "the topology would have {0} bytes, and the maximum is {MAX_TOPOLOGY_BYTES}: wait for rebalancing and drops to finish, or drop a keyspace that has a replica rule of its own"
    )]
    TooLarge(usize),
    /// The same, in a version that does not pack it.
    #[error(
        "the topology is too large for this change, until version 5 compresses it: upgrade every node that runs, and then run `dunlin upgrade finish --skip-down`"
    )]
    NeedsPacking,
}

impl ChangeError {
    /// The status with which the change is refused.
    pub fn status(&self) -> Status {
        match self {
            Self::Keyspace(error) => error.status(),
            Self::Outdated(_) => Status::PreconditionFailed,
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

/// Returns the topology in which a keyspace has another name, or `None` if it has that already.
pub fn rename_keyspace(
    topology: &Topology,
    keyspace: KeyspaceId,
    name: &str,
) -> Result<Option<Topology>, ChangeError> {
    follow(topology, |next| {
        Ok(keyspaces::rename(next, keyspace, name)?)
    })
}

fn apply(
    next: &mut Topology,
    change: &Change,
    regional: &RegionSettings,
) -> Result<(), ChangeError> {
    failover::check_members(next, change)?;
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
    failover::check_members(next, change)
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
    failover::conclude(topology, &mut next)?;
    let is_same = (&next.members, &next.newcomers) == (&topology.members, &topology.newcomers)
        && (&next.assignments, &next.keepers) == (&topology.assignments, &topology.keepers)
        && next.keyspaces == topology.keyspaces;
    if is_same {
        return Ok(None);
    }
    next.validate()?;
    debug_assert_follows(topology, &next);
    Ok(Some(next))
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
    if settled.is_empty() {
        Ok(())
    } else {
        retarget(next)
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
    let candidates = Candidates::of(next);
    let used = BTreeSet::from_iter(next.keyspaces.iter().map(|it| it.assignment));
    for (place, assignment) in (0..)
        .zip(&mut next.assignments)
        .filter(|it| !it.1.is_dropped())
    {
        replication::retarget(
            assignment,
            next.partitioning,
            next.epoch,
            &candidates,
            false,
        )?;
        // One that only fills a gap has nothing to copy, and must not wait for a dead node.
        if !used.contains(&place) {
            assignment
                .partitions
                .iter_mut()
                .for_each(|it| it.finish(next.epoch));
        }
    }
    let present: Vec<NodeId> = next.keepers.target().iter().map(|h| h.node).collect();
    let keepers = choose_keepers(&candidates.active, &present);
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
        let is_lossless = can_renew(next, *moving, node, |_| true);
        let Some(replicas) = replicas_of(next, *moving) else {
            continue;
        };
        let others = replicas.voters().filter(|h| h.node != node).count();
        let is_spare = match moving.assignment {
            _ if others == replicas.voters().count() => true,
            // Keepers are not copied. Those that decide this have to be a majority.
            Moving::KEEPERS => others > replicas.old.len() / 2,
            _ => is_lossless,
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
mod tests;
