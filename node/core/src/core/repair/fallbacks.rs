//! [`Fallbacks`]: what a replica held before it began anew. It stays on the disk until the copy has
//! finished, because it is the last copy if the sources are lost (docs/protocol.md 2.5).

use std::collections::BTreeSet;

use dunlin_protocol::message::Unit;
use dunlin_protocol::{KeyspaceId, Millis, NodeId, PartitionId, Topology};

use crate::core::replica::{Replica, Restoration};

/// A partition and a keyspace in some generation, as the engine names them.
type Pair = (PartitionId, KeyspaceId);

/// The forgotten data that the engine must not discard yet.
#[derive(Default)]
pub(crate) struct Fallbacks {
    /// Those that an operator's recovery needs, and that are not restored yet.
    wanted: BTreeSet<Pair>,
    restored: BTreeSet<Pair>,
    /// The restoration between two of its steps.
    paused: Option<Restoration>,
    is_running: bool,
}

pub(super) fn unit_of((partition, stored): Pair) -> Unit {
    let keyspace = stored.without_generation().owner();
    Unit {
        keyspace,
        partition,
    }
}

/// Whether a node's fallback is what a failover has abandoned, while a replica of another region
/// survives. Its higher ballots would undo that replica's writes (docs/protocol.md 2.10, G5).
pub(super) fn is_superseded(unit: Unit, me: NodeId, topology: &Topology) -> bool {
    let failover = topology
        .replication(unit.keyspace)
        .and_then(|it| it.failover.as_ref());
    failover
        .zip(topology.replicas(unit.keyspace, unit.partition))
        .is_some_and(|(failover, replicas)| {
            let is_near = |node| topology.is_in(node, &failover.region);
            is_near(me) && !replicas.voters().all(|it| is_near(it.node))
        })
}

impl Fallbacks {
    /// Whether forgotten data have to stay. On a full disk the copy needs their space, and gets
    /// it if all its sources are alive. What a failover has abandoned stays until it is exported.
    pub(super) fn keeps(
        &self,
        pair: Pair,
        me: NodeId,
        topology: &Topology,
        is_full: bool,
        is_alive: &dyn Fn(NodeId) -> bool,
    ) -> bool {
        let Unit {
            keyspace,
            partition,
        } = unit_of(pair);
        let replicas = topology.replicas(keyspace, partition);
        // Another node of a region that is being restored may have taken this one's place.
        let failover = topology
            .replication(keyspace)
            .and_then(|it| it.failover.as_ref());
        let is_restored = failover.is_some_and(|it| topology.is_in(me, &it.region));
        let is_copying = keyspace != KeyspaceId::TOPOLOGY
            && replicas.is_some_and(|it| it.is_copying(me) || is_restored && it.new.is_some());
        let is_abandoned = topology
            .unexported_of(keyspace)
            .is_some_and(|it| topology.is_in(me, &it.region));
        let has_sources =
            || replicas.is_some_and(|it| it.voters().all(|it| it.node == me || is_alive(it.node)));
        is_abandoned || self.wanted.contains(&pair) || is_copying && !(is_full && has_sources())
    }

    /// Has these fallbacks restored, unless they were before.
    pub(super) fn want(&mut self, pairs: impl Iterator<Item = Pair>) {
        self.wanted
            .extend(pairs.filter(|it| !self.restored.contains(it)));
    }

    /// Notes that the engine has discarded these, so that their names may be used again.
    pub(super) fn discarded(&mut self, pairs: &BTreeSet<Pair>) {
        self.restored.retain(|it| !pairs.contains(it));
    }

    /// The number of fallbacks that are being restored.
    pub(crate) fn pending(&self) -> usize {
        self.wanted.len()
    }

    /// Begins the next step of the restoration, if there is one.
    pub(crate) fn handle_round(&mut self, wall: Millis, is_confirmed: bool, replica: &mut Replica) {
        if !self.wanted.is_empty() && !self.is_running {
            let all = || Restoration::of(self.wanted.iter().copied().collect());
            let next = self.paused.get_or_insert_with(all).clone();
            self.is_running = replica.restore(next, wall, is_confirmed);
        }
    }

    /// Takes the result of a step.
    pub(crate) fn take(&mut self, restoration: Restoration) {
        self.is_running = false;
        self.paused = match restoration.finished() {
            Some(pairs) => {
                self.restored.extend(pairs);
                self.wanted.retain(|it| !self.restored.contains(it));
                None
            }
            None => Some(restoration),
        };
    }
}
