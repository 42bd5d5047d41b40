//! How a machine comes into the cluster, and how it goes.

use std::sync::Arc;

use dunlin_node_core::prepare_member;
use dunlin_protocol::{Change, NodeId, Topology, Version};
use dunlin_storage::{Disk, MemoryDisk};

use super::Machine;

/// What a machine is to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    /// It has never run, and may join.
    Spare,
    /// It runs a member, unless a fault keeps it from that.
    Member,
    /// It has left, or is lost for good.
    Gone,
}

impl Machine {
    pub(crate) fn role(&self) -> Role {
        self.role.get()
    }

    /// Makes a spare machine a member, which begins with an empty disk.
    ///
    /// # Panics
    /// If `topology` does not have it as a member.
    pub(crate) fn join(&self, topology: Topology) {
        // A fault may have hit the machine's own disk already.
        let prepared = MemoryDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(prepared.clone());
        self.observed.borrow_mut().topology = Some(Arc::new(topology.clone()));
        let (node, founders) = (NodeId(self.number as u64), &self.config.founders);
        let hash = founders.founders_hash();
        prepare_member(&disk, self.config.storage, node, hash, topology)
            .expect("the disk is new, and the node a member");
        for name in prepared.names() {
            let bytes = prepared.contents(&name).expect("it is listed");
            self.hardware().disk().insert(&name, &bytes);
        }
        self.role.set(Role::Member);
    }

    /// Replaces the binary by one that knows versions up to this one. A node that runs continues
    /// with the one that it has.
    pub(crate) fn install(&self, program: Version) {
        self.program.set(program);
    }

    /// The newest version that the installed binary knows.
    pub(crate) fn program(&self) -> Version {
        self.program.get()
    }

    /// Loses the machine for good, with its disk.
    pub(crate) fn lose(&self) {
        if self.role.replace(Role::Gone) == Role::Member {
            self.facts.borrow_mut().accidents.push(self.clock.now());
        }
        self.crash(None);
    }

    /// The topology that the running node knows.
    pub(crate) fn topology(&self) -> Option<Arc<Topology>> {
        self.probe()?.topology()
    }

    /// Says in the trace how far the node's topology is.
    pub(super) fn remark_topology(&self) {
        let Some(topology) = self.topology() else {
            return;
        };
        self.network.lock().trace.remark(self.clock.now(), || {
            let partitions = topology.assignments.iter().flat_map(|a| &a.partitions);
            let moving = partitions.filter(|replicas| replicas.new.is_some()).count();
            let (node, epoch) = (self.number, topology.epoch);
            format!("node {node} has epoch {epoch}, in which {moving} partitions move")
        });
    }

    /// Asks the running node for a change of the topology.
    pub(crate) fn change(&self, change: Change) {
        if let Some(probe) = self.probe().filter(|_| !self.is_frozen()) {
            probe.change(change);
        }
    }
}
