//! [`Obstacles`]: what keyspaces cannot do because members are down, and the way out.

use std::collections::BTreeSet;

use dunlin_client::NodeId;
use dunlin_membership::Shortage;
use dunlin_protocol::{DropWait, Holder, PreferenceList, Serial, Topology};

/// What keyspaces cannot do because members are down.
#[non_exhaustive]
pub struct Obstacles {
    /// The partitions that lack replicas.
    pub shortages: Vec<Shortage>,
    /// The drops of keyspaces that wait.
    pub drops: Vec<DropWait>,
    /// A sentence for each region that keeps partitions from ending their move.
    pub regions: Vec<String>,
}

impl Obstacles {
    /// Returns those that stand if only these nodes are alive.
    pub fn of(topology: &Topology, is_alive: impl Fn(NodeId) -> bool) -> Self {
        let dropping = topology.dropping_keyspaces();
        let wait = |keyspace| topology.drop_waits_for(keyspace, |node, _| is_alive(node));
        let sentence = |region: &str| {
            let mut members = topology.members.iter().filter(|it| it.region == region);
            let last_resort = if members.any(|it| is_alive(it.id)) {
                "If a node is permanently lost, use `dunlin node leave`"
            } else {
                "If the region is permanently lost, use `dunlin region remove`"
            };
            format!(
                "partitions cannot finish moving without enough of their replicas in the region {region:?}: start what is down there. {last_resort}"
            )
        };
        Self {
            drops: dropping.filter_map(wait).collect(),
            regions: awaited_regions(topology, &is_alive)
                .into_iter()
                .map(sentence)
                .collect(),
            shortages: Shortage::all(topology, is_alive),
        }
    }

    /// One sentence for each obstacle.
    pub fn sentences(&self) -> Vec<String> {
        let shortages = self.shortages.iter().map(ToString::to_string);
        let drops = self.drops.iter().map(ToString::to_string);
        shortages.chain(drops).chain(self.regions.clone()).collect()
    }

    /// The same without those that end on their own.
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

/// Returns the regions that partitions wait for although they have a quorum. A move ends only with
/// enough copies in each region whose replicas change (docs/protocol.md 2.10).
fn awaited_regions(topology: &Topology, is_alive: impl Fn(NodeId) -> bool) -> BTreeSet<&str> {
    let numbers = topology.region_numbers();
    let region = |holder: &Holder| topology.member(holder.node).map(|it| it.region.as_str());
    let mut awaited = BTreeSet::new();
    let all = topology.assignments.iter().flat_map(|it| {
        it.partitions
            .iter()
            .map(|replicas| (replicas, it.replication.serial == Serial::Off))
    });
    for (replicas, is_off) in all {
        let Some(new) = &replicas.new else { continue };
        let list = PreferenceList::new(replicas).in_regions(&numbers);
        let alive = (0..list.nodes.len())
            .filter(|at| is_alive(list.nodes[*at]))
            .collect();
        if list.quorums.is_quorum(alive) && !list.quorums.to_finish(is_off).is_quorum(alive) {
            let down = new.iter().filter(|holder| !is_alive(holder.node));
            awaited.extend(down.filter_map(region));
        }
    }
    awaited
}
