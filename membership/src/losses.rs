//! [`Losses`]: what a cluster cannot do without some of its members.

use std::collections::BTreeSet;

use dunlin_protocol::{NodeId, Topology};

/// What a cluster cannot do without some of its members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Losses {
    /// The number of partitions that have no quorum.
    pub partitions: usize,
    /// How many of them have no old replica. A new one may not have copied anything yet.
    pub empty: usize,
    /// Whether the members that keep the topology have no quorum.
    pub keepers: bool,
    /// Whether nodes that start again have no majority to confirm their clocks (docs/protocol.md
    /// 2.7), and so take no writes.
    pub clocks: bool,
}

impl Losses {
    /// Returns what is missing if only these members are there.
    pub fn with_only(topology: &Topology, is_there: impl Fn(NodeId) -> bool) -> Self {
        // Keyspaces share assignments, and one may be left that no keyspace uses.
        let used: BTreeSet<u16> = topology.live_keyspaces().map(|k| k.assignment).collect();
        let used = used
            .iter()
            .map(|at| &topology.assignments[usize::from(*at)]);
        let partitions = used.flat_map(|assignment| &assignment.partitions);
        let lacking = partitions.filter(|replicas| !replicas.has_quorum(&is_there));
        let mut losses = Self {
            keepers: !topology.keepers.has_quorum(&is_there),
            clocks: {
                let left = topology.active().filter(|member| is_there(member.id));
                left.count() <= topology.active().count() / 2
            },
            ..Self::default()
        };
        for replicas in lacking {
            losses.partitions += 1;
            losses.empty += usize::from(!replicas.voters().any(|it| is_there(it.node)));
        }
        losses
    }

    /// The number of quorums that are missing.
    pub fn missing_quorums(&self) -> usize {
        self.partitions + usize::from(self.keepers)
    }

    /// Whether nothing is missing.
    pub fn are_none(&self) -> bool {
        self.partitions == 0 && !self.keepers && !self.clocks
    }
}
