//! Admits transactions, and has proposers take their steps (docs/protocol.md 2.13).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_paxos::{Transaction, TransactionEffect as Effect};
use dunlin_protocol::phrase::{HELD, LATE, NO_PLACE};
use dunlin_protocol::transaction::{self, Item, Step};
use dunlin_protocol::{
    Failure, Hold, Key, KeyspaceId, Level, Millis, OpId, Operation, Outcome, RequestOptions, Size,
    Stamp, Status, Task, Tick, Times, Version,
};

use super::admission::{check_name, keyspace_of};
use super::drive::SOONEST;
use super::own::own_request;
use super::vouching::VOUCH_EVERY;
use super::{Context, Coordinator, Owner, Request, RequestId, Requester, Route, reply};

/// How long a transaction keeps releasing keys after its client's time is over. Waiters and the
/// replicas of its decision do the rest.
const LINGER: Duration = Duration::from_secs(5);
/// How long a claim may wait beyond its attempt.
const CLAIM_OVERTIME: Duration = Duration::from_millis(700);
const FIRST_BACKOFF: Duration = Duration::from_millis(20);
/// How often a transaction looks whether a hold has ended.
const WHILE_HELD: Duration = Duration::from_millis(50);

/// A key, and the try that has claimed it.
type Claim = (KeyspaceId, Key, OpId);

#[derive(Default)]
pub(super) struct Transactions {
    running: BTreeMap<u64, Box<Running>>,
    recovering: BTreeSet<Claim>,
    /// The number of aborts in each of the last seconds, the latest first.
    aborts: VecDeque<usize>,
}

struct Running {
    machine: Transaction,
    keyspace: KeyspaceId,
    /// The client and its request, until it is answered.
    client: Option<(Requester, Operation)>,
    /// Why it must not commit. It runs only to find the decision of an earlier attempt.
    refusal: Option<Outcome>,
    recovers: Option<Claim>,
    /// Until when it may wait for a hold to end, unless it has begun.
    waits_until: Option<Tick>,
    deadline: Tick,
    retry_at: Option<Tick>,
    backoff: Duration,
    timer: Tick,
    /// When its last step ended, and when this node next vouches for it.
    progress_at: Tick,
    vouch_at: Tick,
    /// The highest stamp that its steps have seen.
    seen: Stamp,
    /// What it counts towards the bytes in flight.
    bytes: usize,
}

impl Transactions {
    pub(super) fn len(&self) -> usize {
        self.running.len()
    }

    pub(super) fn serving(&self) -> usize {
        self.running
            .values()
            .filter(|it| it.client.is_some())
            .count()
    }

    pub(super) fn sizes(&self) -> impl Iterator<Item = usize> {
        self.running.values().map(|it| it.bytes)
    }
}

fn hold_of(keyspace: KeyspaceId, placement: &Placement) -> Option<&Hold> {
    placement
        .extension()?
        .hold
        .as_ref()
        .filter(|it| it.keyspaces.contains(&keyspace))
}

fn is_held(keyspace: KeyspaceId, cx: &Context<'_>) -> bool {
    hold_of(keyspace, cx.placement).is_some_and(|it| it.is_active(cx.now.wall))
}

/// X10: refuses the claim of a node that has yet to hear of a hold.
#[inline]
pub(super) fn check_claim(
    operation: &Operation,
    task: &Task,
    placement: &Placement,
) -> Result<(), Outcome> {
    let is_unaware =
        hold_of(operation.keyspace, placement).is_some_and(|it| operation.epoch < it.since);
    if is_unaware && matches!(task.step(), Some(Step::Claim { .. })) {
        return Err(Outcome::late(HELD));
    }
    Ok(())
}

fn rules<'a>(cx: &Context<'a>) -> (&'a Times, Version) {
    let version = cx.placement.extension().map(|it| it.version);
    (cx.times, version.unwrap_or(Version::OLDEST))
}

/// Returns how many replicas a key needs and has, if these are too few.
fn lacks_quorum(
    (keyspace, key): (KeyspaceId, &Key),
    needs_space: bool,
    cx: &Context<'_>,
) -> Option<(usize, usize)> {
    let partition = cx.placement.partition_of(keyspace, key);
    let list = cx.placement.preference_list(keyspace, partition)?;
    let alive = cx.peers.alive(list).iter();
    let able = alive.filter(|it| !needs_space || cx.peers.takes_writes(list.nodes[*it]));
    let able = able.collect();
    (!list.quorums.is_quorum(able)).then(|| list.quorums.count_quorum(able))
}

/// Refuses a transaction before it claims any key, if it could not store its decision. The keys
/// would stay blocked.
fn check_place(operation: &Operation, items: &[Item], cx: &Context<'_>) -> Result<(), Outcome> {
    let stores = items.iter().any(Item::stores);
    let is_able = |key| lacks_quorum((operation.keyspace, key), stores, cx).is_none();
    if !operation.tried && !is_able(&operation.key) && items.iter().all(|it| is_able(&it.key)) {
        return Err(Outcome::because(Status::Redraw, NO_PLACE));
    }
    // The replicas themselves report full disks.
    check_quorum((operation.keyspace, &operation.key), cx)
}

/// Checks that a decision's key has a quorum.
fn check_quorum(decision: (KeyspaceId, &Key), cx: &Context<'_>) -> Result<(), Outcome> {
    lacks_quorum(decision, false, cx).map_or(Ok(()), |(need, alive)| {
        let mut refusal = reply::of_failure(Failure::Unavailable { need, alive }, true);
        refusal.message =
            "this concerns the partition that would store the transaction's outcome".into();
        Err(refusal)
    })
}

impl Coordinator {
    /// Starts an admitted operation that concerns a transaction.
    pub(super) fn begin_transaction(
        &mut self,
        requester: Requester,
        Request {
            operation, task, ..
        }: Request,
        timeout: Duration,
        cx: &mut Context<'_>,
    ) {
        match self.admit_transaction(&operation, &task, cx) {
            Ok((machine, refusal)) => {
                let mut running = Running::new(machine, operation.keyspace, cx.now.tick + timeout);
                // The refusal must arrive before the client gives up.
                running.waits_until =
                    matches!(task, Task::Transact(..)).then(|| cx.now.tick + timeout / 2);
                if cx.has_version(Version::BOOKKEEPING) {
                    running.vouch_at = cx.now.tick + VOUCH_EVERY;
                    running.progress_at = cx.now.tick;
                }
                (running.client, running.refusal) = (Some((requester, operation)), refusal);
                self.drive_transaction(cx.dispatch.allocate(Owner::Transaction), running, cx);
            }
            Err(refusal) => self.deliver(requester, refusal, cx),
        }
    }

    fn admit_transaction(
        &mut self,
        operation: &Operation,
        task: &Task,
        cx: &mut Context<'_>,
    ) -> Result<(Transaction, Option<Outcome>), Outcome> {
        let reserved =
            || Outcome::because(Status::InvalidArgument, "this is reserved for transactions");
        let id = task
            .transaction()
            .filter(|it| operation.keyspace != KeyspaceId::SYSTEM && !it.is_successor())
            .ok_or_else(reserved)?;
        if !cx.has_version(Version::TRANSACTIONS) {
            return Err(Outcome::because(
                Status::NotReady,
                "transactions need `dunlin upgrade finish`",
            ));
        }
        self.check_age(id, cx)?;
        if id.wall() > Millis(cx.clock.hlc() >> 16).max(cx.now.wall) + self.times.redraw_window {
            return Err(Outcome::because(
                Status::ClockSkew,
                "the transaction's id lies ahead of the cluster's time",
            ));
        }
        let Task::Transact(_, request) = task else {
            return Ok((Transaction::query(id, rules(cx)), None));
        };
        let mut items = transaction::items_in(request).ok_or_else(reserved)?;
        transaction::check(&items, request.len())?;
        let keyspace = keyspace_of(operation.keyspace, cx.placement.topology())?;
        check_place(operation, &items, cx)?;
        let mut refusal = None;
        for item in &mut items {
            let (conditions, mutation) = (&item.conditions, item.mutation.as_mut());
            match self.check_write(Some(keyspace), conditions, mutation, operation.tried, cx) {
                Err(it) if it.is_too_large_now() => refusal = Some(it),
                checked => checked?,
            }
        }
        // It may have more keys than the quota allows at once, so only the first must fit.
        self.take_request(keyspace.id, cx)?;
        self.charge(keyspace.id, items.len() as u32 - 1, cx);
        let ids = (id, self.vouched.latest_try(keyspace.id, id));
        Ok((Transaction::run(ids, rules(cx), items, request), refusal))
    }

    /// X7: completes or aborts the try that holds a claim, unless this node is at it already.
    pub(super) fn recover_claim(&mut self, claim: Claim, cx: &mut Context<'_>) {
        if self.transactions.recovering.insert(claim.clone()) {
            cx.counters.claim_recoveries += 1;
            let machine = Transaction::recover(claim.2, rules(cx), claim.1.clone());
            let mut running = Running::new(machine, claim.0, cx.now.tick);
            running.recovers = Some(claim);
            self.drive_transaction(cx.dispatch.allocate(Owner::Transaction), running, cx);
        }
    }

    pub(crate) fn step_outcome(&mut self, id: RequestId, outcome: Outcome, cx: &mut Context<'_>) {
        if let Some(mut running) = self.transactions.running.remove(&id.number()) {
            running.seen = running.seen.max(outcome.seen);
            running.progress_at = cx.now.tick;
            let record = transaction::decode(outcome.content.as_ref());
            running.machine.handle(id.slot(), record.ok_or(outcome));
            self.drive_transaction(id.number(), running, cx);
        }
    }

    pub(crate) fn transaction_timeout(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(mut running) = self.transactions.running.remove(&number) else {
            return;
        };
        if running.vouch_at.min(running.deadline) <= cx.now.tick && running.vouch_at != Tick::NEVER
        {
            running.vouch_at = cx.now.tick + VOUCH_EVERY;
            if running.client.is_some() && running.waits_until.is_none() {
                self.vouch(running.keyspace, &running.machine, running.progress_at, cx);
            }
        }
        let is_held = running.waits_until.is_some_and(|it| it <= cx.now.tick);
        // X7: the next attempt continues with the claims. An abort would make it begin again.
        let leaves_claims = running.deadline <= cx.now.tick
            && running.machine.is_claiming()
            && cx.has_version(Version::BOOKKEEPING);
        if (is_held || leaves_claims)
            && let Some((requester, _)) = running.client
        {
            self.in_flight_bytes -= running.bytes;
            let refusal = Outcome::late(if is_held { HELD } else { LATE });
            return self.deliver(requester, refusal, cx);
        }
        if running.deadline <= cx.now.tick {
            running.machine.give_up(Outcome::late(LATE));
        }
        if running.retry_at.take_if(|at| *at <= cx.now.tick).is_some()
            && running.waits_until.is_none()
        {
            running.machine.retry();
        }
        self.drive_transaction(number, running, cx);
    }

    fn drive_transaction(&mut self, number: u64, mut running: Box<Running>, cx: &mut Context<'_>) {
        let now = cx.now.tick;
        if running.waits_until.is_some() && !is_held(running.keyspace, cx) {
            (running.waits_until, running.retry_at) = (None, None);
        }
        if let Some(until) = running.waits_until {
            running.retry_at = Some(until.min(now + WHILE_HELD));
        }
        while running.waits_until.is_none()
            && let Some(effect) = running.machine.poll()
        {
            match effect {
                Effect::Step {
                    slot,
                    key,
                    step,
                    op_id,
                } => {
                    // Each try has its decision in another partition.
                    let ((first, present), _) = running.machine.claims();
                    if first != present
                        && matches!(step, Step::Claim { .. })
                        && let decision = transaction::decision_key(present)
                        && let Err(refusal) = check_quorum((running.keyspace, &decision), cx)
                    {
                        running.machine.handle(slot, Err(refusal));
                    } else {
                        self.take_step(
                            RequestId::new(number, slot),
                            &running,
                            (key, step),
                            op_id,
                            cx,
                        );
                    }
                }
                Effect::Permit(growth) => {
                    let permitted = match (&running.refusal, &running.client) {
                        (Some(refusal), _) => Err(refusal.clone()),
                        (None, Some(client)) => self.check_commit(&client.1, growth, cx),
                        (None, None) => Ok(()),
                    };
                    running.machine.permit(permitted, cx.now.wall);
                }
                Effect::BackOff => {
                    running.retry_at = Some(now + running.backoff);
                    running.backoff = (2 * running.backoff).min(LINGER / 10);
                }
                Effect::Reply(mut outcome) => {
                    (outcome.seen, outcome.receipt) = (running.seen, None);
                    running.deadline = running.deadline.min(now);
                    if let Some((requester, _)) = running.client.take() {
                        self.deliver(requester, outcome, cx);
                    }
                }
                _ => {
                    cx.counters.transaction_aborts += 1;
                    self.transactions
                        .aborts
                        .iter_mut()
                        .take(1)
                        .for_each(|it| *it += 1);
                }
            }
        }
        cx.dispatch.cancel_timer(running.timer, number);
        self.in_flight_bytes -= running.bytes;
        let end = running.deadline + LINGER * u32::from(running.client.is_none());
        if running.machine.is_done() || end <= now && running.client.is_none() {
            running
                .recovers
                .inspect(|it| _ = self.transactions.recovering.remove(it));
            return;
        }
        running.bytes =
            running.machine.byte_len() + running.client.as_ref().map_or(0, |it| it.1.byte_len());
        self.in_flight_bytes += running.bytes;
        running.timer = running
            .retry_at
            .map_or(end, |at| at.min(end))
            .min(running.vouch_at)
            .max(now + SOONEST);
        cx.dispatch.set_timer(running.timer, number);
        self.transactions.running.insert(number, running);
    }

    /// The claims have made this node learn of every rename or hold that was fenced before them.
    fn check_commit(
        &mut self,
        operation: &Operation,
        growth: Size,
        cx: &mut Context<'_>,
    ) -> Result<(), Outcome> {
        check_name(operation, cx.placement)?;
        if is_held(operation.keyspace, cx) {
            return Err(Outcome::late(HELD));
        }
        let keyspace = keyspace_of(operation.keyspace, cx.placement.topology())?;
        let exceeded = self.exceeded_quota(keyspace, growth, cx);
        exceeded.map_or(Ok(()), |why| {
            Err(Outcome::because(Status::KeyspaceFull, why))
        })
    }

    fn take_step(
        &mut self,
        id: RequestId,
        of: &Running,
        (key, step): (Key, Step),
        op_id: Option<OpId>,
        cx: &mut Context<'_>,
    ) {
        let requester = Requester::Job(id, Route::Step);
        // A step enters no lineage, so its id need not be unique.
        let op_id = op_id.unwrap_or(Stamp::new(cx.now.wall, 0, 0));
        let timeout = match step {
            // It keeps its place among the waiters until the next attempt comes.
            Step::Claim { .. } if cx.has_version(Version::BOOKKEEPING) => {
                let left = of.deadline.since(cx.now.tick);
                left + CLAIM_OVERTIME.min(left / 2)
            }
            Step::Claim { .. } => of.deadline.since(cx.now.tick),
            Step::Decide { .. } | Step::Release(..) => LINGER,
        };
        let (options, action) = (RequestOptions::at(Level::Serial), Step::action());
        let mut request = own_request(of.keyspace, key, options, op_id, action, timeout, cx);
        request.task = Task::Step(step.into());
        request.operation.seen = of.client.as_ref().map_or(Stamp::ZERO, |it| it.1.seen);
        self.launch(requester, request, cx.now.tick + timeout, cx);
    }

    /// The number of transactions in flight, and of keys on which operations wait for one.
    pub(crate) fn transactions_and_blocked_keys(&self) -> (usize, usize) {
        let proposers = self.flights.values().filter_map(|it| match it.machine {
            super::machine::Machine::Proposed(key) => Some(key),
            _ => None,
        });
        let blocked = proposers.filter(|it| {
            self.serial
                .get(*it)
                .is_some_and(|it| it.proposer.is_blocked())
        });
        (
            self.transactions.running.len(),
            BTreeSet::from_iter(blocked).len(),
        )
    }

    /// The number of aborts in the last minute.
    pub(crate) fn recent_aborts(&self) -> usize {
        self.transactions.aborts.iter().sum()
    }

    /// Call this every second.
    pub(crate) fn age_transactions(&mut self, now: Tick) {
        self.vouched.forget_expired(now);
        self.transactions.aborts.truncate(59);
        self.transactions.aborts.push_front(0);
    }
}

impl Running {
    fn new(machine: Transaction, keyspace: KeyspaceId, deadline: Tick) -> Box<Self> {
        Box::new(Self {
            machine,
            keyspace,
            client: None,
            refusal: None,
            recovers: None,
            waits_until: None,
            deadline,
            progress_at: Tick::default(),
            vouch_at: Tick::NEVER,
            retry_at: None,
            backoff: FIRST_BACKOFF,
            timer: Tick::NEVER,
            seen: Stamp::ZERO,
            bytes: 0,
        })
    }
}
