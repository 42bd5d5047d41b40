//! [`Chore`]: a change of the topology that the deciding node has found necessary itself.

use std::collections::BTreeMap;

use dunlin_protocol::{Epoch, KeyspaceId, Moving, NodeId, RegionSettings, Setting, Topology};

use super::{ChangeError, follow, replicas_of};
use crate::{keyspaces, merging, witness};

/// A change of the topology that follows from what the deciding node has seen. Unlike a
/// [`Change`](dunlin_protocol::Change), it is never sent.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Chore {
    /// No quorum can answer for these keyspaces any more, which are being dropped.
    EndDrops(Vec<KeyspaceId>),
    /// Partitions continue without members that leave and are down. The replicas that are left are
    /// healthy, and have a part in every quorum.
    DoWithout {
        /// The members.
        gone: Vec<NodeId>,
        /// The partitions.
        partitions: Vec<Moving>,
    },
    /// Replicas are being salvaged, so quorums need all replicas until the partitions are copied.
    /// A placement that has needed all since after the number stays as it is.
    NeedAll(Vec<Moving>),
    /// The keyspace `system` gets a replica on a witness.
    EnlistWitness,
    /// Equal assignments merge, if they last changed by this epoch. All members have adopted it.
    Merge(Epoch),
    /// An operator gives up damaged replicas that cannot heal. A replica that began after the
    /// number is a new one already. Deprecated: nodes salvage such replicas instead.
    GiveUpDamaged(Vec<(NodeId, Moving)>),
}

impl Chore {
    /// Returns the topology that follows `topology` with this chore, or `None` if nothing changes.
    pub fn next_topology(&self, topology: &Topology) -> Result<Option<Topology>, ChangeError> {
        follow(topology, |next| {
            match self {
                Self::EndDrops(ids) => ids.iter().for_each(|id| keyspaces::end_drop(next, *id)),
                Self::DoWithout { gone, partitions } => do_without(next, gone, partitions),
                Self::NeedAll(partitions) => need_all(next, partitions),
                Self::EnlistWitness => enlist_witness(next)?,
                Self::Merge(known) => merging::merge(next, *known),
                Self::GiveUpDamaged(damaged) => give_up_damaged(next, damaged),
            }
            Ok(())
        })
    }
}

fn enlist_witness(next: &mut Topology) -> Result<(), ChangeError> {
    let system = next.keyspace(KeyspaceId::SYSTEM);
    let Some(system) = system.filter(|_| witness::system_awaits_witness(next)) else {
        return Ok(());
    };
    let replicas = Setting::Replicas(keyspaces::rule_of(next, system).0.max(witness::REPLICAS));
    let regional = RegionSettings::default().survive_region();
    keyspaces::alter(next, KeyspaceId::SYSTEM, &[replicas], &regional)
}

fn do_without(next: &mut Topology, gone: &[NodeId], partitions: &[Moving]) {
    let epoch = next.epoch;
    for moving in partitions {
        let replicas = replicas_of(next, *moving).filter(|r| r.number == moving.number);
        if let Some(replicas) = replicas.filter(|r| r.meets_every_quorum(|n| !gone.contains(&n))) {
            replicas.give_up(epoch, gone);
        }
    }
}

fn need_all(next: &mut Topology, partitions: &[Moving]) {
    super::failover::forget_watermarks(next, |place, _| {
        partitions
            .iter()
            .any(|it| usize::from(it.assignment) == place)
    });
    let epoch = next.epoch;
    for moving in partitions {
        if let Some(replicas) = replicas_of(next, *moving)
            && !replicas.is_fit_for_salvage(moving.number)
        {
            replicas.need_all(epoch);
        }
    }
}

/// Lets damaged replicas begin anew, whatever is lost with them. A partition continues with its
/// healthy replicas, or empty if it has none.
pub fn give_up_damaged(next: &mut Topology, damaged: &[(NodeId, Moving)]) {
    let mut places = BTreeMap::<_, (Moving, Vec<NodeId>)>::new();
    for (node, moving) in damaged {
        let since = replicas_of(next, *moving).and_then(|replicas| replicas.since(*node));
        // Keepers without a majority decide nothing, so they begin anew only by `impose`.
        if since.is_some_and(|since| since <= moving.number) && moving.assignment != Moving::KEEPERS
        {
            let place = places.entry((moving.assignment, moving.partition));
            place.or_insert((*moving, Vec::new())).1.push(*node);
        }
    }
    let epoch = next.epoch;
    for (moving, nodes) in places.into_values() {
        if let Some(replicas) = replicas_of(next, moving) {
            replicas.renew(epoch, &nodes);
        }
    }
}
