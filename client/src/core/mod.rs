//! `Core`: the state that all clones of a client share. It sends the requests.

mod asking;
mod auto_batching;
mod avoiding;
mod batching;
mod confirming;
mod distance;
mod failover;
mod fetching;
mod flights;
mod gates;
mod names;
mod nearness;
mod operating;
mod own;
mod pacing;
mod polling;
mod probing;
mod ranking;
mod rejection;
mod rollback;
mod transfer;

pub(crate) use auto_batching::AutoBatching;
pub(crate) use batching::{BatchItem, BatchTerms, FirstAttempt, ItemAttempt};
pub(crate) use failover::IfUnavailable;
pub(crate) use names::{Names, decode_topology};
pub(crate) use operating::{Ended, Start};
pub(crate) use polling::{Answered, Cause, FeedRequest, Miss};
pub(crate) use probing::is_limit;

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_protocol::message::ScanRequest;
use dunlin_protocol::{
    Consistency, Millis, NodeId, OpId, Operation, SplitMix, Stamp, Topology, UploadId,
};
use tokio::sync::Semaphore;

use self::auto_batching::AutoBatches;
use self::avoiding::{Avoidance, Shape};
use self::ranking::Purpose;
use crate::net::connection::Connection;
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
    /// Locked while the keepers are consulted. Holds when that last began, and whether a majority
    /// answered.
    consulted: Arc<tokio::sync::Mutex<(dunlin_protocol::Tick, bool)>>,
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
        pool.add(connection, ticks.instant(ticks.now()));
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
        let id = self.session().draw_confirmed(confirming::RENEW_AFTER, now);
        id.unwrap_or(OpId::ZERO)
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

    pub(crate) fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
