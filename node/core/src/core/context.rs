//! [`Context`]: what the coordinator and the jobs use while the node handles one input.

use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::message::{Blocks, PeerRequest, RegisterCall};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Answer, HybridClock, NodeId, Now, Outliers, Times, Traffic, Version};
use dunlin_storage::Found;

use crate::core::avoidance::shape_of;
use crate::core::counters::Counters;
use crate::core::delays::Delays;
use crate::core::dispatch::{Crossing, Dispatch, Owner, Reply, RequestId};
use crate::core::distance::{Distance, are_apart};
use crate::core::outbox::Outbox;
use crate::core::peers::Peers;
use crate::core::replica::{Answered, Asker, IngestCall, Replica};
use crate::core::shedding::Shedding;
use crate::core::tracer::{Ending, Tracer};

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
    pub(crate) delays: &'a mut Delays,
    pub(crate) shedding: &'a mut Shedding,
    pub(crate) dispatch: &'a mut Dispatch,
    pub(crate) tracer: &'a mut Tracer,
    pub(crate) out: &'a mut dyn Outbox,
}

impl Context<'_> {
    /// Returns the distance to the farthest of these nodes.
    pub(crate) fn distance(&self, nodes: impl IntoIterator<Item = NodeId>) -> Distance {
        Distance::of(nodes, self.me, self.placement.topology(), self.peers)
    }

    /// Returns whether the cluster version is at least `version`.
    pub(crate) fn has_version(&self, version: Version) -> bool {
        (self.placement.extension()).is_some_and(|it| it.version >= version)
    }

    /// Returns whether a node is in another region.
    pub(crate) fn is_remote(&self, node: NodeId) -> bool {
        are_apart(self.me, node, self.placement.topology())
    }

    /// Sends a request: through the outbox to a peer, by a direct call to this node's own replica.
    /// Either way the reply comes through the [`Dispatch`].
    pub(crate) fn send(&mut self, to: NodeId, id: RequestId, request: &PeerRequest) {
        if to != self.me {
            let is_sent = match self.tracer.context_of(id) {
                None => self.out.request(to, id.0, request),
                Some(parent) => self.out.request_traced(to, id.0, request, parent),
            };
            if !is_sent {
                self.not_sent(to, id);
            }
            return;
        }
        let (wall, placement, asker) = (self.now.wall, self.placement, Asker::Own(id.0));
        let answered = self
            .replica
            .serve(wall, placement, self.clock, asker, request);
        if let Some(answered) = answered {
            self.take_own(answered);
        }
    }

    /// Answers a request that could not be sent.
    pub(crate) fn not_sent(&mut self, to: NodeId, id: RequestId) {
        self.tracer.end_call(id, Ending::NOT_SENT, self.now.tick);
        self.peers.avoidance.not_sent(to, id.0, self.now.tick);
        self.dispatch.push_reply(id, Reply::Answer(Answer::NotSent));
    }

    /// Queues a reply of this node's own replica.
    #[inline]
    pub(crate) fn take_own(&mut self, (asker, body): Answered) {
        if let Asker::Own(id) = asker {
            let (me, now) = (self.me, self.now.tick);
            self.peers.avoidance.replied(me, id, &body, now);
            self.tracer.replied(me, RequestId(id), &body, now);
            self.dispatch.push_reply(RequestId(id), body.into());
        }
    }

    /// Calls this node's own replica. `found` saves it looking the key up in its tables.
    pub(crate) fn call_own(&mut self, id: RequestId, call: &RegisterCall, found: Option<Found>) {
        let (wall, placement, asker) = (self.now.wall, self.placement, Asker::Own(id.0));
        let answered = self
            .replica
            .call(wall, placement, self.clock, asker, call, found);
        if let Some((_, body)) = answered {
            self.dispatch.push_reply(id, body.into());
        }
    }

    /// Has this node's own replica store a page of blocks.
    pub(crate) fn ingest(&mut self, id: RequestId, call: IngestCall, page: Blocks) {
        if let Err(refusal) = self.replica.ingest(Asker::Own(id.0), call, page) {
            self.dispatch.push_reply(id, refusal.into());
        }
    }

    /// Sends a request of the coordinator to a replica, which is judged by its answer. A read also
    /// goes to the ejected replicas for which a probe is due.
    pub(crate) fn ask(&mut self, to: NodeId, id: RequestId, request: &PeerRequest) {
        if let PeerRequest::Register(call) = request
            && self.may_be_relayed(to, call)
        {
            let call = call.clone();
            return self.dispatch.crossings.push(Crossing { to, id, call });
        }
        let now = self.now.tick;
        self.peers.avoidance.sent(to, id.0, request, now);
        self.send(to, id, request);
        if self.peers.avoidance.replicas.ejected().is_empty() {
            return;
        }
        let (keyspace, partition) = match request {
            PeerRequest::Register(call) => (call.keyspace, call.partition),
            PeerRequest::Scan(scan) => (scan.keyspace, scan.first),
            PeerRequest::Batch(call) if !call.keys.is_empty() => {
                (call.keyspace, call.keys[0].partition)
            }
            _ => return,
        };
        for (node, traffic) in self.peers.avoidance.replicas.ejections() {
            let list = self.placement.preference_list(keyspace, partition);
            let replicas = &mut self.peers.avoidance.replicas;
            // Every write reaches the node anyway.
            if traffic != Traffic::Write
                && shape_of(request).is_some_and(|(kind, _)| kind == traffic)
                && list.is_some_and(|list| list.number_of(node).is_some())
                && replicas.take_probe(node, traffic, Outliers::PROBE_GAP, now)
            {
                self.probe(node, request);
            }
        }
    }

    /// Whether a call takes a chunk to another region, and all members know relays.
    fn may_be_relayed(&self, to: NodeId, call: &RegisterCall) -> bool {
        call.keyspace.is_chunks()
            && matches!(call.request, RegisterRequest::Write { .. })
            && self.is_remote(to)
            && self.has_version(Version::REGIONS)
    }

    /// Pings the nodes whose last ping is answered and `gap` old, to compare them as proposers.
    pub(crate) fn ping(&mut self, nodes: &[NodeId], gap: Duration) {
        let now = self.now.tick;
        for node in nodes.iter().copied() {
            let proposers = &mut self.peers.avoidance.proposers;
            if !proposers.take_probe(node, Traffic::Read, gap, now) {
                continue;
            }
            if node == self.me {
                proposers.sent(node, Traffic::Read, 0, Duration::ZERO, now);
                proposers.answered(node, 0, Duration::ZERO, now);
            } else {
                self.probe(node, &PeerRequest::Ping);
            }
        }
    }

    /// Sends a request whose answer serves only to judge the node.
    fn probe(&mut self, to: NodeId, request: &PeerRequest) {
        let id = RequestId::new(self.dispatch.allocate(Owner::Nobody), 0);
        self.peers.avoidance.sent(to, id.0, request, self.now.tick);
        self.send(to, id, request);
    }

    /// Sends a request to a peer, if that is possible. Nobody waits for the reply.
    pub(crate) fn tell(&mut self, to: NodeId, request: &PeerRequest) {
        let _ = self.out.request(to, RequestId::UNHEEDED.0, request);
    }
}
