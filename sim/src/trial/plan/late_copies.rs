//! Keys that become serial while only an isolated node has their last write. A late copy of that
//! write must not undo the serial ones (docs/protocol.md, P4).
//!
//! Ordinary bursts hardly ever show this: a key becomes serial only once, and the order of two
//! writes is judged only if they are further apart than the clock skew.

use std::time::Duration;

use dunlin_protocol::Level;

use super::Plan;
use super::round::{Burst, Round};
use super::troubles::{Scope, isolation};
use crate::random::Random;
use crate::trial::part::Part;

/// The parts that the scenario needs.
pub(in crate::trial) const PARTS: [Part; 4] =
    [Part::Plain, Part::Serial, Part::Resends, Part::Partitions];
/// The number of groups of keys that are used for it.
pub(super) const GROUPS: usize = 3;

impl Round {
    /// Replaces the bursts of the first groups, and isolates a node during each.
    pub(super) fn add_late_copies(&mut self, plan: &Plan, random: &mut Random) {
        for keys in &plan.groups[..GROUPS] {
            let begins = self.moment(random);
            let fault = isolation(plan, random).lasting(random.millis(1_500, 2_500));
            self.add(Part::Partitions, Scope::Named, fault.at(begins));
            self.bursts.retain(|it| it.keys != *keys);
            for (after, level, operations) in [(10, Level::One, 1), (1_000, Level::Serial, 2)] {
                self.bursts.push(Burst {
                    at: begins + Duration::from_millis(after),
                    keys: keys.clone(),
                    operations,
                    is_ending: false,
                    puts_at: Some(level),
                });
            }
        }
        self.troubles.sort_by_key(|it| it.fault.begins);
        self.bursts.retain(|it| !self.rest.contains(&it.at));
        self.bursts.sort_by_key(|it| it.at);
    }
}
