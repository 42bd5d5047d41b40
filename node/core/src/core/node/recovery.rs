//! The steps of a node that concern members which it lacks, or is about to give up
//! (docs/protocol.md 2.5).

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{RecoveryStatus, Unit};
use dunlin_protocol::{Key, NodeId, Tick};

use super::Node;
use crate::core::Membership;
use crate::core::gossip::Strangers;
use crate::core::topology::Prospect;

/// Maximum number of keys in a reply, which keeps it within 1 MiB.
const PAGE_KEYS: usize = 200;
/// How long a recovery waits for a node to find the pending proposals from before its start.
const SEARCH_WITHIN: Duration = Duration::from_secs(15);

impl Node {
    /// Returns whether a caller belongs to the cluster.
    pub fn membership(&self, node: NodeId) -> Membership {
        self.gossip.membership(node)
    }

    /// Returns the topology for a member that does not know this node. It is empty if this node is
    /// new, and may have only a part of the topology, or if a rollback may have left this node out.
    /// `is_alone` says that the member [cannot have continued](Self::is_alone_since_rollback).
    pub fn offer(&mut self, to: NodeId, is_alone: bool) -> Bytes {
        self.gossip.lives.note_unknown_to(to);
        let (lives, members) = (&self.gossip.lives, &self.placement().topology().members);
        if lives.is_rolled_back() && !is_alone
            || members.iter().any(|it| lives.is_forgotten_by(it.id))
        {
            return Bytes::new();
        }
        self.gossip.topologies.for_peer()
    }

    /// Whether this node has met no member since a rollback, so that all still wait for it.
    pub fn is_alone_since_rollback(&self) -> bool {
        let (lives, members) = (&self.gossip.lives, &self.placement().topology().members);
        lives.is_rolled_back() && !members.iter().any(|it| lives.has_seen(it.id))
    }

    /// Explains the strangers that have called for longer than a new member would.
    pub(super) fn persistent_strangers(&self, now: Tick) -> Option<String> {
        let (strangers, topology) = (&self.machines.jobs.topology.strangers, self.placement());
        let nodes = strangers.since(Strangers::CALL_WITHIN, topology.topology(), now);
        (!nodes.is_empty()).then(|| Strangers::explain(&nodes))
    }

    pub(super) fn recovery_status(&self, after: Option<(Unit, Key)>, now: Tick) -> RecoveryStatus {
        let (job, topology) = (&self.machines.jobs.topology, self.placement().topology());
        let pendings = &self.replica.pendings;
        let mut damaged = self.healing.damaged_replicas(&self.gossip, &self.replica);
        let prospect = |it| job.soundness().prospect(self.id, it, topology, |_| true);
        let mut status = RecoveryStatus::default();
        status.strangers = Vec::from_iter(job.strangers.since(Duration::ZERO, topology, now));
        let is_searching = pendings.next_unknown(None).is_some() && now < Tick(0) + SEARCH_WITHIN;
        status.is_starting = now < Tick(0) + Strangers::CALL_WITHIN || is_searching;
        status.is_stuck =
            job.accepted.is_empty() && damaged.any(|it| prospect(it) == Prospect::Stuck);
        status.undecided = pendings.after(after).take(PAGE_KEYS).cloned().collect();
        status.has_unlisted = pendings.has_unknown();
        status
    }
}
