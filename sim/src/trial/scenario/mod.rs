//! `Scenario`: everything that a seed decides before a run begins.

pub(crate) mod absence;
pub(crate) mod calendar;
pub(crate) mod workload;

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use dunlin_node::{CoordinatorConfig, ReplicaConfig};
use dunlin_protocol::{Key, Level, Times};
use dunlin_storage::{Options, Sync};

use self::absence::Absence;
use self::calendar::{Calendar, FIRST, GRACE, HEALED, SHORTEST_GRACE, times_with};
use self::workload::Usage;
use crate::random::Random;
use crate::trial::operator::MOST_REPLICAS;

/// Nodes of the cluster.
pub(crate) const NODES: usize = 5;
/// Machines that may join it during a run.
pub(crate) const SPARES: usize = 3;
/// Clients that use the cluster in most runs.
const USERS: usize = 6;

/// The keys that are used during the whole run, and how each is used.
const LASTING: [Usage; 5] = [
    Usage::Serial,
    Usage::Mixed,
    Usage::Plain,
    Usage::Turning,
    Usage::Edited,
];
/// The keys if there is a crowd of clients. Each run has the first one, the first two or the last.
const CROWDED: [Usage; 3] = [Usage::Counter, Usage::Serial, Usage::Edited];
/// Number of groups of brief keys, if a scenario has them. The clients use one group after the
/// other.
const GROUPS: usize = 150;
/// The same if there are only changes of the members. The keys then lie untouched while they move,
/// so no later write hides a loss.
const RESTING_GROUPS: usize = 8;
/// Number of keys in a group.
const GROUP: usize = 4;

/// The features of a run, apart from its faults. Each is drawn independently, so that many seeds
/// together have all combinations.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    /// Number of replicas of each key.
    pub(crate) replicas: u8,
    /// How long an acknowledged plain write may stay unsynced. `None` if it is synced before.
    pub(crate) sync_interval: Option<Duration>,
    /// Whether limits are so low that clients reach them. Then overload is no failure.
    pub(crate) is_tight: bool,
    /// Whether some values have up to a megabyte.
    pub(crate) has_large_values: bool,
    /// Whether there are also many keys with only a few operations each.
    pub(crate) has_brief_keys: bool,
    pub(crate) calendar: Calendar,
    /// When members join, leave or are replaced, in script time.
    pub(crate) changes: Vec<Duration>,
    /// Whether machines may be lost for good, with their disks. No bits rot then.
    pub(crate) loses_machines: bool,
    /// Whether programs of the oldest version found the cluster, and are replaced during the run.
    pub(crate) is_upgraded: bool,
    /// Whether a tenant creates and drops a keyspace again and again.
    pub(crate) has_tenant: bool,
    /// Whether the run goes on after its end, until all tombstones are collected.
    pub(crate) awaits_collection: bool,
    /// When a node is away for longer than the grace period.
    pub(crate) absence: Option<Absence>,
    /// From when on all nodes lose power right after the next serial write, in script time.
    pub(crate) blackouts: Vec<Duration>,
    /// Number of clients.
    pub(crate) users: usize,
    /// The keys that are used during the whole run, and how each is used.
    lasting: &'static [Usage],
}

impl Scenario {
    pub(crate) fn new(random: &mut Random) -> Self {
        let replicas = random.weighted(&[(7, 3), (2, 5), (1, 1)]);
        let sync_interval = random.chance(0.2).then(|| random.millis(20, 500));
        let usual = Self {
            replicas,
            sync_interval,
            is_tight: random.chance(0.15),
            has_large_values: random.chance(0.1),
            has_brief_keys: random.chance(0.05),
            calendar: if random.chance(0.1) {
                Calendar::with_rests(random)
            } else {
                Calendar::default()
            },
            changes: Vec::new(),
            loses_machines: false,
            is_upgraded: random.fork("upgrade", 0).chance(0.15),
            has_tenant: false,
            awaits_collection: random.fork("collection", 0).chance(0.03),
            absence: None,
            blackouts: Vec::new(),
            users: USERS,
            lasting: &LASTING,
        };
        let usual = usual.changing(random);
        if random.chance(0.02) {
            return usual.crowded(random);
        }
        let usual = usual
            .rented(random)
            .deserted(&mut random.fork("absence", 0));
        match random.fork("blackouts", 0).chance(0.05) {
            true => usual.with_blackouts(random),
            false => usual,
        }
    }

    /// Keeps a node away in some runs, if the others can go on and lose no acknowledged write.
    fn deserted(self, random: &mut Random) -> Self {
        let is_fit = self.replicas >= 3 && self.sync_interval.is_none() && !self.has_tenant;
        if !is_fit || !self.calendar.rests().is_empty() || !random.chance(0.5) {
            return self;
        }
        let absence = Absence::new(random);
        Self {
            calendar: absence.calendar(random),
            absence: Some(absence),
            awaits_collection: random.chance(0.5),
            ..self
        }
    }

    /// Lets all nodes lose power while only their votes know of an acknowledged write.
    pub(crate) fn with_blackouts(self, random: &Random) -> Self {
        let mut random = random.fork("blackouts", 1);
        let last = HEALED - Duration::from_secs(5);
        let mut blackouts: Vec<_> = (0..4).map(|_| random.duration(FIRST, last)).collect();
        blackouts.sort();
        Self { blackouts, ..self }
    }

    /// Adds a tenant to some runs. It would use up low limits, and it does not rest.
    fn rented(self, random: &mut Random) -> Self {
        let is_fit = !self.is_tight && self.calendar.rests().is_empty();
        Self {
            has_tenant: is_fit && random.chance(0.2),
            ..self
        }
    }

    /// Lets members come and go in some runs.
    fn changing(self, random: &mut Random) -> Self {
        let count = if random.chance(0.3) {
            random.between(1, 5)
        } else {
            0
        };
        let mut changes: Vec<_> = (0..count).map(|_| random.duration(FIRST, HEALED)).collect();
        changes.sort();
        Self {
            changes,
            loses_machines: count > 0 && random.fork("losses", 0).chance(0.6),
            ..self
        }
    }

    /// Makes dozens of clients use one or two keys.
    fn crowded(self, random: &mut Random) -> Self {
        let (first, end) = random.weighted(&[(1, (0, 1)), (1, (0, 2)), (1, (2, 3))]);
        Self {
            is_tight: false,
            has_large_values: false,
            has_brief_keys: false,
            users: random.between(24, 64) as usize,
            lasting: &CROWDED[first..end],
            ..self
        }
    }

    /// Whether a write or a read at this level is one at a quorum, however many replicas an
    /// operator wants meanwhile.
    pub(crate) fn is_quorum(&self, level: Level) -> bool {
        let most = match self.changes.is_empty() {
            true => self.replicas,
            false => self.replicas.max(MOST_REPLICAS),
        };
        level.is_quorum(usize::from(most))
    }

    /// Whether dozens of clients use one or two keys.
    pub(crate) fn is_crowded(&self) -> bool {
        self.users > USERS
    }

    /// Returns the keys of a seed and how each is used. The names depend on the seed, so that the
    /// keys are in different partitions.
    pub(crate) fn keys(&self, seed: u64) -> Vec<(Key, Usage)> {
        let brief = (0..self.groups().count() * GROUP).map(|i| (i / GROUP, Usage::Brief));
        let lasting = self.lasting.iter().copied().enumerate();
        let named = lasting.chain(brief).enumerate().map(|(i, (group, usage))| {
            let name = format!("{usage:?}-{group}-{i}-{seed}").to_lowercase();
            (Key::new(name).expect("a short name"), usage)
        });
        named.collect()
    }

    /// Returns the indexes of the keys that are used during the whole run.
    pub(crate) fn lasting(&self) -> Range<usize> {
        0..self.lasting.len()
    }

    /// Returns the indexes of each group of brief keys.
    pub(crate) fn groups(&self) -> impl Iterator<Item = Range<usize>> {
        let groups = match (self.has_brief_keys, self.changes.is_empty()) {
            (true, _) => GROUPS,
            (false, false) if !self.is_crowded() => RESTING_GROUPS,
            (false, _) => 0,
        };
        let first = self.lasting.len();
        (0..groups).map(move |group| first + group * GROUP..first + (group + 1) * GROUP)
    }

    pub(crate) fn coordinator(&self) -> CoordinatorConfig {
        let mut usual = CoordinatorConfig::default();
        if self.is_crowded() {
            // Any two reads of a key that meet at a node wait, and share a round.
            usual.max_read_rounds = 1;
        }
        match self.is_tight {
            true => CoordinatorConfig {
                max_in_flight: 3,
                lineage: 3,
                inline_value_bytes: 4,
                ..usual
            },
            false => usual,
        }
    }

    pub(crate) fn replica(&self) -> ReplicaConfig {
        match self.is_tight {
            true => ReplicaConfig {
                max_waiting: 3,
                max_waiting_bytes: 1 << 10,
                max_reading: 2,
                max_reading_bytes: 1 << 10,
                ..ReplicaConfig::default()
            },
            false => ReplicaConfig::default(),
        }
    }

    /// Returns the durations of the protocol. An idle cluster takes work to simulate, too, so
    /// the cluster forgets sooner than in production.
    pub(crate) fn times(&self) -> Times {
        times_with(self.absence.map_or(GRACE, |_| SHORTEST_GRACE))
    }

    /// Draws the options of one node's storage engine. Segments, memtables and tables are small, so
    /// that a run goes through many of them. Some nodes keep every value in a segment, which makes
    /// garbage.
    pub(crate) fn engine(&self, random: &mut Random) -> Options {
        let options = Options {
            segment_bytes: random.weighted(&[(1, 8 << 10), (1, 32 << 10)]),
            pending_limit_bytes: 32 << 10,
            disk_reserve_bytes: 8 << 10,
            shards: 4,
            inline_bytes: random.weighted(&[(1, 0), (1, 64)]),
            stage_bytes: random.weighted(&[(1, 1), (1, 64 << 10)]),
            memtable_bytes: random.weighted(&[(1, 2 << 10), (1, 16 << 10)]),
            table_bytes: random.weighted(&[(1, 1 << 10), (1, 16 << 10)]),
            cache_bytes: 64 << 10,
            sync: self.sync_interval.map_or(Sync::Always, Sync::Interval),
            ..Options::default()
        };
        let options = Options {
            fills_cache: options.memtable_bytes < 16 << 10 && options.table_bytes < 16 << 10,
            compresses: options.table_bytes >= 16 << 10,
            ..options
        };
        match self.has_large_values {
            // A segment must be at least as large as a frame.
            true => Options {
                segment_bytes: 4 << 20,
                pending_limit_bytes: 4 << 20,
                ..options
            },
            false => options,
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} replicas", self.replicas)?;
        if let Some(interval) = self.sync_interval {
            write!(f, ", synced within {} ms", interval.as_millis())?;
        }
        for (is_so, what) in [
            (self.is_tight, "low limits"),
            (self.has_large_values, "large values"),
            (self.has_brief_keys, "brief keys"),
            (self.is_upgraded, "an upgrade"),
            (self.has_tenant, "a tenant"),
            (self.absence.is_some(), "a long absence"),
            (!self.blackouts.is_empty(), "blackouts"),
        ] {
            if is_so {
                write!(f, ", {what}")?;
            }
        }
        if !self.changes.is_empty() {
            write!(f, ", {} changes of the members", self.changes.len())?;
        }
        if self.is_crowded() {
            write!(f, ", {} clients", self.users)?;
        }
        let rested: Duration = self.calendar.rests().iter().map(|rest| rest.length).sum();
        if !rested.is_zero() {
            write!(f, ", {} minutes of rest", rested.as_secs() / 60)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_runs_have_a_long_absence() {
        let scenario = |seed| Scenario::new(&mut Random::new(seed).fork("scenario", 0));
        let deserted: Vec<_> = (0..200)
            .map(scenario)
            .filter(|it| it.absence.is_some())
            .collect();
        assert!(deserted.len() >= 40, "{}", deserted.len());
        for scenario in deserted {
            let (absence, calendar) = (scenario.absence.expect("filtered"), &scenario.calendar);
            let length = calendar.at(absence.returns) - calendar.at(absence.leaves);
            assert!(length > scenario.times().grace * 4 / 3, "{scenario:?}");
            let faults = absence.faults(&mut Random::new(length.as_nanos() as u64));
            assert!(faults.iter().all(|it| it.ends <= HEALED), "{faults:?}");
        }
    }

    /// A crowd takes more time to simulate, so few runs have one.
    #[test]
    fn few_runs_have_a_crowd() {
        let scenario = |seed| Scenario::new(&mut Random::new(seed).fork("scenario", 0));
        let crowded: Vec<u64> = (0..200).filter(|s| scenario(*s).is_crowded()).collect();
        println!("{crowded:?}");
        assert!((2..=8).contains(&crowded.len()), "{crowded:?}");
    }
}
