//! `Round`: a period of faults and changes, from a healthy cluster to a healthy one.
//!
//! In its middle the cluster may rest for minutes or hours, so that it forgets things. *Script
//! time* leaves that rest out. All other times count from the start of the round.

use std::ops::Range;
use std::time::Duration;

use dunlin_protocol::Level;

use super::Plan;
use super::troubles::Trouble;
use crate::random::Random;
use crate::trial::part::{Part, Parts};

/// The operator's parts, each with its highest number of changes in a round.
const CHANGES: [(Part, u64); 14] = [
    (Part::Members, 3),
    (Part::Regions, 1),
    (Part::Homes, 2),
    (Part::Replicas, 2),
    (Part::Create, 2),
    (Part::Rename, 2),
    (Part::Recover, 1),
    (Part::Rollback, 1),
    (Part::Invitations, 1),
    (Part::Renewal, 2),
    (Part::AutoRemove, 1),
    (Part::SickNode, 1),
    (Part::Overload, 1),
    (Part::Failover, 1),
];
/// For how many seconds after the faults the users accompany an operator who is late.
const LATE_SECONDS: u64 = 30;

#[derive(Clone, Debug)]
pub(in crate::trial) struct Round {
    pub(in crate::trial) parts: Parts,
    /// When all faults have ended, in script time.
    pub(in crate::trial) length: Duration,
    pub(in crate::trial) rest: Range<Duration>,
    /// The numbers of the hot keys.
    pub(in crate::trial) hot: Range<usize>,
    pub(in crate::trial) troubles: Vec<Trouble>,
    /// When the operator does what, in order.
    pub(in crate::trial) changes: Vec<(Duration, Part)>,
    pub(in crate::trial) bursts: Vec<Burst>,
}

/// A time at which all users become busy.
#[derive(Clone, Default, Debug)]
pub(in crate::trial) struct Burst {
    pub(in crate::trial) at: Duration,
    /// The numbers of the keys that most operations use.
    pub(in crate::trial) keys: Range<usize>,
    /// Number of operations of each user.
    pub(in crate::trial) operations: u64,
    /// Whether most of them delete a key or let it expire.
    pub(in crate::trial) is_ending: bool,
    /// If set, every operation on a `Loose` key is a put at this level.
    pub(in crate::trial) puts_at: Option<Level>,
}

impl Round {
    /// Generates a round. `left` is the time that a long trial still has.
    pub(super) fn new(
        plan: &Plan,
        parts: Parts,
        hot: Range<usize>,
        left: Duration,
        random: &mut Random,
    ) -> Self {
        let length = Duration::from_secs(random.weighted(&[(3, 12), (2, 20), (1, 43)]));
        let graces = match parts.has(Part::Absence) {
            true if left > plan.grace * 13 && random.chance(0.5) => 8.4..10.0,
            true if plan.is_long => 1.5..2.5,
            true => 1.5..1.75,
            false if plan.is_long => 0.1..1.0,
            false => 0.0..0.0,
        };
        let rests = random.duration(length / 2, length * 3 / 4);
        let rest = random.duration(
            plan.grace.mul_f64(graces.start),
            plan.grace.mul_f64(graces.end),
        );
        let mut round = Self {
            parts,
            length,
            rest: rests..rests + rest,
            hot,
            troubles: Vec::new(),
            changes: Vec::new(),
            bursts: Vec::new(),
        };
        for (part, most) in CHANGES.into_iter().filter(|(part, _)| parts.has(*part)) {
            let random = &mut random.fork(part.name(), 0);
            for _ in 0..random.between(1, most) {
                round.changes.push((round.moment(random), part));
            }
        }
        round.changes.sort();
        round.add_troubles(plan, random);
        round.add_bursts(plan, &mut random.fork("bursts", 0));
        if plan.has_late_copies && plan.rounds.is_empty() {
            round.add_late_copies(plan, &mut random.fork("late copies", 0));
        }
        round
    }

    /// Converts script time.
    pub(in crate::trial) fn at(&self, script: Duration) -> Duration {
        if script > self.rest.start {
            script + (self.rest.end - self.rest.start)
        } else {
            script
        }
    }

    /// Picks a time outside of the rest, and well before the end.
    pub(in crate::trial) fn moment(&self, random: &mut Random) -> Duration {
        self.at(random.duration(Duration::from_millis(500), self.length * 4 / 5))
    }

    /// Picks when the users are busy: mostly when faults begin and end, and when the operator acts.
    fn add_bursts(&mut self, plan: &Plan, random: &mut Random) {
        let faults = self
            .troubles
            .iter()
            .map(|it| it.fault.begins..it.fault.ends);
        let changes = self
            .changes
            .iter()
            .map(|(at, _)| *at..*at + Duration::from_secs(3));
        let (end, mut times) = (self.at(self.length), Vec::new());
        for Range { start, end } in faults.chain(changes) {
            // Start just before, so that operations are in flight.
            times.push(start.saturating_sub(random.millis(0, 30)));
            if !plan.is_crowded() {
                times.push(random.duration(start, end));
                times.extend(
                    random
                        .chance(0.5)
                        .then(|| end.saturating_sub(random.millis(0, 30))),
                );
            }
        }
        times.extend((0..LATE_SECONDS).map(|it| end + Duration::from_secs(it)));
        let most = if plan.is_crowded() { 1 } else { 6 };
        for at in times {
            let key = self.hot.start + random.index(self.hot.len());
            let operations = random.between(2, 4).min(most);
            self.bursts.push(Burst {
                at,
                keys: key..key + 1,
                operations,
                ..Burst::default()
            });
        }
        for keys in plan.groups.iter().cloned() {
            let is_ending = self.parts.has(Part::Absence) && random.chance(0.6);
            let at = if is_ending {
                self.rest.start - random.millis(0, 2_000)
            } else {
                self.at(random.duration(Duration::ZERO, self.length))
            };
            let operations = random.between(2, 5).min(most);
            self.bursts.push(Burst {
                at,
                keys,
                operations,
                is_ending,
                puts_at: None,
            });
        }
        self.bursts.retain(|it| !self.rest.contains(&it.at));
        self.bursts.sort_by_key(|it| it.at);
    }
}
