//! Routes of a client that runs in the process of some nodes.

use dunlin_protocol::{Operation, Topology};

use super::Core;
use crate::route::Route;

/// One of so many operations takes turns among all replicas. A slow node shows only beside others.
const COMPARED: usize = 32;

impl Core {
    /// Returns the route of an operation. A plain one begins at a replica in this process.
    pub(super) fn route_of(
        &self,
        operation: &Operation,
        topology: &Topology,
        turn: usize,
    ) -> Route {
        let is_own = |node| self.dialer.doors.has(node);
        if self.dialer.doors.is_empty() {
            Route::of(operation, topology, turn)
        } else if turn.is_multiple_of(COMPARED) && !operation.keyspace.is_chunks() {
            Route::of(operation, topology, turn / COMPARED)
        } else {
            Route::preferring(operation, topology, turn, is_own)
        }
    }
}
