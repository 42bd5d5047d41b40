//! `DirectLink`: a connection to a node of the same process, which runs on another thread.
//!
//! It carries the requests and replies of a QUIC connection, on the same two lanes, without
//! encoding them. Each side wakes the other one once for all that it has queued in a turn, because
//! each such wake-up is a system call.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{Batch, ClientReply, ClientRequest};
use dunlin_protocol::{Action, Mutation, Operation, Outgoing, Terms, TraceParent};
use tokio::sync::{Notify, oneshot};

use super::connection::{Closed, PendingReply, Source};
use crate::task::boxed;
use crate::trace::current_trace;

/// What a request counts for beside its keys and values, in bytes.
const REQUEST_BYTES: usize = 256;
/// Maximum size in bytes of the requests that wait on a lane.
const MAX_WAITING_BYTES: usize = 64 << 20;
/// The node takes no further request at once when it has this many bytes.
const BATCH_BYTES: usize = 256 << 10;
/// A link is lost after this many [beats](Guest::BEAT) without a sign of the node's thread. A QUIC
/// connection waits as long.
const MISSED_BEATS: u32 = 4;

/// The client's end of a link. Closed when it is dropped.
#[derive(Debug)]
pub(super) struct DirectLink {
    shared: Arc<Shared>,
    /// The node's certificate, in DER.
    pub(super) certificate: Vec<u8>,
}

/// The node's end of a link. Once it is dropped, the client gets the replies that it was given, and
/// the other requests fail.
#[derive(Debug)]
pub struct Guest(Arc<Shared>);

/// A request on its way to the node.
#[derive(Debug)]
#[non_exhaustive]
pub struct Call {
    /// The id that its reply has to name.
    pub id: u64,
    /// Its size in bytes.
    pub len: usize,
    /// What the client asks.
    pub request: ClientRequest,
    /// The trace that it belongs to.
    pub parent: Option<TraceParent>,
}

impl Call {
    fn new(id: u64, len: usize, request: ClientRequest) -> Self {
        let parent = current_trace();
        Self {
            id,
            len,
            request,
            parent,
        }
    }
}

/// What both ends share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    state: Mutex<State>,
    /// Wakes the client's task when there are new requests or replies, and at the end.
    changed: Notify,
    /// Wakes the node's task of a lane.
    asked: [Notify; Guest::LANES],
    is_closed: AtomicBool,
    closed: Notify,
    beats: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    lanes: [Lane; Guest::LANES],
    /// The requests for whose replies somebody waits.
    pending: BTreeMap<u64, oneshot::Sender<ClientReply>>,
    replies: Vec<(u64, ClientReply)>,
    /// Counts the requests that the node has taken, and its replies.
    progress: u64,
}

/// Requests that the node has not taken yet.
#[derive(Debug, Default)]
struct Lane {
    calls: VecDeque<Call>,
    bytes: usize,
}

impl DirectLink {
    pub(super) fn pair() -> (Self, Guest) {
        let shared = Arc::<Shared>::default();
        let (guest, certificate) = (Guest(shared.clone()), Vec::new());
        let link = Self {
            shared,
            certificate,
        };
        (link, guest)
    }

    /// Starts the tasks of a link that the node has accepted.
    pub(super) fn start(mut self, certificate: Vec<u8>) -> Self {
        self.certificate = certificate;
        tokio::spawn(boxed(self.shared.clone().pass_on()));
        tokio::spawn(boxed(self.shared.clone().watch()));
        self
    }

    /// Queues an operation, unless `capacity` bytes or more wait on its lane.
    pub(super) fn operate(
        &self,
        id: u64,
        lane: usize,
        operation: &Operation,
        terms: Option<Terms>,
        capacity: usize,
    ) -> Result<PendingReply, Closed> {
        let len = REQUEST_BYTES + operation.byte_len();
        let request = match terms {
            Some(terms) => ClientRequest::OperateAt(detached(operation), terms),
            None => ClientRequest::Operate(detached(operation)),
        };
        self.queue(Call::new(id, len, request), lane, capacity)
    }

    /// Like [`operate`](Self::operate), for a batch.
    pub(super) fn batch(
        &self,
        id: u64,
        lane: usize,
        batch: Batch,
        capacity: usize,
    ) -> Result<PendingReply, Closed> {
        let len = REQUEST_BYTES + size_of_val(&*batch.items) + batch.byte_len();
        self.queue(
            Call::new(id, len, ClientRequest::Batch(batch)),
            lane,
            capacity,
        )
    }

    /// Queues a request that is not an operation.
    pub(super) fn ask(
        &self,
        id: u64,
        lane: usize,
        request: &ClientRequest,
    ) -> Result<PendingReply, Closed> {
        let mut frame = Outgoing::default();
        request.write(&mut frame, id).map_err(|_| Closed)?;
        let (len, request) = (REQUEST_BYTES + frame.len(), request.clone());
        self.queue(Call::new(id, len, request), lane, usize::MAX)
    }

    fn queue(&self, call: Call, lane: usize, capacity: usize) -> Result<PendingReply, Closed> {
        let (id, (sender, receiver)) = (call.id, oneshot::channel());
        let mut state = self.shared.state();
        let State { lanes, pending, .. } = &mut *state;
        let lane = &mut lanes[lane];
        lane.skip_abandoned(pending);
        if self.is_closed() || lane.bytes >= capacity.clamp(1, MAX_WAITING_BYTES) {
            return Err(Closed);
        }
        lane.bytes += call.len;
        lane.calls.push_back(call);
        pending.insert(id, sender);
        drop(state);
        self.shared.changed.notify_one();
        let source = Source::Direct(self.shared.clone());
        Ok(PendingReply::new(id, source, receiver))
    }

    pub(super) fn progress(&self) -> u64 {
        self.shared.state().progress
    }

    pub(super) fn is_closed(&self) -> bool {
        self.shared.is_closed()
    }

    pub(super) fn close(&self) {
        self.shared.close();
    }
}

impl Drop for DirectLink {
    fn drop(&mut self) {
        self.close();
    }
}

/// Copies an operation with its value. The node may keep that for longer than the request lasts,
/// and the caller may count its memory until the last copy is gone. Chunks are the client's own.
fn detached(operation: &Operation) -> Operation {
    let mut operation = operation.clone();
    if !operation.keyspace.is_chunks()
        && let Action::Write { mutation, .. } = &mut operation.action
        && let Mutation::Put { value, .. } = mutation
    {
        *value = Bytes::copy_from_slice(value);
    }
    operation
}

impl Lane {
    fn pop(&mut self) -> Option<Call> {
        let call = self.calls.pop_front()?;
        self.bytes -= call.len;
        Some(call)
    }

    /// Drops the first requests while nobody waits for them. A node that was stalled is spared
    /// what other nodes have done meanwhile.
    fn skip_abandoned<T>(&mut self, pending: &BTreeMap<u64, T>) {
        while (self.calls.front()).is_some_and(|call| !pending.contains_key(&call.id)) {
            self.pop();
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that nobody waits for a reply any more.
    pub(super) fn abandon(&self, id: u64) {
        self.state().pending.remove(&id);
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn close(&self) {
        // The lock keeps a request from being queued after the last look at the pending ones.
        let mut state = self.state();
        self.is_closed.store(true, Ordering::Release);
        state.lanes = Default::default();
        drop(state);
        self.changed.notify_one();
        self.closed.notify_waiters();
    }

    /// Wakes the node for new requests, and hands each reply to its request. It runs after the
    /// client's other tasks that are ready, so the node finds all their requests.
    async fn pass_on(self: Arc<Self>) {
        let mut answered = Vec::new();
        loop {
            self.changed.notified().await;
            let mut state = self.state();
            let State {
                lanes,
                pending,
                replies,
                ..
            } = &mut *state;
            let waits = lanes.each_ref().map(|lane| !lane.calls.is_empty());
            let asker = |(id, reply)| Some((pending.remove(&id)?, reply));
            answered.extend(replies.drain(..).filter_map(asker));
            let lost = self.is_closed().then(|| std::mem::take(pending));
            drop(state);
            for (asked, _) in self.asked.iter().zip(waits).filter(|(_, waits)| *waits) {
                asked.notify_one();
            }
            for (asker, reply) in answered.drain(..) {
                // The request may have been given up just now.
                let _ = asker.send(reply);
            }
            if lost.is_some() {
                return;
            }
        }
    }

    /// Closes the link if the node's thread stalls. It counts beats and not time, so a pause of the
    /// whole process closes nothing.
    async fn watch(self: Arc<Self>) {
        let (mut seen, mut missed) = (0, 0);
        while missed < MISSED_BEATS && !self.is_closed() {
            tokio::time::sleep(Guest::BEAT).await;
            let beats = self.beats.load(Ordering::Relaxed);
            missed = if beats == seen { missed + 1 } else { 0 };
            seen = beats;
        }
        self.close();
    }
}

impl Guest {
    /// Number of lanes. Small requests use the first one, and never wait behind large ones.
    pub const LANES: usize = 2;
    /// How often the node has to call [`beat`](Self::beat).
    pub const BEAT: Duration = Duration::from_secs(1);

    /// Waits for requests on a lane, and appends some of them to `calls`. Never ends once the link
    /// is [closed](Self::closed).
    pub async fn take(&self, lane: usize, calls: &mut Vec<Call>) {
        while !self.try_take(lane, calls) {
            self.0.asked[lane].notified().await;
        }
    }

    fn try_take(&self, lane: usize, calls: &mut Vec<Call>) -> bool {
        let mut state = self.0.state();
        let (state, mut bytes) = (&mut *state, 0);
        let lane = &mut state.lanes[lane];
        while bytes < BATCH_BYTES {
            lane.skip_abandoned(&state.pending);
            let Some(call) = lane.pop() else { break };
            bytes += call.len;
            state.progress += 1;
            calls.push(call);
        }
        bytes > 0
    }

    /// Gives the client these replies, each with the id of its request. Leaves `replies` empty.
    pub fn reply(&self, replies: &mut Vec<(u64, ClientReply)>) {
        let mut state = self.0.state();
        state.progress += replies.len() as u64;
        state.replies.append(replies);
        drop(state);
        self.0.changed.notify_one();
    }

    /// Tells the client that the node's thread runs.
    pub fn beat(&self) {
        self.0.beats.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits until the client has closed the link.
    pub async fn closed(&self) {
        let mut closed = pin!(self.0.closed.notified());
        // From here on no notification is missed.
        closed.as_mut().enable();
        if !self.0.is_closed() {
            closed.await;
        }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.0.close();
    }
}
