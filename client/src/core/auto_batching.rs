//! Turns single operations that begin at the same moment into batches.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use dunlin_protocol::message::{Batch, BatchAction, BatchResult};
use dunlin_protocol::{
    Action, KeyspaceId, Level, LoadClass, Mark, Millis, OpId, Operation, RequestOptions, Stamp,
    Status, Tick, Ticket, Topology, Version,
};
use tokio::sync::{Notify, oneshot};

use super::{BatchItem, BatchTerms, Core, ItemAttempt};
use crate::task::boxed;
use crate::trace::current_trace;

/// An operation with less time could not afford a batch that fails.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// All keys of a batch wait for its slowest one, which matters if that takes this long.
const SLOW: Duration = Duration::from_millis(50);
/// How long operations go singly after a batch was slow, or left over a quarter of its keys open.
const PAUSE: Duration = Duration::from_secs(1);
/// With this many operations of a class in flight, a client counts as busy.
const BUSY: usize = 32;
/// A busy client's batch waits for more operations for half of the last batch's latency, within
/// these bounds.
const LEAST_GATHER: Duration = Duration::from_millis(2);
const MOST_GATHER: Duration = Duration::from_millis(10);
/// An open batch of gets takes this many, since a large cluster splits them among its copysets.
const MOST_GETS: usize = 4 * Batch::MAX_KEYS;

/// Which single operations are batched.
#[derive(Clone, Copy)]
pub(crate) enum AutoBatching {
    /// The gets of a busy client. This is the default.
    BusyGets,
    All,
    None,
}

/// The batches that still take operations.
#[derive(Debug, Default)]
pub(super) struct AutoBatches {
    /// An [`AutoBatching`].
    mode: AtomicU8,
    /// The tick from which operations are batched.
    from: AtomicU64,
    lanes: Mutex<BTreeMap<LoadClass, Arc<Lane>>>,
    /// Each batch belongs to the task that will send it.
    open: Mutex<Vec<Weak<Mutex<Option<OpenBatch>>>>>,
}

/// The operations of one load class. Other classes, and so other tenants, never delay them.
#[derive(Debug, Default)]
struct Lane {
    /// The operations in flight that a batch could carry.
    in_flight: AtomicUsize,
    /// How many of them wait in open batches.
    gathered: AtomicUsize,
    ready: Notify,
    /// The latency of its last batch.
    latency: Mutex<Duration>,
    /// The most operations that one open batch takes.
    capacity: usize,
}

/// Counts an operation as in flight.
pub(super) struct Counted(Arc<Lane>);

struct OpenBatch {
    keyspace: KeyspaceId,
    topology: Arc<Topology>,
    options: RequestOptions,
    /// The earliest deadline of its operations.
    deadline: Tick,
    members: Vec<(BatchItem, oneshot::Sender<ItemAttempt>)>,
}

impl AutoBatches {
    pub(super) fn retain(&self, exists: impl Fn(KeyspaceId) -> bool) {
        lock(&self.lanes).retain(|class, _| exists(class.keyspace));
    }
}

impl Lane {
    /// Whether the open batches should be sent. A quarter of the operations makes them large, and
    /// leaves enough others to keep the cluster busy.
    fn is_ready(&self) -> bool {
        let in_flight = self.in_flight.load(Ordering::SeqCst);
        let enough = (in_flight / 4).min(self.capacity);
        in_flight < BUSY || self.gathered.load(Ordering::SeqCst) >= enough
    }

    fn wake_if_ready(&self) {
        if self.gathered.load(Ordering::SeqCst) > 0 && self.is_ready() {
            self.ready.notify_waiters();
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::SeqCst);
        self.0.wake_if_ready();
    }
}

impl Core {
    pub(crate) fn set_auto_batching(&self, mode: AutoBatching) {
        self.auto_batches.mode.store(mode as u8, Ordering::Relaxed);
    }

    /// Lets a batch make the first attempt of an operation, if it can. Returns the topology of that
    /// attempt, and its future result. A get that goes singly because the client is not busy
    /// stays `counted` until it ends.
    pub(super) fn join_batch(
        self: &Arc<Self>,
        operation: &Operation,
        options: RequestOptions,
        (now, timeout): (Tick, Duration),
        expires_at: Option<Millis>,
        counted: &mut Option<Counted>,
    ) -> Option<(Arc<Topology>, impl Future<Output = ItemAttempt> + use<>)> {
        let (batches, is_write) = (&self.auto_batches, operation.action.is_write());
        let mode = batches.mode.load(Ordering::Relaxed);
        let takes_all = mode == AutoBatching::All as u8;
        if !(takes_all || !is_write && mode == AutoBatching::BusyGets as u8)
            || now.0 < batches.from.load(Ordering::Relaxed)
            || timeout < MIN_TIMEOUT
        {
            return None;
        }
        let action = batch_action(operation, &options)?;
        let names = self.names();
        let topology = &names.topology;
        // One session's stamps must not become the floor of all. Across regions, a key that needs a
        // second attempt would lose more than the others gain.
        if names.version() < Version::BATCHES
            || operation.epoch != topology.epoch
            || current_trace().is_some()
            || !operation.seen.is_zero() && operation.seen > self.seen()
            || !self
                .crossing(operation, options.consistency, topology)
                .is_zero()
        {
            return None;
        }
        let class = LoadClass::of(operation.keyspace, is_write, options.consistency)?;
        let capacity = if is_write { Batch::MAX_KEYS } else { MOST_GETS };
        let new = || {
            Arc::new(Lane {
                capacity,
                ..Lane::default()
            })
        };
        let lane = Arc::clone(lock(&batches.lanes).entry(class).or_insert_with(new));
        let in_flight = lane.in_flight.fetch_add(1, Ordering::SeqCst) + 1;
        let member = Counted(lane);
        // The requests of other keyspaces would wait behind whole batches.
        if !takes_all && (in_flight < BUSY || self.has_neighbors(operation.keyspace)) {
            *counted = Some(member);
            return None;
        }
        let (sender, attempt) = oneshot::channel();
        let item = BatchItem {
            key: operation.key.clone(),
            action,
            expires_at,
            write_id: None,
        };
        let mut shared = RequestOptions::at(options.consistency);
        shared.is_default = options.is_default;
        self.enqueue(
            (operation.keyspace, &member.0),
            topology,
            shared,
            now + timeout,
            (item, sender),
        )?;
        member.0.wake_if_ready();
        // Only the end of its runtime stops the batch's task.
        let abandoned = |_| ItemAttempt::unsent_as(BatchResult::Unknown);
        Some((topology.clone(), async move {
            let _member = member;
            attempt.await.unwrap_or_else(abandoned)
        }))
    }

    /// Adds an item to a batch of its kind. Refuses a second write of a key, because nodes
    /// protect themselves against hot keys only among single operations.
    fn enqueue(
        self: &Arc<Self>,
        (keyspace, lane): (KeyspaceId, &Arc<Lane>),
        topology: &Arc<Topology>,
        options: RequestOptions,
        deadline: Tick,
        member: (BatchItem, oneshot::Sender<ItemAttempt>),
    ) -> Option<()> {
        let is_write = member.0.action.is_write();
        // Few nodes get a batch in one piece. With all gets in it, they and the client would take
        // turns being idle.
        let capacity = if is_write || topology.members.len() > 3 {
            lane.capacity
        } else {
            (lane.in_flight.load(Ordering::SeqCst) / 2).clamp(2 * BUSY, lane.capacity)
        };
        let is_alike = |it: &&mut OpenBatch| {
            (it.keyspace, it.options) == (keyspace, options)
                && Arc::ptr_eq(&it.topology, topology)
                && it.members[0].0.action.is_write() == is_write
                && it.members.len() < capacity
        };
        let mut open = lock(&self.auto_batches.open);
        for batch in open.iter().rev().filter_map(Weak::upgrade) {
            if let Some(batch) = lock(&batch).as_mut().filter(is_alike) {
                if is_write && batch.members.iter().any(|(it, _)| it.key == member.0.key) {
                    return None;
                }
                batch.deadline = batch.deadline.min(deadline);
                batch.members.push(member);
                lane.gathered.fetch_add(1, Ordering::SeqCst);
                return Some(());
            }
        }
        let (topology, members) = (topology.clone(), vec![member]);
        let batch = OpenBatch {
            keyspace,
            topology,
            options,
            deadline,
            members,
        };
        let batch = Arc::new(Mutex::new(Some(batch)));
        lane.gathered.fetch_add(1, Ordering::SeqCst);
        open.retain(|it| it.strong_count() > 0);
        open.push(Arc::downgrade(&batch));
        drop(open);
        // The tasks that are ready now run first, and may join.
        tokio::spawn(boxed(self.clone().send_open(batch, keyspace, lane.clone())));
        Some(())
    }

    async fn send_open(
        self: Arc<Self>,
        shared: Arc<Mutex<Option<OpenBatch>>>,
        keyspace: KeyspaceId,
        lane: Arc<Lane>,
    ) {
        let ready = lane.ready.notified();
        if !lane.is_ready() && !self.has_neighbors(keyspace) {
            let most = (*lock(&lane.latency) / 2).clamp(LEAST_GATHER, MOST_GATHER);
            let _ = tokio::time::timeout(most, ready).await;
        }
        let batch = lock(&shared).take().expect("only this task takes it");
        drop(shared);
        lane.gathered
            .fetch_sub(batch.members.len(), Ordering::SeqCst);
        let is_write = batch.members[0].0.action.is_write();
        let class = LoadClass::of(batch.keyspace, is_write, batch.options.consistency);
        // Each key counts like a single request, because it may cost as much, or become one.
        let ticket = Ticket::batch(4 * batch.members.len());
        let entry = class.filter(|_| batch.members.len() > 1).zip(Some(ticket));
        let mut slot = self.enter_gate(entry, batch.deadline).await;
        // A cancelled write must not get a later id than its caller's next one.
        let waiting = batch.members.into_iter().filter(|(_, it)| !it.is_closed());
        let (items, senders): (Vec<_>, Vec<_>) = waiting.unzip();
        let began = self.ticks.now();
        let terms = BatchTerms {
            keyspace: batch.keyspace,
            topology: batch.topology,
            options: batch.options,
            floor: Stamp::ZERO,
            timeout: batch.deadline.since(began),
            is_observed: true,
            is_background: false,
            is_automatic: true,
        };
        let attempts = if items.len() < 2 || slot.is_err() {
            vec![ItemAttempt::unsent_as(BatchResult::Skipped); items.len()]
        } else {
            Mark::AutoBatch.meet();
            let attempts = boxed(self.attempt_batches(&terms, &items)).await;
            let is_open =
                |it: &&ItemAttempt| matches!(it.result, BatchResult::Skipped | BatchResult::Tried);
            let (open, now) = (attempts.iter().filter(is_open).count(), self.ticks.now());
            *lock(&lane.latency) = now.since(began);
            let failure = attempts.iter().find_map(|it| it.failure);
            if let (Ok(Some(slot)), Some(status)) = (&mut slot, failure) {
                slot.note_failed_batch(status);
            }
            let (is_slow, is_open) = (now.since(began) > SLOW, open > items.len().div_ceil(4));
            // Gets stay open if their values are large. Large writes never join a batch.
            let is_unfit = is_open && !is_write;
            // Single operations would only add to an overload. But only they keep their slots while
            // their unanswered attempts still load the cluster.
            let is_overload = failure.map_or(is_slow && !is_unfit, |it| it != Status::Timeout)
                && self.gates.is_queueing(class);
            if (is_slow || is_open) && !is_overload {
                self.auto_batches
                    .from
                    .store((now + PAUSE).0, Ordering::Relaxed);
            }
            attempts
        };
        for (sender, attempt) in senders.into_iter().zip(attempts) {
            // The caller may have stopped waiting.
            let _ = sender.send(attempt);
        }
    }
}

/// Returns the operation as an item of a batch, if that can do all that it asks for.
fn batch_action(operation: &Operation, options: &RequestOptions) -> Option<BatchAction> {
    if operation.op_id != OpId::ZERO
        || operation.wants_receipt
        || operation.keyspace == KeyspaceId::SYSTEM
        || operation.keyspace.is_chunks()
    {
        return None;
    }
    let mutation = match &operation.action {
        Action::Read { value: true } => {
            return Some(BatchAction::Get {
                version: options.session_version,
                acknowledged_by: options.acknowledged_by,
            });
        }
        Action::Write {
            conditions,
            mutation,
        } if conditions.is_empty() => mutation,
        _ => return None,
    };
    let is_plain = options.consistency != Level::Serial.into()
        && BatchItem::fits(operation.key.as_bytes(), mutation);
    is_plain.then(|| BatchItem::action_of(mutation.clone()))
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
