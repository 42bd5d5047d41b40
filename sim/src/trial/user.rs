//! `User`: a client of the cluster, with the whole client library.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, Error, Write};
use dunlin_protocol::{
    Action, Content, Edit, Expiry, Key, Level, Mutation, OpId, Outcome, Status, Tick,
};

use super::blackout;
use super::run::finished::{Asked, Finished};
use super::run::scanned::{Page, Scanned, prefix_of};
use super::scenario::workload::{Burst, Intent, Known, Phase, THINK, Wish, Workload};
use crate::cluster::Net;
use crate::machine::replicas::holds_plain;
use crate::random::Random;
use crate::trace::seconds;

/// What all clients did, in the order in which it ended.
pub(super) struct Record {
    pub(super) net: Net,
    pub(super) finished: RefCell<Vec<Finished>>,
    pub(super) scanned: RefCell<Vec<Scanned>>,
    /// Number of operations under way.
    pub(super) unfinished: Cell<usize>,
    /// Answers that contradict what the replicas hold.
    pub(super) mishaps: RefCell<Vec<String>>,
    /// Whether all nodes lose power when the next serial write is acknowledged.
    pub(super) is_blackout_due: Cell<bool>,
    last: Cell<Tick>,
}

impl Record {
    pub(super) fn new(net: Net) -> Self {
        Self {
            net,
            finished: RefCell::default(),
            scanned: RefCell::default(),
            unfinished: Cell::new(0),
            mishaps: RefCell::default(),
            is_blackout_due: Cell::new(false),
            last: Cell::new(Tick(0)),
        }
    }

    fn now(&self) -> Tick {
        self.net.world().now()
    }

    /// Returns the time, which rises with each call. Many things happen within a millisecond, and
    /// the checker needs their order.
    fn stamp(&self) -> Tick {
        let stamp = self.now().max(Tick(self.last.get().0 + 1));
        self.last.set(stamp);
        stamp
    }
}

pub(super) struct User {
    pub(super) number: usize,
    pub(super) keys: Vec<Key>,
    pub(super) workload: Workload,
    pub(super) bursts: Vec<Burst>,
    /// When operations that must succeed begin, in order.
    pub(super) phases: Vec<(Tick, Phase)>,
    /// Outcome queries must end by then.
    pub(super) last_writes: Tick,
    /// Writes of unknown outcome. The client asks about them after the last fault.
    pub(super) unresolved: Vec<Finished>,
    pub(super) random: Random,
    pub(super) record: Rc<Record>,
}

/// How a call of the client library ended.
struct Ended {
    outcome: Outcome,
    op_id: OpId,
}

impl User {
    /// Makes all operations that the seed has for this client.
    pub(super) async fn live(mut self) {
        // The first node may take a while to start.
        let client = loop {
            match self.record.net.client().await {
                Ok(client) => break client,
                Err(error) => {
                    let mishap = format!("client {} cannot connect: {error}", self.number + 1);
                    self.record.mishaps.borrow_mut().push(mishap);
                }
            }
        };
        let mut phases = std::mem::take(&mut self.phases).into_iter().peekable();
        let mut bursts = std::mem::take(&mut self.bursts).into_iter().peekable();
        let mut demands: Vec<Wish> = Vec::new();
        let mut left = 0;
        loop {
            let now = self.record.now();
            if let Some((_, phase)) = phases.next_if(|(at, _)| *at <= now) {
                demands = self.workload.demands(phase);
            }
            if now >= self.last_writes
                && let Some(finished) = self.unresolved.pop()
            {
                self.resolve(&client, finished, true).await;
            } else if let Some(wish) = demands.pop() {
                self.fulfil(&client, wish, true).await;
            } else if left > 0 {
                left -= 1;
                let wish = self.workload.next(now);
                self.fulfil(&client, wish, false).await;
            } else if let Some(burst) = bursts.next_if(|burst| burst.at <= now) {
                if burst.is_missed(now) {
                    continue;
                }
                left = burst.operations;
                self.workload.begin(burst);
                continue;
            } else {
                let next = [
                    phases.peek().map(|(at, _)| *at),
                    bursts.peek().map(|burst| burst.at),
                ];
                match next.into_iter().flatten().min() {
                    Some(at) => tokio::time::sleep(at.since(now)).await,
                    None => return,
                }
                continue;
            }
            tokio::time::sleep(self.random.exponential(THINK)).await;
        }
    }

    async fn fulfil(&mut self, client: &Client, wish: Wish, must_succeed: bool) {
        match wish {
            Wish::Operate(intent) => self.operate(client, intent, must_succeed).await,
            Wish::Scan { level, group_of } => {
                self.scan(client, level, group_of, must_succeed).await
            }
        }
    }

    async fn scan(
        &mut self,
        client: &Client,
        level: Level,
        group_of: Option<usize>,
        must_succeed: bool,
    ) {
        let prefix = group_of.map_or_else(Bytes::new, |key| prefix_of(&self.keys[key]));
        let timeout = Duration::from_secs(if must_succeed { 5 } else { 2 });
        let mut pages = client
            .scan()
            .prefix(prefix.clone())
            .level(level)
            .timeout(timeout)
            .pages();
        loop {
            let from = pages.cursor().cloned();
            let invoked = self.record.stamp();
            let page = pages.next().await;
            let returned = self.record.stamp();
            let is_over = !matches!(page, Ok(Some(_))) || pages.cursor().is_none();
            let ending = match page {
                Ok(entries) => {
                    let entries = entries.unwrap_or_default().into_iter().map(|e| {
                        let is_here = e.has_value();
                        (e.key, e.version, is_here.then_some(e.value))
                    });
                    Ok(Page {
                        prefix: prefix.clone(),
                        from,
                        upto: pages.cursor().cloned(),
                        entries: entries.collect(),
                    })
                }
                Err(error) => Err(failed(error).outcome),
            };
            let client = self.number;
            let scanned = Scanned {
                client,
                level,
                invoked,
                returned,
                must_succeed,
                ending,
            };
            self.record.scanned.borrow_mut().push(scanned);
            if is_over {
                return;
            }
        }
    }

    async fn operate(&mut self, client: &Client, intent: Intent, must_succeed: bool) {
        let timeout = match must_succeed {
            // After many losses, QUIC sends a megabyte to another continent at a slow pace.
            true => Duration::from_secs(10),
            false => {
                Duration::from_millis(self.random.weighted(&[(1, 500), (3, 2_000), (2, 5_000)]))
            }
        };
        self.record.unfinished.set(self.record.unfinished.get() + 1);
        // A lost machine is one of all replicas until its partitions have moved.
        let lacks_replica = intent.level == Level::All && self.record.net.world().has_lost_member();
        let before = client.attempts_sent();
        // A write under an id of the client is always serial, so others leave it to the library.
        let chosen = match intent.action.is_conditional() && self.random.chance(0.2) {
            true => client.draw_op_id(),
            false => OpId::ZERO,
        };
        let invoked = self.record.stamp();
        let key = &self.keys[intent.key];
        let Ended { outcome, op_id } = call(client, key, &intent, chosen, timeout).await;
        let returned = self.record.stamp();
        let is_serial_write = intent.level == Level::Serial && intent.action.is_write();
        if is_serial_write && outcome.status == Status::Ok && self.record.is_blackout_due.take() {
            blackout::strike(&self.record.net);
        }
        self.learn(&intent, &outcome);
        let attempts = u32::try_from(client.attempts_sent() - before).unwrap_or(u32::MAX);
        let must_succeed =
            must_succeed && !(lacks_replica && outcome.status == Status::Unavailable);
        let finished = Finished {
            client: self.number,
            intent,
            op_id: op_id.max(chosen),
            invoked,
            returned,
            outcome,
            attempts,
            asked: None,
            must_succeed,
        };
        let can_ask = finished.intent.action.is_write() && !finished.op_id.is_zero();
        let status = finished.outcome.status;
        if can_ask && status.is_indefinite() && !must_succeed {
            // A key that dozens use forgets soon what became of an operation.
            match self.workload.is_crowded() || self.random.chance(0.5) {
                true => self.resolve(client, finished, false).await,
                false => self.unresolved.push(finished),
            }
        } else if can_ask && is_decided(status) && self.doubts(&finished) {
            let must_succeed = must_succeed && returned >= self.last_writes;
            self.resolve(client, finished, must_succeed).await;
        } else {
            self.finish(finished);
        }
    }

    /// Returns whether the client asks about a write with a definite answer, too. It never does for
    /// keys that have to stay plain, because a query makes them serial.
    fn doubts(&mut self, finished: &Finished) -> bool {
        // Only a write under an id of the client has one if it failed.
        let share = if finished.outcome.status == Status::Ok {
            0.05
        } else {
            0.3
        };
        !self.workload.stays_plain(finished.intent.key) && self.random.chance(share)
    }

    /// Finds out whether a write was applied.
    async fn resolve(&mut self, client: &Client, mut finished: Finished, must_succeed: bool) {
        let since = self.record.stamp();
        let mut outcome = self.ask(client, &finished, must_succeed).await;
        // The others ask only once.
        while self.workload.is_crowded()
            && !is_told(outcome.status)
            && self.record.now() < self.last_writes
        {
            tokio::time::sleep(Duration::from_millis(200)).await;
            outcome = self.ask(client, &finished, must_succeed).await;
        }
        let returned = self.record.stamp();
        finished.asked = Some(Asked {
            since,
            returned,
            outcome,
            must_succeed,
        });
        // A definite outcome was known when the operation returned.
        if finished.outcome.status.is_indefinite() {
            finished.returned = returned;
        }
        if finished.settled() == Status::NotApplied {
            self.workload.refused(&finished.intent);
        }
        self.finish(finished);
    }

    fn finish(&self, finished: Finished) {
        self.note(&finished);
        self.record.finished.borrow_mut().push(finished);
        self.record.unfinished.set(self.record.unfinished.get() - 1);
    }

    fn note(&self, finished: &Finished) {
        let status = finished.settled();
        let numbers = [
            finished.client as u64,
            finished.intent.key as u64,
            u64::from(u16::from(status)),
        ];
        let world = self.record.net.world();
        world
            .network
            .lock()
            .trace
            .add(finished.returned, "finished", &numbers, || {
                format!("{finished:?}")
            });
        // If the coordinator drew the id, the client does not know it.
        if status == Status::NotApplied && !finished.op_id.is_zero() {
            self.check_not_applied(finished);
        }
    }

    /// Checks that a write which was reported as not applied does not lie at a majority of
    /// replicas. Nobody can decide against a write that does (docs/protocol.md 1.8).
    fn check_not_applied(&self, finished: &Finished) {
        let world = self.record.net.world();
        let (key, op_id) = (&self.keys[finished.intent.key], finished.op_id);
        let holders = world.replicas_of(key, |engine, at| holds_plain(engine, at, op_id));
        if holders.iter().filter(|(_, holds)| *holds).count() > holders.len() / 2 {
            let at = seconds(finished.returned);
            self.record.mishaps.borrow_mut().push(format!(
                "{at:.3} s: operation {op_id} on key {key} is reported as not applied, but a majority holds it"
            ));
        }
    }

    /// Asks the cluster what became of a write, or sends it again under its id. Both tell whether
    /// it was applied, and neither applies it twice.
    async fn ask(&mut self, client: &Client, finished: &Finished, must_succeed: bool) -> Outcome {
        let timeout = match must_succeed {
            true => Duration::from_secs(10),
            // It must end before the last writes begin.
            false => Duration::from_secs(self.random.between(2, 15))
                .min(self.last_writes.since(self.record.now())),
        };
        let key = &self.keys[finished.intent.key];
        if self.random.chance(0.5) {
            let (intent, id) = (&finished.intent, finished.op_id);
            let Ended { outcome, .. } = call(client, key, intent, id, timeout).await;
            // A write that was refused under its id never takes effect.
            return match outcome.status {
                Status::PreconditionFailed | Status::NotANumber => Outcome::of(Status::NotApplied),
                _ => outcome,
            };
        }
        let query = client.outcome(Bytes::copy_from_slice(key.as_bytes()), finished.op_id);
        match query.timeout(timeout).await {
            Ok(Some(version)) => Outcome {
                version,
                ..Outcome::of(Status::Ok)
            },
            Ok(None) => Outcome::of(Status::NotApplied),
            Err(error) => failed(error).outcome,
        }
    }

    fn learn(&mut self, intent: &Intent, outcome: &Outcome) {
        let known = match (&intent.action, outcome.status) {
            (Action::Read { .. }, Status::Ok | Status::NotFound) => {
                let value = outcome.content.as_ref().and_then(|c| c.bytes().cloned());
                Some(Known {
                    version: outcome.version,
                    value,
                })
            }
            (Action::Write { .. }, Status::PreconditionFailed) => None,
            (Action::Write { .. }, status)
                if !status.is_indefinite()
                    && !matches!(status, Status::Ok | Status::NotANumber) =>
            {
                return self.workload.refused(intent);
            }
            _ => return,
        };
        self.workload.learn(intent.key, known);
    }
}

/// Whether a write with this status was applied, or never will be.
pub(super) fn is_decided(status: Status) -> bool {
    matches!(
        status,
        Status::Ok | Status::PreconditionFailed | Status::NotApplied | Status::NotANumber
    )
}

/// Whether an outcome query with this status has found out all that can be known.
pub(super) fn is_told(status: Status) -> bool {
    matches!(
        status,
        Status::Ok | Status::NotApplied | Status::OutcomeUnknown | Status::OpExpired
    )
}

/// Sends an operation. `op_id` is zero if the library draws the id.
async fn call(
    client: &Client,
    key: &Key,
    intent: &Intent,
    op_id: OpId,
    timeout: Duration,
) -> Ended {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let ok = |outcome, op_id| Ended { outcome, op_id };
    match &intent.action {
        Action::Write {
            conditions,
            mutation,
        } => {
            let mut write = write_of(client, key, mutation).op_id(op_id);
            for condition in conditions {
                write = write.condition(condition.clone());
            }
            match write.level(intent.level).timeout(timeout).await {
                Ok(written) => {
                    let (version, number) = (written.version, written.number);
                    ok(
                        Outcome {
                            version,
                            number,
                            ..Outcome::of(Status::Ok)
                        },
                        written.op_id,
                    )
                }
                Err(error) => failed(error),
            }
        }
        Action::Read { .. } | Action::Outcome => {
            match client.get(key).level(intent.level).timeout(timeout).await {
                Ok(Some(found)) => {
                    let content = Some(Content::Value(found.value, found.attributes));
                    ok(
                        Outcome {
                            version: found.version,
                            content,
                            ..Outcome::of(Status::Ok)
                        },
                        OpId::ZERO,
                    )
                }
                Ok(None) => ok(Outcome::of(Status::NotFound), OpId::ZERO),
                Err(error) => failed(error),
            }
        }
    }
}

/// Returns the write that makes a change.
fn write_of(client: &Client, key: Bytes, mutation: &Mutation) -> Write {
    let millis = Duration::from_millis;
    let (edit, expiry) = match mutation {
        Mutation::Put {
            value, ttl_millis, ..
        } => return client.put(key, value.clone()).ttl(millis(*ttl_millis)),
        Mutation::PutChunked { .. } => unreachable!("the workload has whole values"),
        Mutation::Delete => return client.delete(key),
        Mutation::Edit { edit, expiry } => (edit, *expiry),
    };
    let write = match (edit, expiry) {
        (Edit::Keep, Expiry::After(ttl)) => return client.expire(key, millis(ttl)),
        (Edit::Keep, _) => unreachable!("the workload changes something"),
        (Edit::Increment { by, min, max }, _) => {
            let write = client.increment(key, *by);
            let write = min.iter().copied().fold(write, Write::at_least);
            max.iter().copied().fold(write, Write::at_most)
        }
        (Edit::Append { bytes, max_len }, _) => {
            let write = client.append(key, bytes.clone());
            max_len.iter().copied().fold(write, Write::max_len)
        }
    };
    match expiry {
        Expiry::Keep => write,
        Expiry::IfNew(ttl) => write.ttl_if_new(millis(ttl)),
        Expiry::After(ttl) => write.ttl(millis(ttl)),
    }
}

/// Converts an error of the library back into the outcome that the node reported.
fn failed(error: Error) -> Ended {
    let status = error.status();
    match error {
        Error::Precondition { current, .. } => Ended {
            outcome: Outcome {
                version: current,
                ..Outcome::of(status)
            },
            op_id: OpId::ZERO,
        },
        Error::Refused {
            message, counts, ..
        }
        | Error::TimedOut { message, counts } => Ended {
            outcome: Outcome {
                counts,
                ..Outcome::because(status, message)
            },
            op_id: OpId::ZERO,
        },
        Error::Indefinite(doubt) => Ended {
            outcome: Outcome {
                counts: doubt.counts,
                ..Outcome::because(status, doubt.message)
            },
            op_id: doubt.op_id,
        },
        Error::Value(error) => unreachable!("the workload has no typed values: {error}"),
    }
}
