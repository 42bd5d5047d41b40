//! The steps of a node that concern members which it lacks, or is about to give up
//! (docs/protocol.md 2.5).

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{Hello, RecoveryStatus, Unit};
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
    /// new, and may have only a part of the topology, or if the member knew it before a rollback.
    pub fn offer(&self, to: NodeId) -> Bytes {
        if self.gossip.lives.has_seen(to) {
            return Bytes::new();
        }
        self.gossip.topologies.for_peer()
    }

    /// Returns the reason if a caller that this node does not know must not offer its topology.
    pub fn refuse_stranger(&mut self, hello: &Hello) -> Option<&'static str> {
        self.gossip.refuse_stranger(hello.node?, hello.origin()?)
    }

    /// Explains the strangers that have called for longer than a new member would.
    pub(super) fn persistent_strangers(&self, now: Tick) -> Option<String> {
        let (strangers, topology) = (&self.machines.jobs.topology.strangers, self.placement());
        let nodes = strangers.since(Strangers::CALL_WITHIN, topology.topology(), now);
        (!nodes.is_empty()).then(|| self.gossip.explain_strangers(&nodes))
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
