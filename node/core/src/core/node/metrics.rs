//! [`NodeMetrics`]: a node at one moment, for those who watch over it.

use std::time::Duration;

use dunlin_protocol::message::{AutoRemoveStatus, Health, RepairStatus};
use dunlin_protocol::system::{Backups, Schedules};
use dunlin_protocol::{ClusterId, Epoch, KeyspaceId, Millis, NodeId, Now, PartitionId};

use crate::core::counters::Counters;
use crate::core::input::Input;
use crate::core::job::JobStatus;
use crate::core::tracer::TracerCounts;

use super::Node;
use super::time::is_routine;

/// A node at one moment. What the storage engine counts is not included.
#[derive(Clone, Debug)]
pub struct NodeMetrics {
    /// The node.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The epoch of its topology.
    pub epoch: Epoch,
    /// The cluster's time, as the node knows it.
    pub time: Millis,
    /// Its machine's wall clock minus the clock that it goes by, in milliseconds.
    pub clock_deviation: i64,
    /// Its worst problem.
    pub health: Health,
    /// Whether it or its clients are shedding load.
    pub is_overloaded: bool,
    /// What it has counted since it was started.
    pub counters: Counters,
    /// Operations and scans of clients that are not answered yet.
    pub requests: usize,
    /// Size of their keys and values.
    pub request_bytes: usize,
    /// Replies that wait for the disk.
    pub waiting_replies: usize,
    /// Requests of watches and backups that are not answered yet.
    pub watches: usize,
    /// Partitions that it does not answer for.
    pub suspect_partitions: u32,
    /// Size of its data directory on the disk, in bytes.
    pub disk_bytes: u64,
    /// The names of the keyspaces.
    pub keyspaces: Vec<(KeyspaceId, String)>,
    /// The other nodes as it sees them.
    pub peers: Vec<PeerMetrics>,
    /// How often it has begun to avoid a node. `repair` names those that it avoids.
    pub avoidances: u64,
    /// What was slow, and the spans that it could not record.
    pub tracer: TracerCounts,
    /// What its background jobs are doing.
    pub jobs: Vec<JobStatus>,
    /// The bytes per second that background work gets under client load.
    pub background_rate: u64,
    /// The longest time in the last minute for which one input has held the node's thread.
    pub longest_step: Duration,
    /// How many inputs have held it for more than a millisecond.
    pub slow_steps: u64,
    /// How far it is with catch-up and collection.
    pub repair: RepairStatus,
    /// What auto-remove is doing.
    pub auto_remove: AutoRemoveStatus,
    /// Where its engine has the record of the backups, if it is a replica of that.
    pub backups_at: Option<(KeyspaceId, PartitionId)>,
    /// The same for the record of the schedules.
    pub schedules_at: Option<(KeyspaceId, PartitionId)>,
    /// When its CA expires, if it knows.
    pub ca_end: Option<Millis>,
    /// The number of live nodes in a region whose lost writes wait for an export.
    pub returned_nodes: usize,
}

/// What a node knows of another one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerMetrics {
    /// The other node.
    pub node: NodeId,
    /// Whether there is a connection, and the failure detector does not say that it is down.
    pub is_alive: bool,
    /// The usual round trip, or zero if it is not known.
    pub round_trip: Duration,
    /// Its physical clock minus that of this node, in milliseconds, if it was asked.
    pub clock_offset: Option<i64>,
}

impl Node {
    /// Names an input whose step is worth timing. Steps for single keys are too short and too many.
    pub(crate) fn timed_step(input: &Input) -> Option<&'static str> {
        (!is_routine(input)).then_some(match input {
            Input::ClientRequest { .. } => "client request",
            Input::PeerRequest { .. } => "peer request",
            Input::PeerReply { .. } => "peer reply",
            Input::Read(_) => "disk read",
            Input::Durable => "log sync",
            Input::Timeout => "timer",
            Input::TopologyStored => "topology",
            _ => "other",
        })
    }

    /// Notes how long a step has held the node's thread.
    pub(crate) fn note_step(&mut self, step: &str, took: Duration) {
        if self.delays.record_step(took) {
            debug!(step, ?took, "slow step");
        }
    }

    /// Lists what the background jobs are doing.
    pub fn jobs(&self) -> Vec<JobStatus> {
        let mut jobs = self.machines.jobs.statuses();
        jobs.push(self.healing.status());
        jobs.extend(self.damage_jobs());
        let (running, waiting) = self.machines.coordinator.transactions_and_blocked_keys();
        let aborts = self.machines.coordinator.recent_aborts();
        let own = [
            ("transactions", running, 0),
            (Self::BLOCKED_KEYS, 0, waiting),
            (Self::RECENT_ABORTS, 0, aborts),
        ];
        let own = own.map(|(name, running, waiting)| JobStatus {
            name,
            running,
            waiting,
        });
        jobs.extend(own.into_iter().filter(|it| it.running + it.waiting > 0));
        jobs
    }

    /// The job that counts the keys on which operations wait for a transaction.
    pub const BLOCKED_KEYS: &str = "blocked-keys";
    /// The job that counts the tries of transactions that were aborted in the last minute.
    pub const RECENT_ABORTS: &str = "recent-aborts";

    /// Returns what is worth watching.
    pub fn metrics(&self, now: Now) -> NodeMetrics {
        let topology = self.gossip.placement().topology();
        let others = topology.members.iter().map(|member| member.id);
        let offsets = self.gossip.timekeeper.offsets();
        let peers = others
            .filter(|node| *node != self.id)
            .map(|node| PeerMetrics {
                node,
                is_alive: self.peers.is_alive(node),
                round_trip: self.peers.round_trip(node),
                clock_offset: offsets.get(&node).copied(),
            });
        let keyspaces = topology.live_keyspaces();
        let returned = topology.members.iter().filter(|it| {
            (it.id == self.id || self.peers.is_alive(it.id))
                && topology.unexported(&it.region).is_some()
        });
        let certificates = &self.machines.jobs.topology.own_settings.certificates;
        NodeMetrics {
            node: self.id,
            cluster: topology.cluster,
            epoch: topology.epoch,
            time: self.time(now),
            clock_deviation: -self.gossip.timekeeper.offset(),
            health: self.health(now).0,
            counters: self.counters.clone(),
            requests: self.machines.coordinator.in_flight(),
            request_bytes: self.machines.coordinator.in_flight_bytes(),
            waiting_replies: self.replica.waiting(),
            watches: self.feed.len(),
            suspect_partitions: self.suspect_partitions(),
            disk_bytes: self.disk_bytes(),
            keyspaces: keyspaces
                .map(|keyspace| (keyspace.id, keyspace.name.clone()))
                .collect(),
            peers: peers.collect(),
            avoidances: self.peers.avoidance.ejections(),
            tracer: self.tracer.counts(),
            jobs: self.jobs(),
            background_rate: self.machines.jobs.scheduler.rate(),
            longest_step: self.delays.longest_step(),
            is_overloaded: self.shedding.is_overloaded(),
            slow_steps: self.delays.slow_steps,
            repair: self.repair_status(now),
            auto_remove: self.auto_remove_status(now),
            backups_at: self.place_of_record(Backups::KEY),
            schedules_at: self.place_of_record(Schedules::KEY),
            ca_end: certificates.get("ca").copied(),
            returned_nodes: returned.count(),
        }
    }

    /// Returns where the engine has a record of `system`, if the node is a replica of it.
    pub fn place_of_record(&self, key: &[u8]) -> Option<(KeyspaceId, PartitionId)> {
        let topology = self.gossip.placement().topology();
        let partition = topology.partition_of(KeyspaceId::SYSTEM, key);
        let mut replicas = topology.replicas(KeyspaceId::SYSTEM, partition)?.nodes();
        (replicas.any(|node| node == self.id))
            .then(|| (self.stored(KeyspaceId::SYSTEM, partition), partition))
    }
}
