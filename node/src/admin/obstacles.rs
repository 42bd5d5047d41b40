//! [`Obstacles`]: what keyspaces cannot do because members are down, and the way out.

use dunlin_client::NodeId;
use dunlin_membership::Shortage;
use dunlin_protocol::{DropWait, Topology};

/// What keyspaces cannot do because members are down.
#[non_exhaustive]
pub struct Obstacles {
    /// The partitions that lack replicas.
    pub shortages: Vec<Shortage>,
    /// The drops of keyspaces that wait.
    pub drops: Vec<DropWait>,
}

impl Obstacles {
    /// Returns those that stand if only these nodes are alive.
    pub fn of(topology: &Topology, is_alive: impl Fn(NodeId) -> bool) -> Self {
        let dropping = topology.dropping_keyspaces();
        let wait = |keyspace| topology.drop_waits_for(keyspace, |node, _| is_alive(node));
        Self {
            drops: dropping.filter_map(wait).collect(),
            shortages: Shortage::all(topology, is_alive),
        }
    }

    /// One sentence for each obstacle.
    pub fn sentences(&self) -> Vec<String> {
        let shortages = self.shortages.iter().map(ToString::to_string);
        let drops = self.drops.iter().map(ToString::to_string);
        shortages.chain(drops).collect()
    }

    /// The same without those that end by themselves.
    pub fn lasting(mut self) -> Self {
        self.shortages.retain(|shortage| shortage.stuck > 0);
        self
    }

    /// The members that are missed.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let shortages = self.shortages.iter().flat_map(|shortage| &shortage.down);
        let drops = self.drops.iter().flat_map(|drop| &drop.nodes);
        shortages.chain(drops).copied()
    }
}
