//! What a simulation's checkers need to know of a node.

use dunlin_protocol::{Key, KeyspaceId, RecordHead};

use super::Node;

impl Node {
    /// Returns the records that the replica has dropped (docs/protocol.md 1.10) since the last
    /// call. The first call starts the recording.
    #[doc(hidden)]
    pub fn take_drops(&mut self) -> Vec<(KeyspaceId, Key, RecordHead)> {
        self.replica.drops.replace(Vec::new()).unwrap_or_default()
    }

    /// Returns whether a majority of all members has confirmed the node's clock.
    #[doc(hidden)]
    pub fn is_clock_confirmed(&self) -> bool {
        self.clock.is_confirmed()
    }
}
