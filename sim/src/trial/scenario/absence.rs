//! `Absence`: a node is away for longer than the grace period, and a clock jumps by an hour.

use std::time::Duration;

use super::NODES;
use super::calendar::{Calendar, SHORTEST_GRACE};
use crate::faults::Fault;
use crate::random::Random;

/// By how many milliseconds a clock jumps.
pub(crate) const HOUR_MILLIS: i64 = 3_600_000;

/// The times of an absence, in script time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Absence {
    pub(crate) leaves: Duration,
    /// When the cluster rests, so that it collects what it may.
    pub(crate) rests: Duration,
    pub(crate) returns: Duration,
}

impl Absence {
    pub(crate) fn new(random: &mut Random) -> Self {
        let leaves = random.millis(7_000, 28_000);
        let rests = leaves + random.millis(2_000, 6_000);
        Self {
            leaves,
            rests,
            returns: rests + random.millis(500, 6_000),
        }
    }

    /// Draws a calendar whose rest lets a tombstone age, and a sweep find it.
    pub(crate) fn calendar(&self, random: &mut Random) -> Calendar {
        let length = random.duration(SHORTEST_GRACE * 3 / 2, SHORTEST_GRACE * 7 / 4);
        Calendar::with_rest(self.rests, length)
    }

    /// Draws how the node is away, and whose clock jumps. Often it returns with that clock.
    pub(crate) fn faults(&self, random: &mut Random) -> Vec<Fault> {
        let node = 1 + random.index(NODES);
        let away = away(node, random).at(self.leaves);
        let mut faults = vec![away.lasting(self.returns - self.leaves)];
        let (jumper, earliest) = match random.chance(0.5) {
            true => (node, self.rests),
            false => (1 + random.index(NODES), self.leaves / 2),
        };
        let at = random.duration(earliest, self.returns);
        let length = random.millis(2_000, 6_000);
        let millis = random.weighted(&[(1, HOUR_MILLIS), (1, -HOUR_MILLIS)]);
        faults.push(Fault::clock(jumper, millis).at(at).lasting(length));
        if random.chance(0.5) {
            let restart = Fault::crash(jumper).at(at + length / 4);
            faults.push(restart.lasting(random.millis(1, 500)));
        }
        faults
    }
}

/// Draws one of the ways in which a node can be away.
pub(crate) fn away(node: usize, random: &mut Random) -> Fault {
    match random.index(5) {
        0 | 1 => Fault::crash(node),
        2 | 3 => Fault::partition([node]),
        _ => Fault::pause(node),
    }
}
