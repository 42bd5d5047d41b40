//! What a keyspace's [`Replication`] allows, and which replicas follow from it (docs/protocol.md
//! 2.10).

use std::collections::BTreeSet;

use dunlin_protocol::{
    Assignment, Epoch, MAX_REPLICAS, Member, NodeId, Partitioning, RegionSettings, Replicas,
    Replication, Serial, Setting, Topology, abridge,
};

use crate::changing::ChangeError;
use crate::keyspaces::KeyspaceError;
use crate::proposal::{ProposalError, propose_in_regions};
use crate::witness;

/// The number of a keyspace's replicas, and their regions.
pub(crate) type Rule = (u8, Replication);

/// Returns the rule that settings make of the one `before`.
pub(crate) fn rule_with(
    topology: &Topology,
    (factor, mut before): Rule,
    settings: &[Setting],
    regional: &RegionSettings,
) -> Result<Rule, ChangeError> {
    let number = settings.iter().rev().find_map(|setting| match setting {
        Setting::Replicas(factor) => Some(*factor),
        _ => None,
    });
    if number.is_some() && regional.regions.is_some() {
        return Err(KeyspaceError::NumberAndRegions.into());
    }
    let spreads = regional.survives_region && regional.regions.is_none();
    if spreads && before.serial != Serial::Off {
        before.serial = Serial::Global;
    }
    let number = number.or(spreads.then_some(witness::REPLICAS));
    if number.is_some() {
        before.regions.clear();
        before.survives_region = false;
    }
    let mut replication = regional.of(&before);
    if let Some(failover) = &mut replication.failover {
        failover.was_home &= regional.serial.is_none();
    }
    let staying = topology
        .staying()
        .filter(|it| it.weight > 0 || replication.survives_region);
    let known: BTreeSet<&String> = staying.map(|member| &member.region).collect();
    // A region that has lost its members may stay in the rule, so that the rest can be altered.
    let is_new =
        |region: &&String| !known.contains(region) && !before.regions.contains_key(*region);
    if let Some(region) = replication.regions.keys().find(is_new) {
        let known = abridge(known.iter().map(|name| format!("{name:?}")));
        return Err(KeyspaceError::NoRegion {
            region: region.clone(),
            known,
        }
        .into());
    }
    if let Serial::Home(home) = &replication.serial
        && !replication.regions.contains_key(home)
    {
        return Err(KeyspaceError::HomeWithoutReplicas(home.clone()).into());
    }
    let factor = match regional.regions {
        Some(_) => replication
            .regions
            .values()
            .fold(0, |sum: u8, it| sum.saturating_add(*it)),
        None => number.unwrap_or(factor),
    };
    if factor == 0 || usize::from(factor) > MAX_REPLICAS {
        return Err(ProposalError::Factor(factor).into());
    }
    Ok((factor, replication))
}

/// The members that may get replicas, in the order of their ids.
pub(crate) struct Candidates {
    staying: Vec<Member>,
    /// Those outside the suspended region.
    pub(crate) active: Vec<Member>,
}

impl Candidates {
    pub(crate) fn of(topology: &Topology) -> Self {
        Self {
            staying: topology.staying().cloned().collect(),
            active: topology.active().cloned().collect(),
        }
    }
}

/// Names the members that shall hold each partition of an assignment. An assignment without
/// partitions gets its first replicas. Partitions whose replicas stay keep their number, unless
/// `renumbers`.
pub(crate) fn retarget(
    assignment: &mut Assignment,
    partitioning: Partitioning,
    epoch: Epoch,
    candidates: &Candidates,
    renumbers: bool,
) -> Result<(), ProposalError> {
    let mut staying = match assignment.suspension() {
        Some(_) => candidates.active.clone(),
        None => candidates.staying.clone(),
    };
    let Assignment {
        factor,
        partitions,
        replication,
    } = assignment;
    let mut factor = *factor;
    if replication.survives_region && staying.iter().any(|it| it.weight > 0) {
        witness::enlist(&mut staying);
        factor = witness::spreadable(&staying, factor).unwrap_or(factor);
    }
    let target = |replicas: &Replicas| replicas.target().iter().map(|it| it.node).collect();
    let present: Vec<Vec<NodeId>> = partitions.iter().map(target).collect();
    let lists = propose_in_regions(
        partitioning,
        &staying,
        factor,
        &replication.regions,
        &present,
    )?;
    let is_follower = |node: &NodeId| {
        let Serial::Home(home) = &replication.serial else {
            return false;
        };
        let place = staying.binary_search_by_key(node, |member| member.id);
        place.is_ok_and(|place| staying[place].region != *home)
    };
    for (place, mut list) in lists.into_iter().enumerate() {
        let mut followers: Vec<NodeId> = list.iter().copied().filter(is_follower).collect();
        if followers.len() == list.len() {
            // The home has no members. Until it has, all replicas decide.
            followers.clear();
        }
        list.sort_by_key(|node| followers.contains(node));
        match partitions.get_mut(place) {
            Some(replicas)
                if !renumbers && present[place] == list && replicas.followers() == followers => {}
            Some(replicas) => replicas.retarget_with(epoch, &list, &followers, &[]),
            None => {
                let mut replicas = Replicas::founded(epoch, list);
                for holder in &mut replicas.old {
                    holder.is_follower = followers.contains(&holder.node);
                }
                partitions.push(replicas);
            }
        }
    }
    Ok(())
}

/// Checks that a member may be given another region. The majorities of a region would otherwise
/// change without a copy.
pub(crate) fn check_new_region(topology: &Topology, node: NodeId) -> Result<(), ChangeError> {
    if let Some(it) = topology
        .suspension()
        .filter(|it| topology.is_in(node, &it.region))
    {
        return Err(ChangeError::Suspended(it.region.clone()));
    }
    let holds = |keyspace: &&dunlin_protocol::Keyspace| {
        let assignment = &topology.assignments[usize::from(keyspace.assignment)];
        let mut nodes = assignment.partitions.iter().flat_map(Replicas::nodes);
        let rule = &assignment.replication;
        let is_spread =
            rule.survives_region && rule.regions.is_empty() && rule.serial == Serial::Global;
        assignment.is_regional() && !is_spread && nodes.any(|holder| holder == node)
    };
    match topology.live_keyspaces().find(holds) {
        Some(keyspace) => Err(ChangeError::BoundToRegion {
            node,
            keyspace: keyspace.name.clone(),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
