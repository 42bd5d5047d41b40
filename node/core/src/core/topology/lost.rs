//! Records in the topology which nodes have lost replicas, for watches and backups
//! (docs/protocol.md 2.11).

use std::collections::BTreeSet;

use dunlin_membership::{ChangeError, Chore};
use dunlin_protocol::{Extended, Holder, Keyspace, Moving, NodeId, Topology, Version};

/// Returns what follows `present` when `me` salvages replicas of these partitions: their quorums
/// need all replicas, and the loss is on record.
pub(super) fn salvage(
    present: &Extended,
    partitions: &[Moving],
    me: NodeId,
) -> Result<Option<Extended>, ChangeError> {
    let next = Chore::NeedAll(partitions.to_vec()).next_topology(&present.topology)?;
    let noted = present.extension.losses.get(&me).copied();
    if next.is_none() && partitions.iter().all(|it| noted > Some(it.number)) {
        return Ok(None);
    }
    // The placement of a sole replica does not change.
    let next = next.unwrap_or_else(|| super::extending::in_next_epoch(&present.topology));
    let mut next = present.extension.extend(next);
    next.extension.losses.insert(me, next.topology.epoch);
    Ok(Some(next))
}

/// Notes each node whose replica ends with `next`, unless it is alive and a finished rebalancing
/// takes the replica away. Catch-up has then passed on what only that replica had.
pub(super) fn note_losses(
    present: &Topology,
    next: &mut Extended,
    is_alive: impl Fn(NodeId) -> bool,
) {
    let Extended {
        topology,
        extension,
    } = next;
    if extension.version < Version::WITNESSES {
        return;
    }
    let assignments = |it: &Keyspace| Some((present.keyspace(it.id)?.assignment, it.assignment));
    let pairs: BTreeSet<_> = topology.live_keyspaces().filter_map(assignments).collect();
    for (before, after) in pairs {
        let before = &present.assignments[usize::from(before)].partitions;
        let after = &topology.assignments[usize::from(after)].partitions;
        for (before, after) in before.iter().zip(after) {
            // Only a merge lowers `since`, and a new replica has a higher one.
            let is_kept = |holder: &Holder| {
                let mut voters = after.voters();
                voters.any(|it| it.node == holder.node && it.since <= holder.since)
            };
            // Salvaged replicas stay, but have given up what they cannot read.
            if after.has_only_followers() && !before.has_only_followers() {
                (extension.losses).extend(after.voters().map(|it| (it.node, topology.epoch)));
            }
            for holder in before.voters().filter(|it| !is_kept(it)) {
                let is_moved = before.target().iter().all(is_kept)
                    && after.old.iter().all(|it| it.node != holder.node);
                if !(is_moved && is_alive(holder.node)) {
                    extension.losses.insert(holder.node, topology.epoch);
                }
            }
        }
    }
}
