//! `Sighting`: what a node holds of a key and what its watermarks say, seen from outside.

use std::fmt;
use std::time::Duration;

use dunlin_node::Probe;
use dunlin_protocol::message::Unit;
use dunlin_protocol::{Ballot, Key, KeyspaceId, NodeId, RecordHead, Tick};
use dunlin_storage::KeyRef;

use crate::world::World;

/// One node's replica of a key at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sighting {
    pub(super) node: NodeId,
    /// Whether the node knows the newest topology.
    pub(super) is_up_to_date: bool,
    /// Whether the node knows of damage in the partition, and so answers nobody.
    pub(super) is_damaged: bool,
    /// The watermarks, in the time of the run.
    pub(super) fresh: Option<Tick>,
    pub(super) complete: Option<Tick>,
    /// The record. A pending does not count.
    pub(super) head: RecordHead,
    pub(super) ballot: Ballot,
    pub(super) has_pending: bool,
}

/// Looks at all running nodes that take themselves for replicas of a key, and can read it.
pub(super) fn sightings(world: &World, key: &Key) -> Vec<Sighting> {
    sightings_in(world, KeyspaceId::DEFAULT, key)
}

/// The same in any keyspace.
pub(super) fn sightings_in(world: &World, keyspace: KeyspaceId, key: &Key) -> Vec<Sighting> {
    let now = world.now();
    let partition = world
        .founders
        .partitioning
        .partition(keyspace, key.as_bytes());
    let newest = world.topology().map(|topology| topology.epoch);
    let sight = |probe: Probe| {
        let (node, fresh, complete) = probe.lags(Unit {
            keyspace,
            partition,
        })?;
        let topology = probe.topology()?;
        let is_replica = topology
            .replicas(keyspace, partition)?
            .since(node)
            .is_some();
        if !is_replica && fresh.is_none() {
            return None;
        }
        let place = KeyRef {
            partition,
            keyspace: probe.stored(keyspace, partition)?,
            key: key.as_bytes(),
        };
        let register = probe.engine()?.entry(place).ok()?.register;
        let time = |lag: Option<Duration>| now.0.checked_sub(lag?.as_nanos() as u64).map(Tick);
        Some(Sighting {
            node,
            is_up_to_date: Some(topology.epoch) == newest,
            is_damaged: probe.is_damaged(keyspace, partition),
            fresh: time(fresh),
            complete: time(complete),
            head: register.head(),
            ballot: register.ballot,
            has_pending: register.pending.is_some(),
        })
    };
    let probes = world.machines.iter().filter_map(|machine| machine.probe());
    probes.filter_map(sight).collect()
}

/// Returns the replicas of a key in the newest topology, unless they are changing.
pub(super) fn steady_replicas(world: &World, key: &Key) -> Option<Vec<NodeId>> {
    let partition = world.placement.partition_of(KeyspaceId::DEFAULT, key);
    let topology = world.topology()?;
    let replicas = topology.replicas(KeyspaceId::DEFAULT, partition)?;
    replicas.new.is_none().then(|| replicas.nodes().collect())
}

impl fmt::Display for Sighting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, head) = (self.node, self.head);
        let what = match head.tombstone {
            _ if head.stamp.is_zero() => return write!(f, "node {node} holds nothing"),
            _ if head.is_stub() => "stub",
            true => "tombstone",
            false => "value",
        };
        write!(f, "node {node} holds the {what} {}", head.stamp)?;
        match self.ballot.is_zero() {
            true => Ok(()),
            false => write!(f, " at ballot {}", self.ballot),
        }
    }
}
