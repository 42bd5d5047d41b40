//! `Observation`: what a node holds of a key and what its watermarks say, seen from outside.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::{Ballot, Key, KeyspaceId, NodeId, RecordHead, Tick};
use dunlin_storage::KeyRef;

use crate::machine::Machine;
use crate::world::World;

/// One node's replica of a key at one moment.
#[derive(Clone, Copy, Debug)]
pub(in crate::trial) struct Observation {
    pub(in crate::trial) node: NodeId,
    /// Whether the node knows the newest topology.
    pub(in crate::trial) is_up_to_date: bool,
    /// Whether the node knows of damage in the partition, and so answers nobody. After a salvage,
    /// it answers only together with all other replicas.
    pub(in crate::trial) is_damaged: bool,
    /// The watermarks, in the time of the run.
    pub(in crate::trial) fresh: Option<Tick>,
    pub(in crate::trial) complete: Option<Tick>,
    /// The record. A pending proposal does not count.
    pub(in crate::trial) head: RecordHead,
    pub(in crate::trial) ballot: Ballot,
    /// The ballot and the record of the pending proposal.
    pub(in crate::trial) pending: Option<(Ballot, RecordHead)>,
}

/// Looks at all running nodes that take themselves for replicas of a key, and can read it.
pub(in crate::trial) fn observations_in(
    world: &World,
    keyspace: KeyspaceId,
    key: &Key,
) -> Vec<Observation> {
    let now = world.now();

    let newest = world.topology().map(|topology| topology.epoch);
    let sight = |machine: &Rc<Machine>| {
        let probe = machine.probe()?;
        let topology = probe.topology()?;
        let partition = topology.partition_of(keyspace, key.as_bytes());
        let (node, fresh, complete) = probe.lags(Unit {
            keyspace,
            partition,
        })?;

        let replicas = topology.replicas(keyspace, partition)?;
        let is_replica = replicas.since(node).is_some();
        if !is_replica && fresh.is_none() {
            return None;
        }
        let place = KeyRef {
            partition,
            keyspace: probe.stored(keyspace, partition)?,
            key: key.as_bytes(),
        };
        let register = probe.engine()?.entry(place).ok()?.register;
        // A paused process tells nobody its watermarks, and has not noticed a pause of its VM.
        let time = |lag: Option<Duration>| {
            let lag = lag.filter(|_| machine.is_running())?;
            now.0.checked_sub(lag.as_nanos() as u64).map(Tick)
        };
        Some(Observation {
            node,
            is_up_to_date: Some(topology.epoch) == newest,
            is_damaged: probe.is_damaged(keyspace, partition) || replicas.has_only_followers(),
            fresh: time(fresh),
            complete: time(complete),
            head: register.head(),
            ballot: register.ballot,
            pending: register.pending.map(|(ballot, held)| (ballot, held.head)),
        })
    };
    // The watermarks of a paused virtual machine do not age.
    let running = world.machines.iter().filter(|it| !it.is_frozen());
    running.filter_map(sight).collect()
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, head) = (self.node, self.head);
        let what = match head.tombstone {
            _ if head.stamp.is_zero() => return write!(f, "node {node} holds nothing"),
            _ if head.is_stub() => "stub",
            true => "tombstone",
            false => "value",
        };
        write!(f, "node {node} holds the {what} {}", head.stamp)?;
        if self.ballot.is_zero() {
            Ok(())
        } else {
            write!(f, " at ballot {}", self.ballot)
        }
    }
}
