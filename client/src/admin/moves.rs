//! [`Moves`]: the partitions that still move because members came or went.

use std::collections::BTreeMap;

use dunlin_protocol::{NodeId, Replicas, Topology};

/// The partitions that still move.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Moves {
    /// How many there are.
    pub partitions: u64,
    /// Whether nothing moves, every member that leaves is gone, and every new one has its share.
    pub is_over: bool,
    /// How many of them each node copies.
    pub copying: BTreeMap<NodeId, u64>,
    /// The members that leave, and how many partitions each still holds.
    pub leaving: BTreeMap<NodeId, u64>,
    /// The members that get their share once they run.
    pub newcomers: Vec<NodeId>,
}

impl Moves {
    /// Returns the moves that a topology has.
    pub fn of(topology: &Topology) -> Self {
        let leaving = topology.members.iter().filter(|m| m.is_leaving);
        let mut moves = Self {
            leaving: leaving.map(|member| (member.id, 0)).collect(),
            newcomers: topology.newcomers.keys().copied().collect(),
            ..Self::default()
        };
        for replicas in topology.assignments.iter().flat_map(|a| &a.partitions) {
            moves.partitions += u64::from(replicas.new.is_some());
            for node in newcomers(replicas) {
                *moves.copying.entry(node).or_default() += 1;
            }
            for node in replicas.nodes() {
                if let Some(held) = moves.leaving.get_mut(&node) {
                    *held += 1;
                }
            }
        }
        let keepers_stay = topology.keepers.new.is_none();
        let is_still = moves.partitions == 0 && keepers_stay;
        moves.is_over = is_still && moves.leaving.is_empty() && moves.newcomers.is_empty();
        moves
    }

    /// How many partitions a node still has to copy.
    pub fn to_copy(&self, node: NodeId) -> u64 {
        self.copying.get(&node).copied().unwrap_or_default()
    }
}

/// The nodes that do not hold a partition yet, but shall.
fn newcomers(replicas: &Replicas) -> impl Iterator<Item = NodeId> {
    let new = replicas.new.iter().flatten();
    new.filter(|holder| !replicas.old.contains(holder))
        .map(|holder| holder.node)
}
