//! Nodes that one topology lists and another lacks (docs/protocol.md 2.5).
//!
//! An imposed topology skips the ids that its lost keepers may have assigned, so a missing id does
//! not prove a removal. Only a node that was removed stops, and it keeps what it has not handed
//! over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_membership::{follows_imposition, is_void};
use dunlin_protocol::message::Origin;
use dunlin_protocol::phrase::{REMOVED, STOP_NODE, STRANGERS};
use dunlin_protocol::{Canary, Epoch, Extended, NodeId, NodeList, Status, Tick, Topology};

use super::Gossip;
use crate::core::outbox::Outbox;
use crate::core::peers::Peers;

/// Whether a node belongs to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Membership {
    /// It does.
    Member,
    /// It did, and never will again.
    Left,
    /// This node has not heard of it, or not yet.
    Unknown,
}

/// The callers that run as members of this cluster, and that the topology lacks.
#[derive(Default)]
pub(crate) struct Strangers {
    /// The first and the last call of each.
    calls: BTreeMap<NodeId, (Tick, Tick)>,
}

impl Strangers {
    /// A running member calls its peers several times within this.
    pub(crate) const CALL_WITHIN: Duration = Duration::from_secs(4);

    pub(crate) fn note(&mut self, node: NodeId, now: Tick) {
        self.calls
            .retain(|_, (_, last)| now.since(*last) < Self::CALL_WITHIN);
        self.calls.entry(node).or_insert((now, now)).1 = now;
    }

    /// Returns those that have been calling for at least this long.
    pub(crate) fn since(&self, time: Duration, topology: &Topology, now: Tick) -> BTreeSet<NodeId> {
        let calls = self.calls.iter().filter(|(node, (first, last))| {
            now.since(*last) < Self::CALL_WITHIN
                && last.since(*first) >= time
                && topology.member(**node).is_none()
                && !Canary::RecoverEvictsStrangers.is_planted()
        });
        calls.map(|(node, _)| *node).collect()
    }

    /// Says what strangers mean, and what to do about them.
    pub(crate) fn explain(nodes: &BTreeSet<NodeId>) -> String {
        format!(
            "{}: {STRANGERS}. Check `dunlin status` on such a node. If it serves clients, the cluster continues there: replace the nodes on this side. Otherwise wait some seconds, {STOP_NODE}",
            NodeList(nodes)
        )
    }
}

/// What a newer topology means for the node that learns it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    Adopts,
    /// It was imposed by nodes that may never have heard of this one. If they have, they refuse it.
    Ignores,
    /// The node was removed without handing its data over. Adopting would delete that data.
    Stops,
}

impl Fate {
    pub(super) fn of(me: NodeId, own: &Topology, next: &Extended) -> Self {
        let is_imposed = is_void(own.epoch, next.topology.epoch);
        let has_lost = next.extension.losses.get(&me) > Some(&own.epoch);
        match next.topology.member(me) {
            Some(member) if !member.is_leaving => return Self::Adopts,
            None if is_imposed && !has_lost && !Canary::RecoverEvictsStrangers.is_planted() => {
                return Self::Ignores;
            }
            _ => {}
        }
        let mut partitions = own.assignments.iter().flat_map(|it| &it.partitions);
        let has_data = partitions.any(|it| it.old.iter().any(|it| it.node == me));
        let is_surprised = own.member(me).is_some_and(|it| !it.is_leaving);
        if (is_imposed || has_data && (is_surprised || has_lost))
            && next.topology.has_given_up(|node| node == me)
        {
            Self::Stops
        } else {
            Self::Adopts
        }
    }
}

impl Gossip {
    /// Returns whether a caller belongs to the cluster.
    pub(crate) fn membership(&self, node: NodeId) -> Membership {
        let topology = self.placement().topology();
        let was_member = !follows_imposition(topology.epoch)
            || self.topologies.extension.losses.contains_key(&node)
            || self.lives.has_seen(node)
            || Canary::RecoverEvictsStrangers.is_planted();
        match topology.member(node) {
            Some(_) => Membership::Member,
            // Ids rise, and none is used twice.
            None if node < topology.next_node && was_member => Membership::Left,
            None => Membership::Unknown,
        }
    }

    /// Returns the reason if the topology of an unknown caller must not replace this node's. After
    /// a rollback this node has met all members, so an unknown one from before then was left out.
    pub(crate) fn refuse_stranger(&mut self, node: NodeId, origin: Origin) -> Option<&'static str> {
        if self.lives.precedes_rollback(origin.created) {
            self.left_out.insert(origin.data, node);
            return Some("a rollback has left it out, so stop it");
        }
        (self.lives.is_unsynced()).then_some("the cluster is resuming after a rollback")
    }

    /// Says what strangers mean, as far as this node knows.
    pub(crate) fn explain_strangers(&self, nodes: &BTreeSet<NodeId>) -> String {
        let is_left_out = |node| self.left_out.values().any(|it| it == node);
        if !nodes.iter().all(is_left_out) {
            return Strangers::explain(nodes);
        }
        let nodes = NodeList(nodes);
        format!("{nodes}: {STRANGERS}. Stop every node that a rollback has left out")
    }

    /// Returns the last epoch in which this node has lost replicas.
    pub(crate) fn last_loss(&self) -> Option<Epoch> {
        self.topologies.extension.losses.get(&self.me).copied()
    }

    /// Handles a peer's word that this node is no member any more.
    pub(super) fn handle_removed(&mut self, by: NodeId, why: &str, peers: &Peers) {
        let topology = self.placement().topology();
        // A member that was given up goes by an older topology when it comes back.
        if topology.member(by).is_some_and(|it| it.is_leaving) {
            return;
        }
        // Older releases take every skipped id for a removed node. A majority outvotes one that has
        // never met this node.
        let has_known = why.contains(REMOVED) || self.lives.has_seen(by);
        let has_majority = topology
            .keepers
            .has_quorum(|it| it != by && peers.is_alive(it));
        let is_staying = topology.member(self.me).is_some_and(|it| !it.is_leaving);
        match self.removal.take() {
            Some(removal) => self.topologies.learn_decided(removal),
            None if is_staying && has_majority && !has_known => {}
            None => self.topologies.is_removed = true,
        }
    }

    /// Stops the node if it was removed in its absence.
    pub(crate) fn stop_if_removed(&mut self, out: &mut dyn Outbox) {
        if self.topologies.is_removed && !std::mem::replace(&mut self.is_disowned, true) {
            out.stop(Status::LeftCluster, REMOVED);
        }
    }
}
