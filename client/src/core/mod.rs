//! `Core`: the state that all clones of a client share. It sends the requests.

mod asking;
mod auto_batching;
mod avoiding;
mod batching;
mod distance;
mod failover;
mod fetching;
mod flights;
mod gates;
mod names;
mod nearness;
mod own;
mod pacing;
mod polling;
mod ranking;
mod rejection;
mod rollback;
mod transfer;

pub(crate) use batching::{BatchItem, BatchTerms, FirstAttempt, ItemAttempt};
pub(crate) use failover::IfUnavailable;
pub(crate) use names::{Names, decode_topology};
pub(crate) use polling::{Cause, FeedRequest, Miss};

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_protocol::message::ScanRequest;
use dunlin_protocol::{Consistency, RegionalReceipt, RequestOptions, Version};
use dunlin_protocol::{
    Epoch, Millis, NodeId, OpId, Operation, Outcome, SplitMix, Stamp, Status, Topology, UploadId,
};
use tokio::sync::Semaphore;

use self::asking::too_old;
use self::auto_batching::AutoBatches;
use self::avoiding::{Avoidance, Shape};
use self::flights::Flights;
use self::ranking::Purpose;
use crate::attempts::{Attempts, Event, Step};
use crate::net::connection::{Closed, Connection};
use crate::net::dial::Dialer;
use crate::net::dialing::Dialed;
use crate::net::pool::Pool;
use crate::options::Options;
use crate::session::Session;
use crate::session::history::History;
use crate::session::route::Route;
use crate::time::backoff::Backoff;
use crate::time::jitter::Jitter;
use crate::time::ticks::Ticks;

/// How long a node may take for a cheap answer before the next node is asked.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of an operation without its value, for [`Options::max_bytes_in_flight`].
const OPERATION_BYTES: usize = 512;

#[derive(Debug)]
pub(crate) struct Core {
    options: Options,
    pool: Arc<Pool>,
    /// Connections for the chunks of large values. Other requests share no windows and no buffers
    /// with them, so they never wait behind megabytes.
    bulk: Arc<Pool>,
    dialer: Arc<Dialer>,
    /// The contact point that answered first.
    contacted: NodeId,
    /// Whether requests go to that node first.
    prefers_contacted: AtomicBool,
    session: Mutex<Session>,
    avoidance: Avoidance,
    auto_batches: AutoBatches,
    gates: gates::Gates,
    pacer: Mutex<pacing::Pacer>,
    nearness: Mutex<nearness::Nearness>,
    ticks: Ticks,
    names: Mutex<Arc<Names>>,
    /// The highest epoch that a reply has named.
    heard: AtomicU64,
    /// The pool's number of reconnects when the topology was last compared with a node's.
    compared_at: AtomicU64,
    /// Locked while the keepers are consulted. Holds when that last began.
    consulted: Arc<tokio::sync::Mutex<dunlin_protocol::Tick>>,
    /// Locked during a refresh. Holds the number of the last one that found nothing newer.
    fetching: Arc<tokio::sync::Mutex<u64>>,
    /// The number of refreshes that have begun.
    refreshes: AtomicU64,
    /// Whether a task is fetching a newer topology.
    following: AtomicBool,
    /// Whether a task is looking for a member that answers.
    searching: AtomicBool,
    bytes: Semaphore,
    chunk_bytes: Semaphore,
    chunk_shares: Mutex<transfer::ChunkShares>,
    seed: AtomicU64,
    turn: AtomicUsize,
    sent: AtomicU64,
}

/// Who makes the first attempt of an operation.
pub(crate) enum Start {
    /// The operation itself.
    Singly,
    /// An automatic batch if possible.
    InBatch,
    /// A batch has made it.
    After(Box<FirstAttempt>),
}

/// How an operation ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) outcome: Outcome,
    pub(crate) op_id: OpId,
    /// Whether it ended because its keyspace was renamed or dropped.
    pub(crate) is_displaced: bool,
    /// The regions that answered, if a node has told them.
    pub(crate) receipt: Option<Box<RegionalReceipt>>,
    /// The refusal of this call, if only earlier calls leave its write in doubt.
    pub(crate) refused_with: Option<Status>,
}

impl Ended {
    /// Returns the end of an operation that made no attempt of its own.
    pub(crate) fn unsent(outcome: Outcome, op_id: OpId) -> Self {
        Self {
            outcome,
            op_id,
            is_displaced: false,
            receipt: None,
            refused_with: None,
        }
    }

    /// Withdraws the refusal, because the same call has sent the write before.
    pub(crate) fn after_doubt(mut self) -> Self {
        if let Some(status) = self.refused_with.take() {
            self.outcome.message = format!("a retry after a rename ended with {status}");
        }
        self
    }
}

impl Core {
    pub(crate) fn new(
        options: Options,
        dialer: Arc<Dialer>,
        session: Session,
        ticks: Ticks,
        seed: u64,
        connection: Arc<Connection>,
        names: Names,
    ) -> Self {
        let pool = Arc::new(Pool::new(dialer.clone(), options.connect_timeout));
        let contacted = connection.node;
        pool.add(connection);
        let bulk = Arc::new(Pool::new(dialer.clone(), options.connect_timeout));
        // A front end bounds its memory by tenant, and none must wait here for another.
        let bytes = (dialer.doors.is_empty()).then_some(options.max_bytes_in_flight as usize);
        let bytes = Semaphore::new(bytes.unwrap_or(Semaphore::MAX_PERMITS));
        let chunk_bytes = Semaphore::new(options.max_bytes_in_flight as usize);
        Self {
            options,
            pool,
            bulk,
            dialer,
            contacted,
            prefers_contacted: AtomicBool::new(false),
            session: Mutex::new(session),
            avoidance: Avoidance::new(ticks),
            auto_batches: AutoBatches::default(),
            gates: gates::Gates::default(),
            pacer: Mutex::default(),
            nearness: Mutex::new(nearness::Nearness::new(&names.topology, contacted)),
            ticks,
            names: Mutex::new(Arc::new(names)),
            heard: AtomicU64::new(0),
            compared_at: AtomicU64::new(0),
            consulted: Arc::default(),
            fetching: Arc::default(),
            refreshes: AtomicU64::new(0),
            following: AtomicBool::new(false),
            searching: AtomicBool::new(false),
            bytes,
            chunk_bytes,
            chunk_shares: Mutex::default(),
            seed: AtomicU64::new(seed),
            turn: AtomicUsize::new(usize::try_from(seed % 1_024).unwrap_or(0)),
            sent: AtomicU64::new(0),
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.options.timeout
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        let names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        names.topology.clone()
    }

    pub(crate) fn names(&self) -> Arc<Names> {
        self.names
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn attempts_sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Returns the highest stamp that this client has seen.
    pub(crate) fn seen(&self) -> Stamp {
        self.session().seen()
    }

    /// Removes the versions from a time that the cluster has given up. They would hold up the
    /// session's writes again when the cluster's time comes near them.
    pub(crate) fn forget_abandoned(&self, history: &mut History) {
        let session = self.session();
        if history.highest <= session.seen() {
            return;
        }
        let now = self.ticks.now();
        if session.is_abandoned(history.highest, now)
            && let Some(time) = session.cluster_time(now)
        {
            history.abandon(&|it| session.is_abandoned(it, now), time);
        }
    }

    /// Returns a source of random backoffs. The client's seed decides them.
    pub(crate) fn jitter(&self) -> Jitter {
        Jitter(SplitMix::new(self.seed.fetch_add(1, Ordering::Relaxed)))
    }

    /// Returns the default backoff, with jitter from the client's seed.
    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::default().with_jitter(self.seed.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn draw_op_id(&self) -> OpId {
        let now = self.ticks.now();
        self.session().draw(NodeId(0), now).unwrap_or(OpId::ZERO)
    }

    /// Generates an upload id, which is as unique as an operation id.
    pub(crate) fn new_upload_id(&self) -> UploadId {
        let random = SplitMix::new(self.seed.fetch_add(1, Ordering::Relaxed)).draw();
        UploadId(self.draw_op_id().to_bits() ^ u128::from(random))
    }

    pub(crate) fn cluster_time(&self) -> Option<Millis> {
        let now = self.ticks.now();
        self.session().cluster_time(now)
    }

    pub(crate) fn latest_time(&self) -> Option<Millis> {
        let now = self.ticks.now();
        self.session().latest_time(now)
    }

    pub(crate) fn connection_to(&self, node: NodeId) -> Option<Arc<Connection>> {
        self.pool.live(node)
    }

    pub(crate) async fn close(&self) {
        self.bulk.close().await;
        self.pool.close().await;
    }

    /// Returns the candidates for a page of a scan.
    pub(crate) fn route_to_page(
        &self,
        request: &ScanRequest,
        consistency: Consistency,
    ) -> Vec<NodeId> {
        let topology = self.topology();
        let route = Route::of_page(request, &topology, self.next_turn());
        let (nodes, _) = self.near_first(route, &topology, consistency);
        self.rank_route(nodes, &topology, request.keyspace)
    }

    /// Returns the nodes to ask for an operation in order of preference, and how many of them are
    /// in the client's region.
    fn route(
        &self,
        operation: &Operation,
        consistency: Consistency,
        topology: &Topology,
        turn: usize,
    ) -> (Vec<NodeId>, usize) {
        let route = self.route_of(operation, topology, turn);
        let (nodes, near) = self.near_first(route, topology, consistency);
        (self.rank_route(nodes, topology, operation.keyspace), near)
    }

    pub(crate) fn avoided_nodes(&self) -> Vec<NodeId> {
        self.avoidance.ejected()
    }

    pub(crate) fn contacted(&self) -> NodeId {
        self.contacted
    }

    pub(crate) fn prefer_contacted(&self) {
        self.prefers_contacted.store(true, Ordering::Relaxed);
    }

    fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends an operation, with retries, until its outcome is known or its time is over.
    pub(crate) async fn operate(
        self: &Arc<Self>,
        mut operation: Operation,
        options: RequestOptions,
        timeout: Duration,
        expires_at: Option<Millis>,
        mut first: Start,
    ) -> Ended {
        operation.level = options.wire_level(&operation.action);
        let Some(observer) = &self.options.observer else {
            return self
                .carry_out(operation, options, timeout, expires_at, first)
                .await;
        };
        let observed = match &mut first {
            Start::After(first) => first.observed.take(),
            _ => None,
        };
        let number = match (observed, options.consistency.regional()) {
            (Some((_, number)), _) => number,
            (None, Some(consistency)) => observer.began_at(&operation, consistency),
            (None, None) => observer.began(&operation),
        };
        let ended = self
            .carry_out(operation, options, timeout, expires_at, first)
            .await;
        observer.ended(number, ended.op_id, &ended.outcome);
        ended
    }

    async fn carry_out(
        self: &Arc<Self>,
        mut operation: Operation,
        options: RequestOptions,
        timeout: Duration,
        expires_at: Option<Millis>,
        first: Start,
    ) -> Ended {
        let (start, mut tried, mut resolved_in) = (self.ticks.now(), None, None);
        let mut timed_out = None;
        if let Start::After(first) = &first {
            timed_out = first.timed_out;
            (tried, resolved_in) = first.tried.map(|it| (it, first.topology.clone())).unzip();
        } else if let Start::InBatch = first
            && let Some((topology, attempt)) =
                self.join_batch(&operation, options, (start, timeout), expires_at)
        {
            let attempt = attempt.await;
            let op_id = attempt.op_id;
            timed_out = attempt.timed_out;
            (tried, resolved_in) = (attempt.tried(), Some(topology));
            if let Some(outcome) = attempt.into_outcome(operation.action.is_write()) {
                return Ended::unsent(outcome, op_id);
            }
        }
        let deadline = start + timeout;
        let admission = gates::Admission::of(&operation, &options, tried);
        let (mut slot, mut permit) = match self.wait_for_capacity(admission, deadline).await {
            Ok(permit) => permit,
            Err(ended) => return *ended,
        };

        let turn = self.next_turn();
        let (keyspace, topology) = (
            operation.keyspace,
            resolved_in.unwrap_or_else(|| self.topology()),
        );
        let (nodes, near) = self.route(&operation, options.consistency, &topology, turn);
        // Otherwise it is the epoch in which the name of the keyspace was resolved.
        if operation.epoch == Epoch(0) {
            operation.epoch = topology.epoch;
        }
        let seed = self.seed.fetch_add(1, Ordering::Relaxed);
        let crossing = self.crossing(&operation, options.consistency, &topology);
        let attempts =
            Attempts::new(operation, timeout, nodes, start, seed).with_expiry(expires_at);
        let mut attempts = attempts
            .with_near(near, options.consistency)
            .with_crossing(crossing)
            .after_timeout_of(timed_out);
        if let Some(op_id) = tried {
            attempts.resume(op_id);
        }
        let (mut flights, mut has_tried) = (Flights::default(), false);
        let (mut has_sent, mut is_parked) = (false, false);
        loop {
            // Requests that waited out an outage queue again, so they cause no overload.
            if is_parked && !has_sent && self.is_connected_to_any(attempts.nodes()) {
                drop(permit);
                is_parked = false;
                (slot, permit) = match Box::pin(self.wait_for_capacity(admission, deadline)).await {
                    Ok(permit) => permit,
                    Err(ended) => return *ended,
                };
            }
            let now = self.ticks.now();
            let step = attempts.poll(now, &mut self.session());
            match step {
                Step::Done(mut outcome) => {
                    if let Some(slot) = slot {
                        slot.end(outcome.status, timeout, &mut flights);
                    }
                    if outcome.status == Status::Connect && !has_tried && now >= deadline {
                        outcome = asking::unsent(timeout);
                    } else if outcome.status == Status::Connect {
                        // All members that the client knows may have left.
                        self.refresh_in_background();
                        outcome = self.explain(outcome);
                    }
                    let receipt = flights
                        .receipt
                        .filter(|it| Some(it.receipt) == outcome.receipt);
                    return Ended {
                        is_displaced: attempts.is_displaced(),
                        outcome,
                        op_id: attempts.op_id(),
                        receipt,
                        refused_with: attempts.refused_with().map(|status| match status {
                            Status::Connect => self.rejection().map_or(status, |it| it.status),
                            _ => status,
                        }),
                    };
                }
                Step::Send { attempt, .. }
                    if !rollback::agree_on(keyspace, &topology, &self.topology()) =>
                {
                    self.report(&mut attempts, attempt, Event::NotSent);
                    let why = "it was renamed or dropped";
                    attempts.displace(Outcome::because(Status::UnknownKeyspace, why));
                }
                Step::Send { node, attempt } => {
                    slot.take_if(|it| has_sent && !it.covers(&attempts, !flights.sent.is_empty()));
                    has_tried = true;
                    self.send(&mut attempts, &options, &mut flights, node, attempt);
                    has_sent |= !flights.sent.is_empty();
                    if !has_sent && !self.is_connected_to_any(attempts.nodes()) {
                        is_parked |= slot.take().map(gates::Slot::give_back).is_some();
                    }
                }
                Step::Wait(until) => match flights
                    .next(self.ticks.instant(flights.deadline(until)))
                    .await
                {
                    Some((attempt, event)) => {
                        if let Some(slot) = slot.as_mut().filter(|_| event.is_overload())
                            && !slot.note_refusal(deadline.since(self.ticks.now()))
                        {
                            attempts.forbid_retry();
                        }
                        self.report(&mut attempts, attempt, event);
                    }
                    None => {
                        if let Some((attempt, _)) = flights.connecting.take() {
                            self.report(&mut attempts, attempt, Event::NotSent);
                        }
                    }
                },
                Step::Refresh => {
                    let left = deadline.since(now);
                    let fetched = self
                        .refresh(attempts.operation().epoch, left.min(ANSWER_TIMEOUT * 2))
                        .await;
                    let topology = fetched.unwrap_or_else(|_| self.topology());
                    if self.names().is_renamed_since(attempts.operation()) {
                        // Under the newer epoch, no node would notice the old name.
                        attempts
                            .displace(Outcome::because(Status::UnknownKeyspace, "it was renamed"));
                        continue;
                    }
                    let (nodes, _) =
                        self.route(attempts.operation(), options.consistency, &topology, turn);
                    attempts.refreshed(self.ticks.now(), topology.epoch, nodes);
                }
            }
        }
    }

    fn send(
        self: &Arc<Self>,
        attempts: &mut Attempts,
        options: &RequestOptions,
        flights: &mut Flights,
        node: NodeId,
        attempt: u32,
    ) {
        flights.connects_by = None;
        if let Some(connection) = self.pool.live(node) {
            let keyspace = attempts.operation().keyspace;
            if !self.trusts(&connection, keyspace) {
                // Like a dial it outlives the attempt, which may be shorter than a round trip.
                let task = tokio::spawn(crate::boxed(self.clone().confirm(connection, keyspace)));
                let confirming = async { task.await.unwrap_or(Err(None)) };
                flights.connecting = Some((attempt, Box::pin(confirming)));
                return;
            }
            let regional = options.consistency.regional();
            let has_terms = connection.version >= Version::REGIONS;
            if regional.is_some() && !has_terms {
                return self.report(attempts, attempt, Event::Reply(too_old(&connection)));
            }
            match connection.operate(
                attempts.operation(),
                options.wire_terms().filter(|_| has_terms),
                self.options.max_bytes_in_flight as usize,
            ) {
                Ok(pending) => {
                    self.sent.fetch_add(1, Ordering::Relaxed);
                    // The others may wait for far regions or not, whatever their node does.
                    let is_even = |_: &Shape| regional.is_none_or(Consistency::is_local);
                    let shape = Shape::of(attempts.operation(), &self.topology()).filter(is_even);
                    let timing = shape.and_then(|shape| self.avoidance.time(node, shape));
                    flights.sent.push((attempt, pending, timing));
                }
                Err(Closed) => self.report(attempts, attempt, Event::NotSent),
            }
            return;
        }
        flights.connects_by = self.local_dial_deadline(node, attempts.nodes());
        match self.dial(&self.pool, node) {
            Some(dialing) => flights.connecting = Some((attempt, Box::pin(dialing))),
            None => self.report(attempts, attempt, Event::NotSent),
        }
    }

    fn report(self: &Arc<Self>, attempts: &mut Attempts, attempt: u32, event: Event) {
        if let Event::Reply(reply) = &event {
            self.saw_epoch(reply.epoch);
        } else if matches!(event, Event::NotSent) {
            self.search_in_background();
            attempts.reroute_if_older(self.topology().epoch);
        }
        let now = self.ticks.now();
        attempts.handle(now, &mut self.session(), attempt, event);
    }

    /// Returns how long each of several nodes may take, so that there is time left for the others.
    pub(crate) fn attempt_timeout(timeout: Duration, nodes: usize) -> Duration {
        if nodes > 1 {
            ANSWER_TIMEOUT.max(timeout / 4).min(timeout)
        } else {
            timeout
        }
    }

    fn dial(
        &self,
        pool: &Arc<Pool>,
        node: NodeId,
    ) -> Option<impl Future<Output = Dialed> + Send + 'static + use<>> {
        let topology = self.topology();
        let dialing = pool.dial(topology.member(node)?, topology.cluster);
        Some(dialing.dialed())
    }

    /// Returns the connection to a node, and makes it first if there is none.
    async fn connect(&self, pool: &Arc<Pool>, node: NodeId) -> Dialed {
        match pool.live(node) {
            Some(connection) => Ok(connection),
            None => self.dial(pool, node).ok_or(None)?.await,
        }
    }

    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
