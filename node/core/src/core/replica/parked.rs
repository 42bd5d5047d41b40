//! Requests that wait until this node knows the topology under which they were sent.

use std::collections::VecDeque;

use dunlin_protocol::message::{PeerReplyBody, PeerRequest};
use dunlin_protocol::{Mark, NodeId, Status};

use crate::core::reply_to::ReplyTo;

use super::cold_read::value_bytes;
use super::refuse;

/// Maximum number of requests that wait.
const MAX_PARKED: usize = 16_384;
/// Maximum size of the values in them. A single larger one is let through.
const MAX_PARKED_BYTES: usize = 16 << 20;

/// A request that waits.
pub(crate) struct Parked {
    pub(crate) from: NodeId,
    pub(crate) to: ReplyTo,
    pub(crate) request: PeerRequest,
}

#[derive(Default)]
pub(crate) struct ParkedCalls {
    calls: VecDeque<Parked>,
    bytes: usize,
}

impl ParkedCalls {
    /// Keeps a request until [`unpark`](Self::unpark). Returns a refusal if too many wait.
    pub(crate) fn park(
        &mut self,
        from: NodeId,
        to: ReplyTo,
        request: PeerRequest,
    ) -> Option<PeerReplyBody> {
        let bytes = match &request {
            PeerRequest::Register(call) => value_bytes(call),
            PeerRequest::Batch(call) => call.byte_len(),
            _ => 0,
        };
        let has_space = super::fits(self.bytes, bytes, MAX_PARKED_BYTES);
        if self.calls.len() >= MAX_PARKED || !has_space {
            let message = "this node does not know the newest topology yet";
            return Some(refuse(Status::NotReady, message));
        }
        Mark::WaitsForTopology.meet();
        self.bytes += bytes;
        self.calls.push_back(Parked { from, to, request });
        None
    }

    /// Takes the requests that wait for a topology, in the order in which they came.
    pub(crate) fn unpark(&mut self) -> VecDeque<Parked> {
        self.bytes = 0;
        std::mem::take(&mut self.calls)
    }
}
