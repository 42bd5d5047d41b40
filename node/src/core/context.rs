//! [`Context`]: what the coordinator and the jobs use while the node handles one input.

use dunlin_membership::Placement;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Answer, HybridClock, NodeId, Now, Times};

use crate::core::counters::Counters;
use crate::core::dispatch::{Dispatch, Reply, RequestId};
use crate::core::outbox::Outbox;
use crate::core::peers::Peers;
use crate::core::replica::{Asker, Replica};

/// The time, the node's own replica, and what is known of the other nodes.
pub(crate) struct Context<'a> {
    pub(crate) me: NodeId,
    pub(crate) now: Now,
    pub(crate) times: &'a Times,
    pub(crate) placement: &'a Placement,
    pub(crate) clock: &'a mut HybridClock,
    pub(crate) replica: &'a mut Replica,
    pub(crate) peers: &'a mut Peers,
    pub(crate) counters: &'a mut Counters,
    pub(crate) dispatch: &'a mut Dispatch,
    pub(crate) out: &'a mut dyn Outbox,
}

impl Context<'_> {
    /// Sends a request: through the outbox to a peer, by a direct call to this node's own replica.
    /// Either way the reply comes through the [`Dispatch`].
    pub(crate) fn send(&mut self, to: NodeId, id: RequestId, request: &PeerRequest) {
        if to != self.me {
            if !self.out.request(to, id.0, request) {
                self.dispatch.push_reply(id, Reply::Answer(Answer::NotSent));
            }
            return;
        }
        let (wall, placement, asker) = (self.now.wall, self.placement, Asker::Own(id.0));
        let answered = self
            .replica
            .serve(wall, placement, self.clock, asker, request);
        if let Some((_, body)) = answered {
            self.dispatch.push_reply(id, body.into());
        }
    }

    /// Sends a request to a peer, if that is possible. Nobody waits for the reply.
    pub(crate) fn tell(&mut self, to: NodeId, request: &PeerRequest) {
        let _ = self.out.request(to, RequestId::UNHEEDED.0, request);
    }
}
