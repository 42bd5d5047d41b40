//! The trial of Dunlin itself: clients that use every feature while everything fails, and the judge
//! of what they were told.
//!
//! A `scenario` says what a seed does, and a `user` is a client that plays it. They use a
//! [`Cluster`] as the tests of applications do. The result is a `run`, which the [`Verdict`]
//! judges.
//!
//! A `ledger` checks catch-up and collection, in the runs with a long absence and in the trial that
//! lasts for `days`. Each `invariant` has a [`canary`] that it must catch. The trial with
//! `regions` has clients and checks of its own.

mod blackout;
pub mod canary;
pub mod coverage;
mod days;
#[cfg(test)]
mod feed;
mod invariant;
pub mod latencies;
mod ledger;
mod observation;
mod operator;
mod regions;
mod replication;
pub(crate) mod run;
pub(crate) mod scenario;
mod sighting;
mod tenant;
mod tombstones;
mod upgrade;
mod user;
pub(crate) mod verdict;
#[cfg(test)]
mod volumes;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::{Key, Mark, Tick};

use self::canary::Canary;
pub use self::days::Days;
use self::invariant::Invariant;
use self::ledger::{Ledger, Mix};
use self::run::Run;
use self::scenario::absence::Absence;
use self::scenario::calendar::{FIRST, HEALED};
use self::scenario::workload::{Phase, Usage, Workload, bursts};
use self::scenario::{NODES, SPARES, Scenario};
use self::user::{Record, User};
pub use self::verdict::{Counts, Verdict, Violation};
use crate::cluster::{Cluster, Net, report, story};
use crate::faults::{Drawing, Fault, Kind, Pace};
use crate::machine::settings::Settings;
use crate::network::socket::Medium;
use crate::random::Random;
use crate::timeline::Timeline;
use crate::world::trouble::Origin;

/// The number of keys of the ledger in a run with a long absence, and its longest value.
const LEDGER: (usize, u64) = (16, 200);

/// Runs a seed of the trial and judges the result. `verbose` prints every event to stderr.
pub fn simulate(seed: u64, verbose: bool) -> Verdict {
    Trial::new(verbose).run(seed)
}

/// Like [`simulate`], with the machines as hosts of turmoil, whose network carries the packets. The
/// seed has the same scenario and faults there, but gives another run, and takes longer.
#[cfg(feature = "turmoil")]
pub fn simulate_on_turmoil(seed: u64, verbose: bool) -> Verdict {
    Trial::new(verbose).on_turmoil().run(seed)
}

/// Returns how many packets the nodes and clients of a cluster have sent.
pub fn packets_sent(net: &crate::Net) -> u64 {
    net.world().network.lock().traffic().sent
}

/// How seeds are run.
#[derive(Clone, Copy, Debug)]
#[must_use = "nothing happens before `run`"]
pub struct Trial {
    medium: Medium,
    days: Option<Days>,
    has_regions: bool,
    canary: Option<Canary>,
    is_verbose: bool,
}

impl Trial {
    /// Describes the usual trial. `is_verbose` prints every event to stderr.
    pub fn new(is_verbose: bool) -> Self {
        Self {
            medium: Medium::Own,
            days: None,
            has_regions: false,
            canary: None,
            is_verbose,
        }
    }

    /// Runs the machines as hosts of turmoil.
    #[cfg(feature = "turmoil")]
    pub fn on_turmoil(self) -> Self {
        let medium = Medium::Turmoil;
        Self { medium, ..self }
    }

    /// Runs the long trial in place of the usual one.
    pub fn lasting(self, days: Days) -> Self {
        let days = Some(days);
        Self { days, ..self }
    }

    /// Runs the trial with regions in place of the usual one.
    pub fn in_regions(self) -> Self {
        let has_regions = true;
        Self {
            has_regions,
            ..self
        }
    }

    /// Plants a bug. Unless the trial is a long one, seeds get scenarios that bring the bug out.
    pub fn with_canary(self, canary: Canary) -> Self {
        let canary = Some(canary);
        Self { canary, ..self }
    }

    /// Runs a seed and judges the result.
    pub fn run(&self, seed: u64) -> Verdict {
        let random = Random::new(seed);
        Mark::take_met().for_each(drop);
        Canary::plant(self.canary);
        let suited = self.canary.and_then(canary::catcher);
        let verdict = match self.days.or(suited.map(|_| Days::of_absences())) {
            _ if self.has_regions || suited.is_some_and(Invariant::is_regional) => {
                let plan = regions::Plan::new(&random, self.canary);
                let cluster = plan.cluster();
                let script = async move |net: Net| regions::play(seed, plan, net, random).await;
                self.run_on(cluster, seed, script, |verdict| verdict)
            }
            Some(days) => {
                let cluster = days.cluster(&random);
                let script = async move |net: Net| days.play(seed, &net, &random).await;
                self.run_on(cluster, seed, script, |verdict| verdict)
            }
            None => self.run_usual(seed, random),
        };
        Canary::plant(None);
        verdict
    }

    fn run_usual(&self, seed: u64, random: Random) -> Verdict {
        let mut scenario = Scenario::new(&mut random.fork("scenario", 0));
        if self.canary.is_some() {
            scenario = scenario.with_blackouts(&random);
        }
        let length = scenario.calendar.end().since(Tick(0));
        let collection = scenario.times().grace * tombstones::COLLECTED_WITHIN_GRACES;
        let cluster = Cluster::new(NODES)
            .replicas(scenario.replicas)
            .settings(settings(&scenario, &random))
            .time_limit(length + collection + Duration::from_secs(300));
        let script = async move |net: Net| play(seed, &scenario, &net, &random).await;
        self.run_on(cluster, seed, script, |run| Verdict::of(seed, &run))
    }

    fn run_on<T: 'static>(
        &self,
        cluster: Cluster,
        seed: u64,
        script: impl AsyncFnOnce(Net) -> T + 'static,
        judge: impl FnOnce(T) -> Verdict,
    ) -> Verdict {
        let cluster = cluster.verbose(self.is_verbose);
        let (ended, world) = match self.medium {
            Medium::Own => cluster.simulate(seed, script),
            #[cfg(feature = "turmoil")]
            Medium::Turmoil => cluster.simulate_on_turmoil(seed, script),
        };
        let mut verdict = ended.map_or_else(|why| Verdict::broken(seed, why), judge);
        if !verdict.passed() {
            let what = verdict.violations.iter().map(|violation| &*violation.what);
            let timeline = Timeline {
                title: format!("Dunlin's own trial, seed {seed}"),
                failure: what.collect::<Vec<_>>().join("\n"),
                ..story::tell(&world)
            };
            // The verdict matters more than a page that cannot be written.
            verdict.page = report::write(&format!("trial-{seed}.html"), &timeline.html()).ok();
        }
        verdict
    }
}

fn settings(scenario: &Scenario, random: &Random) -> Vec<Settings> {
    let settings = |node: usize| Settings {
        replicas: scenario.replicas,
        storage: scenario.engine(&mut random.fork("engine", node as u64)),
        coordinator: scenario.coordinator(),
        replica: scenario.replica(),
        times: scenario.times(),
        program: upgrade::first_program(scenario, node),
        copies_on_write: false,
    };
    (1..=NODES + SPARES).map(settings).collect()
}

/// Returns the faults of a seed, in script time.
fn faults_of(scenario: &Scenario, random: &Random) -> Vec<Fault> {
    let drawing = Drawing {
        nodes: NODES,
        clients: scenario.users,
        replicas: scenario.replicas,
        pace: Pace::Within(FIRST..HEALED),
    };
    let mut faults = drawing.draw(&mut random.fork("faults", 0));
    if scenario.loses_machines {
        // If a replica is damaged while another one is lost, so are data.
        faults.retain(|fault| !matches!(fault.kind, Kind::Rot { .. }));
    }
    if scenario.is_crowded() {
        faults.extend(crashes_of_proposers(&mut random.fork("proposers", 0)));
    }
    if let Some(absence) = scenario.absence {
        faults.extend(absence.faults(&mut random.fork("absence", 0)));
    }
    faults.extend(blackout::slow_disks(scenario));
    let mut phases = random.fork("phases", 0);
    faults.extend(operator::crashes_in_changes(&scenario.changes, &mut phases));
    faults.sort_by_key(|fault| fault.begins);
    faults
}

/// Plays a fault on the machines that are members when it begins. Otherwise faults would spare the
/// nodes that have joined, and hit those that have left.
async fn hit_members(net: Net, mut fault: Fault, shift: usize) {
    let world = net.world();
    net.sleep((Tick(0) + fault.begins).since(world.now())).await;
    let members = world.members();
    let member = |node: usize| members[(node + shift) % members.len()];
    fault.kind.renumber(member);
    world.play(Tick(0), fault, Origin::Schedule);
}

/// Draws crashes of the node that decides the operations of a crowd.
fn crashes_of_proposers(random: &mut Random) -> Vec<Fault> {
    let crash = |_| {
        let begins = random.duration(FIRST, HEALED - Duration::from_secs(4));
        let length = random.millis(300, 3_000);
        Fault::crash_of_proposer().at(begins).lasting(length)
    };
    (0..6).map(crash).collect()
}

/// Writes the keys of a ledger, ends most while a node is away, and writes some after the rest.
async fn keep_ledger(net: Net, ledger: Rc<Ledger>, scenario: Scenario, absence: Absence) {
    let moment = Duration::from_millis(100);
    for (at, share, ending) in [
        (FIRST - 10 * moment, 1.0, 0.1),
        (absence.leaves + moment, 0.8, 0.8),
        (absence.rests + moment, 0.25, 0.5),
        (absence.returns, 0.0, 0.0),
    ] {
        let at = scenario.calendar.at(at);
        net.sleep(at.saturating_sub(net.elapsed())).await;
        let mix = Mix {
            share,
            ending,
            has_weak_writes: false,
        };
        match share > 0.0 {
            true => ledger.burst(mix).await,
            false => ledger.stir(),
        }
    }
}

/// Plays the script of a seed, and returns what happened.
async fn play(seed: u64, scenario: &Scenario, net: &Net, random: &Random) -> Run {
    let calendar = &scenario.calendar;
    let (keys, usages): (Vec<Key>, Vec<Usage>) = scenario.keys(seed).into_iter().unzip();
    let faults = faults_of(scenario, random);
    let bursts = bursts(&faults, scenario, &mut random.fork("bursts", 0));
    let shift = random.fork("shift", 0).index(NODES + SPARES);
    for mut fault in faults {
        (fault.begins, fault.ends) = (calendar.at(fault.begins), calendar.at(fault.ends));
        tokio::task::spawn_local(hit_members(net.clone(), fault, shift));
    }
    for rest in calendar.rests().to_vec() {
        let world = net.world().clone();
        tokio::task::spawn_local(async move {
            tokio::time::sleep(rest.at.since(world.now())).await;
            let machines = world.machines.iter();
            machines.for_each(|machine| machine.hardware().clock.rest(rest.length));
        });
    }
    let record = Rc::new(Record::new(net.clone()));
    let users = (0..scenario.users).map(|number| User {
        number,
        keys: keys.clone(),
        workload: Workload::new(
            number,
            usages.clone(),
            scenario.clone(),
            random.fork("workload", number as u64),
        ),
        bursts: bursts.clone(),
        phases: vec![
            (calendar.first_demand(), Phase::First),
            (calendar.last_writes(), Phase::Final),
            (calendar.audit(), Phase::Audit),
        ],
        last_writes: calendar.last_writes(),
        unresolved: Vec::new(),
        random: random.fork("client", number as u64),
        record: record.clone(),
    });
    for user in users {
        tokio::task::spawn_local(user.live());
    }
    let operator = operator::operate(net.clone(), scenario.clone(), random.fork("operator", 0));
    let operator = tokio::task::spawn_local(operator);
    let upgrade = upgrade::upgrade(net.clone(), scenario.clone(), random.fork("upgrade", 0));
    let upgrade = tokio::task::spawn_local(upgrade);
    let tenant = tenant::live(net.clone(), scenario.clone(), random.fork("tenant", 0));
    let tenant = tokio::task::spawn_local(tenant);
    let (claims, looks) = (Rc::new(RefCell::default()), random.fork("claims", 0));
    tokio::task::spawn_local(replication::watch(
        net.clone(),
        keys.clone(),
        looks,
        claims.clone(),
    ));
    let (watched, plan) = (record.clone(), scenario.clone());
    tokio::task::spawn_local(async move {
        blackout::announce(&watched.net, &plan, &watched.is_blackout_due).await;
    });
    let grace = scenario.times().grace;
    let mut ledger = scenario.absence.map(|absence| {
        let ledger = Ledger::open(net, LEDGER, grace, random.fork("ledger", 0));
        let keeper = keep_ledger(net.clone(), ledger.clone(), scenario.clone(), absence);
        (ledger, tokio::task::spawn_local(keeper))
    });
    let now = || Tick(0) + net.elapsed();
    net.sleep(calendar.healed().since(now())).await;
    net.world().heal();
    operator.await.expect("a panic ends the run");
    upgrade.await.expect("a panic ends the run");
    let tenancy = tenant.await.expect("a panic ends the run");
    net.world().whole().await;
    // A damaged replica may be unable to heal.
    let has_rotted = verdict::has_rot(&net.world().faults());
    if let Some((ledger, keeper)) = &mut ledger {
        keeper.await.expect("a panic ends the run");
        if !has_rotted {
            ledger.await_equality().await;
        }
    }
    // The operator may have ended late. The replicas then still need some rounds.
    let left = calendar.end().since(now());
    net.sleep(left.max(Duration::from_secs(8))).await;
    let mut run = observation::observe(scenario.clone(), keys, &record, tenancy, claims.take());
    if scenario.awaits_collection && !has_rotted {
        run.mishaps
            .extend(tombstones::await_collection(net, grace).await);
    }
    if let Some((ledger, _)) = ledger {
        if !has_rotted {
            ledger.audit().await;
        }
        run.mishaps.extend(ledger.violations());
    }
    run.marks.extend(Mark::take_met());
    run
}
