//! The long trial: a small cluster lives for days, with the times of production.
//!
//! It goes through one [`episode`] after another, in which nodes are away, clocks jump, bits rot
//! and members change. A [`Ledger`] uses it in bursts, and watches it all along. In the end all
//! keys are deleted, and nothing of them may be left.

mod episode;

use std::time::Duration;

use dunlin_protocol::{Mark, Tick, Times};
use dunlin_storage::Options;

use self::episode::{Episode, Stage};
use super::ledger::{Ledger, Mix, Tally};
use super::scenario::calendar::{SHORTEST_GRACE, times_with};
use super::tombstones::{self, COLLECTED_WITHIN_GRACES};
use super::verdict::{Counts, Verdict, Violation};
use crate::cluster::{Cluster, Net};
use crate::machine::maintenance::Maintenance;
use crate::machine::settings::Settings;
use crate::random::Random;
use crate::world::World;
use crate::world::trouble::Played;

/// Each second of each pair of nodes takes time to simulate, so the cluster is small.
const FOUNDERS: usize = 3;
const SPARES: usize = 12;
/// The number of keys, and the length of the longest value. Lists of changes do not carry it.
const DATA: (usize, u64) = (96, 6_000);
/// The time between two corrections of the clocks, and between two rests of the engines.
const CHORES_EVERY: Duration = Duration::from_secs(60);
/// The number of grace periods that the longest episode lasts at most.
const LONGEST_EPISODE_GRACES: u32 = 12;

/// How long a long trial lasts.
#[derive(Clone, Copy, Debug)]
pub struct Days {
    length: Duration,
    grace: Duration,
    /// The only kind of episode, if there is just one.
    only: Option<Episode>,
}

impl Days {
    /// The shortest grace period that the trial supports.
    pub const SHORTEST_GRACE: Duration = SHORTEST_GRACE;

    /// Describes a trial of about this length. It has at least one episode, and ends only when all
    /// is collected.
    pub fn new(length: Duration) -> Self {
        Self {
            length,
            grace: Times::default().grace,
            only: None,
        }
    }

    /// Sets the grace period, to at least [`SHORTEST_GRACE`](Self::SHORTEST_GRACE). The episodes
    /// shrink with it.
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        let grace = grace.max(SHORTEST_GRACE);
        Self { grace, ..self }
    }

    /// Describes the shortest trial in which a node is away, and comes back over a slow network.
    pub(super) fn of_absences() -> Self {
        Self {
            only: Some(Episode::SlowReturn),
            ..Self::new(4 * SHORTEST_GRACE).grace(SHORTEST_GRACE)
        }
    }

    pub(super) fn cluster(&self, random: &Random) -> Cluster {
        let settings = |node: usize| {
            let mut random = random.fork("engine", node as u64);
            let usual = Settings::usual(FOUNDERS as u8);
            Settings {
                // With small files, there soon are some that can rot.
                storage: Options {
                    segment_bytes: 32 << 10,
                    pending_limit_bytes: 32 << 10,
                    disk_reserve_bytes: 8 << 10,
                    shards: 4,
                    inline_bytes: random.weighted(&[(1, 0), (2, 512)]),
                    memtable_bytes: random.weighted(&[(1, 4 << 10), (1, 32 << 10)]),
                    table_bytes: random.weighted(&[(1, 2 << 10), (1, 16 << 10)]),
                    ..usual.storage
                },
                times: times_with(self.grace),
                ..usual
            }
        };
        let overtime = self.grace * (LONGEST_EPISODE_GRACES + COLLECTED_WITHIN_GRACES);
        Cluster::new(FOUNDERS)
            .settings((1..=FOUNDERS + SPARES).map(settings).collect())
            .time_limit(self.length + overtime + Duration::from_secs(600))
    }

    /// Plays the trial of a seed, and judges it.
    pub(super) async fn play(&self, seed: u64, net: &Net, random: &Random) -> Verdict {
        let (world, grace) = (net.world(), self.grace);
        world.whole().await;
        tokio::task::spawn_local(do_chores(net.clone()));
        let ledger = Ledger::open(net, DATA, grace, random.fork("ledger", 0));
        let mut stage = Stage {
            net,
            ledger: &ledger,
            grace,
            random: random.fork("episodes", 0),
        };
        // The last collection takes this long.
        let left = || self.length.saturating_sub(net.elapsed() + grace * 3 / 2);
        let (mut deck, mut played) = (Vec::new(), Vec::new());
        while played.is_empty() || !left().is_zero() && ledger.violations().is_empty() {
            if deck.is_empty() {
                deck = Episode::deck(left(), grace, &mut stage.random);
            }
            let episode = self.only.or(deck.pop()).expect("a deck is not empty");
            stage.play(episode).await;
            played.push(episode);
        }
        let mut violations = ledger.violations();
        if violations.is_empty() {
            violations.extend(forget_everything(net, &ledger, grace).await);
            violations.extend(ledger.violations());
        }
        let manner = format!(
            "{:.3} days, a grace period of {} s, {} episodes",
            net.elapsed().as_secs_f64() / 86_400.0,
            grace.as_secs(),
            played.len()
        );
        verdict(seed, world, ledger.tally(), manner, violations)
    }
}

/// Does for all machines what a time server and the threads of real nodes do.
async fn do_chores(net: Net) {
    loop {
        net.sleep(CHORES_EVERY).await;
        for machine in &net.world().machines {
            machine.hardware().clock.rest(CHORES_EVERY);
            machine.tidy();
        }
    }
}

/// Deletes all keys or lets them expire. Returns a violation if anything is left of them.
async fn forget_everything(net: &Net, ledger: &Ledger, grace: Duration) -> Option<String> {
    net.note("all keys are deleted, or expire");
    let everything = Mix {
        share: 1.0,
        ending: 1.0,
        has_weak_writes: true,
    };
    ledger.burst(everything).await;
    let left = match tombstones::await_collection(net, grace).await {
        None => tombstones::check_files(net, &ledger.keys()).await,
        left => left,
    };
    ledger.await_equality().await;
    ledger.audit().await;
    left
}

fn verdict(
    seed: u64,
    world: &World,
    tally: Tally,
    manner: String,
    mut violations: Vec<String>,
) -> Verdict {
    let (machines, faults) = (|| world.machines.iter(), world.played());
    let maintenance: Maintenance = machines().map(|machine| machine.maintenance()).sum();
    let marks: Vec<Mark> = Mark::take_met().collect();
    let network = world.network.lock();
    let counts = Counts {
        operations: tally.acknowledged + tally.unknown + tally.refused,
        acknowledged: tally.acknowledged,
        unknown: tally.unknown,
        refused: tally.refused,
        repaired: machines().map(|machine| machine.repairs()).sum(),
        cold_reads: machines().map(|machine| machine.cold_reads()).sum(),
        faults: faults.len() as u64,
        dropped: network.traffic().dropped,
        flushes: maintenance.flushes,
        merges: maintenance.merges,
        collected: maintenance.collected,
        ..Counts::default()
    };
    violations.extend(machines().flat_map(|machine| machine.mishaps()));
    // A simulation that tests nothing is a defect.
    if counts.acknowledged * 2 <= counts.operations {
        violations.push(format!("too few operations were acknowledged: {tally:?}"));
    }
    if violations.is_empty() && !marks.contains(&Mark::KeyCollected) {
        violations.push("no key was collected".to_owned());
    }
    let violation = |what| Violation {
        what,
        history: None,
    };
    let as_played = |it: Played| {
        let length = it.ended.unwrap_or(world.now()).since(it.began);
        let fault = it.fault.at(it.began.since(Tick(0)));
        fault.lasting(length).to_string()
    };
    Verdict {
        seed,
        violations: violations.into_iter().map(violation).collect(),
        counts,
        trace_hash: network.trace.hash(),
        events: network.trace.events(),
        manner,
        met: marks.iter().map(|mark| format!("{mark:?}")).collect(),
        faults: faults.into_iter().map(as_played).collect(),
        page: None,
    }
}
