//! Plays the rounds of a plan.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::{Millis, RecordHead, Tick, Version};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;

use super::invariant::Invariant;
use super::journal::op_record::OpRecord;
use super::journal::{CHUNK_LEN, Journal};
use super::operator::Operator;
use super::part::{Part, Parts};
use super::plan::keys::Usage;
use super::plan::troubles::{Scope, Trouble};
use super::settling::{
    await_equality, await_health, check_disks, restored_keys, verify, what_is_left,
};
#[cfg(feature = "backups")]
use super::users::backups::Backups;
use super::users::inserts::{insert, time_to_copy};
use super::users::locks::Lockers;
#[cfg(feature = "redis")]
use super::users::redis::Callers;
#[cfg(feature = "s3")]
use super::users::s3::Creators;
use super::users::tenant::Tenant;
use super::users::transactions::Bank;
use super::users::user::User;
use super::users::watcher::Watcher;
use super::users::workload::Phase;
use super::{observer, removals, tombstones};
use crate::random::Random;
use crate::world::trouble::Origin;

/// How long each step after the last fault may take.
const STEP_WITHIN: Duration = Duration::from_secs(180);
/// How soon after the last fault a cluster in one region serves, unless it needs an operator.
const SERVES_WITHIN: Duration = Duration::from_secs(7);
/// The time between two corrections of the clocks, and between two rests of the engines.
const CHORES_EVERY: Duration = Duration::from_secs(60);

/// Everybody who takes part in a run.
struct Cast {
    journal: Rc<Journal>,
    operator: Rc<Operator>,
    users: Vec<User>,
    watcher: Option<Rc<Watcher>>,
    lockers: Option<Rc<Lockers>>,
    #[cfg(feature = "backups")]
    backups: Option<Rc<Backups>>,
    #[cfg(feature = "s3")]
    creators: Option<Rc<Creators>>,
    #[cfg(feature = "redis")]
    callers: Option<Rc<Callers>>,
    bank: Option<Rc<Bank>>,
    tenant: Option<Rc<Tenant>>,
}

/// Plays all rounds. Returns `None` if the run cannot continue, and the journal then says why.
pub(super) async fn play(journal: Rc<Journal>, random: &Random) -> Option<()> {
    let mut cast = Box::pin(Cast::connect(journal.clone(), random)).await;
    spawn_local(observer::observe(journal.clone()));
    if journal
        .plan
        .rounds
        .iter()
        .any(|it| it.parts.has(Part::AutoRemove))
    {
        spawn_local(removals::watch(journal.clone()));
    }
    spawn_local(do_chores(journal.clone()));
    let inserter = match journal.plan.inserts {
        0 => None,
        _ => Some(journal.connect(0, |_| ()).await),
    };
    for number in 0..journal.plan.rounds.len() {
        journal.acted.borrow_mut().push(Parts::default());
        let random = &mut random.fork("play", number as u64);
        cast.demand(Phase::First).await;
        // The task first runs once the round has begun.
        let is_last = number + 1 == journal.plan.rounds.len();
        let count = if is_last { journal.plan.inserts } else { 1 };
        let inserts = inserter
            .clone()
            .map(|it| spawn_local(insert(journal.clone(), it, count)));
        let attendant = cast.storm(number == 0, random).await?;
        cast.settle(random).await?;
        inserts
            .iter()
            .chain([&attendant])
            .for_each(JoinHandle::abort);
        journal.anomalies.borrow().is_empty().then_some(())?;
    }
    if journal.plan.collects {
        cast.collect().await?;
    }
    Some(())
}

impl Cast {
    async fn connect(journal: Rc<Journal>, random: &Random) -> Self {
        let (plan, operator) = (&journal.plan, Operator::found(journal.clone()).await);
        let user = |number| {
            spawn_local(User::connect(
                journal.clone(),
                number,
                random.fork("user", number as u64),
            ))
        };
        Self {
            users: join((0..plan.users).map(user).collect()).await,
            watcher: if plan.parts.has(Part::Watches) {
                Some(Watcher::start(journal.clone(), plan.users, random.fork("watcher", 0)).await)
            } else {
                None
            },
            bank: Bank::connect(journal.clone()).await,
            lockers: Lockers::connect(journal.clone()).await,
            #[cfg(feature = "backups")]
            backups: if plan.parts.has(Part::Backups) {
                Some(Backups::connect(journal.clone(), random.fork("backup key", 0)).await)
            } else {
                None
            },
            #[cfg(feature = "s3")]
            creators: Creators::connect(journal.clone()).await,
            #[cfg(feature = "redis")]
            callers: Callers::connect(journal.clone()).await,
            tenant: if plan
                .rounds
                .iter()
                .any(|it| it.parts.has_any(&Tenant::PARTS))
            {
                Some(Tenant::connect(journal.clone()).await)
            } else {
                None
            },
            operator,
            journal,
        }
    }

    async fn demand(&mut self, phase: Phase) {
        self.journal
            .net
            .note(format!("requests must succeed: {phase:?}"));
        self.users = join(
            self.users
                .drain(..)
                .map(|it| spawn_local(it.demand(phase)))
                .collect(),
        )
        .await;
    }

    /// Waits for a step that must end once the faults have.
    async fn expect<T>(
        &self,
        what: &str,
        mut step: Pin<Box<dyn Future<Output = T> + '_>>,
    ) -> Option<T> {
        // With low limits, replicas keep shedding writes. Catch-up and collection then never rest,
        // and transfers get only their guaranteed third of the rate.
        let shares = if self.journal.plan.is_tight { 3 } else { 1 };
        let allowed = time_to_copy(&self.journal) * shares;
        let mut restored = restored_keys(&self.journal);
        let mut ended = timeout(STEP_WITHIN + allowed, &mut step).await.ok();
        // Low limits let a distant restore write only a few keys a second.
        while ended.is_none() && self.journal.plan.is_tight && what.contains("restore") {
            let before = std::mem::replace(&mut restored, restored_keys(&self.journal));
            self.journal
                .remark(|| format!("restores have written {restored} keys"));
            if restored < before + STEP_WITHIN.as_secs() {
                break;
            }
            ended = timeout(STEP_WITHIN, &mut step).await.ok();
        }
        // A move that a later command began also has to copy the keys inserted until then.
        let more = (self.journal.copy_time.get() * shares).saturating_sub(allowed);
        if ended.is_none() && !more.is_zero() {
            ended = timeout(more, step).await.ok();
        }
        if ended.is_none() {
            let how = format!("{what} does not end: {}", what_is_left(&self.journal));
            self.journal.fail(Invariant::Recovers.broken(how));
        }
        ended
    }

    /// Plays the faults and changes of a round. Returns the task that follows the runbooks.
    async fn storm(&mut self, is_first: bool, random: &mut Random) -> Option<JoinHandle<()>> {
        let (journal, operator) = (self.journal.clone(), self.operator.clone());
        let round = journal.round();
        journal.net.note(format!("a round begins: {}", round.parts));
        journal.start.set(journal.now());
        journal.is_busy.set(true);
        for trouble in &round.troubles {
            spawn_local(strike(journal.clone(), trouble.clone(), random.index(2)));
        }
        let upgrades = is_first && journal.plan.version < Version::NEWEST;
        let mut operators = vec![spawn_local(
            operator.clone().work(random.fork("operator", 0)),
        )];
        operators.extend(
            upgrades.then(|| spawn_local(operator.clone().upgrade(random.fork("upgrade", 0)))),
        );
        let users = Vec::from_iter(self.users.drain(..).map(|it| spawn_local(it.work())));
        let others = self.start_others(random);

        journal.until(round.at(round.length)).await;
        journal.net.world().heal();
        let attendant = spawn_local(operator.clone().attend());
        let changed = self
            .expect("the operator's change", Box::pin(join(operators)))
            .await;
        journal.is_busy.set(false);
        self.users = self.expect("an operation", Box::pin(join(users))).await?;
        changed?;
        if upgrades && !journal.facts.borrow().upheavals.is_empty() {
            self.expect("the upgrade", Box::pin(operator.finish_upgrade()))
                .await?;
        }
        self.expect("a drop or a restore", Box::pin(join(others)))
            .await?;
        Some(attendant)
    }

    fn start_others(&self, random: &Random) -> Vec<JoinHandle<()>> {
        let tenant = self
            .tenant
            .clone()
            .filter(|_| self.journal.round().parts.has_any(&Tenant::PARTS));
        let mut tasks =
            Vec::from_iter(tenant.map(|it| spawn_local(it.work(random.fork("tenant", 0)))));
        for number in 0..2 {
            let random = random.fork("locker", number as u64);
            tasks.extend(
                self.lockers
                    .clone()
                    .map(|it| spawn_local(it.work(number, random))),
            );
        }
        #[cfg(feature = "backups")]
        tasks.extend(
            self.backups
                .clone()
                .map(|it| spawn_local(it.work(random.fork("backups", 0)))),
        );
        #[cfg(feature = "s3")]
        tasks.extend(
            self.creators
                .clone()
                .map(|it| spawn_local(it.work(random.fork("s3", 0)))),
        );
        #[cfg(feature = "redis")]
        tasks.extend(
            self.callers
                .clone()
                .map(|it| spawn_local(it.work(random.fork("redis", 0)))),
        );
        tasks.extend(
            self.bank
                .clone()
                .map(|it| spawn_local(it.work(random.fork("bank", 0)))),
        );
        tasks
    }

    /// Checks that the cluster recovers, and reads all keys once their replicas are in sync.
    async fn settle(&mut self, random: &mut Random) -> Option<()> {
        let (journal, operator) = (self.journal.clone(), self.operator.clone());
        let world = journal.net.world();
        let is_slow = journal.plan.layout.has_regions()
            || operator.has_lost_machines()
            || operator.has_wrong_time()
            || world.machines.iter().any(|it| it.is_locked_out.get())
            || journal
                .round()
                .parts
                .has_any(&[Part::Rot, Part::FailedReads, Part::Rollback]);
        let healed_at = journal.healed_at().max(journal.outage_ended_at.get());
        let left = (healed_at + SERVES_WITHIN).since(journal.now());
        if !is_slow && timeout(left, await_health(world)).await.is_err() {
            self.demand(Phase::Final).await;
        }
        self.expect("the recovery", Box::pin(await_health(world)))
            .await?;
        // Either requests or `verify` follow the good news at once.
        if random.chance(0.25)
            || journal
                .round()
                .parts
                .has_any(&[Part::Rot, Part::FailedReads])
        {
            for space in 0..journal.plan.spaces.len() {
                self.expect(
                    "verify",
                    Box::pin(verify(&journal, &operator.client, space)),
                )
                .await?;
            }
        }
        self.demand(Phase::Final).await;
        #[cfg(feature = "s3")]
        if let Some(creators) = &self.creators {
            self.expect("the check of S3 objects", Box::pin(creators.audit()))
                .await?;
        }
        #[cfg(feature = "redis")]
        if let Some(callers) = &self.callers {
            self.expect("the check of Redis keys", Box::pin(callers.audit()))
                .await?;
        }
        if let Some(bank) = &self.bank {
            self.expect("the check of accounts", Box::pin(bank.audit()))
                .await?;
        }
        if let Some(lockers) = &self.lockers {
            self.expect("a lease", Box::pin(lockers.audit())).await?;
        }
        self.audit().await?;
        self.tenant.iter().for_each(|it| it.audit());
        #[cfg(feature = "backups")]
        if let Some(backups) = &self.backups {
            self.expect("the last backup or its restore", Box::pin(backups.audit()))
                .await?;
            let what = "the restore of an earlier backup";
            while self.expect(what, Box::pin(backups.audit_kept())).await? {}
        }
        Some(())
    }

    async fn audit(&mut self) -> Option<()> {
        await_equality(&self.journal).await?;
        (0..self.journal.plan.keys.len()).for_each(|key| check_disks(&self.journal, key));
        self.demand(Phase::Audit).await;
        if let Some(watcher) = &self.watcher {
            watcher.audit().await;
        }
        Some(())
    }

    /// Lets the cluster rest until it has collected its tombstones.
    async fn collect(&mut self) -> Option<()> {
        let journal = self.journal.clone();
        if journal.plan.is_long {
            self.demand(Phase::Forget).await;
        }
        let ids = journal.ids.borrow().clone();
        let (grace, is_misled) = (
            journal.plan.grace,
            journal.facts.borrow().misled_at.is_some(),
        );
        let mut left = tombstones::await_collection(&journal.net, &ids, grace, is_misled).await;
        if left.is_none() && journal.plan.is_long {
            let mut keys = journal.facts.borrow().keys.clone();
            // A last write that was superseded (C4) may have left a permanent value.
            keys.retain(|key| {
                let last = key.ops.iter().rfind(|it| it.written().is_some());
                let has_value = |it: &OpRecord| {
                    let mut seen = journal.observations(it.intent.key).into_iter();
                    let wins = |head: RecordHead| {
                        head.stamp > it.outcome.version && head.is_live(Millis::MAX)
                    };
                    it.outcome.is_superseded() && seen.any(|it| wins(it.head))
                };
                !last.is_some_and(has_value)
            });
            // An upload names its key for as long as its chunks stay (docs/protocol.md 2.9).
            keys.retain(|key| {
                key.ops
                    .iter()
                    .filter_map(|it| it.bytes())
                    .all(|it| it.len() <= CHUNK_LEN as usize)
            });
            keys.retain(|key| key.subject.usage != Usage::Lock);
            let names = Vec::from_iter(keys.into_iter().map(|it| it.subject.name));
            left = tombstones::check_files(&journal.net, &names).await;
        }
        left.into_iter().for_each(|it| journal.fail(it));
        self.audit().await
    }
}

async fn join<T>(tasks: Vec<JoinHandle<T>>) -> Vec<T> {
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.expect("a panic ends the run"));
    }
    results
}

/// Plays a fault on the machines that are members when it begins. Otherwise faults would spare the
/// nodes that have joined, and hit those that have left.
async fn strike(journal: Rc<Journal>, Trouble { part, fault, scope }: Trouble, shift: usize) {
    journal.until(fault.begins).await;
    let (world, fault) = (journal.net.world(), fault.at(journal.net.elapsed()));
    let members = world.members();
    let joined = members.len().saturating_sub(journal.plan.layout.founders);
    let member = |node: usize| members[(node - 1 + shift * joined) % members.len()];
    let play = |renumber: &dyn Fn(usize) -> usize| {
        let mut fault = fault.clone();
        fault.kind.renumber(renumber);
        world.play(Tick(0), fault, Origin::Test);
    };
    match (scope, &fault.kind) {
        (Scope::Chunk, crate::Kind::Rot { node }) => {
            if world.machine(member(*node)).rot_chunk() {
                world.note(format!("a chunk rots on node {}", member(*node)));
            }
        }
        (Scope::Named | Scope::Chunk, _) => play(&member),
        (Scope::All | Scope::Blackout, _) => members.iter().for_each(|node| play(&|_| *node)),
    }
    if scope == Scope::Blackout {
        return journal.blackout.set(Tick(0) + fault.ends);
    }
    journal.net.sleep(Duration::from_millis(2)).await;
    if part != Part::Rot || world.machines.iter().any(|it| it.has_flipped()) {
        journal.act(part);
    }
}

/// Does for all machines what a time server and the threads of real nodes do.
async fn do_chores(journal: Rc<Journal>) {
    loop {
        journal.net.sleep(CHORES_EVERY).await;
        for machine in &journal.net.world().machines {
            machine.hardware().clock.rest(CHORES_EVERY);
            machine.tidy();
        }
    }
}
