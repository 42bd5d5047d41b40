//! Transfers: operations on the chunks of large values.
//!
//! Storing a chunk twice does no harm, so a transfer needs no operation id.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::{ClientReply, ReplyBody};
use dunlin_protocol::{Consistency, RequestOptions, Version};
use dunlin_protocol::{KeyspaceId, Level, NodeId, Operation, Outcome, Status, Tick};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::auto_batching::lock;
use super::failover::{Failover, IfUnavailable};
use super::gates::SHARED_FOR;
use super::{ANSWER_TIMEOUT, Core, Purpose};
use crate::error::{ConnectError, Error};

/// A node is as near as the nearest one if its round trip is at most twice as long, and this much
/// more.
const NEAR: Duration = Duration::from_millis(1);

/// How many round trips a chunk may take beyond the time limit. A connection needs ten to reach
/// its speed, and lost packets cost some more.
const CHUNK_TRIPS: u32 = 24;

/// The window of uploads that yield is a bandwidth-delay product: this rate, or the background rate
/// if higher, times a round trip plus `CHUNK_TIME`. That is at least one chunk.
const MIN_UPLOAD_RATE: u64 = 64 << 20;
const CHUNK_TIME: Duration = Duration::from_millis(16);

/// For each keyspace with uploads: its budget for chunks, and when it last asked for some.
pub(super) type ChunkShares = BTreeMap<KeyspaceId, (Arc<Semaphore>, Tick)>;

/// A node that gave no answer.
struct Silence {
    /// For how long data moved before.
    moving: Duration,
    reason: Option<Arc<ConnectError>>,
}

impl Core {
    /// Returns the maximum length of a value, as far as the nodes have told it.
    pub(crate) fn max_value_len(&self) -> u64 {
        let shared = self.names().settings().max_value_bytes();
        shared.unwrap_or_else(|| self.pool.max_value_len())
    }

    /// Waits until there is capacity for a chunk among those in flight. Beside another keyspace's
    /// uploads, it gets half of the budget. If it `yields`, only what keeps small requests fast.
    pub(crate) async fn reserve_chunk(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        len: usize,
        yields: bool,
    ) -> Option<(OwnedSemaphorePermit, SemaphorePermit<'_>)> {
        let (all, now) = (self.options.max_bytes_in_flight as usize, self.ticks.now());
        let (own, is_alone) = {
            let mut shares = lock(&self.chunk_shares);
            shares.retain(|_, it| Arc::strong_count(&it.0) > 1 || now.since(it.1) < SHARED_FOR);
            let new = || (Semaphore::new(all).into(), now);
            let share = shares.entry(keyspace).or_insert_with(new);
            share.1 = now;
            (share.0.clone(), shares.len() == 1)
        };
        let mut weight = if is_alone { 1 } else { 2 };
        if let Some(rate) = yields.then(|| self.note_bulk(len)).flatten() {
            let time = CHUNK_TIME + self.chunk_distance();
            weight =
                weight.max(all / (rate.max(MIN_UPLOAD_RATE) as f64 * time.as_secs_f64()) as usize);
        }
        // The semaphores are never closed.
        let own = own.acquire_many_owned((len * weight).min(all) as u32).await;
        let shared = self.chunk_bytes.acquire_many(len.min(all) as u32).await;
        own.ok().zip(shared.ok())
    }

    /// Returns whether less than half of the budget for a keyspace's chunks is taken.
    pub(crate) fn has_spare_chunk_capacity(&self, keyspace: KeyspaceId) -> bool {
        let has_capacity =
            |it: &Semaphore| it.available_permits() > self.options.max_bytes_in_flight as usize / 2;
        has_capacity(&self.chunk_bytes)
            && lock(&self.chunk_shares)
                .get(&keyspace)
                .is_none_or(|it| has_capacity(&it.0))
    }

    /// Returns how long one node may take for a chunk, and how long all may take together.
    pub(crate) fn chunk_timeouts(&self, timeout: Duration) -> (Duration, Duration) {
        let way = self.chunk_distance() * CHUNK_TRIPS;
        let attempt = ANSWER_TIMEOUT.max(timeout / 2).min(timeout);
        (attempt.saturating_add(way), timeout.saturating_add(way * 2))
    }

    /// Sends an operation on a chunk to one node after the other, until `judge` accepts an answer.
    /// If `judge` returns the outcome instead, the next node is asked unless it is permanent.
    ///
    /// The timeout is suspended while data moves, so a slow link does not fail the request.
    ///
    /// The chunk of a put below a quorum brings its own timeout for the node. Such chunks all
    /// prefer one replica, which then has the whole value even if it is isolated.
    pub(crate) async fn request_chunk<T>(
        &self,
        mut operation: Operation,
        consistency: Consistency,
        timeout: Duration,
        if_unavailable: IfUnavailable,
        mut judge: impl FnMut(NodeId, Outcome) -> Result<T, Outcome>,
    ) -> Result<T, Error> {
        let (attempt_timeout, timeout) = self.chunk_timeouts(timeout);
        let takes_turns = operation.timeout_millis == 0;
        if takes_turns {
            operation.timeout_millis =
                u32::try_from(attempt_timeout.as_millis()).unwrap_or(u32::MAX);
        }
        operation.level = Some(consistency.base_level());
        operation.epoch = self.topology().epoch;
        let purpose = if operation.action.is_write() {
            Purpose::Upload
        } else {
            Purpose::Download
        };
        let mut failover = Failover::new(self, purpose, timeout, if_unavailable);
        let mut needs_id = false;
        while let Some(node) = failover
            .next(|| self.nearest(&operation, consistency, takes_turns))
            .await
        {
            if needs_id {
                operation.op_id = self.draw_op_id();
            }
            let answer = self.exchange(node, &operation, consistency, attempt_timeout);
            let outcome = match answer.await {
                Ok(outcome) => outcome,
                Err(Silence { moving, reason }) => {
                    failover.extend(moving);
                    failover.unanswered(node, reason);
                    continue;
                }
            };
            self.session().answered(node);
            if outcome.status != Status::NotReady {
                // If the chunk's version is ahead of the node's clock, the next attempt exceeds it.
                operation.seen = operation.seen.max(outcome.seen);
            } else if consistency.regional().is_some() && operation.action.is_write() {
                // A node that has started in an isolated region generates no ids, but accepts the
                // client's (docs/protocol.md 2.7).
                needs_id = true;
            }
            // A chunk may take longer to arrive than a new id is accepted.
            operation.tried |= needs_id && outcome.status == Status::Redraw;
            match judge(node, outcome) {
                Ok(accepted) => return Ok(accepted),
                Err(refusal) if refusal.status.is_permanent() => return Err(Error::of(refusal)),
                Err(refusal) => failover.refused(refusal),
            }
        }
        Err(failover.into_error(Outcome::of(Status::ReadTimeout)))
    }

    /// Sends a read of a chunk to one node, once, and ignores the outcome.
    pub(crate) async fn probe_chunk(&self, node: NodeId, mut read: Operation, timeout: Duration) {
        read.timeout_millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        (read.level, read.epoch) = (Some(Level::One), self.topology().epoch);
        let answer = self.exchange(node, &read, Level::One.into(), timeout);
        if let Ok(Ok(_)) = tokio::time::timeout(timeout, answer).await {
            self.session().answered(node);
        }
    }

    /// Returns the candidates for a chunk: the replicas by distance, then other nodes. Equally near
    /// replicas may take turns.
    fn nearest(
        &self,
        operation: &Operation,
        consistency: Consistency,
        takes_turns: bool,
    ) -> Vec<NodeId> {
        let topology = self.topology();
        let turn = if takes_turns { self.next_turn() } else { 0 };
        let route = self.route_of(operation, &topology, turn);
        let round_trip = |node| self.bulk.live(node).map(|live| live.round_trip());
        let least = route
            .nodes
            .iter()
            .filter_map(|node| round_trip(*node))
            .min();
        let (mut nodes, _) = self.near_first(route.clone(), &topology, consistency);
        nodes.sort_by_cached_key(|node| {
            let far = round_trip(*node).filter(|it| *it > least.unwrap_or_default() * 2 + NEAR);
            (!route.nodes[..route.replicas].contains(node), far)
        });
        nodes
    }

    /// Sends an operation to a node, and waits for the answer as long as data moves.
    async fn exchange(
        &self,
        node: NodeId,
        operation: &Operation,
        consistency: Consistency,
        attempt_timeout: Duration,
    ) -> Result<Outcome, Silence> {
        let mut silence = Silence {
            moving: Duration::ZERO,
            reason: None,
        };
        let now = self.ticks.now();
        self.session().tries(node, now, now + attempt_timeout);
        let answer = async {
            let connecting = self.connect(&self.bulk, node);
            let connection = match tokio::time::timeout(attempt_timeout, connecting).await {
                Ok(Ok(connection)) => connection,
                Ok(Err(reason)) => {
                    silence.reason = reason;
                    return None;
                }
                Err(_) => return None,
            };
            let terms = RequestOptions::at(consistency).wire_terms();
            let terms = terms.filter(|_| connection.version >= Version::REGIONS);
            let mut progress = connection.progress();
            let capacity = self.options.max_bytes_in_flight as usize;
            let mut pending = connection.operate(operation, terms, capacity).ok()?;
            loop {
                let began = Instant::now();
                let waited = tokio::time::timeout(attempt_timeout, &mut pending).await;
                let before = std::mem::replace(&mut progress, connection.progress());
                if progress > before {
                    silence.moving += began.elapsed();
                }
                match waited {
                    Ok(Ok(ClientReply {
                        body: ReplyBody::Outcome(outcome),
                        ..
                    })) => return Some(outcome),
                    Err(_) if progress > before => {}
                    _ => return None,
                }
            }
        };
        answer.await.ok_or(silence)
    }
}
