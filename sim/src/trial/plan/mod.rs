//! `Plan`: everything that a seed decides before its run begins.

pub(super) mod keys;
pub(super) mod late_copies;
mod layout;
pub(super) mod preset;
pub(super) mod round;
pub(super) mod rule;
pub(super) mod settings;
pub(super) mod troubles;

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use dunlin_protocol::{Consistency, Level, Serial, Version};

use self::keys::Subject;
use self::layout::Layout;
use self::preset::Preset;
use self::round::Round;
use self::rule::Rule;
use super::part::{Part, Parts};
use crate::random::Random;

/// The grace period of most runs. An idle cluster takes work to simulate, too, so it is much
/// shorter than in production.
const GRACE: Duration = Duration::from_secs(240);
/// The same where a run has to outlast it.
pub(super) const SHORTEST_GRACE: Duration = Duration::from_secs(75);
/// The lowest `copy_rate` that a configuration may have.
const LOWEST_RATE: u64 = 64 << 10;
/// More users than this are a crowd.
const MOST_USERS: usize = 6;

#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// The parts of the first round. Later ones have the same users, and generate the rest again.
    pub(super) parts: Parts,
    pub(super) layout: Layout,
    /// The version with which the cluster is founded.
    pub(super) version: Version,
    /// The keyspaces of the users.
    pub(super) spaces: Vec<Rule>,
    /// Whether the first of them is `default`.
    pub(super) uses_default: bool,
    pub(super) keys: Vec<Subject>,
    pub(super) groups: Vec<Range<usize>>,
    pub(super) rounds: Vec<Round>,
    pub(super) users: usize,
    /// The mean delay of a user between two operations.
    pub(super) think: Duration,
    /// The share of writes that are replaced by reads. A stale replica then stays stale for longer.
    pub(super) read_share: f64,
    pub(in crate::trial) grace: Duration,
    /// How long an acknowledged plain write may stay unsynced. `None` if it is synced before.
    pub(super) sync_interval: Option<Duration>,
    /// Whether limits are so low that users reach them.
    pub(super) is_tight: bool,
    /// The `copy_rate` of all nodes, or 0.
    pub(super) copy_rate: u64,
    /// The number of keys that are inserted four times a second while the cluster recovers from
    /// the last round. Earlier rounds have at most one.
    pub(super) inserts: usize,
    /// Whether large values have up to a megabyte. Otherwise chunks are tiny.
    pub(super) has_megabytes: bool,
    /// Whether the run continues after its last round, until all tombstones are collected.
    pub(super) collects: bool,
    /// Whether it lasts for days. All keys are then deleted in the end.
    pub(super) is_long: bool,
    /// Whether it has production's 4,096 partitions, and many altered keyspaces.
    pub(super) is_wide: bool,
    /// Whether some keys become serial while only an isolated node has their last write.
    has_late_copies: bool,
}

impl Plan {
    pub(super) fn new(preset: &Preset, seed: &Random) -> Self {
        let (random, is_long) = (&mut seed.fork("plan", 0), preset.days.is_some());
        let has_regions = preset.pick_regions(random);
        let parts = preset.pick_parts(has_regions, &mut seed.fork("parts", 0));
        let layout = Layout::new(has_regions, is_long, parts, random);
        let is_crowded = random.chance(0.04) && !has_regions && !is_long;
        let is_absent = parts.has(Part::Absence);
        let collects = random.chance(if is_absent { 0.3 } else { 0.02 }) || is_long;
        let short_grace = if collects || is_absent {
            SHORTEST_GRACE
        } else {
            GRACE
        };
        let needs_2 = has_regions
            || parts.has_any(&[
                Part::Sessions,
                Part::Watches,
                Part::Locks,
                Part::Backups,
                Part::S3,
                Part::Rename,
            ]);
        let mut plan = Self {
            parts,
            layout,
            version: match parts.has(Part::Upgrade) {
                true if seed.fork("version", 0).chance(0.3) => Version(Version::NEWEST.0 - 1),
                true if needs_2 => Version::REGIONS,
                true => Version::OLDEST,
                false => Version::NEWEST,
            },
            spaces: Vec::new(),
            uses_default: random.chance(0.7) && !has_regions && !parts.has(Part::Rename),
            keys: Vec::new(),
            groups: Vec::new(),
            rounds: Vec::new(),
            users: match is_crowded {
                true => random.between(24, 64) as usize,
                false if is_long => 2,
                false => random.between(3, MOST_USERS as u64) as usize,
            },
            think: Duration::from_millis(if has_regions { 30 } else { 3 }),
            read_share: random.weighted(&[(2, 0.0), (2 * u64::from(has_regions), 0.5)]),
            grace: preset.days.map_or(short_grace, |it| it.grace),
            sync_interval: random.chance(0.15).then(|| random.millis(20, 500)),
            is_tight: random.chance(0.1) && !is_crowded,
            has_megabytes: random.chance(0.15) && parts.has(Part::LargeValues) && !is_crowded,
            copy_rate: 0,
            inserts: 0,
            collects,
            is_long,
            is_wide: preset.is_wide
                || seed.fork("wide", 0).chance(0.005) && !collects && !is_absent,
            has_late_copies: late_copies::PARTS.iter().all(|it| parts.has(*it))
                && (preset.has_late_copies || seed.fork("late copies", 0).chance(0.15)),
        };
        // At the lowest rate, 50 keys a batch are twice what a replica can list.
        let (rate, inserts) = seed.fork("pace", 0).weighted(&[
            (10, (0, 0)),
            (7, (0, 1)),
            (2, (LOWEST_RATE, 1)),
            (1, (LOWEST_RATE, 50)),
        ]);
        // The steps after a round have the same time for megabytes as for kilobytes.
        plan.copy_rate = rate * if plan.has_megabytes { 64 } else { 1 };
        plan.inserts = inserts;
        for _ in 0..random.weighted(&[(22, 1), (7, 2), (1, 9)]) {
            plan.add_space(random);
        }
        if parts.has(Part::Merging) && parts.has(Part::Plain) && plan.version >= Version::MERGING {
            let rule = Rule {
                is_merging: true,
                ..Rule::new(&plan.layout.regions, Some(Serial::Off), random)
            };
            // Backups restore the first keyspace.
            plan.spaces
                .insert(usize::from(plan.uses_default || random.chance(0.5)), rule);
        }
        for _ in 0..random.weighted(&[(19, if is_long { 20 } else { 8 }), (1, 80)]) {
            plan.add_group(random);
        }
        if parts.has(Part::Locks) {
            plan.add_lock();
        }
        plan.add_rounds(preset, seed);
        plan
    }

    fn add_space(&mut self, random: &mut Random) {
        let regions = &self.layout.regions;
        let serial = match random.below(3) {
            _ if !self.layout.has_regions() => None,
            0 if self.parts.has(Part::Plain) => Some(Serial::Off),
            1 => Some(Serial::Home(
                regions[random.index(regions.len())].0.to_owned(),
            )),
            _ => Some(Serial::Global),
        };
        let mut rule = Rule::new(regions, serial, random);
        rule.regional.survives_region = rule.replicas() >= Some(3)
            && self.layout.has_witness
            && self.version >= Version::FAILOVER;
        self.spaces.push(rule);
    }

    fn add_rounds(&mut self, preset: &Preset, seed: &Random) {
        // The last collection takes this long.
        let left = preset
            .days
            .map(|it| it.length.saturating_sub(self.grace * 3 / 2));
        let (mut left, mut parts) = (left.unwrap_or_default(), self.parts);
        for number in 0.. {
            let random = &mut seed.fork("round", number);
            let has_next = random.chance(0.08);
            let hot = self.add_hot_keys(random);
            let round = Round::new(self, parts, hot, left, random);
            left = left.saturating_sub(round.at(round.length));
            self.rounds.push(round);
            if left.is_zero() && !has_next {
                return;
            }
            parts = preset.pick_parts(self.layout.has_regions(), random);
            parts = parts.without((self.grace == GRACE && !self.is_long).then_some(Part::Absence));
        }
    }

    /// Whether dozens of users share one or two hot keys.
    pub(super) fn is_crowded(&self) -> bool {
        self.users > MOST_USERS
    }

    /// Returns the number of replicas of a key, if no operator changes it.
    pub(super) fn fixed_replicas(&self, key: usize) -> Option<u8> {
        let moving = [
            Part::Members,
            Part::Regions,
            Part::Homes,
            Part::Failover,
            Part::Replicas,
            Part::Recover,
            Part::AutoRemove,
            Part::SickNode,
        ];
        let is_fixed = !self.rounds.iter().any(|it| it.parts.has_any(&moving));
        let rule = &self.spaces[self.keys[key].space];
        rule.replicas()
            .filter(|_| is_fixed && !rule.regional.survives_region)
    }

    /// Whether this level is a quorum of a key's replicas, or more.
    pub(super) fn is_quorum(&self, key: usize, level: Consistency) -> bool {
        match level {
            Consistency::EachQuorum
            | Consistency::Level(Level::Quorum | Level::All | Level::Serial) => true,
            Consistency::Level(level) => self
                .fixed_replicas(key)
                .is_some_and(|it| level.is_quorum(it.into())),
            _ => false,
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let layout = &self.layout;
        write!(f, "{} nodes of version {}", layout.founders, self.version)?;
        if layout.has_regions() {
            write!(f, " in {}", layout.machines[..layout.founders].join(" "))?;
        }
        self.spaces
            .iter()
            .try_for_each(|rule| write!(f, ", {rule}"))?;
        write!(f, ", {} users", self.users)?;
        if let Some(interval) = self.sync_interval {
            write!(f, ", synced within {} ms", interval.as_millis())?;
        }
        let traits = [
            (layout.has_witness, "a witness"),
            (self.is_tight, "low limits"),
            (self.has_megabytes, "megabytes"),
            (self.copy_rate > 0, "a low copy rate"),
            (self.inserts == 1, "few inserts"),
            (self.inserts > 1, "many inserts"),
            (self.has_late_copies, "late copies"),
            (self.collects, "collects"),
            (self.is_wide, "4,096 partitions"),
        ];
        for (_, what) in traits.iter().filter(|(is_so, _)| *is_so) {
            write!(f, ", {what}")?;
        }
        if self.rounds.len() > 1 {
            write!(f, ", {} rounds", self.rounds.len())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_pick_all_sizes_and_leave_out_each_part() {
        let plans =
            Vec::from_iter((0..2_000).map(|it| Plan::new(&Preset::default(), &Random::new(it))));
        let replicas = plans
            .iter()
            .flat_map(|it| &it.spaces)
            .filter_map(Rule::replicas);
        assert!(BTreeSet::from_iter(replicas).into_iter().eq(1..=9));
        assert!(
            BTreeSet::from_iter(plans.iter().map(|it| it.layout.regions.len()))
                .into_iter()
                .eq(1..=3)
        );
        let optional = [Part::Backups, Part::Redis, Part::S3];
        for part in Part::ALL.iter().filter(|it| !optional.contains(it)) {
            let count = plans.iter().filter(|it| it.parts.has(*part)).count();
            assert!((150..1_900).contains(&count), "{part:?}: {count}");
        }
        for plan in &plans {
            for round in &plan.rounds {
                let end = round.at(round.length);
                assert!(
                    round.troubles.iter().all(|it| it.fault.begins < end),
                    "{round:?}"
                );
                assert!(!round.parts.has(Part::Absence) || end > plan.grace * 3 / 2);
            }
        }
    }
}
