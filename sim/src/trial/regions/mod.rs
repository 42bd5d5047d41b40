//! The trial with regions: a small cluster in two or three of them, for a few seconds of dense
//! faults (docs/protocol.md 2.10).
//!
//! The [`plan`] says what a seed does. [`user`]s and an [`operator`] play it, and note what happens
//! in the [`journal`]. The [`promises`] and the checker of [`histories`] judge that.

mod histories;
mod journal;
mod operator;
mod plan;
mod promises;
mod user;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::Tick;
use tokio::task::{JoinHandle, spawn_local};

use self::journal::{Journal, Look};
pub(super) use self::plan::Plan;
use self::plan::{FAULTS_LAST, USERS_IN_REGION};
use self::user::User;
use super::invariant::Invariant;
use super::sighting::{Sighting, sightings_in};
use super::tombstones::await_collection;
use super::verdict::{Counts, Verdict, Violation};
use crate::cluster::Net;
use crate::random::Random;
use crate::world::trouble::Origin;

/// The time between two looks at the replicas of a key.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long the replicas may take to become equal after the last fault.
const EQUAL_WITHIN: Duration = Duration::from_secs(60);
/// How long the cluster may take after the last fault to end all changes.
const WHOLE_WITHIN: Duration = Duration::from_secs(120);
/// Minimum number of acknowledged operations in a run.
const FEWEST_ACKNOWLEDGED: u64 = 50;
/// How often the users go through all keys at the end, at most, to reach that number.
const MOST_AUDITS: usize = 6;

/// Plays a seed, and judges it.
pub(super) async fn play(seed: u64, plan: Plan, net: Net, random: Random) -> Verdict {
    let world = net.world().clone();
    world.whole().await;
    let admin = operator::found(&net, &plan).await;
    let journal = Rc::new(Journal::new(net.clone(), plan, seed));
    let plan = &journal.plan;
    let mut users = Vec::new();
    for number in 0..plan.regions.len() * USERS_IN_REGION {
        let random = random.fork("user", number as u64);
        users.push(spawn_local(User::connect(journal.clone(), number, random)));
    }
    let users = join(users).await;

    let (start, end) = (world.now(), world.now() + FAULTS_LAST);
    for fault in &plan.faults {
        world.play(start, fault.clone(), Origin::Schedule);
    }
    let watcher = spawn_local(watch(journal.clone(), random.fork("looks", 0)));
    let operator = operator::operate(journal.clone(), admin, random.fork("operator", 0));
    let operator = spawn_local(operator);
    let users = users.into_iter().map(|user| spawn_local(user.work(end)));
    let users: Vec<_> = users.collect();
    net.sleep(FAULTS_LAST).await;
    world.heal();
    let mut users = join(users).await;

    let whole = async {
        operator.await.expect("a panic ends the run");
        world.whole().await;
    };
    if tokio::time::timeout(WHOLE_WITHIN, whole).await.is_err() {
        journal.fail(operator::what_is_left(&world));
    } else if await_equality(&journal).await {
        promises::writes_last(&journal);
        journal.calm_at.set(journal.stamp());
        // Faults may have left no quorum for most of the run. The healthy cluster makes up for it.
        for _ in 0..MOST_AUDITS {
            let audits = users.into_iter().map(|user| spawn_local(user.audit()));
            users = join(audits.collect()).await;
            if journal.counts().acknowledged >= FEWEST_ACKNOWLEDGED {
                break;
            }
        }
    }
    watcher.abort();
    if let Some(grace) = plan
        .grace
        .filter(|_| journal.violations.borrow().is_empty())
    {
        collect(&journal, grace).await;
    }
    judge(seed, &journal)
}

async fn join<T>(tasks: Vec<JoinHandle<T>>) -> Vec<T> {
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.expect("a panic ends the run"));
    }
    results
}

/// Notes what the replicas hold of one key after another, and their watermarks.
async fn watch(journal: Rc<Journal>, mut random: Random) {
    loop {
        journal.net.sleep(LOOK_EVERY).await;
        let key = random.index(journal.keys.len());
        let at = journal.now();
        let look = |seen| Look { key, at, seen };
        let looks = sightings(&journal, key).into_iter().map(look);
        journal.looks.borrow_mut().extend(looks);
    }
}

fn sightings(journal: &Journal, key: usize) -> Vec<Sighting> {
    let key = &journal.keys[key];
    sightings_in(journal.net.world(), key.keyspace, &key.name)
}

/// Waits until the replicas of each key hold the same, and know it. Nobody reads meanwhile. Returns
/// `false` if that takes too long.
async fn await_equality(journal: &Journal) -> bool {
    let since = journal.now();
    loop {
        let mut keys = 0..journal.keys.len();
        let Some(key) = keys.find(|key| !is_level(journal, *key, since)) else {
            return true;
        };
        if journal.now().since(since) > EQUAL_WITHIN {
            let (name, seen) = (&journal.keys[key], sightings(journal, key));
            journal.fail(Invariant::BecomeEqual.broken(format!("{name}: {seen:?}")));
            return false;
        }
        journal.net.sleep(2 * LOOK_EVERY).await;
    }
}

/// Whether all replicas of a key hold the same, and their `complete` has passed a time.
fn is_level(journal: &Journal, key: usize, since: Tick) -> bool {
    let seen = sightings(journal, key);
    let topology = journal.net.world().topology();
    let replicas = topology.and_then(|it| Some(journal.keys[key].replicas(&it)?.nodes().count()));
    // An absent key equals one whose tombstone has yet to be collected.
    let may_collect = journal.may_have_collected(journal.now());
    let held = |it: &Sighting| {
        let is_gone = may_collect && (it.head.tombstone || it.head.stamp.is_zero());
        (!is_gone).then_some((it.head.stamp, it.ballot))
    };
    let agrees = |it: &Sighting| {
        it.is_up_to_date && it.complete >= Some(since) && held(it) == held(&seen[0])
    };
    replicas == Some(seen.len()) && seen.iter().all(agrees)
}

/// Lets the cluster rest until it has collected its tombstones. The values must stay as they are.
async fn collect(journal: &Journal, grace: Duration) {
    if !await_equality(journal).await {
        return;
    }
    let values = |key: usize| {
        let seen = sightings(journal, key).into_iter();
        let values = seen.filter(|it| !it.head.tombstone && !it.head.version.is_zero());
        values.map(|it| it.head.version).collect::<Vec<_>>()
    };
    let before: Vec<_> = (0..journal.keys.len()).map(values).collect();
    if let Some(violation) = await_collection(&journal.net, grace).await {
        journal.fail(violation);
    }
    for (key, before) in before.into_iter().enumerate() {
        let (name, after) = (&journal.keys[key], values(key));
        if after != before {
            let how = format!("{name} had the values {before:?} before its rest, and {after:?}");
            journal.fail(Invariant::StaysDeleted.broken(how));
        }
    }
}

fn judge(seed: u64, journal: &Journal) -> Verdict {
    let world = journal.net.world();
    promises::reads_are_fresh(journal);
    promises::no_watermark_lies(journal);
    let undecided = histories::check(journal);
    let (faults, machines) = (world.faults(), || world.machines.iter());
    let counts = Counts {
        undecided,
        repaired: machines().map(|it| it.repairs()).sum(),
        cold_reads: machines().map(|it| it.cold_reads()).sum(),
        faults: faults.iter().filter(|(_, hits)| *hits > 0).count() as u64,
        dropped: world.network.lock().traffic().dropped,
        ..journal.counts()
    };
    // A simulation that tests nothing is a defect.
    if counts.acknowledged < FEWEST_ACKNOWLEDGED {
        let acknowledged = counts.acknowledged;
        journal.fail(format!("only {acknowledged} operations were acknowledged"));
    }
    let mishaps = machines().flat_map(|it| it.mishaps());
    mishaps.for_each(|what| journal.fail(what));
    let violations: Vec<Violation> = journal.violations.take();
    let faults = faults.iter().map(|(it, hits)| format!("{it}, {hits} hits"));
    let trace = world.network.lock().trace.clone();
    Verdict {
        seed,
        violations,
        counts,
        trace_hash: trace.hash(),
        events: trace.events(),
        manner: journal.plan.to_string(),
        met: BTreeSet::new(),
        faults: faults.collect(),
        page: None,
    }
}
