//! What a node tells of catch-up and collection.

use dunlin_protocol::Operation;
use dunlin_protocol::message::{RepairStatus, Unit};
use dunlin_protocol::{NodeId, Now, Tick};

use super::Node;
use super::machines::repairs;

impl Node {
    /// How far the node is with catch-up and collection.
    pub fn repair_status(&self, now: Now) -> RepairStatus {
        let (jobs, placement) = (&self.machines.jobs, &**self.gossip.placement());
        let holds_back = |unit, nodes: &[NodeId]| {
            jobs.tombstones
                .held_back_by(unit, nodes, |node| self.peers.is_alive(node))
        };
        let mut members = placement.topology().members.iter();
        let is_any_held =
            jobs.tombstones.is_held_back() || members.any(|it| !self.peers.is_alive(it.id));
        let down = jobs.topology.soundness().down();
        let listed = self.jobs().into_iter();
        let mut status = RepairStatus::default();
        status.is_on = repairs(placement);
        status.is_catching_up = self.peers.is_behind(self.id);
        let pauses = self.gossip.timekeeper.pauses();
        status.keyspaces = jobs.catch_up.keyspaces(
            now.tick,
            pauses,
            self.id,
            &self.replica,
            placement,
            is_any_held.then_some(holds_back),
        );
        status.down = down
            .map(|(node, at)| (node, now.tick.since(at).as_millis() as u64))
            .collect();
        status.avoided = self.peers.avoidance.ejected().into_iter().collect();
        status.jobs = listed
            .map(|it| (it.name.to_owned(), it.running as u64, it.waiting as u64))
            .collect();
        for (keyspace, count) in self.replica.audit.missing() {
            status
                .jobs
                .push((RepairStatus::chunk_repair(keyspace), 0, count));
        }
        status
    }

    /// The watermark `fresh` for the key of an operation.
    pub(super) fn fresh_for(&self, operation: &Operation) -> Option<Tick> {
        let keyspace = operation.keyspace;
        let partition = self
            .gossip
            .placement()
            .partition_of(keyspace, &operation.key);
        self.watermarks(Unit {
            keyspace,
            partition,
        })
        .0
    }

    /// The watermarks `fresh` and `complete` of a unit, by the node's monotonic clock. The node
    /// holds every write that was acknowledged before them, at a quorum and at any level, or
    /// something newer. Each is `None` while the node knows no such time.
    pub fn watermarks(&self, unit: Unit) -> (Option<Tick>, Option<Tick>) {
        // A node that has left forgets its data and stops, and tells its jobs nothing any more.
        let is_member = self.placement().topology().member(self.id).is_some();
        let watermarks = self.machines.jobs.catch_up.watermarks(unit);
        let (fresh, complete) = watermarks.filter(|_| is_member).unwrap_or_default();
        let backdate = |time| self.gossip.timekeeper.pauses().backdate(time);
        (fresh.and_then(backdate), complete.and_then(backdate))
    }
}
