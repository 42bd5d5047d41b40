//! The replica at which a plain operation starts.

use dunlin_protocol::{Operation, Topology};

use super::Core;
use crate::session::route::Route;

/// One of so many operations takes turns among all replicas. A slow node shows only beside others.
const COMPARED: usize = 32;

impl Core {
    /// Returns the route of an operation. A plain one begins at a replica in this process, or
    /// else at one that is not stalled.
    pub(super) fn route_of(
        &self,
        operation: &Operation,
        topology: &Topology,
        turn: usize,
    ) -> Route {
        let doors = &self.dialer.doors;
        let is_compared = turn.is_multiple_of(COMPARED) && !operation.keyspace.is_chunks();
        if is_compared && !doors.is_empty() {
            return Route::of(operation, topology, turn / COMPARED);
        }
        let stalled = self.avoidance.stalled();
        if doors.is_empty() && stalled.is_empty() {
            return Route::of(operation, topology, turn);
        }
        let rank = |node| (!doors.has(node), stalled.contains(&node));
        Route::ranked(operation, topology, turn, rank)
    }
}
