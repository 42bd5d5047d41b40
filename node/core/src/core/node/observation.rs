//! What simulations and chaos tests need of a node.

use dunlin_protocol::{Key, KeyspaceId, NodeId, RecordHead};

use super::Node;

impl Node {
    /// Returns the records that the replica has dropped (docs/protocol.md 1.10) since the last
    /// call. The first call starts the recording.
    #[doc(hidden)]
    pub fn take_drops(&mut self) -> Vec<(KeyspaceId, Key, RecordHead)> {
        self.replica.drops.replace(Vec::new()).unwrap_or_default()
    }

    /// Returns the member whose automatic removal the node has proposed since the last call.
    #[doc(hidden)]
    pub fn take_proposed_removal(&mut self) -> Option<NodeId> {
        self.machines.jobs.topology.outage.proposed.take()
    }

    /// Sets the free space of a simulated disk, which has no file system to measure.
    #[doc(hidden)]
    pub fn assume_free_bytes(&mut self, bytes: u64) {
        self.disk_space.get_or_insert_default().free_bytes = bytes;
    }

    /// Sends reads below a quorum to these nodes first.
    pub(crate) fn prefer_stale(&mut self, nodes: Vec<NodeId>) {
        self.peers.stale = nodes;
    }

    /// Returns whether a majority of all members has confirmed the node's clock.
    #[doc(hidden)]
    pub fn is_clock_confirmed(&self) -> bool {
        self.clock.is_confirmed()
    }
}
