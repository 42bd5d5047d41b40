//! Scans and administrative requests.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use dunlin_protocol::message::{ClientReply, ClientRequest, ReplyBody, ScanRequest, Upgrade};
use dunlin_protocol::{
    Consistency, Epoch, KeyspaceId, Level, Millis, NodeId, Outcome, PartitionId, Status, Version,
};

use super::failover::{Failover, IfUnavailable};
use super::{Core, Purpose, Shape};
use crate::Boxed;
use crate::error::{ConnectError, Error};
use crate::net::connection::Connection;
use crate::session::route::Route;

/// The shortest time after which a second node is asked for a page.
const LEAST_HEDGE: Duration = Duration::from_millis(200);
/// The same for a sorted page. By then the first node has done without a late replica itself.
const LEAST_SORTED_HEDGE: Duration = Duration::from_millis(500);
/// How many round trips more a far node has to answer. It may have to be connected first, and a
/// change of the topology is decided by other regions.
const ANSWER_TRIPS: u32 = 8;

impl Core {
    /// Returns whether the nodes let rivals for a key take turns. Binaries of version 1 do not.
    pub(crate) fn has_turns(&self) -> bool {
        self.pool.all_speak(Version(2))
    }

    /// Returns the nodes to ask for a sorted page. All pages of a scan have the same `turn`, and so
    /// meet the replicas that remember where the page before has ended.
    pub(crate) fn route_to_sorted(
        &self,
        request: &ScanRequest,
        consistency: Consistency,
        turn: &mut Option<usize>,
    ) -> Vec<NodeId> {
        let (topology, turn) = (
            self.topology(),
            *turn.get_or_insert_with(|| self.next_turn()),
        );
        let any = PartitionId((turn % topology.partitioning.count() as usize) as u16);
        let only = topology.partition_of_all(request.keyspace, &request.prefix);
        let route = Route::to_partition(&topology, request.keyspace, only.unwrap_or(any), turn);
        let (nodes, _) = self.near_first(route, &topology, consistency);
        self.rank_route(nodes, &topology, request.keyspace)
    }

    /// Asks for a page of a scan. If the first node is late with it, asks the others as well.
    pub(crate) async fn ask_page(
        &self,
        request: &ClientRequest,
        nodes: Vec<NodeId>,
        timeout: Duration,
    ) -> Result<ClientReply, Error> {
        let order = self.rank(nodes.clone(), Purpose::Scan);
        let mut first = pin!(self.ask(request, nodes, timeout));
        if order.len() < 2 || self.prefers_contacted.load(Ordering::Relaxed) {
            return first.await;
        }
        let least = match request {
            ClientRequest::ScanSorted(..)
            | ClientRequest::ScanAttributes(..)
            | ClientRequest::ScanToDelete(_, _, Some(_)) => LEAST_SORTED_HEDGE,
            _ => LEAST_HEDGE,
        };
        let after = least.max(self.avoidance.page_late_after(order[0]));
        let mut second = pin!(async {
            tokio::time::sleep(after).await;
            let left = timeout.saturating_sub(after);
            match self.ask(request, order[1..].to_vec(), left).await {
                Ok(reply) if matches!(reply.body, ReplyBody::Page(_)) => Ok(reply),
                // The first request asks these nodes, too, and tells why they fail.
                _ => std::future::pending().await,
            }
        });
        poll_fn(|context| match first.as_mut().poll(context) {
            Poll::Pending => second.as_mut().poll(context),
            ready => ready,
        })
        .await
    }

    /// Counts requests towards a keyspace's quota.
    pub(crate) async fn charge(&self, keyspace: KeyspaceId, count: usize) -> Result<(), Error> {
        let mut left = u32::try_from(count).unwrap_or(u32::MAX);
        while left > 0 {
            let request = ClientRequest::Charge(keyspace, left);
            let reply = self.ask(&request, self.nearest_first(), self.timeout());
            let counted = match reply.await?.body {
                ReplyBody::Outcome(it) if it.status != Status::Ok => return Err(Error::of(it)),
                ReplyBody::Outcome(it) => it.number.and_then(|it| it.try_into().ok()),
                _ => None,
            };
            left = left.saturating_sub(counted.unwrap_or(left).max(1));
        }
        Ok(())
    }

    /// Sends a request that can be repeated to one node after the other until one answers.
    ///
    /// If none does, the error says why there was no connection, as far as that is known. It is
    /// indefinite if a node got a change of the topology and has not answered.
    pub(crate) fn ask<'a>(
        &'a self,
        request: &'a ClientRequest,
        nodes: Vec<NodeId>,
        timeout: Duration,
    ) -> Boxed<'a, Result<ClientReply, Error>> {
        Box::pin(async move {
            let is_change = matches!(
                request,
                ClientRequest::Change { .. }
                    | ClientRequest::ChangeRegion(..)
                    | ClientRequest::ChangeRegions { .. }
                    | ClientRequest::ChangeSetting(..)
                    | ClientRequest::EditKeyspace(..)
                    | ClientRequest::SetAutoRemove(..)
                    | ClientRequest::ConfigureKeyspace(..)
                    | ClientRequest::Upgrade(Upgrade::Finish { .. })
            );
            let purpose = match request {
                ClientRequest::Scan(..)
                | ClientRequest::ScanAt(..)
                | ClientRequest::ScanSorted(..)
                | ClientRequest::ScanAttributes(..)
                | ClientRequest::ScanToDelete(..)
                | ClientRequest::Count(..) => Purpose::Scan,
                _ => Purpose::Administration,
            };
            // A change names its epoch, so only the caller can retry it with a newer epoch.
            let is_retryable = |status: Status| {
                status.is_retryable() && !(is_change && status == Status::StaleEpoch)
            };
            let mut failover = Failover::new(self, purpose, timeout, IfUnavailable::Fail);
            let mut is_in_doubt = false;
            while let Some(node) = failover.next(|| nodes.clone()).await {
                let near = Self::attempt_timeout(timeout, nodes.len());
                let attempt_timeout = failover.left().min(near + self.distance() * ANSWER_TRIPS);
                let now = self.ticks.now();
                self.session().tries(node, now, now + attempt_timeout);
                let mut is_sent = false;
                let asking = self.ask_node(request, node, &mut is_sent);
                let answer = tokio::time::timeout(attempt_timeout, asking).await;
                match answer.unwrap_or(Err(None)) {
                    Ok(reply) => match reply.body {
                        ReplyBody::Outcome(it) if is_retryable(it.status) => failover.refused(it),
                        _ if is_change && is_in_doubt && !is_ok(&reply) => break,
                        _ => return Ok(reply),
                    },
                    Err(error) => {
                        is_in_doubt |= is_sent;
                        failover.unanswered(node, error);
                    }
                }
            }
            if is_change && is_in_doubt {
                return Err(open_change());
            }
            Err(failover.into_error(if is_in_doubt {
                Outcome::of(Status::ReadTimeout)
            } else if nodes.iter().any(|node| self.pool.live(*node).is_some()) {
                unsent(timeout)
            } else {
                Outcome::of(Status::Connect)
            }))
        })
    }

    /// Fails with the reason if no connection can be made, and with `None` if it is lost. Sets
    /// `is_sent` once the request is on its way.
    async fn ask_node(
        &self,
        request: &ClientRequest,
        node: NodeId,
        is_sent: &mut bool,
    ) -> Result<ClientReply, Option<Arc<ConnectError>>> {
        let connection = self.connect(&self.pool, node).await?;
        if request.opcode().since() > connection.version {
            // A node of version 1 would close the connection, with all that is in flight on it.
            return Ok(too_old(&connection));
        }
        let sent = self.ticks.now();
        let Ok(pending) = connection.ask(request) else {
            return Err(None);
        };
        *is_sent = true;
        let timing = match request {
            ClientRequest::Scan(scan) | ClientRequest::ScanAt(scan, _)
                if scan.level != Some(Level::All) =>
            {
                self.avoidance.time(node, Shape::PAGE)
            }
            _ => None,
        };
        let reply = pending.await;
        if let Some(timing) = timing {
            timing.end(reply.as_ref().ok());
        }
        let Ok(reply) = reply else {
            return Err(None);
        };
        let now = self.ticks.now();
        self.session().replied(node, sent, now, &reply);
        Ok(reply)
    }
}

/// The outcome of a request whose timeout was too short to send it. The network is not at fault.
pub(super) fn unsent(timeout: Duration) -> Outcome {
    let millis = timeout.as_millis();
    let why = format!("the timeout of {millis} ms expired before anything was sent: raise it");
    Outcome::because(Status::ReadTimeout, why)
}

/// Stands for the reply of a node whose version lacks a request.
pub(super) fn too_old(connection: &Connection) -> ClientReply {
    let why = format!(
        "node {} knows versions up to {}",
        connection.node, connection.version
    );
    ClientReply {
        now: Millis::NONE,
        held_micros: 0,
        quorum_micros: 0,
        epoch: Epoch(0),
        body: ReplyBody::Outcome(Outcome::because(Status::VersionMismatch, why)),
    }
}

fn is_ok(reply: &ClientReply) -> bool {
    matches!(&reply.body, ReplyBody::Outcome(outcome) if outcome.status == Status::Ok)
}

/// Returns the error of a change that a node has not answered. Refusals by others say nothing about
/// that attempt.
fn open_change() -> Error {
    let message = "a node got the change and has not answered, so it may have been made";
    Error::of_change(Outcome::because(Status::Timeout, message))
}
