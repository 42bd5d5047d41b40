//! How far the cluster is from this client, and its regions from each other. Time limits and the
//! number of chunks in flight follow that.

use std::time::Duration;

use dunlin_protocol::NodeId;

use super::Core;
use super::nearness::{LEAST_CROSSING, has_regions};

/// The fixed time limits are enough for round trips below this.
const FAR: Duration = Duration::from_millis(60);

impl Core {
    /// Returns the round trip to the nearest of these nodes that has a connection, or zero if that
    /// is near.
    pub(crate) fn distance_to(&self, nodes: impl IntoIterator<Item = NodeId>) -> Duration {
        let live = nodes.into_iter().filter_map(|node| self.pool.live(node));
        let least = live.map(|live| live.shortest_round_trip()).min();
        least.filter(|it| *it >= FAR).unwrap_or_default()
    }

    /// Returns the round trip to the nearest node, plus that from there to a majority if the
    /// cluster has several regions. It is zero if all are near.
    pub(crate) fn distance(&self) -> Duration {
        let to_cluster = self.distance_to(self.topology().members.iter().map(|it| it.id));
        if has_regions(&self.topology()) {
            to_cluster + self.session().clock().quorum_round_trip(self.contacted)
        } else {
            to_cluster
        }
    }

    /// Returns the round trip to the farthest member that has a connection.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let topology = self.topology();
        let live = topology
            .members
            .iter()
            .filter_map(|it| self.pool.live(it.id));
        live.map(|it| it.shortest_round_trip())
            .max()
            .unwrap_or_default()
    }

    /// Returns the round trip that a chunk makes until it is stored.
    pub(crate) fn chunk_distance(&self) -> Duration {
        if has_regions(&self.topology()) {
            self.distance().max(LEAST_CROSSING)
        } else {
            self.distance()
        }
    }
}
