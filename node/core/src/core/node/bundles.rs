//! The steps of a node that make and take bundles (docs/decisions/turns.md).

use dunlin_protocol::message::{
    Bundled, MAX_BUNDLED, PeerReplyBody, PeerRequest, RegisterCall, Vote,
};
use dunlin_protocol::{Mark, NodeId, Now, Version};

use super::Node;
use super::machines::Machines;
use crate::core::context::Context;
use crate::core::dispatch::RequestId;
use crate::core::outbox::Outbox;
use crate::core::replica::Asker;
use crate::core::reply_to::ReplyTo;
use crate::core::tracer::SpanKind;

impl Node {
    /// Sends the coordinator's bundles. A call that fails at once may lead to others.
    #[inline]
    pub(super) fn send_bundles(&mut self, now: Now, out: &mut dyn Outbox) {
        while self.machines.coordinator.has_bundles() {
            self.with_coordinator(now, out, |it, cx| it.send_bundles(cx));
        }
    }

    /// Carries out the calls of a peer's bundle.
    pub(super) fn serve_calls(
        &mut self,
        (now, judging): (Now, Now),
        from: NodeId,
        to: ReplyTo,
        mut calls: Vec<Bundled<RegisterCall>>,
        out: &mut dyn Outbox,
    ) {
        Mark::CallsBundled.meet();
        if self.gossip.is_founded() {
            let (placement, clock) = (self.gossip.placement(), &mut self.clock);
            let asker_of = |id| Asker::Peer(to.beside(id));
            let answered =
                (self.replica).write_together(judging.wall, placement, clock, &mut calls, asker_of);
            for answered in answered {
                self.deliver(now, answered, out);
            }
        }
        for call in calls {
            let (to, request) = (to.beside(call.request_id), call.message);
            self.serve_peer(now, judging, from, to, PeerRequest::Register(request), out);
        }
    }

    /// Sends the replies for which the log is now durable. The votes for one peer share a frame.
    pub(super) fn release(&mut self, now: Now, out: &mut dyn Outbox) {
        let version = self.gossip.placement().extension().map(|it| it.version);
        let may_bundle = version >= Some(Version::BUNDLES) && !self.tracer.is_busy();
        let mut bundles = Vec::<(ReplyTo, Vec<Bundled<Vote>>)>::new();
        while let Some((answered, since)) = self.replica.release() {
            self.tracer
                .waited(answered.0, SpanKind::Sync, since, now.tick);
            if may_bundle
                && let (Asker::Peer(to), PeerReplyBody::Register(reply)) = &answered
                && let Some(vote) = Vote::of(reply)
            {
                let vote = Bundled::new(to.request_id, vote);
                let mut open = bundles.iter_mut().filter(|it| it.1.len() < MAX_BUNDLED);
                match open.find(|it| it.0.stream == to.stream) {
                    Some((_, votes)) => votes.push(vote),
                    None => bundles.push((*to, vec![vote])),
                }
            } else {
                self.deliver(now, answered, out);
            }
        }
        for (to, votes) in bundles {
            let body = match &votes[..] {
                [vote] => PeerReplyBody::Register(vote.message.into()),
                _ => PeerReplyBody::Votes(votes),
            };
            self.reply_peer(now, to, body, out);
        }
    }
}

impl Machines {
    /// Takes the votes of a peer's bundle, one after another.
    pub(super) fn take_votes(
        &mut self,
        from: NodeId,
        votes: Vec<Bundled<Vote>>,
        cx: &mut Context<'_>,
    ) {
        Mark::VotesBundled.meet();
        for vote in votes {
            let id = RequestId(vote.request_id);
            let body = PeerReplyBody::Register(vote.message.into());
            cx.tracer.replied(from, id, &body, cx.now.tick);
            self.take_reply(from, id, body, cx);
            self.drain(cx);
        }
    }
}
