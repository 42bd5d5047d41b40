//! [`Distance`]: how far the peers in other regions are, and how much more has to be in flight to
//! them.

use std::time::Duration;

use dunlin_protocol::{NodeId, Topology};

use crate::core::peers::Peers;

/// The round trip for which the usual pages and numbers of requests are enough.
const USUAL: Duration = Duration::from_millis(40);
/// Maximum of [`Distance::factor`], which bounds the memory.
const MOST_FACTOR: u32 = 8;

/// The measured round trip to the farthest of some nodes. Those in this node's region count as
/// zero: their round trips show load, and more requests would only add to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Distance(pub(crate) Duration);

impl Distance {
    /// Measures the distance from `me` to these nodes.
    pub(crate) fn of(
        nodes: impl IntoIterator<Item = NodeId>,
        me: NodeId,
        topology: &Topology,
        peers: &Peers,
    ) -> Self {
        let far = nodes.into_iter().filter(|it| are_apart(me, *it, topology));
        Self(far.map(|it| peers.round_trip(it)).max().unwrap_or_default())
    }

    /// How many times as much as within a region has to be in flight, from 1.
    pub(crate) fn factor(self) -> u32 {
        (self.0.div_duration_f32(USUAL) as u32).clamp(1, MOST_FACTOR)
    }
}

/// Returns whether two members are in different regions.
pub(crate) fn are_apart(one: NodeId, other: NodeId, topology: &Topology) -> bool {
    let both = topology.member(one).zip(topology.member(other));
    both.is_some_and(|(one, other)| one.region != other.region)
}
