//! `Placement`: the replicas of the partition under one number (docs/protocol.md 1.9).

use dunlin_protocol::{Quorums, ReplicaSet};

use super::NODES;

pub(super) const REPLICAS: usize = 3;

/// The replicas of the partition. A replica has the number of its node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placement {
    pub(super) number: usize,
    /// The members of Old that still hold their data.
    pub(super) old: ReplicaSet,
    pub(super) new: ReplicaSet,
    /// The number of the placement that last made each node a member.
    since: [usize; NODES],
}

impl Placement {
    pub(super) fn first() -> Self {
        let members = ReplicaSet::first(REPLICAS);
        Self {
            number: 0,
            old: members,
            new: members,
            since: [0; NODES],
        }
    }

    pub(super) fn quorums(&self) -> Quorums {
        Quorums::joint(self.old, REPLICAS, self.new)
    }

    pub(super) fn members(&self) -> ReplicaSet {
        self.quorums().all()
    }

    /// Returns `None` if the node is no member.
    pub(super) fn since(&self, node: usize) -> Option<usize> {
        self.members().contains(node).then_some(self.since[node])
    }

    pub(super) fn is_changing(&self) -> bool {
        self.old != self.new
    }

    /// RETARGET: one node takes the place of another. If it takes its own, it has lost its data.
    pub(super) fn replace(mut self, leaving: usize, joining: usize) -> Self {
        self.number += 1;
        self.old = self.old.without(ReplicaSet::from_iter([joining]));
        self.new = self.new.without(ReplicaSet::from_iter([leaving]));
        self.new.insert(joining);
        self.since[joining] = self.number;
        self
    }

    /// FINISH with `new`, or a RETARGET that gives the change up with `old`.
    pub(super) fn settle_on(self, members: ReplicaSet) -> Self {
        Self {
            number: self.number + 1,
            old: members,
            new: members,
            ..self
        }
    }
}
