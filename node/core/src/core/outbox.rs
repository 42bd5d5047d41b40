//! [`Outbox`]: the only way out of a node.

use bytes::Bytes;
use dunlin_protocol::message::{ClientReply, Joining, PeerReply, PeerRequest};
use dunlin_protocol::{Member, Millis, NodeId, Status, TraceParent, Version};

use crate::core::computation::{Computation, Computed};
use crate::core::replica::ColdRead;
use crate::core::reply_to::ReplyTo;
use crate::core::tracer::Span;

/// Carries out what a node decides. The driver of a node implements it: over QUIC and a disk in
/// production, over a seeded queue of events in the simulator.
///
/// No method may block or call the node. A method starts its work or queues it, and the result
/// comes back as an [`Input`](crate::Input).
pub trait Outbox {
    /// Queues a request to a peer.
    ///
    /// Returns `false` if nothing was sent, because there is no connection or its queue is full.
    /// Otherwise [`Input::PeerReply`](crate::Input::PeerReply) with this id or
    /// [`Input::PeerLost`](crate::Input::PeerLost) follows, unless the network swallows it.
    fn request(&mut self, to: NodeId, request_id: u64, request: &PeerRequest) -> bool;

    /// Like [`request`](Self::request), for one that is part of a trace. The peer gets
    /// [`Input::Traced`](crate::Input::Traced) first, if its version has that.
    fn request_traced(
        &mut self,
        to: NodeId,
        request_id: u64,
        request: &PeerRequest,
        _parent: TraceParent,
    ) -> bool {
        self.request(to, request_id, request)
    }

    /// Notes that the operation of a request has timed out. The request may be dropped, and then
    /// gets no reply.
    fn abandon(&mut self, _to: NodeId, _request_id: u64) {}

    /// Takes a span that has ended, or drops it. Has no answer.
    fn span(&mut self, _span: Span) {}

    /// Queues a reply to a peer. Drops it if the stream is gone.
    fn reply_peer(&mut self, to: ReplyTo, reply: &PeerReply);

    /// Queues a reply to a client. Drops it if the stream is gone.
    fn reply_client(&mut self, to: ReplyTo, reply: &ClientReply);

    /// Returns the shortest round trip to a client. The default suits one without a network.
    fn round_trip(&self, _to: ReplyTo) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Sends a datagram of the failure detector, or drops it.
    fn datagram(&mut self, to: NodeId, bytes: &[u8]);

    /// Keeps a connection to each of these members from now on, and to nobody else.
    fn connect(&mut self, members: &[Member]);

    /// Has no connection to a peer that lacks this version from now on. The default suits a driver
    /// whose nodes all run the same binary.
    fn require(&mut self, _version: Version) {}

    /// Locks binaries that lack this version out of the data directory, durably. Answered by
    /// [`Input::FormatStored`](crate::Input::FormatStored), unless it fails. The default never
    /// answers, so no upgrade is finished.
    fn store_format(&mut self, _version: Version) {}

    /// Makes the hybrid clock's reserve durable up to this time. Answered by
    /// [`Input::Reserved`](crate::Input::Reserved).
    fn store_reserve(&mut self, until: Millis);

    /// Makes a topology durable. The node adopts it only after
    /// [`Input::TopologyStored`](crate::Input::TopologyStored).
    fn store_topology(&mut self, topology: Bytes);

    /// Stores what the node knows of its members' lives, for its next start. Has no answer.
    fn store_lives(&mut self, lives: Bytes);

    /// [Carries out](ColdRead::carry_out) a read on a thread that may wait for the disk. Answered
    /// by [`Input::Read`](crate::Input::Read); reads may overtake each other.
    fn read(&mut self, read: ColdRead);

    /// Runs a computation on another thread, and returns `None`. Answered by
    /// [`Input::Computed`](crate::Input::Computed). The default returns the result at once instead.
    fn compute(&mut self, computation: Computation) -> Option<Computed> {
        Some(computation.run())
    }

    /// Lets a new machine join, whose reply goes to `to`. Answered by
    /// [`Input::Admitted`](crate::Input::Admitted). Returns `false` if this node cannot do it, as
    /// in simulations, where nodes issue no certificates.
    fn admit(&mut self, to: ReplyTo, joining: Joining) -> bool {
        let _ = (to, joining);
        false
    }

    /// Stops the node for good. It has left the cluster ([`Status::LeftCluster`]), its data
    /// directory lacks what the node acknowledged, or another process runs the node.
    fn stop(&mut self, status: Status, why: &str);
}
