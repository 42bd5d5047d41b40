//! [`Forecast`]: what the removal of a member would do to the placement.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::{Change, Holder, Member, NodeId, PartitionId, Topology};

use super::Obstacle;
use crate::changing::{ChangeError, next_topology};
use crate::shortage::{Shortage, name_keyspaces};

/// The failure domains, the widest first.
const DOMAINS: [&str; 3] = ["regions", "zones", "hosts"];
/// With fewer keepers, the next failure would freeze the topology.
const FEWEST_KEEPERS: usize = 3;

/// A removal that costs no keyspace a quorum, a replica or a failure domain.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Forecast {
    /// The replicas that would be created.
    pub transfers: Vec<Transfer>,
}

/// A new replica of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Transfer {
    /// The assignment, as its index in the topology.
    pub assignment: u16,
    /// The partition.
    pub partition: PartitionId,
    /// The first surviving replica, which reports the partition's size.
    pub from: NodeId,
    /// The member that gets the replica.
    pub to: NodeId,
}

impl Forecast {
    /// Plans the removal of `node` from a topology in which only its own partitions move.
    pub fn of(present: &Topology, node: NodeId) -> Result<Self, Obstacle> {
        check_neighbours(present, node)?;
        let next = next_topology(present, &Change::Leave(node))?.ok_or(Obstacle::Rebalancing)?;
        if let Some(shortage) = Shortage::all(&next, |it| it != node).first() {
            return Err(Obstacle::Quorum(name_keyspaces(&shortage.keyspaces)));
        }
        let mut groups = BTreeMap::<_, Vec<String>>::new();
        for (before, after) in present.live_keyspaces().zip(next.live_keyspaces()) {
            let names = groups
                .entry((before.assignment, after.assignment))
                .or_default();
            names.push(before.name.clone());
        }
        let mut transfers = Vec::new();
        for ((assignment, place), names) in groups {
            let partitions = &next.assignments[usize::from(place)].partitions;
            for (partition, replicas) in present.partitioning.all().zip(partitions) {
                let before = &present.assignments[usize::from(assignment)].partitions;
                check_placement(
                    present,
                    before[usize::from(partition.0)].target(),
                    replicas.target(),
                    &names,
                )?;
                let from = replicas.voters().map(|it| it.node).find(|it| *it != node);
                let new = replicas.nodes().filter(|it| replicas.is_copying(*it));
                transfers.extend(new.filter_map(|to| {
                    Some(Transfer {
                        assignment,
                        partition,
                        from: from?,
                        to,
                    })
                }));
            }
        }
        if !next.keepers.has_quorum(|it| it != node) {
            return Err(Obstacle::Quorum("the topology".to_owned()));
        }
        if next.keepers.target().len() < FEWEST_KEEPERS {
            return Err(Obstacle::Replicas("the topology".to_owned()));
        }
        Ok(Self { transfers })
    }
}

/// Checks that a member's outage does not take down a whole region or zone.
fn check_neighbours(topology: &Topology, node: NodeId) -> Result<(), Obstacle> {
    let dead = topology.member(node).ok_or(ChangeError::NoMember(node))?;
    let is_near = |it: &&Member| it.id != node && it.region == dead.region;
    let zones = Vec::from_iter(topology.staying().filter(is_near).map(|it| &it.zone));
    if zones.is_empty() {
        return Err(Obstacle::RegionDown(dead.region.clone()));
    }
    // With a zone for each node, this rule would forbid every removal.
    let are_shared = BTreeSet::from_iter(&zones).len() < zones.len();
    if are_shared && !zones.contains(&&dead.zone) {
        return Err(Obstacle::ZoneDown(dead.zone.clone()));
    }
    Ok(())
}

/// Checks that the new replicas of a partition tolerate as much as the old ones.
fn check_placement(
    topology: &Topology,
    old: &[Holder],
    new: &[Holder],
    keyspaces: &[String],
) -> Result<(), Obstacle> {
    for with_followers in [true, false] {
        let members = |holders: &[Holder]| {
            let counted = holders
                .iter()
                .filter(|it| with_followers || !it.is_follower);
            Vec::from_iter(counted.filter_map(|it| topology.member(it.node)))
        };
        let (old, new) = (members(old), members(new));
        if new.len() < old.len() {
            return Err(Obstacle::Replicas(name_keyspaces(keyspaces)));
        }
        for (depth, domain) in DOMAINS.into_iter().enumerate() {
            let [(had, was_most), (has, most)] = [&old, &new].map(|it| spread(it, depth));
            if has < had || most > was_most {
                return Err(Obstacle::Spread(name_keyspaces(keyspaces), domain));
            }
        }
    }
    Ok(())
}

/// Returns the number of failure domains that have a replica, and the most replicas in one.
fn spread(members: &[&Member], depth: usize) -> (usize, usize) {
    let paths = Vec::from_iter(members.iter().map(|it| [&it.region, &it.zone, &it.host]));
    let domains = BTreeSet::from_iter(paths.iter().map(|it| &it[..=depth]));
    let shares = domains
        .iter()
        .map(|domain| paths.iter().filter(|it| it.starts_with(domain)).count());
    (domains.len(), shares.max().unwrap_or(0))
}
