//! Requests that a test sends directly to a replica.

use std::time::Duration;

use dunlin_node::{Input, ReplyTo};
use dunlin_protocol::message::{PeerReplyBody, PeerRequest, RegisterCall};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{KeyspaceId, Millis, NodeId};

use super::{Body, CLIENTS, Net, key_of};

impl Net {
    /// Sends a request to a replica as if it came from another node's coordinator, and returns the
    /// reply.
    pub(crate) fn call(
        &mut self,
        replica: usize,
        key: &str,
        request: RegisterRequest,
    ) -> Option<PeerReplyBody> {
        self.call_until(
            self.wall() + Duration::from_secs(100),
            replica,
            key,
            request,
        )
    }

    /// Like [`call`](Self::call), with a deadline.
    pub(crate) fn call_until(
        &mut self,
        deadline: Millis,
        replica: usize,
        key: &str,
        request: RegisterRequest,
    ) -> Option<PeerReplyBody> {
        let key = key_of(key);
        let placement = self.nodes[replica].placement();
        let partition = placement.partition_of(KeyspaceId::DEFAULT, &key);
        let list = placement.preference_list(KeyspaceId::DEFAULT, partition);
        let call = RegisterCall {
            keyspace: KeyspaceId::DEFAULT,
            partition,
            key,
            number: list.expect("placed").number,
            deadline,
            request,
            deletes: false,
        };
        let from = NodeId((replica as u64 + 1) % self.nodes.len() as u64 + 1);
        let reply_to = ReplyTo {
            stream: CLIENTS,
            request_id: 0,
        };
        let input = Input::PeerRequest {
            from,
            reply_to,
            request: PeerRequest::Register(call),
        };
        let now = self.now(replica);
        let out = &mut self.left[replica];
        self.nodes[replica].handle(now, input, out);
        let (_, body) = out.peers.pop()?;
        match body {
            Body::Reply(_, reply) => Some(reply.body),
            Body::Request(..) => None,
        }
    }
}
