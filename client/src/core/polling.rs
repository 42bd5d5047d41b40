//! Requests of the change feed: each goes to one node, which may hold it for long.

use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::{AskFeed, ClientRequest, FeedReply, ReplyBody, Witness};
use dunlin_protocol::{Epoch, Millis, NodeId, Status, Topology, Version};
use tokio::time::Instant;

use super::{Core, Names, Purpose, decode_topology};
use crate::error::{Error, ProtocolError};

/// A request of the change feed to one node.
#[derive(Clone)]
pub(crate) struct FeedRequest {
    pub(crate) asked: AskFeed,
    pub(crate) witness: Option<Witness>,
    /// Whether the reader has other nodes to ask, and so uses a shorter timeout.
    pub(crate) has_others: bool,
}

/// When a node answered a request of the change feed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answered {
    /// By this machine's clock. It may be too early, but never too late.
    pub(crate) at: Instant,
    /// By the node's clock. Only a node whose clock is confirmed serves the feed.
    pub(crate) time: Millis,
}

/// Why a node has not answered a request of the change feed.
#[derive(Clone, Debug)]
pub(crate) struct Miss {
    pub(crate) error: Error,
    pub(crate) cause: Cause,
}

/// How far a failed request of the change feed has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// There was no usable answer.
    Unanswered,
    /// The node rejects the client's connection, and will do so again.
    Rejected,
    /// The node has answered with an error.
    Refused,
}

impl Core {
    /// Returns the members in the order in which this client likes to follow them, and how many of
    /// them are in its region.
    pub(crate) fn members_to_follow(&self, topology: &Topology) -> (Vec<NodeId>, usize) {
        let mut members: Vec<_> = topology.members.iter().map(|it| it.id).collect();
        let first = members.iter().position(|node| *node == self.contacted);
        members.rotate_left(first.unwrap_or(0));
        let mut members = self.rank(members, Purpose::Feed);
        let nearness = self.nearness();
        members.sort_by_cached_key(|node| !nearness.is_near(topology, *node));
        let near = members.partition_point(|node| nearness.is_near(topology, *node));
        (members, near)
    }

    /// Adopts the topology of one member, if it is newer.
    pub(crate) async fn refresh_from(&self, node: NodeId) -> Result<(), Error> {
        if let Some(newer) = self.topology_of(node, self.topology().epoch).await? {
            self.adopt(newer);
        }
        Ok(())
    }

    /// Returns the topology of one member, if it is newer than an epoch.
    pub(super) async fn topology_of(
        &self,
        node: NodeId,
        epoch: Epoch,
    ) -> Result<Option<Names>, Error> {
        let bytes = self.encoded_topology_of(node, epoch).await?;
        let names = (!bytes.is_empty()).then(|| decode_topology(&bytes));
        names
            .transpose()
            .map_err(|error| Error::refused(Status::BadFrame, error.to_string()))
    }

    /// Returns the topology as one member sends it. It is empty unless it is newer than an epoch.
    pub(crate) async fn encoded_topology_of(
        &self,
        node: NodeId,
        epoch: Epoch,
    ) -> Result<bytes::Bytes, Error> {
        let request = ClientRequest::Topology { epoch };
        let bad = |error: ProtocolError| Error::refused(Status::BadFrame, error.to_string());
        match self.ask(&request, vec![node], self.timeout()).await?.body {
            ReplyBody::Topology(bytes) => Ok(bytes),
            ReplyBody::Outcome(outcome) => Err(Error::of(outcome)),
            _ => Err(bad(ProtocolError::Unexpected)),
        }
    }

    /// Fetches the topology of an epoch that a node has shown.
    async fn reach_epoch(self: &Arc<Self>, node: NodeId, epoch: Epoch) -> Result<(), Error> {
        // All watches of a client share this fetch, but it may go to a node that lags.
        match self.refresh(self.topology().epoch, self.timeout()).await {
            Ok(topology) if topology.epoch >= epoch => Ok(()),
            _ => self.refresh_from(node).await,
        }
    }

    /// Returns whether a node is a member, and has not failed to answer recently.
    pub(crate) fn may_answer(&self, node: NodeId) -> bool {
        self.topology().member(node).is_some() && !self.session().is_silent(node, self.ticks.now())
    }

    /// Returns the error with which a reader ends, if no other node would answer either.
    pub(crate) fn final_error(&self, miss: &Miss) -> Option<Error> {
        match miss.cause {
            // A replica that is down rejects nobody, and would be waited for.
            Cause::Rejected => self.rejection().map(Error::of),
            Cause::Refused if miss.error.status().is_permanent() => Some(miss.error.clone()),
            Cause::Refused | Cause::Unanswered => None,
        }
    }

    /// Asks a node for changes.
    pub(crate) async fn poll_feed(
        self: Arc<Self>,
        node: NodeId,
        request: FeedRequest,
    ) -> Result<(FeedReply, Answered), Miss> {
        let wait = Duration::from_millis(request.asked.wait_millis.into());
        let near = if request.has_others {
            Self::attempt_timeout(self.timeout(), 3)
        } else {
            self.timeout()
        };
        let limit = wait + near + 8 * self.distance();
        let polled =
            tokio::time::timeout(limit, self.poll_once(node, request.asked, request.witness)).await;
        let (answer, at, epoch) = polled.unwrap_or_else(|_| {
            self.session().unanswered(node, self.ticks.now());
            let why = format!("node {node} has not answered in time");
            Err(self.lost(Error::refused(Status::ReadTimeout, why)))
        })?;
        // Rights go by the keyspace's name, so no page may be newer than the client's topology.
        let updated = match answer {
            FeedReply::Undone => Box::pin(self.reload_topology()).await,
            _ if epoch > self.topology().epoch => Box::pin(self.reach_epoch(node, epoch)).await,
            _ => Ok(()),
        };
        updated.map_err(|error| self.lost(error))?;
        Ok((answer, at))
    }

    async fn poll_once(
        self: &Arc<Self>,
        node: NodeId,
        asked: AskFeed,
        witness: Option<Witness>,
    ) -> Result<(FeedReply, Answered, Epoch), Miss> {
        let gone = || Error::refused(Status::Connect, format!("node {node} is unreachable"));
        let connection = self.connect(&self.pool, node).await;
        let connection = connection.map_err(|error| match error {
            Some(error) => {
                let mut miss = self.lost(Error::refused(error.status(), error.to_string()));
                if error.is_final() {
                    miss.cause = Cause::Rejected;
                }
                miss
            }
            None => self.lost(gone()),
        })?;
        // An older node also welcomes the clients of another bootstrap, and would reset them.
        let any = dunlin_protocol::KeyspaceId::DEFAULT;
        if !self.trusts(&connection, any) {
            let confirming = crate::boxed(self.clone().confirm(connection.clone(), any));
            confirming.await.map_err(|_| self.lost(gone()))?;
        }
        let request = if connection.version >= Version::WITNESSES {
            ClientRequest::Follow(asked, witness)
        } else {
            ClientRequest::Feed(asked)
        };
        let sent = Instant::now();
        let reply = if request.opcode().since() <= connection.version {
            let pending = connection.ask(&request);
            let reply = pending.map_err(|_| self.lost(gone()))?.await;
            reply.map_err(|_| self.lost(gone()))?
        } else {
            super::asking::too_old(&connection)
        };
        // A reader may come for its reply late, so this one tells nothing of the node's clock.
        self.saw_epoch(reply.epoch);
        let error = match reply.body {
            ReplyBody::Feed(answer) => {
                let held = Duration::from_micros(reply.held_micros.into());
                let (at, time) = ((sent + held).min(Instant::now()), reply.now);
                return Ok((*answer, Answered { at, time }, reply.epoch));
            }
            ReplyBody::Outcome(outcome) => Error::of(outcome),
            _ => {
                return Err(self.lost(Error::refused(
                    Status::BadFrame,
                    "the answer has no changes",
                )));
            }
        };
        let cause = Cause::Refused;
        Err(Miss { error, cause })
    }

    /// Looks for a newer topology, since a node that does not answer may have left or moved.
    fn lost(self: &Arc<Self>, error: Error) -> Miss {
        self.refresh_in_background();
        let cause = Cause::Unanswered;
        Miss { error, cause }
    }
}
