//! Fails a region over, and restores it (docs/protocol.md 2.10).

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::message::RegionChange;
use dunlin_protocol::{
    Canary, Change, Epoch, Failover, KeyspaceId, Millis, RegionOutage, Replicas, Serial, Topology,
};

use super::{ChangeError, follow, retarget};

/// Returns the topology that follows `topology` with this change, or `None` if nothing changes.
pub fn change_region(
    topology: &Topology,
    change: &RegionChange,
    now: Millis,
) -> Result<Option<Topology>, ChangeError> {
    follow(topology, |next| match change {
        RegionChange::FailOver { region, to, plan } => fail_over(next, region, to, plan, now),
        RegionChange::Restore { region, exported } => restore(next, region, *exported),
        _ => Ok(()),
    })
}

fn fail_over(
    next: &mut Topology,
    region: &str,
    to: &str,
    plan: &BTreeMap<KeyspaceId, (RegionOutage, Millis)>,
    now: Millis,
) -> Result<(), ChangeError> {
    if let Some(other) = next.suspension().filter(|it| it.region != region) {
        return Err(ChangeError::Suspended(other.region.clone()));
    }
    if to == region || !next.staying().any(|it| it.region == to && it.weight > 0) {
        return Err(ChangeError::Outdated(format!(
            "the region {to:?} cannot take over"
        )));
    }
    let members = next.members.iter().filter(|it| it.region == region);
    let leaving = Vec::from_iter(members.clone().filter(|it| it.is_leaving).map(|it| it.id));
    let (gone, mut needed) = (Vec::from_iter(members.map(|it| it.id)), BTreeSet::new());
    for place in BTreeSet::from_iter(next.live_keyspaces().map(|it| it.assignment)) {
        let outage = next.outage(&next.assignments[usize::from(place)], region);
        if !outage.needs_failover() {
            continue;
        }
        let mut failover = Failover::default();
        (failover.region, failover.epoch) = (region.to_owned(), next.epoch);
        (failover.at, failover.complete) = (now, now);
        for keyspace in next.live_keyspaces().filter(|it| it.assignment == place) {
            let Some((_, complete)) = plan.get(&keyspace.id).filter(|it| it.0 >= outage) else {
                let why = format!("`{}` would lose more than the plan says", keyspace.name);
                return Err(ChangeError::Outdated(why));
            };
            failover.complete = failover.complete.min(*complete);
        }
        let assignment = &mut next.assignments[usize::from(place)];
        let rule = &mut assignment.replication;
        if let Some(other) =
            (rule.failover.as_ref()).filter(|it| it.region != region && it.awaits_export())
        {
            return Err(ChangeError::Suspended(other.region.clone()));
        }
        let earlier = rule.failover.as_ref().filter(|it| it.region == region);
        failover.was_home = earlier.is_some_and(|it| it.was_home);
        if matches!(&rule.serial, Serial::Home(home) if home == region) {
            // It may only have stood in for a region that is still being restored.
            failover.was_home = !rule
                .failover
                .as_ref()
                .is_some_and(|it| it.was_home && it.region == to);
            rule.serial = match rule.regions.get_key_value(to) {
                Some((to, _)) => Serial::Home(to.clone()),
                None => Serial::Global,
            };
        }
        rule.failover = Some(failover);
        for replicas in &mut assignment.partitions {
            if outage == RegionOutage::LossyFailover
                && !replicas.meets_every_quorum(|it| !leaving.contains(&it))
            {
                needed.extend(
                    replicas
                        .voters()
                        .map(|it| it.node)
                        .filter(|it| leaving.contains(it)),
                );
            }
            replicas.give_up(next.epoch, &gone);
        }
    }
    // Without replicas they would be removed at once, and take unexported writes with them.
    for member in next.members.iter_mut().filter(|it| needed.contains(&it.id)) {
        member.is_leaving = false;
    }
    retarget(next)
}

fn restore(next: &mut Topology, region: &str, exported: Epoch) -> Result<(), ChangeError> {
    let Some(latest) = next.unexported(region) else {
        return Ok(());
    };
    if latest.epoch > exported {
        let why = "more keyspaces were failed over during the export";
        return Err(ChangeError::Outdated(why.to_owned()));
    }
    let rules = next.assignments.iter_mut().map(|it| &mut it.replication);
    for failover in rules.filter_map(|it| it.failover.as_mut()) {
        if failover.region == region {
            (failover.is_restoring, failover.complete) = (true, failover.complete.max(Millis(1)));
        }
    }
    Ok(())
}

/// Refuses changes that would cost the suspended region its unexported writes: its nodes cannot
/// leave, and cannot get new replicas and lose them again. Only an accepted loss overrides this.
pub(super) fn check_members(topology: &Topology, change: &Change) -> Result<(), ChangeError> {
    let leaver = match change {
        Change::Leave(node) | Change::Replace { gone: node, .. } => Some(*node),
        Change::Join(_) | Change::Set { .. } => None,
        _ => return Ok(()),
    };
    let mut leavers = topology.staying().filter(|it| Some(it.id) == leaver);
    let is_active = |it: &&Failover| topology.active().any(|member| member.region == it.region);
    let endangered = leavers.find_map(|it| topology.unexported(&it.region));
    match endangered.or(topology.suspension().filter(is_active)) {
        Some(failover) => Err(ChangeError::Suspended(failover.region.clone())),
        None => Ok(()),
    }
}

/// Ends the failovers whose region has copied everything or has left, and moves homes back.
pub(super) fn conclude(before: &Topology, next: &mut Topology) -> Result<(), ChangeError> {
    if before.suspension().is_some() && next.suspension().is_none() {
        retarget(next)?;
    }
    let mut has_ended = false;
    for assignment in &mut next.assignments {
        let rule = &mut assignment.replication;
        let Some(failover) = &rule.failover else {
            continue;
        };
        let mut members = next
            .members
            .iter()
            .filter(|it| it.region == failover.region);
        let is_copied =
            !failover.awaits_export() && assignment.partitions.iter().all(|it| it.new.is_none());
        if !is_copied && members.clone().next().is_some() {
            continue;
        }
        if failover.was_home
            && rule.regions.contains_key(&failover.region)
            && members.any(|it| it.weight > 0 && !it.is_leaving)
        {
            rule.serial = Serial::Home(failover.region.clone());
        }
        (rule.failover, has_ended) = (None, true);
    }
    if has_ended { retarget(next) } else { Ok(()) }
}

/// Notes that the survivors of a failover may have lost writes that the region still has. During a
/// restore, that takes a loss in a partition which is being copied.
pub(super) fn forget_watermarks(next: &mut Topology, loses: impl Fn(usize, &Replicas) -> bool) {
    for (place, assignment) in next.assignments.iter_mut().enumerate() {
        let mut copying = assignment.partitions.iter().filter(|it| it.new.is_some());
        if let Some(failover) = &mut assignment.replication.failover
            && (failover.awaits_export()
                || !Canary::RestoreForgetsOldCopy.is_planted()
                    && copying.any(|it| loses(place, it)))
        {
            (failover.complete, failover.epoch) = (Millis::NONE, next.epoch);
        }
    }
}

#[cfg(test)]
mod tests;
