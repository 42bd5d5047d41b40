//! Requests of the change feed: each goes to one node, which may hold it for long.

use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::{AskFeed, ClientRequest, FeedReply, ReplyBody};
use dunlin_protocol::{Epoch, KeyspaceId, NodeId, Status, Topology};
use tokio::time::Instant;

use super::{Core, decode_topology};
use crate::error::{Error, ProtocolError};

/// Why a node has not answered a request of the change feed.
#[derive(Clone, Debug)]
pub(crate) struct Miss {
    pub(crate) error: Error,
    /// Whether the node refuses the client's connection, and will do so again.
    pub(crate) is_shut_out: bool,
}

impl Core {
    /// Returns the members in the order in which this client likes to follow them, and how many of
    /// them are in its region.
    pub(crate) fn members_to_follow(&self, topology: &Topology) -> (Vec<NodeId>, usize) {
        let mut members: Vec<_> = topology.members.iter().collect();
        let first = members.iter().position(|it| it.id == self.contacted);
        members.rotate_left(first.unwrap_or(0));
        let (region, now) = (self.region(), self.ticks.now());
        members.sort_by_cached_key(|it| {
            let is_silent = self.session().is_silent(it.id, now);
            (it.region != region, is_silent)
        });
        let near = members.iter().filter(|it| it.region == region).count();
        (members.iter().map(|it| it.id).collect(), near)
    }

    /// Returns the keyspace that has a name now. A reader stays with it for long, so the topology
    /// that this client has is not enough.
    pub(crate) async fn keyspace_now(
        &self,
        name: &str,
        limit: Duration,
    ) -> Result<KeyspaceId, Error> {
        self.refresh(self.topology().epoch, limit).await?;
        self.keyspace(name, limit).await
    }

    /// Adopts the topology of one member, if it is newer.
    pub(crate) async fn refresh_from(&self, node: NodeId) -> Result<(), Error> {
        let epoch = self.topology().epoch;
        let request = ClientRequest::Topology { epoch };
        let bad = |error: ProtocolError| Error::refused(Status::BadFrame, error.to_string());
        match self.ask(&request, vec![node], self.timeout()).await?.body {
            ReplyBody::Topology(bytes) if bytes.is_empty() => {}
            ReplyBody::Topology(bytes) => drop(self.adopt(decode_topology(&bytes).map_err(bad)?)),
            ReplyBody::Outcome(outcome) => return Err(Error::of(outcome)),
            _ => return Err(bad(ProtocolError::Unexpected)),
        }
        Ok(())
    }

    /// Asks a node for changes. A reader that `has_others` to ask does not wait for long. Returns
    /// its answer, and a time that is not after it was sent.
    pub(crate) async fn poll_feed(
        self: Arc<Self>,
        node: NodeId,
        asked: AskFeed,
        has_others: bool,
    ) -> Result<(FeedReply, Instant), Miss> {
        let wait = Duration::from_millis(asked.wait_millis.into());
        let near = match has_others {
            true => Self::attempt_timeout(self.timeout(), 3),
            false => self.timeout(),
        };
        let limit = wait + near + 8 * self.distance();
        let polled = tokio::time::timeout(limit, self.poll_once(node, asked)).await;
        polled.unwrap_or_else(|_| {
            self.session().unanswered(node, self.ticks.now());
            let why = format!("node {node} has not answered in time");
            Err(self.lost(Error::refused(Status::ReadTimeout, why), false))
        })
    }

    async fn poll_once(
        self: &Arc<Self>,
        node: NodeId,
        asked: AskFeed,
    ) -> Result<(FeedReply, Instant), Miss> {
        let gone = || Error::refused(Status::Connect, format!("node {node} is not reached"));
        let connection = self.connect(&self.pool, node).await;
        let connection = connection.map_err(|error| match error {
            Some(it) => self.lost(Error::refused(it.status(), it.to_string()), it.is_final()),
            None => self.lost(gone(), false),
        })?;
        let (request, sent) = (ClientRequest::Feed(asked), Instant::now());
        let reply = match request.opcode().since() <= connection.version {
            true => {
                let pending = connection.ask(&request);
                let reply = pending.map_err(|_| self.lost(gone(), false))?.await;
                reply.map_err(|_| self.lost(gone(), false))?
            }
            false => super::asking::too_old(&connection),
        };
        // A reader may come for its reply late, so this one tells nothing of the node's clock.
        self.saw_epoch(reply.epoch);
        let error = match reply.body {
            ReplyBody::Feed(answer) => {
                let held = Duration::from_micros(reply.held_micros.into());
                return Ok((*answer, (sent + held).min(Instant::now())));
            }
            ReplyBody::Outcome(outcome) => Error::of(outcome),
            _ => Error::refused(Status::BadFrame, "the answer has no changes"),
        };
        let is_shut_out = false;
        Err(Miss { error, is_shut_out })
    }

    /// Looks for a newer topology, since a node that does not answer may have left or moved.
    fn lost(self: &Arc<Self>, error: Error, is_shut_out: bool) -> Miss {
        self.saw_epoch(Epoch(u64::MAX));
        Miss { error, is_shut_out }
    }
}
