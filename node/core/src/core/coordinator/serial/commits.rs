//! [`CommitBatches`]: the Commits that no operation waits for (docs/protocol.md 1.3).

use std::time::Duration;

use dunlin_protocol::message::{Commits, PeerRequest, RegisterCall};
use dunlin_protocol::{NodeId, Tick};

use crate::core::coordinator::{Context, Owner};
use crate::core::replica::record_of;

/// How long a Commit waits at most for another request to its node.
const MAX_DELAY: Duration = Duration::from_millis(1);

/// A batch for each peer. It leaves just before the next request to that peer, so it needs no
/// packet of its own, and no later request about its keys overtakes it.
#[derive(Default)]
pub(in crate::core::coordinator) struct CommitBatches {
    batches: Vec<(NodeId, Commits)>,
    timer: Option<Tick>,
}

impl CommitBatches {
    /// The number of the timer.
    pub(super) fn number() -> u64 {
        Owner::Proposer.number(0)
    }

    /// Adds a Commit to its node's batch. The local replica gets it immediately, and one with a
    /// record leaves alone.
    pub(super) fn push(&mut self, to: NodeId, call: RegisterCall, cx: &mut Context<'_>) {
        if to == cx.me {
            return cx
                .replica
                .commit(cx.now.wall, cx.placement, cx.clock, &call);
        }
        if record_of(&call.request).is_some() {
            return cx.tell(to, &PeerRequest::Register(call));
        }
        if self.timer.is_none() {
            let at = *self.timer.insert(cx.now.tick + MAX_DELAY);
            cx.dispatch.set_timer(at, Self::number());
        }
        let at = self.position(to).unwrap_or_else(|| {
            self.batches.push((to, Commits::default()));
            self.batches.len() - 1
        });
        let (_, batch) = &mut self.batches[at];
        batch.push(call);
        if batch.is_full() {
            self.send_to(to, cx);
        }
    }

    fn position(&self, node: NodeId) -> Option<usize> {
        self.batches.iter().position(|(to, _)| *to == node)
    }

    /// Sends the batch of one peer, if it has one.
    pub(in crate::core::coordinator) fn send_to(&mut self, to: NodeId, cx: &mut Context<'_>) {
        let Some(at) = self.position(to) else {
            return;
        };
        cx.tell(to, &PeerRequest::Commits(self.batches.swap_remove(at).1));
        if let Some(timer) = self.timer.take_if(|_| self.batches.is_empty()) {
            cx.dispatch.cancel_timer(timer, Self::number());
        }
    }

    pub(in crate::core::coordinator) fn send_all(&mut self, cx: &mut Context<'_>) {
        while let Some((to, _)) = self.batches.first() {
            self.send_to(*to, cx);
        }
    }
}
