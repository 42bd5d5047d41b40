//! `Transaction`: claims keys, decides, and releases them (docs/protocol.md 2.13).

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use dunlin_protocol::register::RecordView;
use dunlin_protocol::transaction::{
    Decision, ITEM_BYTES, Item, ItemOutcome, MAX_BYTES, Step, Update, decision_key, decode, encode,
    in_form, next_try,
};
use dunlin_protocol::{
    Canary, Condition, Content, Key, Millis, Mutation, OpId, Outcome, Size, Stamp, Status, Times,
    Version,
};

use crate::judge::evaluate;

/// X8: when a decision with writes expires, which makes its replicas complete it.
const COMPLETED_AFTER: Duration = Duration::from_secs(5);
/// X12: after so many lifetimes of its id, a decision expires that could not be collected.
const UNCOLLECTED_LIFETIMES: u32 = 5;

/// The cluster's times and version.
type Rules<'a> = (&'a Times, Version);

/// What a transaction asks its driver to do.
#[derive(Debug)]
#[non_exhaustive]
pub enum TransactionEffect {
    /// Have a key's proposer take a step, and [hand back](Transaction::handle) the result.
    Step {
        /// The number to hand back.
        slot: u16,
        /// The key.
        key: Key,
        /// The step.
        step: Step,
        /// The id that sets its deadline, or `None` for a new one.
        op_id: Option<OpId>,
    },
    /// [Permit](Transaction::permit) a commit that grows the keyspace by so much, or refuse it.
    Permit(Size),
    /// Call [`retry`](Transaction::retry) after a backoff.
    BackOff,
    /// A try was aborted, and the next one begins.
    Aborted,
    /// Answer the client. This comes at most once.
    Reply(Outcome),
}

#[derive(Debug)]
enum Goal {
    /// To run these items. They came as these bytes.
    Run(Vec<Item>, Vec<u8>),
    /// To tell the outcome.
    Query,
    /// X7: only to free keys.
    Recover,
}

#[derive(Debug)]
enum Phase {
    Claiming,
    Deciding,
    /// The stored decision, unless it has expired, and its stamp.
    Releasing(Option<Decision>, Stamp),
    /// X6: removes the writes from the decision.
    Stripping,
    Done,
}

/// One attempt at a transaction, at its outcome, or at its recovery. Attempts may overlap, and
/// dropping one is safe at any time.
#[derive(Debug)]
pub struct Transaction {
    /// The ids of the transaction, and of the present try.
    first: OpId,
    id: OpId,
    /// When its decision expires.
    forget_at: Millis,
    /// Whether it only deletes, and may use the reserve of full disks.
    deletes: bool,
    goal: Goal,
    phase: Phase,
    /// The steps of this phase that have not succeeded, and how many of them are in flight.
    steps: BTreeMap<u16, (Key, Step)>,
    in_flight: usize,
    /// The slots of this phase. Earlier phases used other slots, so their late results are ignored.
    slots: Range<u16>,
    /// The keys that this try may have claimed.
    claimed: Vec<Key>,
    /// What the claims have shown, the size of that, and the keys and bytes that it would add.
    evaluated: BTreeMap<u16, (ItemOutcome, Option<Update>)>,
    bytes: usize,
    growth: (i64, i64),
    /// Why this attempt gives up.
    refusal: Option<Outcome>,
    /// Whether it has proposed a commit that is not known to have lost.
    may_commit: bool,
    effects: VecDeque<TransactionEffect>,
}

impl Transaction {
    fn new(id: OpId, (times, version): Rules<'_>, goal: Goal, claimed: Vec<Key>) -> Self {
        let is_collected = version >= Version::BOOKKEEPING;
        let lifetimes = if is_collected {
            UNCOLLECTED_LIFETIMES
        } else {
            1
        };
        let deletes = matches!(&goal, Goal::Run(items, _) if is_collected
            && !items.iter().any(Item::stores)
            && items.iter().any(|it| it.mutation.is_some()));
        let mut new = Self {
            first: id,
            id,
            forget_at: id.wall() + times.op_lifetime * lifetimes + times.max_clock_skew,
            deletes,
            goal,
            phase: Phase::Done,
            steps: BTreeMap::new(),
            in_flight: 0,
            slots: 0..0,
            claimed,
            evaluated: BTreeMap::new(),
            bytes: 0,
            growth: (0, 0),
            refusal: None,
            may_commit: false,
            effects: VecDeque::new(),
        };
        new.begin();
        new
    }

    /// Runs checked items, which came as these bytes. All tries before `latest` must be aborted.
    pub fn run(
        (id, latest): (OpId, OpId),
        rules: Rules<'_>,
        items: Vec<Item>,
        request: &[u8],
    ) -> Self {
        let goal = Goal::Run(items, request.to_vec());
        Self {
            first: id,
            ..Self::new(latest, rules, goal, Vec::new())
        }
    }

    /// Finds out whether a transaction has committed. If it has not, it never will.
    pub fn query(id: OpId, rules: Rules<'_>) -> Self {
        Self::new(id, rules, Goal::Query, Vec::new())
    }

    /// Completes or aborts the try that has claimed a key.
    pub fn recover(id: OpId, rules: Rules<'_>, key: Key) -> Self {
        let claimed = Vec::from_iter(Some(key).filter(|it| *it != decision_key(id)));
        Self::new(id, rules, Goal::Recover, claimed)
    }

    /// Returns the next effect.
    pub fn poll(&mut self) -> Option<TransactionEffect> {
        self.effects.pop_front()
    }

    /// Returns its id and present try, and the keys that this has claimed and not decided on.
    pub fn claims(&self) -> ((OpId, OpId), &[Key]) {
        ((self.first, self.id), &self.claimed)
    }

    /// Whether it waits for claims, and has no other reason to fail. No commit is proposed then.
    pub fn is_claiming(&self) -> bool {
        matches!(self.phase, Phase::Claiming) && self.refusal.is_none() && !self.may_commit
    }

    /// Whether nothing is left to do.
    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done) && self.effects.is_empty()
    }

    /// The size of the new values and results that it holds.
    pub fn byte_len(&self) -> usize {
        self.bytes.min(MAX_BYTES)
    }

    /// Answers the client, whose time is over. The keys are still released.
    pub fn give_up(&mut self, refusal: Outcome) {
        let refusal = self.refusal.take().unwrap_or(refusal);
        self.reply(match self.goal {
            Goal::Query => Outcome::because(Status::ReadTimeout, refusal.message),
            _ if self.may_commit => {
                Outcome::because(Status::Timeout, "the transaction was not completed in time")
            }
            _ => refusal,
        });
    }

    fn reply(&mut self, outcome: Outcome) {
        if !matches!(
            std::mem::replace(&mut self.goal, Goal::Recover),
            Goal::Recover
        ) {
            self.effects.push_back(TransactionEffect::Reply(outcome));
        }
    }

    /// X1: begins a try.
    fn begin(&mut self) {
        let Goal::Run(items, _) = &self.goal else {
            return self.abort();
        };
        let claim = |it: &Item| {
            let compares = |it: &Condition| {
                !matches!(
                    it,
                    Condition::Version(_) | Condition::Absent | Condition::Present
                )
            };
            let wants_value = it.reads
                || it.options.wants_current
                || it.options.lock_token.is_some()
                || it.conditions.iter().any(compares)
                || matches!(it.mutation, Some(Mutation::Edit { .. }));
            (
                it.key.clone(),
                Step::Claim {
                    wants_value,
                    deletes: self.deletes,
                },
            )
        };
        let steps = items.iter().map(claim).collect();
        (self.bytes, self.growth) = (items.len() * ITEM_BYTES, (0, 0));
        self.enter(Phase::Claiming, steps);
    }

    fn enter(&mut self, phase: Phase, steps: Vec<(Key, Step)>) {
        let (count, next) = (steps.len() as u16, self.slots.end);
        let first = next.checked_add(count).map_or(0, |_| next);
        self.slots = first..first + count;
        (self.phase, self.steps) = (phase, self.slots.clone().zip(steps).collect());
        self.send_steps();
    }

    /// Sends the steps that have failed. Does nothing while any is in flight.
    pub fn retry(&mut self) {
        if self.in_flight == 0 && !self.steps.is_empty() {
            self.send_steps();
        }
    }

    fn send_steps(&mut self) {
        // Whatever can make a try commit has its deadline. Its decision is collected later.
        let is_bound = |step: &Step| match step {
            Step::Claim { .. } => true,
            Step::Decide { owner, .. } => owner.is_some() || !matches!(self.goal, Goal::Recover),
            Step::Release(..) => false,
        };
        for (&slot, (key, step)) in &self.steps {
            let (key, step, op_id) = (key.clone(), step.clone(), is_bound(step).then_some(self.id));
            self.effects.push_back(TransactionEffect::Step {
                slot,
                key,
                step,
                op_id,
            });
        }
        self.in_flight = self.steps.len();
        if self.steps.is_empty() {
            self.advance();
        }
    }

    /// Takes the chosen record that a step has left, or its failure.
    pub fn handle(&mut self, slot: u16, result: Result<RecordView, Outcome>) {
        let Some((key, step)) = self.steps.remove(&slot) else {
            return;
        };
        self.in_flight -= 1;
        match (&self.phase, result) {
            (Phase::Claiming, Ok(claim)) => {
                self.claimed.push(key);
                self.evaluate(slot, &claim);
            }
            (Phase::Claiming, Err(failure)) => {
                self.claimed
                    .extend(failure.status.is_indefinite().then_some(key));
                self.refuse(failure);
            }
            (Phase::Deciding, Ok(mut stored)) => {
                if let Step::Decide {
                    owner: Some(_),
                    value,
                    ..
                } = step
                    && Canary::CommitIgnoresAbort.is_planted()
                {
                    stored.content = Some(Content::value(value));
                }
                return self.release(&stored);
            }
            // An abort fits even on a full disk, and finds out whether the commit has won.
            (Phase::Deciding, Err(failure)) => {
                self.refuse(failure);
                self.steps
                    .insert(slot, self.proposal(&self.resignation(), Millis::NONE));
            }
            (_, Err(_)) => drop(self.steps.insert(slot, (key, step))),
            (_, Ok(_)) => {}
        }
        match self.in_flight {
            0 if self.steps.is_empty() => self.advance(),
            0 => self.effects.push_back(TransactionEffect::BackOff),
            _ => {}
        }
    }

    /// Notes why the attempt fails. A step in doubt changes no value, so it leaves none.
    fn refuse(&mut self, mut failure: Outcome) {
        if failure.status.is_indefinite() {
            failure = Outcome::late(failure.message);
        } else if failure.status == Status::DiskFull {
            failure.message =
                "a transaction needs space before it frees any: delete keys singly".into();
        }
        self.refusal.get_or_insert(failure);
    }

    /// X3.
    fn evaluate(&mut self, slot: u16, claim: &RecordView) {
        let Goal::Run(items, _) = &self.goal else {
            return;
        };
        let item = &items[usize::from(slot - self.slots.start)];
        let (mut outcome, mut update) = evaluate(item, self.id, claim);
        let key_len = item.key.as_bytes().len();
        let is_optional = outcome.fails();
        (outcome.content).take_if(|it| is_optional && self.bytes + it.byte_len() > MAX_BYTES / 2);
        self.bytes += outcome.content.as_ref().map_or(0, Content::byte_len);
        if let Some(Update { content, .. }) = &update {
            self.bytes += key_len + content.byte_len();
            let keys = i64::from(claim.head.tombstone) - i64::from(*content == Content::Tombstone);
            self.growth.0 += keys;
            self.growth.1 +=
                keys * key_len as i64 + content.full_len() as i64 - claim.head.full_len() as i64;
        }
        if self.bytes > MAX_BYTES {
            (outcome.status, outcome.content, update) = (Status::ValueTooLarge, None, None);
        }
        self.evaluated.insert(slot, (outcome, update));
    }

    /// Continues once all steps of a phase have ended.
    fn advance(&mut self) {
        match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Claiming if self.refusal.is_some() || matches!(self.goal, Goal::Recover) => {
                self.give_up(Outcome::of(Status::Unavailable));
                if !self.claimed.is_empty() {
                    self.abort();
                }
            }
            Phase::Claiming => {
                let commits = self.evaluated.values().all(|it| !it.0.fails());
                let stays = |it: &Item| it.options.stays_claimed;
                if commits && matches!(&self.goal, Goal::Run(items, _) if items.iter().any(stays)) {
                    // X11.
                    let outcomes = Vec::from_iter(self.evaluated.values().map(|it| &it.0));
                    return self.reply(results(&outcomes));
                }
                let [keys, bytes] =
                    [self.growth.0, self.growth.1].map(|it| it.max(0) as u64 * u64::from(commits));
                self.effects
                    .push_back(TransactionEffect::Permit(Size { keys, bytes }));
            }
            Phase::Releasing(decision, stamp) => self.conclude(decision, stamp),
            Phase::Deciding | Phase::Stripping | Phase::Done => {}
        }
    }

    /// X4: proposes what the claims have shown, unless that is refused.
    pub fn permit(&mut self, permitted: Result<(), Outcome>, now: Millis) {
        self.refusal = permitted.err();
        let (Goal::Run(items, request), None) = (&self.goal, &self.refusal) else {
            return self.abort();
        };
        let (mut outcomes, updates): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.evaluated).into_values().unzip();
        let updates = items
            .iter()
            .zip(updates)
            .filter_map(|(item, it)| Some((item.key.clone(), it?)));
        let mut updates = Vec::from_iter(updates);
        if outcomes.iter().any(ItemOutcome::fails) {
            updates.clear();
            let passed = outcomes
                .iter_mut()
                .filter(|it| it.status != Status::PreconditionFailed);
            passed.for_each(|it| it.content = None);
        }
        self.may_commit = !updates.is_empty();
        let decision = Decision::Evaluated {
            request: hash_of(request, Mutation::without_default_ttl),
            outcomes,
            updates,
        };
        self.enter(Phase::Deciding, vec![self.proposal(&decision, now)]);
    }

    fn resignation(&self) -> Decision {
        match self.goal {
            Goal::Query => Decision::Cancelled,
            Goal::Run(..) | Goal::Recover => Decision::Aborted,
        }
    }

    fn abort(&mut self) {
        self.enter(
            Phase::Deciding,
            vec![self.proposal(&self.resignation(), Millis::NONE)],
        );
    }

    fn proposal(&self, decision: &Decision, now: Millis) -> (Key, Step) {
        let has_writes =
            matches!(decision, Decision::Evaluated { updates, .. } if !updates.is_empty());
        let step = Step::Decide {
            owner: has_writes.then_some(self.id),
            value: encode(decision),
            expires_at: if has_writes {
                now + COMPLETED_AFTER
            } else {
                self.forget_at
            },
            deletes: self.deletes,
        };
        (decision_key(self.id), step)
    }

    /// X5: releases the writes of the stored decision, and all other claims unchanged.
    fn release(&mut self, stored: &RecordView) {
        let mut decision = decode(stored.content.as_ref());
        let mut keys = BTreeMap::from_iter(self.claimed.drain(..).map(|it| (it, None)));
        self.may_commit = !matches!(decision, Some(Decision::Aborted | Decision::Cancelled));
        if let Some(Decision::Evaluated { updates, .. }) = &mut decision
            && !(Canary::RecoveryDropsWrites.is_planted() && matches!(self.goal, Goal::Recover))
        {
            keys.extend(updates.drain(..).map(|(key, update)| (key, Some(update))));
        }
        let steps = keys
            .into_iter()
            .map(|(key, update)| (key, Step::Release(self.id, update)));
        let claim = if stored.head.is_claimed() {
            stored.head.stamp
        } else {
            Stamp::ZERO
        };
        self.enter(Phase::Releasing(decision, claim), steps.collect());
    }

    /// X6: answers once all keys are released. `claim` is the decision's own, or zero.
    fn conclude(&mut self, decision: Option<Decision>, claim: Stamp) {
        let outcome = match (&decision, &self.goal) {
            (Some(Decision::Aborted), Goal::Recover) => return,
            (Some(Decision::Aborted), Goal::Run(..)) if self.refusal.is_some() => {
                return self.give_up(Outcome::of(Status::Unavailable));
            }
            (Some(Decision::Aborted), _) => {
                self.id = next_try(self.id);
                self.effects.push_back(TransactionEffect::Aborted);
                return self.begin();
            }
            (None, _) => Outcome::of(Status::OutcomeUnknown),
            (Some(Decision::Cancelled), _) => Outcome::of(Status::NotApplied),
            (Some(Decision::Evaluated { request, .. }), Goal::Run(_, own))
                if !is_hash_of(*request, own) =>
            {
                Outcome::because(Status::OpIdReused, "that transaction had other items")
            }
            (Some(Decision::Evaluated { outcomes, .. }), Goal::Query)
                if outcomes.iter().any(ItemOutcome::fails) =>
            {
                Outcome::of(Status::NotApplied)
            }
            (Some(Decision::Evaluated { outcomes, .. }), _) => results(outcomes),
        };
        self.reply(outcome);
        if let Some(decision) = decision.filter(|_| !claim.is_zero()) {
            let update = Update {
                claim,
                content: Content::value(encode(&decision)),
                expires_at: self.forget_at,
            };
            self.enter(
                Phase::Stripping,
                vec![(decision_key(self.id), Step::Release(self.id, Some(update)))],
            );
        }
    }
}

/// Hashes a request in one form. A default TTL may differ between attempts.
fn hash_of(request: &[u8], form: fn(&Mutation) -> Mutation) -> u64 {
    let hash = blake3::hash(in_form(request, form).as_deref().unwrap_or(request));
    let first = hash.as_bytes().first_chunk();
    first.copied().map_or(0, u64::from_le_bytes)
}

/// Whether a decision with this hash was made for a request. Before version 5, it had another form.
fn is_hash_of(hash: u64, request: &[u8]) -> bool {
    let forms = [Mutation::without_default_ttl, Mutation::unmarked];
    forms.into_iter().any(|it| hash_of(request, it) == hash)
}

/// Returns the answer that has the outcomes of all items.
fn results(outcomes: &[impl Borrow<ItemOutcome>]) -> Outcome {
    let outcomes = Vec::from_iter(outcomes.iter().map(Borrow::borrow));
    Outcome {
        content: Some(Content::value(encode(&outcomes))),
        ..Outcome::of(Status::Ok)
    }
}
