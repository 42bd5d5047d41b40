//! `Load`: sends the requests of a plan to a store.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Level, Stamp, Status};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::inserts::Inserts;
use super::meter::Meter;
use super::pace::Pace;
use super::pattern::Pattern;
use super::plan::{InvalidPlan, Plan, Workload};
use super::report::{Progress, Report};
use super::schedule::Schedule;
use super::store::{Failed, Request, Store};
use super::traffic::{Issued, Traffic, payload};
use crate::task::boxed;

const SECOND: Duration = Duration::from_secs(1);
/// Backoff of a client after a failure. Without it, a store that refuses at once would be asked in
/// a tight loop.
const BACKOFF: Duration = Duration::from_millis(5);
/// An open loop wakes at most once in this time. A wake-up and a packet for each request would take
/// more CPU time than the requests themselves.
const TICK: Duration = Duration::from_micros(250);
/// Number of keys that are stored at the same time before the measurement, unless the plan has
/// more clients.
const LOADERS: u64 = 64;
/// How often storing a key is tried again.
const TRIES: u32 = 5;

/// A load. Call [`prepare`](Self::prepare), and then [`run`](Self::run).
#[derive(Debug)]
pub struct Load<S> {
    store: S,
    plan: Arc<Plan>,
    pattern: Pattern,
    payload: Bytes,
    /// Number of requests that a client of a closed loop sends together.
    batch: usize,
    /// Whether an open loop uses the most precise timer. Otherwise it uses tokio's, whose time can
    /// be paused.
    fine: bool,
    /// For compare-and-set: the versions of each client's keys.
    versions: Vec<Vec<Stamp>>,
}

/// A key could not be stored before the measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot store the keys: {}", status.sentence())]
pub struct PrepareError {
    /// The reason.
    pub status: Status,
}

/// The state that all tasks of a run share.
struct Shared<S> {
    store: S,
    meter: Mutex<Meter>,
    end: Instant,
}

impl<S: Store> Load<S> {
    /// Creates a load of `plan` on `store`.
    ///
    /// # Errors
    /// Fails if the plan is invalid.
    pub fn new(store: S, plan: Plan) -> Result<Self, InvalidPlan> {
        plan.check()?;
        let versions = match plan.workload {
            Workload::Cas => {
                vec![vec![Stamp::ZERO; plan.keys_of_a_client() as usize]; plan.clients]
            }
            _ => vec![Vec::new(); plan.clients],
        };
        Ok(Self {
            store,
            payload: payload(&plan),
            plan: Arc::new(plan),
            pattern: Pattern::default(),
            batch: 1,
            fine: true,
            versions,
        })
    }

    /// Sets which keys are asked for, and the mix of operations.
    #[must_use]
    pub fn with_pattern(self, pattern: Pattern) -> Self {
        Self { pattern, ..self }
    }

    /// Lets each client of a closed loop [send](Store::send_many) so many requests together. Each
    /// counts as an operation, with the latency of its batch. A batch has only single requests:
    /// a scan becomes a get, and a read-modify-write a put.
    #[must_use]
    pub fn with_batch(self, batch: usize) -> Self {
        Self { batch, ..self }
    }

    #[cfg(test)]
    pub(crate) fn in_paused_time(self) -> Self {
        Self {
            fine: false,
            ..self
        }
    }

    /// Stores the keys that the load needs. Each second, `progress` gets the number of keys stored
    /// and the number of all.
    ///
    /// # Errors
    /// Fails if a key cannot be stored.
    pub async fn prepare(
        &mut self,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<(), PrepareError> {
        let all = self.plan.keys_to_prepare();
        let first = match self.plan.workload {
            Workload::Cas => 0,
            _ => self.pattern.stored.min(all),
        };
        let total = all - first;
        if total == 0 {
            return Ok(());
        }
        let stored = Arc::new(AtomicU64::new(0));
        let mut loaders = JoinSet::new();
        let parts = LOADERS.max(self.plan.clients as u64).min(total);
        for part in 0..parts {
            let share = move |part: u64| {
                let before = u128::from(total) * u128::from(part) / u128::from(parts);
                first + u64::try_from(before).unwrap_or(total)
            };
            let mut traffic = Traffic::new(
                self.plan.clone(),
                self.pattern,
                self.payload.clone(),
                part as usize,
                Vec::new(),
                Arc::default(),
            );
            let (store, plan, stored) = (self.store.clone(), self.plan.clone(), stored.clone());
            loaders.spawn(boxed(async move {
                let mut versions = Vec::new();
                for number in share(part)..share(part + 1) {
                    let version = store_key(&store, &plan, number, traffic.value()).await?;
                    if plan.workload == Workload::Cas {
                        versions.push(version);
                    }
                    stored.fetch_add(1, Ordering::Relaxed);
                }
                Ok((share(part), versions))
            }));
        }
        let mut seconds = seconds();
        loop {
            tokio::select! {
                biased;
                loader = loaders.join_next() => match loader {
                    None => break,
                    Some(loaded) => {
                        let (first, versions) = finished(loaded)?;
                        self.keep(first, versions);
                    }
                },
                _ = seconds.tick() => progress(stored.load(Ordering::Relaxed), total),
            }
        }
        progress(total, total);
        Ok(())
    }

    /// Remembers the versions of the keys from number `first` on, for compare-and-set.
    fn keep(&mut self, first: u64, versions: Vec<Stamp>) {
        let own = self.plan.keys_of_a_client();
        for (number, version) in (first..).zip(versions) {
            if self.plan.is_hot() {
                self.versions.iter_mut().for_each(|all| all.fill(version));
            } else {
                self.versions[(number / own) as usize][(number % own) as usize] = version;
            }
        }
    }

    /// Sends requests until the duration of the plan is over, and waits for the last answers. Ends
    /// at once when `stop` is ready. Calls `progress` each second.
    pub async fn run(
        self,
        stop: impl Future<Output = ()>,
        mut progress: impl FnMut(&Progress),
    ) -> Report {
        let start = Instant::now();
        let end = start + self.plan.duration;
        let meter = Mutex::new(Meter::new(self.plan.clients, start, end));
        let shared = Arc::new(Shared {
            store: self.store,
            meter,
            end,
        });
        let open = self
            .plan
            .rate
            .map(|rate| Arc::new(Open::new(Schedule::new(start, rate, self.plan.duration))));
        let mut tasks = JoinSet::new();
        let inserts = Arc::new(Inserts::default());
        for (client, versions) in self.versions.into_iter().enumerate() {
            let traffic = Traffic::new(
                self.plan.clone(),
                self.pattern,
                self.payload.clone(),
                client,
                versions,
                inserts.clone(),
            );
            match &open {
                None if self.batch > 1 => {
                    tasks.spawn(boxed(batch_loop(
                        shared.clone(),
                        traffic,
                        client,
                        self.batch,
                    )));
                }
                None => {
                    drop(tasks.spawn(boxed(closed_loop(shared.clone(), traffic, client, start))))
                }
                Some(open) => drop(tasks.spawn(boxed(open_loop(
                    shared.clone(),
                    open.clone(),
                    traffic,
                    client,
                )))),
            }
        }
        if let Some(open) = open.clone() {
            let mut pace = if self.fine {
                Pace::finest()
            } else {
                Pace::Coarse
            };
            tasks.spawn(boxed(async move { open.release(&mut pace, end).await }));
        }
        let mut seconds = seconds();
        tokio::pin!(stop);
        loop {
            tokio::select! {
                biased;
                () = &mut stop => break,
                task = tasks.join_next() => match task {
                    None => break,
                    Some(ended) => finished(ended),
                },
                _ = seconds.tick() => {
                    let seen = shared.meter().progress(Instant::now());
                    progress(&seen);
                }
            }
        }
        let now = Instant::now();
        let report = shared.meter().report(now);
        tasks.shutdown().await;
        match open {
            None => report,
            Some(open) => Report {
                not_started: open.not_started(now),
                ..report
            },
        }
    }
}

async fn store_key<S: Store>(
    store: &S,
    plan: &Plan,
    number: u64,
    value: Bytes,
) -> Result<Stamp, PrepareError> {
    let key = Traffic::prepared_key(plan, number);
    let mut tries = 0;
    loop {
        let (key, value) = (key.clone(), value.clone());
        // The first write makes a key of compare-and-set serial. A key that an earlier run left is
        // as good.
        let request = match plan.workload {
            Workload::Cas => Request::Cas {
                key,
                version: Stamp::ZERO,
                value,
            },
            _ if plan.level == Some(Level::Serial) => Request::Put {
                key,
                value,
                level: Some(Level::Serial),
            },
            _ => Request::Put {
                key,
                value,
                level: Some(Level::Quorum),
            },
        };
        match store.send(request).await {
            Ok(version)
            | Err(Failed {
                current: Some(version),
                ..
            }) => return Ok(version),
            Err(_) if tries < TRIES => {
                tries += 1;
                sleep(BACKOFF * 10).await;
            }
            Err(Failed { status, .. }) => return Err(PrepareError { status }),
        }
    }
}

impl<S: Store> Shared<S> {
    async fn send(&self, request: Request, issued: Issued) -> Result<Stamp, Failed> {
        if let Some(read) = issued.read_before(&request) {
            self.store.send(read).await?;
        }
        match (request, issued.scan_limit) {
            (Request::Get { key, level }, Some(limit)) => {
                // Boxed, so that the futures of the other workloads stay small.
                Box::pin(self.store.send_scan(key, limit, level)).await
            }
            (request, _) => self.store.send(request).await,
        }
    }

    fn meter(&self) -> MutexGuard<'_, Meter> {
        self.meter.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts an answer, and returns how long the client backs off.
    fn count(
        &self,
        client: usize,
        class: super::traffic::Class,
        intended: Instant,
        now: Instant,
        answer: &Result<Stamp, Failed>,
    ) -> Duration {
        match answer {
            Ok(_) => {
                self.meter().succeed(client, class, intended, now);
                Duration::ZERO
            }
            Err(failed) => {
                // A client that lost a race tries again at once.
                let pause = if failed.current.is_some() {
                    Duration::ZERO
                } else {
                    BACKOFF
                };
                self.meter().fail(client, failed.status, pause, now);
                pause
            }
        }
    }
}

async fn closed_loop<S: Store>(
    shared: Arc<Shared<S>>,
    mut traffic: Traffic,
    client: usize,
    start: Instant,
) {
    let mut now = start;
    // When the operation was first tried. A client that lost a race is still at the same one.
    let mut begun = start;
    while now < shared.end {
        let (request, issued) = traffic.next();
        shared.meter().begin(client, now);
        let answer = shared.send(request, issued).await;
        now = Instant::now();
        let pause = shared.count(client, issued.class, begun, now, &answer);
        traffic.learn(issued, &answer);
        if !pause.is_zero() {
            sleep(pause).await;
            now = Instant::now();
        }
        let has_lost = matches!(&answer, Err(failed) if failed.current.is_some());
        if !has_lost {
            begun = now;
        }
    }
}

async fn batch_loop<S: Store>(
    shared: Arc<Shared<S>>,
    mut traffic: Traffic,
    client: usize,
    len: usize,
) {
    while Instant::now() < shared.end {
        let (requests, issued): (Vec<_>, Vec<_>) = (0..len).map(|_| traffic.next()).unzip();
        let begun = Instant::now();
        shared.meter().begin(client, begun);
        let answers = shared.store.send_many(requests).await;
        let (now, mut pause) = (Instant::now(), Duration::ZERO);
        for (issued, answer) in issued.into_iter().zip(&answers) {
            pause = pause.max(shared.count(client, issued.class, begun, now, answer));
            traffic.learn(issued, answer);
        }
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

/// The state that all tasks of an open loop share.
struct Open {
    schedule: Schedule,
    /// Has a permit for each request that is due and not sent yet.
    due: Semaphore,
    /// Number of the next request.
    next: AtomicU64,
}

impl Open {
    fn new(schedule: Schedule) -> Self {
        Self {
            schedule,
            due: Semaphore::new(0),
            next: AtomicU64::new(0),
        }
    }

    /// Adds permits when requests are due, and ends all waiting at the end.
    async fn release(&self, pace: &mut Pace, end: Instant) {
        let (mut released, mut earliest) = (0, Instant::now());
        while released < self.schedule.total() {
            let next = self.schedule.at(released).max(earliest);
            pace.wait_until(next).await;
            // The last requests must not slip past the end.
            if next + 2 * TICK < end {
                earliest = next + TICK;
            }
            let due = self.schedule.due(Instant::now());
            self.due
                .add_permits(usize::try_from(due.saturating_sub(released)).unwrap_or(0));
            released = released.max(due);
        }
        pace.wait_until(end).await;
        self.due.close();
    }

    /// Waits until a request is due, and returns its number. Returns `None` when there are no more.
    async fn take(&self) -> Option<u64> {
        self.due.acquire().await.ok()?.forget();
        Some(self.next.fetch_add(1, Ordering::Relaxed))
    }

    fn not_started(&self, now: Instant) -> u64 {
        self.schedule
            .due(now)
            .saturating_sub(self.next.load(Ordering::Relaxed))
    }
}

async fn open_loop<S: Store>(
    shared: Arc<Shared<S>>,
    open: Arc<Open>,
    mut traffic: Traffic,
    client: usize,
) {
    while Instant::now() < shared.end {
        let Some(number) = open.take().await else {
            return;
        };
        let (request, issued) = traffic.next();
        let intended = open.schedule.at(number);
        shared.meter().begin(client, Instant::now());
        let answer = shared.send(request, issued).await;
        let now = Instant::now();
        let pause = shared.count(client, issued.class, intended, now, &answer);
        traffic.learn(issued, &answer);
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

fn seconds() -> tokio::time::Interval {
    let mut seconds = interval_at(Instant::now() + SECOND, SECOND);
    seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    seconds
}

/// Returns the result of a task, and passes a panic on. No task is aborted before all were joined.
fn finished<T>(ended: Result<T, JoinError>) -> T {
    match ended.map_err(JoinError::try_into_panic) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(error)) => unreachable!("no task is aborted yet: {error}"),
    }
}
