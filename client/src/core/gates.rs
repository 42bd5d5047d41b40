//! [`Gates`]: keeps the requests that the cluster has no capacity for in the client. Here a timeout
//! is definite, and costs the nodes nothing (docs/decisions/load-shedding.md).

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dunlin_protocol::message::ClientRequest;
use dunlin_protocol::phrase::CLIENT_OVERLOADED;
use dunlin_protocol::{
    Action, Canary, ConcurrencyLimit, KeyspaceId, LoadClass, OpId, Operation, Outcome,
    RequestOptions, Status, Tick, Ticket, Version,
};
use tokio::sync::{SemaphorePermit, oneshot};

use super::auto_batching::lock;
use super::{ANSWER_TIMEOUT, Core, Ended, OPERATION_BYTES};
use crate::attempts::Attempts;
use crate::task::boxed;
use crate::ticks::Ticks;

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

pub(super) const SHED: &str =
    "requests arrive faster than the cluster completes them, so this one was not sent";

/// A gate for each class of requests.
#[derive(Debug, Default)]
pub(super) struct Gates {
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
}

/// A request has waited for as long as it could.
pub(super) struct Shed;

impl Gates {
    /// Waits for a slot, as long as enough time is left to use it.
    async fn enter(
        &self,
        class: LoadClass,
        ticket: Ticket,
        ticks: Ticks,
        deadline: Tick,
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
            }))
        }));
        let waiting = {
            let mut gate = lock(&shared);
            gate.retries.earn(now);
            // A short timeout is no overload while the cluster answers quickly.
            let is_hurried = deadline.since(now) <= 2 * TARGET && gate.limit.latency() < TARGET / 2;
            if gate.limit.is_hot(ticket) {
                return Ok(None);
            } else if gate.limit.try_begin(ticket) {
                drop(gate);
                return Ok(Some(Slot::new(shared, ticks, ticket, Some(now))));
            } else if is_hurried {
                return Ok(None);
            }
            let patience = gate.patience(now, deadline);
            patience.map(|it| (it, gate.enqueue(ticket, now)))
        };
        if let Some((patience, admitted)) = waiting
            && let Ok(Ok(mut slot)) = Box::pin(tokio::time::timeout(patience, admitted)).await
            // A busy runtime may report the slot long after the timeout.
            && ticks.now() <= now + patience + TARGET
        {
            slot.since = Some(ticks.now());
            return Ok(Some(slot));
        }
        lock(&shared).sample.has_shed = true;
        Err(Shed)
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
    fn patience(&self, now: Tick, deadline: Tick) -> Option<Duration> {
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

    /// Takes the next request if there is room for it.
    fn admit(&mut self) -> Option<Waiter> {
        for (waiting, is_backlog) in [(&mut self.queue, false), (&mut self.backlog, true)] {
            while waiting.pop_front_if(|it| it.1.is_closed()).is_some() {}
            if let Some((ticket, _)) = waiting.front() {
                let has_room = self.limit.try_begin(*ticket);
                self.sample.has_served_backlog |= has_room && is_backlog;
                return waiting.pop_front_if(|_| has_room);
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
        }
    }

    /// Notes how the request has ended.
    pub(super) fn note(&mut self, status: Status) {
        self.since = self.since.filter(|_| ConcurrencyLimit::is_timed(status));
        if matches!(status, Status::Timeout | Status::ReadTimeout) {
            lock(&self.gate).careful_until = self.ticks.now() + CAREFUL_FOR;
        }
    }

    /// Notes that a node has refused the request for overload. Returns whether to retry it with
    /// this much time left. Otherwise quick retries could cost more than all other work.
    pub(super) fn note_refusal(&mut self, left: Duration) -> bool {
        (self.since, self.refusals) = (None, self.refusals.saturating_add(1));
        let mut gate = lock(&self.gate);
        if self.refusals == 1 {
            gate.limit.note_refusal();
        }
        left > AMPLE || gate.retries.take()
    }

    /// Whether the request keeps the slot for its next attempt. That bounds the quick retries under
    /// overload, while a partition that keeps failing cannot take all slots.
    pub(super) fn covers(&self, attempts: &Attempts) -> bool {
        self.refusals == 1 && attempts.is_shed()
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

impl Core {
    /// Waits until an operation may be sent, and for its memory. A batch may have `tried` it.
    pub(super) async fn wait_for_room(
        &self,
        operation: &Operation,
        options: &RequestOptions,
        tried: Option<OpId>,
        deadline: Tick,
    ) -> Result<(Option<Slot>, SemaphorePermit<'_>), Box<Ended>> {
        let is_write = operation.action.is_write();
        let refuse = |why: &str| {
            // A write whose id the caller chose may have been sent before, until whatever time.
            let is_chosen = is_write && !operation.op_id.is_zero();
            let status = if is_chosen || tried.is_some() {
                Status::Timeout
            } else {
                Status::Overloaded
            };
            let op_id = tried.unwrap_or(operation.op_id);
            Box::new(Ended {
                refused_with: is_chosen.then_some(Status::Overloaded),
                ..Ended::unsent(Outcome::because(status, why), op_id)
            })
        };
        // Work that has begun goes first.
        let class = LoadClass::of(operation.keyspace, is_write, options.consistency)
            .filter(|_| tried.is_none() && operation.action != Action::Outcome);
        let (key, bytes) = (operation.key.as_bytes(), operation.byte_len());
        let entry = class.map(|it| (it, it.single(key).with_bytes(bytes)));
        let entered = self.enter_gate(entry, deadline).await;
        let slot = entered.map_err(|Shed| refuse(SHED))?;
        let size = u32::try_from(OPERATION_BYTES + bytes).unwrap_or(u32::MAX);
        let room = (self.bytes).acquire_many(size.min(self.options.max_bytes_in_flight));
        match tokio::time::timeout_at(self.ticks.instant(deadline), room).await {
            Ok(Ok(room)) => Ok((slot, room)),
            _ => Err(refuse(CLIENT_OVERLOADED)),
        }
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
        let entered = self.gates.enter(class, ticket, self.ticks, deadline).await;
        entered.inspect_err(|Shed| self.report_overload())
    }

    /// Tells the nodes of an overload that they cannot see, for `dunlin status` and alerts.
    fn report_overload(&self) {
        let (now, mut next) = (self.ticks.now(), lock(&self.gates.next_report));
        if now < *next {
            return;
        }
        *next = now + REPORT_EVERY;
        let topology = self.topology();
        let live = (topology.members.iter()).filter_map(|it| self.pool.live(it.id));
        for connection in live.filter(|it| it.version >= Version::OVERLOAD) {
            if let Ok(reply) = connection.ask(&ClientRequest::Overloaded) {
                tokio::spawn(boxed(tokio::time::timeout(ANSWER_TIMEOUT, reply)));
            }
        }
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
                .enter(class, Ticket::batch(1), self.1, deadline)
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
