//! [`Gates`]: keeps the requests that the cluster has no capacity for in the client. Here a timeout
//! is definite, and costs the nodes nothing (docs/decisions/load-shedding.md).

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, ReplyBody};
use dunlin_protocol::phrase::CLIENT_OVERLOADED;
use dunlin_protocol::{
    Action, Canary, ConcurrencyLimit, KeyspaceId, LoadClass, NodeId, OpId, Operation, Outcome,
    RequestOptions, Status, Tick, Ticket, Version,
};
use tokio::sync::{SemaphorePermit, oneshot};
use tokio::time::Timeout;

use super::auto_batching::lock;
use super::flights::Flights;
use super::{ANSWER_TIMEOUT, Core, Ended, OPERATION_BYTES};
use crate::attempts::Attempts;
use crate::net::connection::PendingReply;
use crate::task::boxed;
use crate::time::ticks::Ticks;

const INITIAL_LIMIT: usize = 128;
/// The queueing delay that a client may cause in the cluster. Nodes tolerate more.
const TARGET: Duration = Duration::from_millis(30);
/// A queue's length is sampled this often, and `TREND` samples in a row make a trend.
const SAMPLE: Duration = Duration::from_millis(100);
const TREND: u8 = 3;
/// With more time left, a refused request needs no budget, because it backs off for longer.
const AMPLE: Duration = Duration::from_millis(500);
const CAREFUL_FOR: Duration = Duration::from_secs(10);
/// Minimum time between two reports of overload.
const REPORT_EVERY: Duration = Duration::from_millis(500);
/// With this much in flight, a client asks whether other keyspaces wait behind its requests. Their
/// answer counts for `SHARED_FOR`.
const CROWDED: usize = 8;
pub(super) const SHARED_FOR: Duration = Duration::from_secs(2);

const SILENT: &str = "the cluster has not answered earlier requests, so this one was not sent";
pub(super) const SHED: &str =
    "requests arrive faster than the cluster completes them, so this one was not sent";

/// A gate for each class of requests.
#[derive(Debug, Default)]
pub(super) struct Gates {
    /// For each keyspace: when to ask next whether others are in use, and until when some are.
    neighbors: Arc<Mutex<BTreeMap<KeyspaceId, (Tick, Tick)>>>,
    all: Mutex<BTreeMap<LoadClass, Arc<Mutex<Gate>>>>,
    next_report: Mutex<Tick>,
}

#[derive(Debug)]
struct Gate {
    limit: ConcurrencyLimit,
    queue: VecDeque<Waiter>,
    /// The requests from a time of overload. They get the capacity that newer ones leave.
    backlog: VecDeque<Waiter>,
    sample: Sample,
    retries: RetryBudget,
    /// After a timeout, requests get more time to complete, and less to wait.
    careful_until: Tick,
    /// When a request last ended with its first attempt.
    answered_at: Tick,
    /// When any request last had a reply, or the gate was last empty.
    heard_at: Tick,
}

/// Allows a retry for every tenth request of about the last second.
#[derive(Debug, Default)]
struct RetryBudget {
    left: f64,
    at: Tick,
}

type Waiter = (Ticket, oneshot::Sender<Slot>);

#[derive(Debug, Default)]
struct Sample {
    at: Tick,
    len: usize,
    has_served_backlog: bool,
    has_shed: bool,
    growing: u8,
    steady: u8,
}

/// The place of a request in flight. Dropping it admits the next one.
#[derive(Debug)]
pub(super) struct Slot {
    gate: Arc<Mutex<Gate>>,
    ticks: Ticks,
    ticket: Ticket,
    /// `None` once the duration says nothing about the cluster's latency.
    since: Option<Tick>,
    refusals: u8,
    /// Whether its first attempt got no answer in time.
    is_late: bool,
    /// Whether it has timed out with ample time. That counts once the slot is free, or the limit
    /// would grow while late replies return such slots.
    has_expired: bool,
}

/// A request has waited for as long as it could.
pub(super) struct Shed {
    /// Whether no request of its class has had a reply for long.
    is_outage: bool,
}

impl Gates {
    /// Waits for a slot, as long as enough time is left to use it.
    async fn enter(
        &self,
        class: LoadClass,
        ticket: Ticket,
        ticks: Ticks,
        deadline: Tick,
        has_neighbors: impl FnOnce() -> bool,
    ) -> Result<Option<Slot>, Shed> {
        let now = ticks.now();
        let shared = Arc::clone(lock(&self.all).entry(class).or_insert_with(|| {
            Arc::new(Mutex::new(Gate {
                limit: ConcurrencyLimit::new(INITIAL_LIMIT, TARGET, now),
                queue: VecDeque::new(),
                backlog: VecDeque::new(),
                sample: Sample::default(),
                retries: RetryBudget::default(),
                careful_until: now,
                answered_at: now,
                heard_at: now,
            }))
        }));
        let waiting = {
            let mut gate = lock(&shared);
            gate.retries.earn(now);
            if gate.limit.in_flight() == 0 {
                gate.heard_at = now;
            }
            if gate.limit.in_flight() >= CROWDED {
                gate.limit.set_shared(has_neighbors());
            }
            // A short timeout is no overload while the cluster answers quickly.
            let is_urgent = deadline.since(now) <= 2 * TARGET && gate.limit.latency() < TARGET / 2;
            if gate.limit.is_hot(ticket) {
                return Ok(None);
            } else if gate.limit.try_begin(ticket) {
                drop(gate);
                return Ok(Some(Slot::new(shared, ticks, ticket, Some(now))));
            } else if is_urgent {
                return Ok(None);
            }
            let max_wait = gate.max_wait(now, deadline);
            max_wait.map(|it| (it, gate.enqueue(ticket, now)))
        };
        if let Some((max_wait, admitted)) = waiting
            && let Ok(Ok(mut slot)) = Box::pin(tokio::time::timeout(max_wait, admitted)).await
            // A busy runtime may report the slot long after the timeout.
            && ticks.now() <= now + max_wait + TARGET
        {
            slot.since = Some(ticks.now());
            return Ok(Some(slot));
        }
        let mut gate = lock(&shared);
        gate.sample.has_shed = true;
        let is_outage = ticks.now().since(gate.heard_at) > 2 * ANSWER_TIMEOUT;
        Err(Shed { is_outage })
    }

    /// Returns whether requests of a class wait.
    pub(super) fn is_queueing(&self, class: Option<LoadClass>) -> bool {
        let gate = class.and_then(|it| lock(&self.all).get(&it).cloned());
        gate.is_some_and(|it| !lock(&it).queue.is_empty())
    }

    pub(super) fn retain(&self, exists: impl Fn(KeyspaceId) -> bool) {
        lock(&self.all).retain(|class, _| exists(class.keyspace));
    }
}

impl Gate {
    /// Returns how long a request may wait, and still have the time to complete.
    fn max_wait(&self, now: Tick, deadline: Tick) -> Option<Duration> {
        let (left, usual) = (deadline.since(now), self.limit.latency().max(TARGET));
        let needed = if now < self.careful_until {
            (left - left / 5).min(8 * usual)
        } else {
            (left / 2).min(4 * usual)
        };
        left.checked_sub(needed.max((2 * self.limit.baseline()).clamp(2 * TARGET, AMPLE)))
    }

    fn enqueue(&mut self, ticket: Ticket, now: Tick) -> oneshot::Receiver<Slot> {
        for waiting in [&mut self.queue, &mut self.backlog] {
            while waiting.pop_front_if(|it| it.1.is_closed()).is_some() {}
        }
        if now.since(self.sample.at) >= SAMPLE {
            self.review(now);
        }
        let (sender, admitted) = oneshot::channel();
        self.queue.push_back((ticket, sender));
        admitted
    }

    /// Lets new requests overtake the queue once it is too long for some, so that latency is normal
    /// soon after an overload. A fixed number of callers would starve that backlog, so it returns
    /// to the front if the queue stays the same.
    fn review(&mut self, now: Tick) {
        let (last, len) = (&self.sample, self.queue.len());
        let has_changed = len.abs_diff(last.len) > self.limit.get() / 4;
        let count = |is_so, before: u8| if is_so { before % TREND + 1 } else { 0 };
        let growing = count(has_changed && len > last.len, last.growing);
        let steady = count(!has_changed && !last.has_served_backlog, last.steady);
        let overtakes = last.has_shed && (growing == TREND || self.backlog.is_empty());
        if overtakes || steady == TREND {
            self.backlog.append(&mut self.queue);
        }
        if steady == TREND {
            std::mem::swap(&mut self.backlog, &mut self.queue);
        }
        self.sample = Sample {
            at: now,
            len: self.queue.len(),
            has_served_backlog: false,
            has_shed: false,
            growing,
            steady,
        };
    }

    /// Takes the next request if capacity allows.
    fn admit(&mut self) -> Option<Waiter> {
        for (waiting, is_backlog) in [(&mut self.queue, false), (&mut self.backlog, true)] {
            while waiting.pop_front_if(|it| it.1.is_closed()).is_some() {}
            if let Some((ticket, _)) = waiting.front() {
                let has_capacity = self.limit.try_begin(*ticket);
                self.sample.has_served_backlog |= has_capacity && is_backlog;
                return waiting.pop_front_if(|_| has_capacity);
            }
        }
        None
    }
}

impl Slot {
    fn new(gate: Arc<Mutex<Gate>>, ticks: Ticks, ticket: Ticket, since: Option<Tick>) -> Self {
        Self {
            gate,
            ticks,
            ticket,
            since,
            refusals: 0,
            is_late: false,
            has_expired: false,
        }
    }

    /// Notes how a request with this timeout has ended.
    pub(super) fn note(&mut self, status: Status, timeout: Duration) {
        self.since = self.since.filter(|_| ConcurrencyLimit::is_timed(status));
        if matches!(status, Status::Timeout | Status::ReadTimeout) {
            lock(&self.gate).careful_until = self.ticks.now() + CAREFUL_FOR;
            (self.is_late, self.has_expired) = (true, timeout >= AMPLE);
        } else if self.is_late {
            lock(&self.gate).heard_at = self.ticks.now();
        }
    }

    /// Notes that a whole batch was refused, or has timed out.
    pub(super) fn note_failed_batch(&mut self, status: Status) {
        if status == Status::Overloaded {
            self.note_refusal(Duration::MAX);
        }
        self.note(status, Duration::ZERO);
    }

    /// Like `note`. The attempts of a request that has timed out still load the link and the
    /// cluster, so they keep the slot until one is answered, for a bounded time.
    pub(super) fn end(mut self, status: Status, timeout: Duration, flights: &mut Flights) {
        self.note(status, timeout);
        if !matches!(status, Status::Timeout | Status::ReadTimeout) {
            return;
        }
        flights.sent.retain(|it| !it.1.is_unsent());
        if !flights.sent.is_empty() {
            let mut late = Flights {
                sent: Vec::from_iter(flights.sent.drain(..).map(|it| (it.0, it.1, None))),
                ..Flights::default()
            };
            let until = self
                .ticks
                .instant(self.ticks.now() + timeout.min(2 * ANSWER_TIMEOUT));
            tokio::spawn(boxed(async move {
                let ended = self.ticks.now();
                late.next(until).await;
                // The latency ends with the timeout.
                self.since = self.since.map(|it| it + self.ticks.now().since(ended));
                drop(self);
            }));
        }
    }

    /// Gives the slot back unused.
    pub(super) fn give_back(mut self) {
        self.since = None;
    }

    /// Notes that a node has refused the request for overload. Returns whether to retry it with
    /// this much time left. Otherwise quick retries could cost more than all other work.
    pub(super) fn note_refusal(&mut self, left: Duration) -> bool {
        (self.since, self.refusals) = (None, self.refusals.saturating_add(1));
        let mut gate = lock(&self.gate);
        gate.heard_at = self.ticks.now();
        if self.refusals == 1 {
            gate.limit.note_refusal();
        }
        left > AMPLE || gate.retries.take()
    }

    /// Whether the request keeps the slot for its next attempt. That bounds the quick retries under
    /// overload, and the hedges while all requests are slow. A partition that keeps failing cannot
    /// take all slots.
    pub(super) fn covers(&mut self, attempts: &Attempts, is_hedge: bool) -> bool {
        self.is_late = true;
        let are_all_slow = |since| lock(&self.gate).answered_at <= since;
        self.refusals == 1 && attempts.is_shed() || is_hedge && self.since.is_some_and(are_all_slow)
    }
}

impl RetryBudget {
    fn earn(&mut self, now: Tick) {
        let seconds = now
            .since(std::mem::replace(&mut self.at, now))
            .as_secs_f64();
        self.left = self.left / (1.0 + seconds) + 0.1;
    }

    fn take(&mut self) -> bool {
        let has_one = self.left > 0.0;
        self.left -= f64::from(has_one);
        has_one
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let (now, mut gate) = (self.ticks.now(), lock(&self.gate));
        let took = self.since.map(|since| now.since(since));
        if took.is_some() && !self.is_late {
            (gate.answered_at, gate.heard_at) = (now, now);
        }
        if self.has_expired {
            gate.limit.note_timeout();
        }
        gate.limit.end(self.ticket, took, now);
        let admitted = Vec::from_iter(std::iter::from_fn(|| gate.admit()));
        drop(gate);
        for (ticket, waiter) in admitted {
            let slot = Self::new(self.gate.clone(), self.ticks, ticket, None);
            // A slot that nobody takes is dropped, and so passed on.
            drop(waiter.send(slot));
        }
    }
}

/// What decides whether an operation may be sent.
#[derive(Clone, Copy)]
pub(super) struct Admission {
    entry: Option<(LoadClass, Ticket)>,
    bytes: usize,
    op_id: OpId,
    /// Whether it is a write whose id the caller chose, and so may have been sent at any time.
    is_chosen: bool,
    is_tried: bool,
}

impl Admission {
    /// A batch may have `tried` the operation.
    pub(super) fn of(operation: &Operation, options: &RequestOptions, tried: Option<OpId>) -> Self {
        let (is_write, bytes) = (operation.action.is_write(), operation.byte_len());
        // Work that has begun goes first.
        let class = LoadClass::of(operation.keyspace, is_write, options.consistency)
            .filter(|_| tried.is_none() && operation.action != Action::Outcome);
        Self {
            entry: class.map(|it| (it, it.single(operation.key.as_bytes()).with_bytes(bytes))),
            bytes,
            op_id: tried.unwrap_or(operation.op_id),
            is_chosen: is_write && !operation.op_id.is_zero(),
            is_tried: tried.is_some(),
        }
    }

    pub(super) fn class(self) -> Option<LoadClass> {
        self.entry.map(|it| it.0)
    }

    fn refuse(self, why: &str) -> Box<Ended> {
        let status = if self.is_chosen || self.is_tried {
            Status::Timeout
        } else {
            Status::Overloaded
        };
        Box::new(Ended {
            refused_with: self
                .is_chosen
                .then(|| Outcome::because(Status::Overloaded, why).into()),
            ..Ended::unsent(Outcome::because(status, why), self.op_id)
        })
    }
}

impl Core {
    /// Waits until an operation may be sent, and for its memory.
    pub(super) async fn wait_for_capacity(
        &self,
        admission: Admission,
        deadline: Tick,
    ) -> Result<(Option<Slot>, SemaphorePermit<'_>), Box<Ended>> {
        let entered = self.enter_gate(admission.entry, deadline).await;
        let slot =
            entered.map_err(|it| admission.refuse(if it.is_outage { SILENT } else { SHED }))?;
        let size = u32::try_from(OPERATION_BYTES + admission.bytes).unwrap_or(u32::MAX);
        let permit = (self.bytes).acquire_many(size.min(self.options.max_bytes_in_flight));
        match tokio::time::timeout_at(self.ticks.instant(deadline), permit).await {
            Ok(Ok(permit)) => Ok((slot, permit)),
            _ => Err(admission.refuse(CLIENT_OVERLOADED)),
        }
    }

    pub(super) fn is_connected_to_any(&self, nodes: &[NodeId]) -> bool {
        nodes.iter().any(|it| self.pool.live(*it).is_some())
    }

    /// Waits until a request may be sent. One without a class, or for a hot key, needs no slot.
    pub(super) async fn enter_gate(
        &self,
        entry: Option<(LoadClass, Ticket)>,
        deadline: Tick,
    ) -> Result<Option<Slot>, Shed> {
        let Some((class, ticket)) = entry.filter(|_| !Canary::NothingIsShed.is_planted()) else {
            return Ok(None);
        };
        let has_neighbors = || self.has_neighbors(class.keyspace);
        let entered = self
            .gates
            .enter(class, ticket, self.ticks, deadline, has_neighbors);
        let entered = entered.await;
        if entered.as_ref().is_err_and(|it| !it.is_outage) {
            self.report_overload();
        }
        entered
    }

    /// Tells the nodes of an overload that they cannot see, for `dunlin status` and alerts.
    fn report_overload(&self) {
        let (now, mut next) = (self.ticks.now(), lock(&self.gates.next_report));
        if now < *next {
            return;
        }
        *next = now + REPORT_EVERY;
        for reply in self.ask_connected(&ClientRequest::Overloaded) {
            tokio::spawn(boxed(reply));
        }
    }

    /// Returns whether a node has recently served another keyspace. Asks again if that is due.
    pub(crate) fn has_neighbors(&self, keyspace: KeyspaceId) -> bool {
        // Beside `system`, a single keyspace has no neighbors.
        if self.topology().keyspaces.len() <= 2 {
            return false;
        }
        let (now, mut all) = (self.ticks.now(), lock(&self.gates.neighbors));
        let (ask_at, until) = all.entry(keyspace).or_default();
        let is_shared = now < *until;
        if now < *ask_at {
            return is_shared;
        }
        *ask_at = now + REPORT_EVERY;
        all.retain(|_, (ask_at, _)| now < *ask_at + SHARED_FOR);
        drop(all);
        for reply in self.ask_connected(&ClientRequest::Neighbors(keyspace)) {
            let (all, ticks) = (self.gates.neighbors.clone(), self.ticks);
            tokio::spawn(boxed(async move {
                if let Ok(Ok(reply)) = reply.await
                    && matches!(reply.body, ReplyBody::Outcome(it) if it.number == Some(1))
                {
                    lock(&all).entry(keyspace).or_default().1 = ticks.now() + SHARED_FOR;
                }
            }));
        }
        is_shared
    }

    fn ask_connected(&self, request: &ClientRequest) -> Vec<Timeout<PendingReply>> {
        let topology = self.topology();
        let live = (topology.members.iter()).filter_map(|it| self.pool.live(it.id));
        let asked = live.filter(|it| it.version >= Version::OVERLOAD);
        let asked = asked.filter_map(|it| it.ask(request).ok());
        Vec::from_iter(asked.map(|it| tokio::time::timeout(ANSWER_TIMEOUT, it)))
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::Level;
    use tokio::sync::Semaphore;
    use tokio::task::JoinSet;
    use tokio::time::{Instant, sleep};

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    /// Serves 4,000 requests a second.
    struct Server(Gates, Ticks, Semaphore);

    impl Server {
        fn start() -> Arc<Self> {
            dunlin_tidy::deadline();
            Arc::new(Self(Gates::default(), Ticks::start(), Semaphore::new(4)))
        }

        /// Returns the latency of a request with three seconds to spare.
        async fn ask(self: Arc<Self>) -> Option<Duration> {
            let class = LoadClass::of(KeyspaceId::DEFAULT, true, Level::Quorum.into())?;
            let (began, deadline) = (Instant::now(), self.1.now() + 3_000 * MILLI);
            let _slot = self
                .0
                .enter(class, Ticket::batch(1), self.1, deadline, || false)
                .await
                .ok()?;
            let _turn = self.2.acquire().await;
            sleep(MILLI).await;
            Some(began.elapsed())
        }

        async fn offer(self: &Arc<Self>, per_milli: u32, millis: u32) -> JoinSet<Option<Duration>> {
            let mut asked = JoinSet::new();
            for _ in 0..millis {
                (0..per_milli).for_each(|_| drop(asked.spawn(self.clone().ask())));
                sleep(MILLI).await;
            }
            asked
        }
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "long"]
    async fn latency_is_normal_two_seconds_after_an_overload() {
        for (per_milli, millis) in [(6, 12_000), (12, 6_000)] {
            let server = Server::start();
            let _earlier = [
                server.offer(per_milli, millis).await,
                server.offer(2, 2_000).await,
            ];
            let later = server.offer(2, 200).await.join_all().await;
            let is_quick = |it: &Option<Duration>| it.is_some_and(|it| it < 150 * MILLI);
            assert!(later.iter().all(is_quick), "{:?}", later.iter().max());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_does_not_grow_while_expired_requests_return_their_slots() {
        let server = Server::start();
        let Server(gates, ticks, _) = &*server;
        let class = LoadClass::of(KeyspaceId::DEFAULT, true, Level::Quorum.into()).expect("any");
        let mut slots = Vec::new();
        for _ in 0..INITIAL_LIMIT {
            let slot = gates.enter(class, Ticket::batch(1), *ticks, Tick::NEVER, || false);
            slots.push(slot.await.ok().flatten().expect("it fits"));
        }
        (slots.iter_mut()).for_each(|it| it.note(Status::ReadTimeout, AMPLE));
        for mut slot in slots {
            sleep(20 * MILLI).await;
            slot.since = Some(ticks.now());
            drop(slot);
        }
        assert!(lock(&lock(&gates.all)[&class]).limit.get() < INITIAL_LIMIT / 4);
    }

    #[tokio::test(start_paused = true)]
    async fn neither_a_burst_nor_many_callers_are_refused() {
        let server = Server::start();
        let burst = server.offer(8_000, 1).await.join_all().await;
        assert!(burst.iter().all(Option::is_some));
        let mut callers = JoinSet::new();
        for number in 0..4_000 {
            let server = server.clone();
            callers.spawn(async move {
                sleep(number / 4 * MILLI).await;
                for _ in 0..8 {
                    server.clone().ask().await.expect("it is served");
                }
            });
        }
        callers.join_all().await;
    }
}
