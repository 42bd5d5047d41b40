//! Which member may be removed, and whether all survivors agree that its time has come.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::message::OutageReport;
use dunlin_protocol::{AutoRemove, Member, NodeId, Topology};

use super::Obstacle;

/// The time that is shown as left while a survivor is still planning the removal.
const PLANNING: Duration = Duration::from_secs(1);

/// Returns the member whose countdown may run, or `None` if no member is `down`.
pub fn candidate(
    topology: &Topology,
    record: &AutoRemove,
    down: &[NodeId],
) -> Result<Option<NodeId>, Obstacle> {
    let has_run = |node: &NodeId| !topology.newcomers.contains_key(node);
    let node = match Vec::from_iter(down.iter().copied().filter(has_run))[..] {
        [] => return Ok(None),
        [node] => node,
        ref several => return Err(Obstacle::SeveralDown(several.iter().copied().collect())),
    };
    let partitions = topology.assignments.iter().flat_map(|it| &it.partitions);
    // A move that names the dead member may be waiting for it.
    if topology.staying().count() < topology.members.len()
        || partitions
            .chain([&topology.keepers])
            .any(|it| it.new.is_some() && it.nodes().all(|it| it != node))
    {
        return Err(Obstacle::Rebalancing);
    }
    if let Some(drained) = record.drained.first() {
        return Err(Obstacle::Drained(*drained));
    }
    // Each removal adds load, which may be what kills the next node.
    let removed = record.removed.len();
    if removed > 0 && 3 * (removed + 1) > topology.members.len() + removed {
        return Err(Obstacle::Limit);
    }
    Ok(Some(node))
}

/// Returns the time until `node` is removed, which is zero if that is due. `report_of` returns a
/// survivor's report if it is recent.
pub fn judge<'a>(
    topology: &Topology,
    node: NodeId,
    after: Duration,
    report_of: impl Fn(NodeId) -> Option<&'a OutageReport>,
) -> Result<Duration, Obstacle> {
    // A drop moves no data, so the countdown runs meanwhile. Frequent drops would starve it.
    if topology.dropping_keyspaces().next().is_some() {
        return Err(Obstacle::Rebalancing);
    }
    let (mut reports, mut remaining) = (Vec::new(), Duration::ZERO);
    for member in topology.members.iter().filter(|it| it.id != node) {
        let report = report_of(member.id).ok_or(Obstacle::Unconfirmed(member.id))?;
        reports.push((member, report));
        if !report.down.contains(&node) {
            return Err(Obstacle::Reachable(member.id));
        }
        if let Some(other) = report.down.iter().find(|it| **it != node) {
            return Err(Obstacle::Partitioned(member.id, *other));
        }
        if let Some(health) = report.trouble {
            return Err(Obstacle::NotReady(member.id, health));
        }
        if report.awaits_upgrade || report.release != reports[0].1.release {
            return Err(Obstacle::Upgrading);
        }
        remaining =
            remaining.max(after.saturating_sub(Duration::from_millis(report.waited_millis)));
        if report.epoch != topology.epoch || report.transfers.is_none() {
            remaining = remaining.max(PLANNING);
        }
    }
    check_disks(&reports)?;
    Ok(remaining)
}

/// Checks that each receiver keeps a quarter of its data's size free, so that a dedicated disk is
/// at most 80% full. The nodes of a host are assumed to share their disk.
fn check_disks(reports: &[(&Member, &OutageReport)]) -> Result<(), Obstacle> {
    let mut incoming = BTreeMap::<NodeId, u128>::new();
    for (to, bytes) in reports
        .iter()
        .flat_map(|(_, it)| it.transfers.iter().flatten())
    {
        *incoming.entry(*to).or_default() += u128::from(*bytes);
    }
    let mut hosts = BTreeMap::<_, u128>::new();
    for (member, report) in reports {
        let gained = incoming.get(&member.id).copied().unwrap_or(0);
        *hosts.entry(host_of(member)).or_default() +=
            gained + (gained + u128::from(report.used_bytes)) / 4;
    }
    for (member, report) in reports
        .iter()
        .filter(|(it, _)| incoming.contains_key(&it.id))
    {
        let free = report.free_bytes.ok_or(Obstacle::DiskUnknown(member.id))?;
        let needed = u64::try_from(hosts[&host_of(member)]).unwrap_or(u64::MAX);
        if needed > free {
            return Err(Obstacle::DiskSpace(member.id, needed - free));
        }
    }
    Ok(())
}

fn host_of(member: &Member) -> [&str; 3] {
    let host = if member.host.is_empty() {
        &member.address
    } else {
        &member.host
    };
    [&member.region, &member.zone, host]
}
