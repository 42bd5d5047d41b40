//! Continues after members were lost for good, and a majority with them (docs/protocol.md 2.5).

use std::time::Duration;

use dunlin_membership::{Losses, impose, is_void};
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::phrase::AWAITS_COPIES;
use dunlin_protocol::{Change, Epoch, Moving, NodeId, NodeList, Outcome, Status, Topology};

use super::{Reconfigurer, Task};
use crate::core::context::Context;
use crate::core::gossip::Strangers;
use crate::core::job::JobContext;

/// Whether a proposal does not count, because it precedes an imposed topology. Two survivors may
/// each impose one in the same era. The higher one wins, also against what followed the other.
pub(super) fn is_superseded(proposed: Epoch, own: &Topology) -> bool {
    is_void(proposed, own.epoch) || proposed < own.epoch && own.keepers.began_in(own.epoch)
}

impl Reconfigurer {
    /// Returns why these members cannot be given up now. The request names the epoch in which
    /// somebody has looked at what is lost with them.
    pub(super) fn refuse_recovery(
        &self,
        topology: &Topology,
        gone: &[NodeId],
        epoch: Epoch,
        cx: &Context<'_>,
    ) -> Option<Outcome> {
        let strangers = self.strangers.since(Duration::ZERO, topology, cx.now.tick);
        let message = if epoch != topology.epoch {
            let own = topology.epoch;
            format!("the topology has epoch {own} here, not {epoch}: try again")
        } else if !strangers.is_empty() {
            Strangers::explain(&strangers)
        } else {
            let alive = gone.iter().find(|node| cx.peers.is_alive(**node))?;
            format!("node {alive} is alive")
        };
        Some(Outcome::because(Status::PreconditionFailed, message))
    }

    /// Explains why nothing is proposed after a rollback, if so. One epoch could otherwise name two
    /// topologies. Only an imposed one outranks whatever the missing copies hold.
    pub(crate) fn awaited_copies(&self) -> Option<String> {
        (!self.unmet.is_empty()).then(|| format!(
            "{AWAITS_COPIES} {}, whose copy may have a later one: start what is down, or remove it with `dunlin recover`",
            NodeList(&self.unmet)
        ))
    }

    /// Explains why this node proposes nothing, if so. A new one may not have heard of a rollback.
    pub(super) fn obstacle(&self, cx: &Context<'_>) -> Option<String> {
        let topology = cx.placement.topology();
        let is_new = |node| topology.newcomers.contains_key(&node);
        let mut members = topology.members.iter().map(|it| it.id);
        let leaves_it = is_new(cx.me) && members.any(|it| !is_new(it) && !cx.peers.is_alive(it));
        let why = "this node is new, and leaves changes to the others while a member is down";
        (self.awaited_copies()).or_else(|| leaves_it.then(|| why.to_owned()))
    }

    /// Announces this node's salvage of these partitions, unless that waits already.
    pub(crate) fn want_salvage(&mut self, partitions: Vec<Moving>, cx: &mut JobContext<'_, '_>) {
        if !(self.wanted.iter()).any(|it| matches!(it.task, Task::Salvage(_))) {
            self.want(Task::Salvage(partitions), None, cx);
        }
    }

    /// Notes what this node has to save if these members are given up, or without any, the damage.
    fn accept_loss(&mut self, me: NodeId, gone: &[NodeId], topology: &Topology) {
        self.stranded
            .extend(self.soundness.stranded(me, gone, topology));
        if gone.is_empty() {
            self.accepted.extend(self.soundness.stuck(me, topology));
        }
    }

    /// Gives members up, or without any, what damaged replicas cannot read. Returns `None` if
    /// the keepers of the topology can decide that like every other change. If they cannot, this
    /// node imposes the next topology.
    pub(super) fn recover(
        &mut self,
        gone: &[NodeId],
        epoch: Epoch,
        cx: &mut JobContext<'_, '_>,
    ) -> Option<Outcome> {
        let refuse = |message| Some(Outcome::because(Status::PreconditionFailed, message));
        let topology = cx.placement.topology();
        let accepted = || Outcome::because(Status::Ok, "replicas that cannot heal are salvaged");
        if epoch == Change::ANNOUNCED {
            self.accept_loss(cx.me, gone, topology);
            return Some(accepted());
        }
        if let Some(refusal) = self.refuse_recovery(topology, gone, epoch, cx) {
            return Some(refusal);
        }
        if gone.is_empty() {
            self.accept_loss(cx.me, gone, topology);
            // All begin at once. The last one would otherwise heal, and forget what only it has.
            let request = PeerRequest::Change(Change::Recover {
                gone: Vec::new(),
                epoch: Change::ANNOUNCED,
            });
            let me = cx.me;
            for member in topology.members.iter().filter(|it| it.id != me) {
                cx.tell(member.id, &request);
            }
        }
        let losses = Losses::with_only(topology, |node| cx.peers.is_alive(node));
        let lacks_keepers = losses.keepers || self.soundness().lacks_keepers(topology, cx.peers);
        let is_unmet = gone.iter().any(|it| self.unmet.contains(it));
        if !lacks_keepers && !is_unmet && (cx.clock.is_confirmed() || !losses.clocks) {
            return gone.is_empty().then(accepted);
        }
        let extension = match super::extending::own_extension(cx.placement) {
            Ok(extension) => extension,
            Err(refusal) => return Some(refusal),
        };
        if self.imposed == Some(epoch) {
            return refuse("this node is storing the next topology: try again".to_owned());
        }
        // A member that is away may know of a later topology, and of what was done under it.
        let mut others = topology.members.iter().map(|member| member.id);
        let is_missing = |node: &NodeId| {
            let may_know = !gone.contains(node) && !topology.newcomers.contains_key(node);
            may_know && !cx.peers.is_alive(*node)
        };
        if let Some(node) = others.find(is_missing) {
            return refuse(format!(
                "node {node} does not answer this one: start it, or wait some seconds, and look again at what is lost"
            ));
        }
        Some(match impose(topology, gone, cx.coordinator.next_seed()) {
            Ok(next) => {
                let epoch = next.epoch;
                warn!(?gone, %epoch, "members are removed, and data that only they held is lost");
                let message = format!("the topology of epoch {} is in effect", next.epoch);
                self.imposed = Some(topology.epoch);
                let mut next = extension.extend(next);
                super::lost::note_losses(topology, &mut next, |_| false);
                self.decided = Some(next);
                Outcome::because(Status::Ok, message)
            }
            Err(error) => Outcome::because(Status::InvalidArgument, error.to_string()),
        })
    }
}
