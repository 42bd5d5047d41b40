//! Keyspaces that are created, altered and dropped while the cluster runs (docs/protocol.md 2.4).
//!
//! A new keyspace shares the assignment of others with the same replication rule. One that gets
//! another rule later has an assignment of its own, until that [merges](crate::mergers).

use std::collections::BTreeSet;

use dunlin_protocol::packing::MAX_PLACEMENTS;
use dunlin_protocol::{
    Assignment, Canary, Extended, Failover, Keyspace, KeyspaceId, KeyspaceNameError, Level, NodeId,
    RegionSettings, Replicas, Replication, Serial, Setting, Status, Topology, Version,
};

use crate::changing::ChangeError;

use crate::replication::{Candidates, Rule, retarget, rule_with};
use crate::topology_codec::MAX_TOPOLOGY_BYTES;
use crate::witness::essential_region;

/// Maximum number of keyspaces. Every topology lists them all.
pub const MAX_KEYSPACES: usize = 2048;

/// Why a keyspace cannot be created or changed like this.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyspaceError {
    /// The name is not valid.
    #[error(transparent)]
    Name(#[from] KeyspaceNameError),
    /// There is a keyspace of this name with other settings, or one that is being dropped.
    #[error("there is a keyspace `{0}` already")]
    Taken(String),
    /// There are as many keyspaces as a cluster can have.
    #[error("a cluster has at most {MAX_KEYSPACES} keyspaces: drop one first")]
    TooMany,
    /// Replicas of its own need an assignment, which does not fit.
    #[error(
        "the topology is too large for another replica placement: keyspaces with equal replica settings share one, but an altered keyspace has its own until a minute after its rebalancing, with all nodes up. Wait for that, or use fewer different settings"
    )]
    NoRoom,
    /// There is no such keyspace.
    #[error("there is no keyspace with id {0}")]
    Unknown(KeyspaceId),
    /// The cluster relies on the settings of this keyspace.
    #[error("of the keyspace `{0}`, only the number of replicas can be altered")]
    Fixed(String),
    /// The keyspace has keys in the partitions that its first setting gave them.
    #[error(
        "the keyspace `{0}` cannot be partitioned in another way, because its keys would have to move: create another keyspace like this, and copy the keys there"
    )]
    Partitioned(String),
    /// The cluster relies on this keyspace.
    #[error("the keyspace `{0}` always exists, and cannot be dropped or renamed")]
    Permanent(String),
    /// The replicas are named by a number and by regions.
    #[error("name the replicas either by a number or by regions")]
    NumberAndRegions,
    /// No member of this region can hold partitions.
    #[error(
        "the region {region:?} has no node that holds data: let one join there first, or use {known}"
    )]
    NoRegion {
        /// The region.
        region: String,
        /// The regions that have one.
        known: String,
    },
    /// The home is not among the regions of the replicas.
    #[error(
        "the home {0:?} needs replicas of its own: name it in `--replicas`, as in `--replicas {0}=3`, or choose `--serial global`"
    )]
    HomeWithoutReplicas(String),
    /// A keyspace cannot gain or lose serial operations.
    #[error(
        "`--serial off` is chosen when a keyspace is created, because writes that one region confirms and serial operations cannot share a key: create another keyspace in place of `{0}`, and copy the keys there"
    )]
    SerialFixed(String),
    /// A keyspace cannot become merging.
    #[error(
        "`--merging` is chosen when a keyspace is created: create another keyspace in place of `{0}`"
    )]
    MergingFixed(String),
    /// A merging keyspace would have other settings than it implies.
    #[error(
        "`--merging` implies `--serial off` and a partition per name: leave out `--serial` and `--partition-by`"
    )]
    MergingImplies,
    /// A default level is `serial` in a keyspace without serial operations.
    #[error("the level serial needs `--serial global` or a home region, not `--serial off`")]
    SerialOff,
    /// A default level cannot be met.
    #[error("level {level} needs more replicas than the {replicas} that each key has")]
    Level {
        /// The level.
        level: Level,
        /// The number of replicas.
        replicas: u8,
    },
}

impl KeyspaceError {
    /// The status with which the change is refused.
    pub fn status(&self) -> Status {
        match self {
            Self::Taken(_) => Status::PreconditionFailed,
            Self::Unknown(_) => Status::UnknownKeyspace,
            Self::Level { .. } | Self::SerialOff => Status::InvalidLevel,
            Self::NumberAndRegions
            | Self::NoRegion { .. }
            | Self::HomeWithoutReplicas(_)
            | Self::SerialFixed(_)
            | Self::MergingFixed(_)
            | Self::MergingImplies
            | Self::Name(_)
            | Self::TooMany
            | Self::NoRoom
            | Self::Fixed(_)
            | Self::Partitioned(_)
            | Self::Permanent(_) => Status::InvalidArgument,
        }
    }
}

/// Creates a keyspace. Changes nothing if there is one with this name and these settings.
pub(crate) fn create(
    next: &mut Topology,
    name: &str,
    settings: &[Setting],
    regional: &RegionSettings,
) -> Result<(), ChangeError> {
    Keyspace::check_name(name).map_err(KeyspaceError::from)?;
    if next.dropping_keyspaces().any(|k| k.name == name) {
        return Err(KeyspaceError::Taken(name.to_owned()).into());
    }
    let default = next.keyspace(KeyspaceId::DEFAULT);
    let mut default = default.map_or((1, Replication::default()), |it| rule_of(next, it));
    default.1.serial = Serial::Global;
    let mut rule = rule_with(next, default, settings, regional)?;
    rule.1.failover = inherited_failover(next, &rule.1);
    let after_last = next.keyspaces.last().map_or(0, |k| k.id.0 + 1);
    let id = next.next_keyspace.max(KeyspaceId(after_last));
    let mut keyspace = Keyspace::new(id, name, 0);
    settings.iter().for_each(|setting| keyspace.set(setting));
    check_levels(&keyspace, &rule)?;
    if let Some(known) = next.keyspace_named(name) {
        (keyspace.id, keyspace.assignment) = (known.id, known.assignment);
        let present = rule_of(next, known);
        rule.1.failover.clone_from(&present.1.failover);
        let is_same = present == rule;
        return if is_same && keyspace == *known {
            Ok(())
        } else {
            Err(KeyspaceError::Taken(name.to_owned()).into())
        };
    }
    if next.keyspaces.len() >= MAX_KEYSPACES || id >= KeyspaceId::TOPOLOGY {
        return Err(KeyspaceError::TooMany.into());
    }
    let alike = next.live_keyspaces().find(|k| rule_of(next, k) == rule);
    keyspace.assignment = match alike.map(|alike| alike.assignment) {
        Some(place) => place,
        None => {
            let assignment = assign(next, rule, Vec::new())?;
            add_assignment(next, assignment)
        }
    };
    check_regions(
        next,
        &next.assignments[usize::from(keyspace.assignment)],
        regional,
    )?;
    next.next_keyspace = KeyspaceId(id.0 + 1);
    next.keyspaces.push(keyspace);
    Ok(())
}

/// Changes settings of a keyspace. If it gets another replication rule, its partitions move.
pub(crate) fn alter(
    next: &mut Topology,
    id: KeyspaceId,
    settings: &[Setting],
    regional: &RegionSettings,
) -> Result<(), ChangeError> {
    let place = next.keyspaces.iter().position(|k| k.id == id);
    let place = place.filter(|_| next.keyspace(id).is_some());
    let place = place.ok_or(KeyspaceError::Unknown(id))?;
    let mut keyspace = next.keyspaces[place].clone();
    let is_factor = |setting: &Setting| matches!(setting, Setting::Replicas(_));
    if id == KeyspaceId::SYSTEM && (!settings.iter().all(is_factor) || regional.serial.is_some()) {
        return Err(KeyspaceError::Fixed(keyspace.name).into());
    }
    settings.iter().for_each(|setting| keyspace.set(setting));
    if keyspace.partition_by != next.keyspaces[place].partition_by {
        return Err(KeyspaceError::Partitioned(keyspace.name).into());
    }
    let before = rule_of(next, &keyspace);
    let mut rule = rule_with(next, before.clone(), settings, regional)?;
    // It would get its witness back at once, with another number of replicas.
    rule.1.survives_region |=
        id == KeyspaceId::SYSTEM && before.1.survives_region && rule.1.regions.is_empty();
    if (rule.1.serial == Serial::Off) != (before.1.serial == Serial::Off) {
        return Err(KeyspaceError::SerialFixed(keyspace.name).into());
    }

    check_levels(&keyspace, &rule)?;
    if rule == before {
        next.keyspaces[place] = keyspace;
        return Ok(());
    }
    let partitions = next.assignments[usize::from(keyspace.assignment)]
        .partitions
        .clone();
    let alike = next.live_keyspaces().find(|k| rule_of(next, k) == rule);
    let assignment = match alike {
        // With the same replicas, the two can merge later.
        Some(alike) => {
            let model = &next.assignments[usize::from(alike.assignment)];
            let mut assignment = Assignment::new(rule.0, partitions);
            assignment.replication = rule.1;
            for (replicas, model) in assignment.partitions.iter_mut().zip(&model.partitions) {
                let nodes = Vec::from_iter(model.target().iter().map(|it| it.node));
                replicas.retarget_with(next.epoch, &nodes, &model.followers(), &[]);
            }
            assignment
        }
        None => assign(next, rule, partitions)?,
    };
    check_regions(next, &assignment, regional)?;
    keyspace.assignment = assign_alone(next, &keyspace, assignment);
    next.keyspaces[place] = keyspace;
    Ok(())
}

/// Returns the failover that keeps a new keyspace out of the suspended region.
fn inherited_failover(topology: &Topology, rule: &Replication) -> Option<Failover> {
    let mut failover = topology.suspension()?.clone();
    failover.was_home = false;
    let is_there = rule.regions.is_empty() || rule.regions.contains_key(&failover.region);
    (is_there && !rule.survives_region && rule.serial != Serial::Off).then_some(failover)
}

/// Checks that an assignment survives what was asked for, and relies on no suspended region.
fn check_regions(
    topology: &Topology,
    assignment: &Assignment,
    asked: &RegionSettings,
) -> Result<(), ChangeError> {
    let rule = &assignment.replication;
    if let Some(Failover { region, .. }) = assignment.suspension()
        && (rule.regions.keys().eq([region])
            || rule.serial == Serial::Home(region.clone())
            || asked.survives_region)
    {
        return Err(ChangeError::Suspended(region.clone()));
    }
    let has_home = matches!(rule.serial, Serial::Home(_));
    if (asked.survives_region || rule.survives_region && has_home)
        && let Some(region) = essential_region(topology, assignment)
    {
        return Err(ChangeError::Essential(region.to_owned()));
    }
    Ok(())
}

/// Gives a keyspace another name. Its partitions get a new number, so that a replica that knows of
/// the rename refuses every coordinator that does not.
pub(crate) fn rename(next: &mut Topology, id: KeyspaceId, name: &str) -> Result<(), KeyspaceError> {
    Keyspace::check_name(name)?;
    let known = next.keyspace(id).filter(|it| it.id == id);
    let known = known.ok_or(KeyspaceError::Unknown(id))?;
    if [KeyspaceId::SYSTEM, KeyspaceId::DEFAULT].contains(&id) {
        return Err(KeyspaceError::Permanent(known.name.clone()));
    }
    if next.keyspaces.iter().any(|k| k.name == name && k.id != id) {
        return Err(KeyspaceError::Taken(name.to_owned()));
    }
    if known.name != name && !Canary::RenameHasNoFence.is_planted() {
        let place = usize::from(known.assignment);
        for replicas in &mut next.assignments[place].partitions {
            replicas.number = next.epoch;
        }
    }
    let renamed = next.keyspaces.iter_mut().filter(|k| k.id == id);
    renamed.for_each(|keyspace| name.clone_into(&mut keyspace.name));
    Ok(())
}

/// Places partitions by a new rule. Without any, it places them for the first time.
pub(crate) fn assign(
    next: &Topology,
    (factor, replication): Rule,
    partitions: Vec<Replicas>,
) -> Result<Assignment, ChangeError> {
    let mut assignment = Assignment {
        factor,
        partitions,
        replication,
    };

    // All partitions get a new number, even if their replicas stay. So no request and no report
    // that concerns another assignment ever counts for this one.
    retarget(
        &mut assignment,
        next.partitioning,
        next.epoch,
        &Candidates::of(next),
        true,
    )?;
    Ok(assignment)
}

/// Stores an assignment that only this keyspace will use, and returns its index.
fn assign_alone(next: &mut Topology, keyspace: &Keyspace, assignment: Assignment) -> u16 {
    let mut others = next.keyspaces.iter().filter(|k| k.id != keyspace.id);
    if others.any(|k| k.assignment == keyspace.assignment) {
        return add_assignment(next, assignment);
    }
    next.assignments[usize::from(keyspace.assignment)] = assignment;
    keyspace.assignment
}

/// Begins to drop a keyspace: its replicas hold nothing any more, and it keeps its name. Changes
/// nothing if that was done before.
pub(crate) fn begin_drop(next: &mut Topology, id: KeyspaceId) -> Result<(), ChangeError> {
    let Some(place) = next.keyspaces.iter().position(|k| k.id == id) else {
        return if id < next.next_keyspace {
            Ok(())
        } else {
            Err(KeyspaceError::Unknown(id).into())
        };
    };
    if [KeyspaceId::SYSTEM, KeyspaceId::DEFAULT].contains(&id) {
        let name = next.keyspaces[place].name.clone();
        return Err(KeyspaceError::Permanent(name).into());
    }
    let keyspace = next.keyspaces[place].clone();
    if next.is_dropping(&keyspace) {
        return Ok(());
    }
    let partitions = &next.assignments[usize::from(keyspace.assignment)].partitions;
    let dropped = |it: &Replicas| Replicas::dropped(next.epoch, awaited_by_drop(next, id, it));
    let partitions = partitions.iter().map(dropped).collect();
    // No keyspace can have 0 replicas. So a node that knows no drops neither gives this assignment
    // to a new keyspace, nor moves its partitions.
    let mut assignment = Assignment::new(0, partitions);
    if next.is_serial_off(id) {
        // The drop also waits for regions that confirm writes alone.
        assignment.replication.serial = Serial::Off;
    }
    next.keyspaces[place].assignment = assign_alone(next, &keyspace, assignment);
    Ok(())
}

/// Returns the replicas of a partition that count for the end of a drop. Every quorum has a
/// majority of the old replicas, so neither the new ones nor followers do.
fn awaited_by_drop(topology: &Topology, id: KeyspaceId, replicas: &Replicas) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = replicas.deciding().map(|holder| holder.node).collect();
    if !topology.is_serial_off(id) {
        return nodes;
    }
    // A region's majority that an operator has given up would never hear of the drop.
    let region = |node: NodeId| topology.member(node).map(|member| &member.region);
    let is_gone = |node: NodeId| {
        replicas.since(node).is_none() && topology.member(node).is_some_and(|it| it.is_leaving)
    };
    nodes.retain(|node| {
        let near = replicas
            .deciding()
            .filter(|it| region(it.node) == region(*node));
        let gone = near.clone().filter(|it| is_gone(it.node)).count();
        !is_gone(*node) || 2 * gone <= near.count()
    });
    nodes
}

/// Removes a keyspace that is being dropped, and so frees its name.
pub(crate) fn end_drop(next: &mut Topology, id: KeyspaceId) {
    if next.dropping_keyspaces().any(|keyspace| keyspace.id == id) {
        next.keyspaces.retain(|keyspace| keyspace.id != id);
    }
}

/// Removes the assignments of drops that have ended. A node that knows no drops leaves them behind.
pub(crate) fn clear_drops(next: &mut Topology) {
    for place in (0..next.assignments.len()).rev() {
        let is_dropped = next.assignments.get(place).is_some_and(|a| a.is_dropped());
        if !is_dropped || is_used(next, place) {
            continue;
        }
        // Later assignments keep their indexes. This one fills the gap, and holds back no member.
        let staying = next.staying().map(|member| member.id).take(1);
        let filler = Replicas::founded(next.epoch, staying);
        next.assignments[place] =
            Assignment::new(1, vec![filler; next.partitioning.count() as usize]);
        while !is_used(next, next.assignments.len() - 1) {
            next.assignments.pop();
        }
    }
}

pub(crate) fn rule_of(topology: &Topology, keyspace: &Keyspace) -> Rule {
    let assignment = &topology.assignments[usize::from(keyspace.assignment)];
    (assignment.factor, assignment.replication.clone())
}

/// Checks that the topology after `present` can be stored, if it has `len` bytes. More placements
/// or replicas must leave half of the room for joins, removals and drops.
pub fn check_size(present: &Topology, next: &Extended, len: usize) -> Result<(), ChangeError> {
    let size = |topology: &Topology| {
        let used = BTreeSet::from_iter(topology.live_keyspaces().map(|it| it.assignment));
        let factors = used
            .iter()
            .map(|it| topology.assignments[usize::from(*it)].factor);
        (used.len(), factors.map(usize::from).sum::<usize>())
    };
    let (before, after) = (size(present), size(&next.topology));
    let grows = after.0 > before.0 || after.1 > before.1;
    let placements = after.0 * present.partitioning.count() as usize;
    let is_tight = len > MAX_TOPOLOGY_BYTES / 2 || placements > MAX_PLACEMENTS / 2;
    let has_reserve = !dunlin_protocol::Canary::TopologyHasNoRoom.is_planted();
    if len <= MAX_TOPOLOGY_BYTES && !(grows && is_tight && has_reserve) {
        Ok(())
    } else if next.extension.version < Version::PACKING {
        Err(ChangeError::NeedsPacking)
    } else if grows {
        Err(KeyspaceError::NoRoom.into())
    } else {
        Err(ChangeError::TooLarge(len))
    }
}

pub(crate) fn check_levels(keyspace: &Keyspace, rule: &Rule) -> Result<(), KeyspaceError> {
    let (replicas, levels) = (rule.0, [keyspace.read_level, keyspace.write_level]);
    if rule.1.serial == Serial::Off && levels.contains(&Level::Serial) {
        return Err(KeyspaceError::SerialOff);
    }
    let mut levels = levels.into_iter();
    match levels.find(|level| level.need(replicas.into()) > replicas.into()) {
        Some(level) => Err(KeyspaceError::Level { level, replicas }),
        None => Ok(()),
    }
}

/// Adds an assignment, and returns its index. It takes the place of one that nobody uses, if there
/// is any: the others keep theirs, because nodes name them by it.
fn add_assignment(next: &mut Topology, assignment: Assignment) -> u16 {
    let mut places = 0..next.assignments.len();
    let place = match places.find(|place| !is_used(next, *place)) {
        Some(free) => {
            next.assignments[free] = assignment;
            free
        }
        None => {
            next.assignments.push(assignment);
            next.assignments.len() - 1
        }
    };
    place as u16
}

fn is_used(topology: &Topology, assignment: usize) -> bool {
    let mut keyspaces = topology.keyspaces.iter();
    keyspaces.any(|k| usize::from(k.assignment) == assignment)
}

#[cfg(test)]
mod sizes;
#[cfg(test)]
mod tests;
