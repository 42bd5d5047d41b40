//! `User`: a client that reads and writes keys at every level.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Client, WriteId};
use dunlin_protocol::{Action, Consistency, Level, Millis, OpId, Outcome, Status, Tick, Times};

use super::batch::{call_concurrently, call_many};
use super::call::{Ended, call, failed};
use super::resends;
use super::tap::Tap;
use super::workload::{Phase, UserStep, Workload};
use crate::faults::Fault;
use crate::machine::Machine;
use crate::machine::clock::EPOCH;
use crate::random::Random;
use crate::trial::journal::op_record::{
    Asked, Intent, OpRecord, is_acknowledged, is_decided, is_told,
};
use crate::trial::journal::value::verified;
use crate::trial::journal::{CHUNK_LEN, Journal, RETRY};
use crate::trial::observer::check_withdrawn;
use crate::trial::part::Part;
use crate::trial::plan::keys::Usage;

/// More keys than a session token can hold.
const CROWD: usize = 26;
/// The time limit of an operation that has to succeed. After many losses, QUIC sends a megabyte to
/// another continent at a slow pace.
const AMPLE: Duration = Duration::from_secs(10);
/// A user who is later than this leaves a burst out, because the others have left its keys.
const TOO_LATE: Duration = Duration::from_secs(2);

pub(in crate::trial) struct User {
    pub(super) journal: Rc<Journal>,
    pub(super) number: usize,
    /// A client with the present session, and the number of that.
    pub(super) client: Client,
    pub(super) session: usize,
    pub(super) tap: Arc<Tap>,
    workload: Workload,
    /// Writes of unknown outcome. The user asks about them after the last fault.
    unresolved: Vec<OpRecord>,
    /// Whether the cluster is healthy.
    is_demanding: bool,
    /// The wrong time that all nodes had reached at the last answer, if they have adopted one.
    told: Millis,
    pub(super) random: Random,
}

impl User {
    pub(in crate::trial) async fn connect(
        journal: Rc<Journal>,
        number: usize,
        random: Random,
    ) -> Self {
        let mut tap = None;
        let client = journal.connect(number, |options| {
            let witness = options.observer.take().expect("the world has set one");
            options.observer = Some(tap.insert(Arc::new(Tap::new(witness))).clone());
        });
        let client = client.await;
        Self {
            workload: Workload::new(journal.clone(), number, random.fork("workload", 0)),
            journal,
            number,
            client,
            session: number,
            tap: tap.expect("the options were adjusted"),
            unresolved: Vec::new(),
            is_demanding: false,
            told: Millis(0),
            random,
        }
    }

    /// Takes part in the bursts of a round.
    pub(in crate::trial) async fn work(mut self) -> Self {
        let journal = self.journal.clone();
        self.is_demanding = false;
        for burst in &journal.round().bursts {
            if !journal.is_busy.get() {
                break;
            }
            if journal.start.get() + burst.at + TOO_LATE < journal.now() && !burst.is_ending {
                continue;
            }
            journal.until(burst.at).await;
            for _ in (0..burst.operations).take_while(|_| journal.is_busy.get()) {
                let user_step = self.workload.next(burst);
                self.fulfil(user_step).await;
                if journal.plan.parts.has(Part::Sessions) && self.random.chance(0.06) {
                    self.swap_session().await;
                }
                tokio::time::sleep(self.random.exponential(journal.plan.think)).await;
            }
        }
        self
    }

    /// Makes the operations that must succeed in a phase.
    pub(in crate::trial) async fn demand(mut self, phase: Phase) -> Self {
        self.is_demanding = true;
        while let Some(op) = self.unresolved.pop() {
            self.resolve(op).await;
        }
        for user_step in self.workload.demands(phase) {
            self.fulfil(user_step).await;
        }
        self
    }

    async fn fulfil(&mut self, user_step: UserStep) {
        match user_step {
            UserStep::Operate(intent) => Box::pin(self.operate(vec![intent])).await,
            UserStep::Batch(intents) => Box::pin(self.operate(intents)).await,
            UserStep::DeletePrefix(intent) => Box::pin(self.delete_prefix(intent)).await,
            UserStep::Scan {
                level,
                space,
                prefix,
            } => Box::pin(self.scan(level, space, prefix)).await,
        }
    }

    /// Leaves the session to another user, who may be in another region, and continues with one
    /// that was left, or with a new one. Sometimes it first overflows the token with other keys.
    async fn swap_session(&mut self) {
        if self.random.chance(0.03) {
            let client = self.client_of(0);
            let put = |number: usize| {
                client
                    .put(format!("crowd-{number}/map/x"), "0")
                    .consistency(Level::One)
                    .timeout(RETRY)
            };
            self.journal.net.spawn_each(CROWD, put).results().await;
        }
        let own = (self.session, self.client.session_token());
        (self.session, self.client) = match self.journal.parked.replace(Some(own)) {
            Some((number, token)) => (
                number,
                self.client
                    .resume_session(&token)
                    .expect("the token is whole"),
            ),
            None => (self.journal.plan.users, self.client.new_session()),
        };
    }

    fn client_of(&self, key: usize) -> Client {
        self.client
            .in_keyspace(&self.journal.name_of(self.journal.plan.keys[key].space))
    }

    pub(super) fn region(&self) -> &'static str {
        self.journal.plan.layout.region_of(self.number)
    }

    pub(super) fn timeout(&mut self) -> Duration {
        if self.is_demanding {
            AMPLE
        } else {
            Duration::from_millis(self.random.weighted(&[(2, 500), (3, 1_500), (1, 5_000)]))
        }
    }

    /// Whether a request that began at this time had to succeed. Overload is no failure if the plan
    /// has low limits and a node has reached one. It may also leave an outcome unknown.
    pub(super) fn must_succeed(&self, since: Tick, status: Status) -> bool {
        let is_overload = match status {
            Status::Overloaded => true,
            Status::Timeout | Status::ReadTimeout | Status::OutcomeUnknown => {
                self.journal.net.world().overloaded_at() >= Some(since)
            }
            _ => false,
        };
        self.is_demanding && !(self.journal.plan.is_tight && is_overload)
    }

    /// Returns the times of all members, if they run and the cluster has adopted a wrong time.
    fn wrong_times(&self) -> Option<Vec<Millis>> {
        self.journal.facts.borrow().misled_at?;
        let world = self.journal.net.world();
        let time = |node| world.machine(node).time();
        world.members().into_iter().map(time).collect()
    }

    /// Whether an id of the user had to fail, in a cluster that has adopted a wrong time. A client
    /// that has long heard from no node cannot know that this time runs slow, or has jumped ahead.
    /// It must learn of a jump from the answer to any later request, so this notes `asked_at`.
    fn is_mistimed(&mut self, id: OpId, outcome: &Outcome, asked_at: Option<Millis>) -> bool {
        let Some(times) = self.wrong_times() else {
            return false;
        };
        let (told, expiry) = (
            self.told,
            id.wall() + self.journal.facts.borrow().op_lifetime,
        );
        let has_expired = outcome.status == Status::OutcomeUnknown
            && outcome.message.contains(&Status::OpExpired.to_string());
        if is_acknowledged(outcome.status) {
            self.told = asked_at.unwrap_or(told);
        }
        if has_expired {
            self.told = times.iter().copied().min().unwrap_or(told);
            !id.is_zero() && told <= expiry && self.told > expiry
        } else {
            outcome.status == Status::Timeout && times.iter().all(|it| *it < id.wall())
        }
    }

    /// Whether an id is no later than some right clock, and yet too far ahead of a member's time.
    /// That moves back when a member with a faster clock leaves (docs/protocol.md 2.7).
    fn has_time_fallen_behind(&self, id: WriteId) -> bool {
        let (world, at) = (self.journal.net.world(), id.op_id().wall());
        let error = |it: &Rc<Machine>| it.hardware().clock.usual_error(world.now());
        let fastest = world.machines.iter().map(error).max().unwrap_or(0);
        let now = EPOCH + self.journal.net.elapsed();
        let mut times = (world.members().into_iter()).filter_map(|it| world.machine(it).time());
        at.0 <= now.0.saturating_add_signed(fastest)
            && times.any(|it| it + Times::default().redraw_window < at)
    }

    /// Whether the replicas of its key allow the level of an operation (docs/protocol.md 2.10).
    fn is_allowed(&self, intent: &Intent) -> bool {
        let topology = self.journal.topology();
        let replicas = self
            .journal
            .replicas(intent.key, &topology)
            .expect("the keyspace stays");
        let is_local = |node| {
            topology
                .member(node)
                .is_some_and(|it| it.region == self.region())
        };
        let decides_alone =
            replicas.new.is_none() && replicas.deciding().all(|it| is_local(it.node));
        let is_safe =
            !intent.action.is_write() || decides_alone || self.journal.plan.keys[intent.key].is_off;
        let is_there = replicas.voters().any(|it| is_local(it.node));
        !intent.level.is_local() || is_there && (is_safe || intent.level == Consistency::LocalOne)
    }

    /// Returns the id and the delay of a write that is sent twice. Before the upgrade, chunks would
    /// make it serial.
    async fn resend(&mut self, intents: &[Intent], error: i64) -> Option<(WriteId, Duration)> {
        let is_whole = matches!(intents, [Intent { action: Action::Write { mutation, .. }, .. }] if mutation.byte_len() <= CHUNK_LEN as usize || !self.journal.plan.parts.has(Part::Upgrade));
        let share = if intents[0].level == Level::One.into() {
            0.8
        } else {
            0.4
        };
        if !(is_whole && self.journal.plan.parts.has(Part::Resends) && self.random.chance(share)) {
            return None;
        }
        let wall = EPOCH + self.journal.net.elapsed();
        Box::pin(resends::refresh_time(&self.client, wall)).await;
        let client = self.client_of(intents[0].key);
        let mean = Duration::from_millis(self.random.weighted(&[(2, 2), (3, 100), (1, 1_500)]));
        let has_started = intents[0].level == Level::Quorum.into() && self.random.chance(0.3);
        Some((
            resends::write_id(&client, (error, has_started), &mut self.random)?,
            self.random.exponential(mean),
        ))
    }

    /// Makes one operation, or a batch of operations on different keys.
    async fn operate(&mut self, intents: Vec<Intent>) {
        let (journal, client, timeout) = (
            self.journal.clone(),
            self.client_of(intents[0].key),
            self.timeout(),
        );
        let name = |intent: &Intent| &journal.plan.keys[intent.key].name;
        // A write under an id of the user is always serial, so others leave it to the library.
        let has_own_id =
            matches!(&intents[..], [it] if it.action.is_conditional()) && self.random.chance(0.2);
        let error = resends::id_error(&mut self.random);
        let resend = self.resend(&intents, error).await.filter(|_| !has_own_id);
        let own_id = match (has_own_id, error) {
            (false, _) => OpId::ZERO,
            (true, 0) => client.draw_op_id(),
            (true, _) => resends::uuid(&client, error, &mut self.random),
        };
        let mut first_success = None;
        let before = Vec::from_iter(
            intents
                .iter()
                .map(|it| (self.is_allowed(it), self.is_outdated(it.key, it.level))),
        );
        let asked_at = self.wrong_times().and_then(|it| it.into_iter().min());
        self.tap.clear();
        let (sent, invoked) = (client.attempts_sent(), journal.stamp());
        let ended = match &intents[..] {
            [intent] => vec![match resend {
                Some(it) => {
                    let via = (&client, &*journal);
                    let twice = resends::call_twice(via, name(intent), intent, it, timeout);
                    let ended;
                    (ended, first_success) = Box::pin(twice).await;
                    ended
                }
                None => call(&client, name(intent), intent, own_id, timeout).await,
            }],
            _ if sent % 2 == 0 => call_concurrently(&client, &journal, &intents, timeout).await,
            _ => call_many(&client, &journal, &intents, timeout).await,
        };
        if ended
            .iter()
            .filter(|it| is_acknowledged(it.outcome.status))
            .count()
            > 1
        {
            journal.act(Part::Batches);
        }
        let attempts = (client.attempts_sent() - sent) / intents.len() as u64;
        let mut doubted = Vec::new();
        for ((intent, ended), (was_allowed, was_outdated)) in
            intents.into_iter().zip(ended).zip(before)
        {
            let Ended { mut outcome, op_id } = ended;
            let (status, heard) = (outcome.status, self.tap.heard(name(&intent)));
            if status == Status::NotFound {
                outcome.version = heard.version;
            }
            if resend.is_some() && status == Status::Ok {
                journal.act(Part::Resends);
            }
            self.workload.learn(&intent, &outcome);
            // With the user's id, the library cannot know that earlier calls were refused too.
            let is_invalid = status == Status::InvalidLevel
                || (has_own_id || resend.is_some())
                    && status == Status::Timeout
                    && outcome.message.contains("ended with INVALID_LEVEL");
            let is_refused = is_invalid && !(was_allowed && self.is_allowed(&intent));
            // A key may have forgotten an id that is behind, and nodes refuse one far ahead.
            let forgets_soon = journal.plan.is_crowded() || journal.plan.is_tight;
            let is_mistimed = self.is_mistimed(own_id, &outcome, asked_at)
                || status == Status::ClockSkew
                    && resend.is_some_and(|(id, _)| error > 0 || self.has_time_fallen_behind(id))
                || error < 0
                    && status == Status::OutcomeUnknown
                    && (resend.is_some() || has_own_id && forgets_soon);
            // An extended TTL has a stamp of its own (docs/protocol.md 2.7).
            let is_extended = status == Status::Ok
                && !intent.action.is_conditional()
                && outcome.version.to_bits().wrapping_sub(op_id.to_bits()) <= 1_801;
            let op_id = if is_extended { outcome.version } else { op_id };
            let op = OpRecord {
                session: Some(self.session),
                op_id: op_id.max(own_id),
                has_own_id: has_own_id || resend.is_some(),
                id_error: resend.map_or(0, |_| error),
                first_success,
                attempts,
                // Stamps run ahead of the time by some nanoseconds.
                may_be_retried: (journal.net.world().ruled_out_at())
                    .is_some_and(|at| invoked <= at + Duration::from_millis(1)),
                must_succeed: self.must_succeed(invoked, status) && !is_refused && !is_mistimed,
                ..self.op(intent, (invoked, journal.stamp()), outcome, was_outdated)
            };
            check_withdrawn(&journal, &op, heard.op_id);
            self.conclude(op, invoked, heard.ruled_out, &mut doubted);
        }
        for op in doubted {
            self.resolve(op).await;
        }
    }

    /// Notes an operation that has returned, unless the user asks for its outcome first.
    fn conclude(
        &mut self,
        mut op: OpRecord,
        invoked: Tick,
        ruled_out: OpId,
        doubted: &mut Vec<OpRecord>,
    ) {
        let (journal, status) = (self.journal.clone(), op.outcome.status);
        let subject = &journal.plan.keys[op.intent.key];
        if op.is_serial() && op.written().is_some() && journal.now() < journal.blackout.take() {
            for node in journal.net.world().members() {
                journal
                    .net
                    .inject(Fault::crash(node).lasting(Duration::from_millis(300)));
            }
        }
        if !ruled_out.is_zero() && op.op_id.is_zero() && !op.is_serial() && !op.may_have_written() {
            let (since, returned, outcome) =
                (invoked, op.returned, Outcome::of(Status::NotApplied));
            (op.op_id, op.asked) = (
                ruled_out,
                Some(Asked {
                    since,
                    returned,
                    outcome,
                    must_succeed: false,
                    is_repeated: false,
                }),
            );
            self.check_not_applied(&op);
            return self.note(op);
        }
        // A query makes its key serial.
        let can_ask = op.mutation().is_some()
            && !op.op_id.is_zero()
            && !subject.is_off
            && journal.plan.parts.has(Part::Serial);
        // Only a write under an id of the user has one if it failed.
        let doubts = self
            .random
            .chance(if status == Status::Ok { 0.05 } else { 0.3 });
        if can_ask && status.is_indefinite() && !self.is_demanding {
            // A key that dozens use forgets soon what became of an operation.
            if journal.plan.is_crowded() || self.random.chance(0.5) {
                doubted.push(op)
            } else {
                self.unresolved.push(op)
            }
        } else if can_ask && is_decided(status) && doubts && subject.usage != Usage::Plain {
            doubted.push(op);
        } else {
            self.note(op);
        }
    }

    /// Finds out whether a write was applied. A crowd asks until it is told, and others once.
    async fn resolve(&mut self, mut op: OpRecord) {
        let since = self.journal.stamp();
        let mut is_repeated = false;
        let outcome = loop {
            let outcome = Box::pin(self.ask(&op, &mut is_repeated)).await;
            if is_told(outcome.status)
                || !self.journal.plan.is_crowded()
                || !self.journal.is_busy.get()
            {
                break outcome;
            }
            self.journal.pause(RETRY).await;
        };
        let (returned, must_succeed) = (
            self.journal.stamp(),
            self.must_succeed(since, outcome.status),
        );
        // A definite outcome was known when the operation returned.
        if op.outcome.status.is_indefinite() {
            op.returned = returned;
            if outcome.status == Status::NotApplied {
                self.workload.learn(&op.intent, &outcome);
            }
        }
        op.asked = Some(Asked {
            since,
            returned,
            outcome,
            must_succeed,
            is_repeated,
        });
        self.note(op);
    }

    /// Asks the cluster what became of a write, or sends it again under its id. Both tell whether
    /// it was applied, and neither applies it twice.
    async fn ask(&mut self, op: &OpRecord, is_repeated: &mut bool) -> Outcome {
        let (client, timeout) = (self.client_of(op.intent.key), self.timeout() * 2);
        let key = &self.journal.plan.keys[op.intent.key].name;
        // A local level may no longer be allowed.
        if self.random.chance(0.5) && !op.intent.level.is_local() {
            *is_repeated = true;
            let Ended { outcome, .. } = call(&client, key, &op.intent, op.op_id, timeout).await;
            // A write that was refused under its id never takes effect.
            return match outcome.status {
                Status::PreconditionFailed | Status::NotANumber => Outcome::of(Status::NotApplied),
                _ => outcome,
            };
        }
        match client
            .outcome(key.to_bytes(), op.op_id)
            .timeout(timeout)
            .await
        {
            Ok(Some(version)) => Outcome {
                version,
                ..Outcome::of(Status::Ok)
            },
            Ok(None) => Outcome::of(Status::NotApplied),
            Err(error) => failed(error).outcome,
        }
    }

    pub(super) fn note(&self, op: OpRecord) {
        let (journal, key, status) = (&self.journal, op.intent.key, op.settled());
        let numbers = [op.user, key, u16::from(status).into()].map(|it| it as u64);
        journal
            .net
            .world()
            .network
            .lock()
            .trace
            .add(op.returned, "finished", &numbers, || op.to_string());
        if let Some(read) = op.bytes().filter(|_| op.has_read()) {
            verified(read);
        }
        if status == Status::NotApplied && !op.op_id.is_zero() {
            self.check_not_applied(&op);
        }
        let (is_written, len) = (op.written().is_some(), op.bytes().map_or(0, <[u8]>::len));
        let parts = [
            (Part::Plain, is_written && !op.is_serial()),
            (Part::Serial, is_written && op.is_serial()),
            (Part::LargeValues, is_written && len > CHUNK_LEN as usize),
            (Part::Ttls, is_written && op.ttl().is_some()),
            (
                Part::Merging,
                is_written && journal.plan.keys[key].cell().is_some(),
            ),
            (Part::Scans, op.session.is_none()),
            (Part::Sessions, op.intent.level == Consistency::Session),
        ];
        for (part, _) in parts
            .into_iter()
            .filter(|(_, is_so)| *is_so && is_acknowledged(status))
        {
            journal.act(part);
        }
        journal.key(key).ops.push(op);
    }

    /// Checks that a write which was reported as not applied does not lie at a quorum. Nobody can
    /// decide against a write that does (docs/protocol.md 1.8).
    fn check_not_applied(&self, op: &OpRecord) {
        if resends::is_at_quorum(&self.journal, op.intent.key, op.op_id) {
            self.journal.fail(format!(
                "a quorum holds a write that is reported as not applied: {op}"
            ));
        }
    }
}

impl Drop for User {
    /// A run that ends early is judged with all its writes.
    fn drop(&mut self) {
        for op in self.unresolved.drain(..) {
            self.journal.key(op.intent.key).ops.push(op);
        }
    }
}
