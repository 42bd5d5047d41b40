//! Sends requests to peers, with the traces that they belong to.

use std::time::Duration;

use dunlin_protocol::message::{Opcode, PeerRequest};
use dunlin_protocol::{NodeId, TraceParent};

use super::carrier::{Shared, Transport};
use super::table::Stream;
use crate::core::{Input, ReplyTo};

impl Transport {
    /// Returns the shortest round trip of the connection over which a client's request came.
    pub fn client_round_trip(&self, to: ReplyTo) -> Duration {
        match self.shared.table.borrow().streams.get(&to.stream) {
            Some(Stream::Client(stream)) => stream.round_trip(),
            _ => Duration::ZERO,
        }
    }

    /// Queues a request to a peer. Returns `false` if there is no connection or its queue is full.
    pub fn request(&self, to: NodeId, request_id: u64, request: &PeerRequest) -> bool {
        self.request_traced(to, request_id, request, None)
    }

    /// The same for a request that may be part of a trace. A peer of version 1 is not told that.
    pub fn request_traced(
        &self,
        to: NodeId,
        request_id: u64,
        request: &PeerRequest,
        parent: Option<TraceParent>,
    ) -> bool {
        let table = self.shared.table.borrow();
        let Some(link) = table.peers.get(&to).and_then(|slot| slot.links.last()) else {
            return false;
        };
        link.request(request_id, request, parent)
    }

    /// Drops a request to a peer if it still waits for a slow link.
    pub fn abandon(&self, to: NodeId, request_id: u64) {
        let table = self.shared.table.borrow();
        if let Some(link) = table.peers.get(&to).and_then(|slot| slot.links.last()) {
            link.abandon(request_id);
        }
    }
}

impl Shared {
    /// Tells the node the trace of the request that it gets next, if that has one.
    pub(super) fn announce_trace(&self, reply_to: ReplyTo, parent: Option<TraceParent>) {
        if let Some(parent) = parent {
            self.deliver(Input::Traced { reply_to, parent });
        }
    }
}

/// Lets other streams run after a request. A batch is as much work as a whole turn of single
/// requests, so the node polls its sockets before it takes the next one.
pub(super) async fn give_way(after: Opcode) {
    if matches!(
        after,
        Opcode::ClientBatch | Opcode::ClientBatchWithIds | Opcode::PeerBatch
    ) {
        tokio::task::yield_now().await;
    } else {
        tokio::task::coop::consume_budget().await;
    }
}
