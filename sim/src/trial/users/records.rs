//! What a user notes for the judges about the circumstances of a request.

use std::collections::BTreeSet;

use dunlin_protocol::{Consistency, Level, NodeId, Outcome, Stamp, Tick, Topology};

use super::user::User;
use crate::faults::Fault;
use crate::trial::journal::op_record::{Intent, OpRecord};

impl User {
    /// Whether a running node of the user's region takes other nodes there for a key's replicas
    /// than the newest topology does, and may so answer without the latest writes (R1).
    pub(super) fn is_outdated(&self, key: usize, level: Consistency) -> bool {
        // In `off`, a copy has reached half of the region's old replicas.
        if level != Consistency::LocalQuorum || self.journal.plan.keys[key].is_off {
            return false;
        }
        let local = |topology: &Topology| {
            let old = self
                .journal
                .replicas(key, topology)
                .into_iter()
                .flat_map(|it| &it.old);
            let is_local = |node| {
                topology
                    .member(node)
                    .is_some_and(|it| it.region == self.region())
            };
            BTreeSet::from_iter(
                old.filter(|it| is_local(it.node))
                    .map(|it| (it.node, it.since)),
            )
        };
        let (world, newest) = (self.journal.net.world(), self.journal.topology());
        let nodes = world.nodes_in(self.region()).into_iter();
        let mut known = nodes.filter_map(|node| world.machine(node).topology());
        known.any(|it| it.epoch < newest.epoch && local(&it) != local(&newest))
    }

    /// Whether a quorum of a key needs a replica whose disk has been full since this time.
    fn lacks_space(&self, key: usize, since: Tick) -> bool {
        let (faults, topology) = (self.journal.net.world().played(), self.journal.topology());
        let has_space = |node: NodeId| {
            let full = Fault::full_disk(node.0 as usize).kind;
            !(faults.iter())
                .any(|it| it.fault.kind == full && it.ended.is_none_or(|at| since <= at))
        };
        (self.journal.replicas(key, &topology)).is_some_and(|it| !it.has_quorum(has_space))
    }

    /// Returns the newest version of a key that a majority of a region's replicas is seen to have
    /// reached, or `None` if the region has no replica.
    pub(super) fn majority_version(&self, key: usize, region: &str) -> Option<Stamp> {
        let (topology, seen) = (self.journal.topology(), self.journal.observations(key));
        let is_there = |node: &NodeId| topology.member(*node).is_some_and(|it| it.region == region);
        let version = |node| {
            let own = seen.iter().find(|it| it.node == node);
            own.map_or(Stamp::ZERO, |it| it.head.version)
        };
        let nodes = self.journal.replicas(key, &topology)?.nodes();
        let mut versions = Vec::from_iter(nodes.filter(is_there).map(version));
        versions.sort_unstable();
        versions.iter().rev().nth(versions.len() / 2).copied()
    }

    /// Returns the record of a request that has just ended.
    pub(super) fn op(
        &self,
        intent: Intent,
        time: (Tick, Tick),
        outcome: Outcome,
        was_outdated: bool,
    ) -> OpRecord {
        let lacks_space = intent.level == Level::All.into()
            && !intent.action.is_write()
            && self.lacks_space(intent.key, time.0);
        let topology = self.journal.topology();
        let members = topology.members.iter().filter(|_| lacks_space);
        let held = members.filter_map(|it| self.majority_version(intent.key, &it.region));
        OpRecord {
            user: self.number,
            region: self.region(),
            is_at_quorum: intent.action.is_conditional()
                || self.journal.plan.is_quorum(intent.key, intent.level),
            is_region_outdated: was_outdated || self.is_outdated(intent.key, intent.level),
            sees_up_to: held.max(),
            ..OpRecord::new(intent, time, outcome)
        }
    }
}
