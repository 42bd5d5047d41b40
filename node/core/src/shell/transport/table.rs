//! [`Table`]: the connections and streams of a node, and the rule for which connection to a peer is
//! used.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use dunlin_protocol::message::{ClientReply, Life};
use dunlin_protocol::{NodeId, Status};
use tokio::sync::Notify;

use super::audit::Audit;
use super::peer::{Dialer, PeerLink};

/// A peer to which this node keeps a connection, or which has connected to this node.
#[derive(Default)]
pub(super) struct PeerSlot {
    /// At most two connections, one dialled by each side. Requests use the last one.
    pub(super) links: Vec<Rc<PeerLink>>,
    pub(super) dialer: Option<Dialer>,
    /// Wakes the dialer when `links` change.
    pub(super) changed: Rc<Notify>,
}

/// A change of the connection that requests use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Change {
    Connected(Life),
    Lost,
}

impl PeerSlot {
    /// Adds a new connection and closes those that it replaces:
    ///
    /// - Connections of an earlier life of the peer. They are dead, even if nobody noticed yet.
    /// - A connection that the same side dialled. A side only dials if it has no connection, so it
    ///   must have lost the old one.
    ///
    /// If both sides dial at once, both connections stay. To close one, the sides would have to
    /// agree, and its requests would be lost.
    pub(super) fn add(&mut self, link: Rc<PeerLink>) -> Vec<Change> {
        if self.links.iter().any(|old| old.life.boot > link.life.boot) {
            link.close(
                Status::IdentityMismatch,
                "a later incarnation of this node is connected",
            );
            return Vec::new();
        }
        let used = self.links.last().cloned();
        self.links.retain(|old| {
            let stays = old.life == link.life && old.dialled != link.dialled;
            if !stays {
                old.close(Status::Ok, "replaced by a newer connection");
            }
            stays
        });
        let mut changes = Vec::new();
        let used_gone = used.as_ref().is_some_and(|used| used.is_closed());
        if used_gone {
            changes.push(Change::Lost);
        }
        if used_gone || used.is_none() {
            changes.push(Change::Connected(link.life));
        }
        self.links.push(link);
        self.changed.notify_one();
        changes
    }

    /// Returns an open connection to an earlier life of the peer.
    pub(super) fn earlier_life(&self, life: &Life) -> Option<Rc<PeerLink>> {
        self.links
            .iter()
            .rfind(|link| link.life.boot < life.boot && !link.is_closed())
            .cloned()
    }

    /// Removes a lost connection.
    pub(super) fn remove(&mut self, link: &Rc<PeerLink>) -> Vec<Change> {
        let Some(at) = self.links.iter().position(|l| Rc::ptr_eq(l, link)) else {
            return Vec::new();
        };
        let was_used = at + 1 == self.links.len();
        self.links.remove(at);
        self.changed.notify_one();
        match (was_used, self.links.last()) {
            (false, _) => Vec::new(),
            (true, None) => vec![Change::Lost],
            (true, Some(other)) => vec![Change::Lost, Change::Connected(other.life)],
        }
    }
}

/// The connection or stream that a [`ReplyTo`](crate::ReplyTo) names.
#[derive(Clone)]
pub(super) enum Stream {
    Peer(Rc<PeerLink>),
    Client(Rc<dyn ClientStream>),
}

/// A stream of a client, by QUIC or within the process.
pub(super) trait ClientStream {
    /// Queues a reply. Returns `false` if the request is not known any more.
    fn reply(&self, number: u64, reply: &ClientReply, audit: &Audit) -> bool;
    /// Returns the shortest round trip of its connection.
    fn round_trip(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
    /// Ends the stream after the queued replies.
    fn finish(&self);
    /// Ends the stream, because the transport closes.
    fn close(&self);
    /// Returns what is notified when the stream has ended.
    fn ended(&self) -> &Notify;
}

/// All peers, and everything that can be replied to.
#[derive(Default)]
pub(super) struct Table {
    pub(super) peers: BTreeMap<NodeId, PeerSlot>,
    pub(super) streams: BTreeMap<u64, Stream>,
    next_stream: Cell<u64>,
}

impl Table {
    /// Returns the streams of all clients.
    pub(super) fn clients(&self) -> Vec<Rc<dyn ClientStream>> {
        let client = |stream: &Stream| match stream {
            Stream::Client(client) => Some(client.clone()),
            Stream::Peer(_) => None,
        };
        self.streams.values().filter_map(client).collect()
    }

    /// Allocates a number for a new stream. Numbers are never reused.
    pub(super) fn next_number(&self) -> u64 {
        let number = self.next_stream.get();
        self.next_stream.set(number + 1);
        number
    }
}
