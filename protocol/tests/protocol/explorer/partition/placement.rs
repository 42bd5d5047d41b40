//! `Placement`: the replicas of the partition under one number (docs/protocol.md 1.9).

use dunlin_protocol::{NodeId, PreferenceList, Quorums, ReplicaSet, Replicas};

use super::regions::{MAX_NODES, region_of};

/// The number of replicas in a cluster of one region.
pub(super) const REPLICAS: usize = 3;

/// The replicas of the partition. Sets hold the numbers of nodes, except those of `quorums`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placement {
    pub(super) number: usize,
    /// The members of Old that still hold their data.
    pub(super) old: ReplicaSet,
    pub(super) new: ReplicaSet,
    pub(super) is_changing: bool,
    /// Whether the keyspace has no serial operations.
    pub(super) is_off: bool,
    pub(super) quorums: Quorums,
    /// The number of replicas that a level counts.
    pub(super) replicas: usize,
    /// The node of each replica. In one region, a replica has the number of its node.
    nodes: [u8; MAX_NODES],
    /// The number of the placement that last made each node a member.
    since: [u16; MAX_NODES],
}

impl Placement {
    /// The first placement in a cluster of one region.
    pub(super) fn first() -> Self {
        let members = ReplicaSet::first(REPLICAS);
        Self {
            number: 0,
            old: members,
            new: members,
            is_changing: false,
            is_off: false,
            quorums: Quorums::majority(REPLICAS),
            replicas: REPLICAS,
            nodes: std::array::from_fn(|node| node as u8),
            since: [0; MAX_NODES],
        }
    }

    /// Returns what a node makes of replicas in regions.
    pub(super) fn of(replicas: &Replicas, is_off: bool) -> Self {
        let regions = (0..MAX_NODES).map(|node| (NodeId(node as u64), region_of(node) as u16));
        let list = PreferenceList::new(replicas).in_regions(&regions.collect());
        let nodes = |set: ReplicaSet| set.iter().map(|it| list.nodes[it].0 as usize).collect();
        let since = |node| {
            replicas
                .since(NodeId(node as u64))
                .map_or(0, |it| it.0 as u16)
        };
        Self {
            number: replicas.number.0 as usize,
            old: nodes(list.quorums.old()),
            new: nodes(list.quorums.target()),
            is_changing: replicas.new.is_some(),
            is_off,
            quorums: list.quorums,
            replicas: list.replicas,
            nodes: std::array::from_fn(|at| list.nodes.get(at).map_or(u8::MAX, |it| it.0 as u8)),
            since: std::array::from_fn(since),
        }
    }

    pub(super) fn members(&self) -> ReplicaSet {
        self.old.or(self.new)
    }

    pub(super) fn node_of(&self, replica: usize) -> usize {
        self.nodes[replica].into()
    }

    pub(super) fn replica_of(&self, node: usize) -> Option<usize> {
        self.nodes.iter().position(|it| usize::from(*it) == node)
    }

    pub(super) fn replicas_of(&self, nodes: ReplicaSet) -> ReplicaSet {
        nodes.iter().filter_map(|it| self.replica_of(it)).collect()
    }

    /// Returns the replicas in the order in which a node asks them.
    pub(super) fn order(&self, node: usize) -> Vec<usize> {
        let nodes = (node..MAX_NODES).chain(0..node);
        nodes.filter_map(|it| self.replica_of(it)).collect()
    }

    /// Returns `None` if the node is no member.
    pub(super) fn since(&self, node: usize) -> Option<u16> {
        self.members().contains(node).then_some(self.since[node])
    }

    /// RETARGET in one region: one node takes the place of another. If it takes its own, it has
    /// lost its data.
    pub(super) fn replace(mut self, leaving: usize, joining: usize) -> Self {
        let mut new = self.new.without(ReplicaSet::from_iter([leaving]));
        new.insert(joining);
        self.since[joining] = self.number as u16 + 1;
        self.followed_by(self.old.without(ReplicaSet::from_iter([joining])), new)
    }

    /// In one region: FINISH with `new`, or a RETARGET that gives the change up with `old`.
    pub(super) fn settle_on(self, members: ReplicaSet) -> Self {
        self.followed_by(members, members)
    }

    fn followed_by(self, old: ReplicaSet, new: ReplicaSet) -> Self {
        Self {
            number: self.number + 1,
            old,
            new,
            is_changing: old != new,
            quorums: Quorums::joint(old, REPLICAS, new),
            ..self
        }
    }
}
