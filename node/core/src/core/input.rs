//! [`Input`]: everything that happens to a node.

use bytes::Bytes;
use dunlin_protocol::message::{ClientRequest, DiskSpace, Life, PeerReply, PeerRequest, ReplyBody};
use dunlin_protocol::{Millis, NodeId, Rights, Status, TraceParent, Version};

use crate::core::computation::Computed;
use crate::core::replica::ReadDone;
use crate::core::reply_to::ReplyTo;

/// One event in the life of a node, for [`Node::handle`](crate::Node::handle).
#[derive(Debug)]
pub enum Input {
    /// A peer sent a request.
    PeerRequest {
        /// The peer, proven by its certificate.
        from: NodeId,
        /// Where the reply goes.
        reply_to: ReplyTo,
        /// The request.
        request: PeerRequest,
    },
    /// A peer replied to a request of this node.
    PeerReply {
        /// The peer, proven by its certificate.
        from: NodeId,
        /// The id that [`Outbox::request`](crate::Outbox::request) was given.
        request_id: u64,
        /// The reply.
        reply: PeerReply,
    },
    /// A connection to a peer was established.
    PeerConnected {
        /// The peer.
        node: NodeId,
        /// Its present life, which [`Node::judge`](crate::Node::judge) accepted.
        life: Life,
    },
    /// The connection to a peer broke. Its outstanding replies will never come.
    PeerLost {
        /// The peer.
        node: NodeId,
    },
    /// A peer closed the connection and gave up its life, because it was started on a copy of the
    /// data directory while the node was running.
    PeerWithdrawn {
        /// The peer.
        node: NodeId,
        /// The life that ended.
        life: Life,
    },
    /// A node with a certificate of the cluster was refused, because the topology lacks it.
    Stranger {
        /// The caller.
        node: NodeId,
    },
    /// A peer refuses this node because of its data directory.
    Disowned {
        /// The peer.
        by: NodeId,
        /// [`Status::OldCopy`], [`Status::AlreadyRunning`], [`Status::LeftCluster`], or
        /// [`Status::ClusterMismatch`] for an earlier bootstrap.
        status: Status,
        /// The peer's reason.
        why: String,
    },
    /// A client sent a request.
    ClientRequest {
        /// Where the reply goes.
        reply_to: ReplyTo,
        /// What the client may do, proven by its certificate.
        rights: Rights,
        /// The version of its connection.
        version: Version,
        /// The request.
        request: ClientRequest,
    },
    /// The request that comes next, from a client or a peer, is part of a trace.
    Traced {
        /// Where the reply to that request goes.
        reply_to: ReplyTo,
        /// The span that has sent it.
        parent: TraceParent,
    },
    /// A datagram of the failure detector arrived.
    Datagram {
        /// The peer, proven by its certificate.
        from: NodeId,
        /// Its contents.
        bytes: Bytes,
    },
    /// The log became durable further than before.
    Durable,
    /// The clock's reserve is durable, after
    /// [`Outbox::store_reserve`](crate::Outbox::store_reserve).
    Reserved {
        /// The end of the reserve.
        until: Millis,
    },
    /// The topology is durable, after [`Outbox::store_topology`](crate::Outbox::store_topology).
    TopologyStored,
    /// The result of [`Outbox::compute`](crate::Outbox::compute).
    Computed(Computed),
    /// The data directory is locked to binaries that lack this version, after
    /// [`Outbox::store_format`](crate::Outbox::store_format).
    FormatStored(Version),
    /// A read finished, after [`Outbox::read`](crate::Outbox::read).
    Read(ReadDone),
    /// A machine may join or not, after [`Outbox::admit`](crate::Outbox::admit).
    Admitted {
        /// Where the reply goes.
        reply_to: ReplyTo,
        /// The reply.
        body: ReplyBody,
    },
    /// The size of the data directory was measured.
    DiskUse {
        /// Bytes that it occupies on the disk.
        bytes: u64,
    },
    /// The capacity of the data directory's file system was measured.
    DiskSpace(DiskSpace),
    /// The data directory was deleted or moved away.
    DirectoryGone,
    /// The time that [`Node::next_timeout`](crate::Node::next_timeout) returned has come.
    Timeout,
    /// The process is about to stop. From now on the node refuses new requests of clients.
    Stopping,
}
