//! `Preset`: what is fixed for all seeds of a hunt.

use std::time::Duration;

use dunlin_protocol::Times;

use super::SHORTEST_GRACE;
use crate::random::Random;
use crate::trial::part::{Part, Parts};

/// The parts that need several regions.
const REGIONAL: [Part; 3] = [Part::Failover, Part::Regions, Part::Homes];

/// How long a long trial lasts.
#[derive(Clone, Copy, Debug)]
pub struct Days {
    pub(super) length: Duration,
    pub(super) grace: Duration,
}

impl Days {
    /// The shortest grace period that the trial supports.
    pub const SHORTEST_GRACE: Duration = SHORTEST_GRACE;

    /// Describes a trial of about this length. It has at least one round, and ends only when all is
    /// collected.
    pub fn new(length: Duration) -> Self {
        Self {
            length,
            grace: Times::default().grace,
        }
    }

    /// Sets the grace period, to at least [`SHORTEST_GRACE`](Self::SHORTEST_GRACE). Absences and
    /// rests shrink with it.
    #[must_use]
    pub fn grace(self, grace: Duration) -> Self {
        let grace = grace.max(SHORTEST_GRACE);
        Self { grace, ..self }
    }
}

/// The choices that are not left to the seed.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::trial) struct Preset {
    pub(in crate::trial) with: Parts,
    pub(in crate::trial) without: Parts,
    pub(in crate::trial) has_regions: Option<bool>,
    pub(in crate::trial) is_wide: bool,
    pub(in crate::trial) has_late_copies: bool,
    pub(in crate::trial) days: Option<Days>,
}

impl Preset {
    pub(super) fn pick_regions(&self, random: &mut Random) -> bool {
        let picked = random.chance(0.4) || self.with.has_any(&REGIONAL);
        self.has_regions.unwrap_or(picked)
    }

    /// Picks parts. Few parts let each one reach its rare states, and many let them meet.
    pub(super) fn pick_parts(&self, has_regions: bool, random: &mut Random) -> Parts {
        let density = random.weighted(&[(4, 0.1), (4, 0.25), (2, 0.5), (1, 0.75)]);
        let share = |part: Part| match part {
            Part::Plain | Part::Serial | Part::Partitions | Part::Crashes => 0.85,
            Part::Ttls | Part::Scans | Part::Noise | Part::Pauses | Part::Clocks | Part::Disks => {
                0.65
            }
            Part::Batches | Part::Resends => 0.5,
            Part::Sessions | Part::Merging if has_regions => 0.65,
            Part::Regions | Part::Failover => 0.15 + density,
            Part::Absence if self.days.is_some() => 0.6,
            // These cost much time, or take promises away.
            Part::Absence | Part::Recover | Part::Rollback | Part::AutoRemove => density / 2.0,
            Part::SickNode | Part::Overload => density / 2.0,
            _ => density,
        };
        let picked = Part::ALL
            .iter()
            .copied()
            .filter(|it| random.chance(share(*it)));
        let parts = self.with.with(picked).without(self.without.iter());
        let parts = parts.without(REGIONAL.into_iter().filter(|_| !has_regions));
        let parts = parts.without((!cfg!(feature = "backups")).then_some(Part::Backups));
        let parts = parts.without((!cfg!(feature = "s3")).then_some(Part::S3));
        let parts = parts.without((!cfg!(feature = "redis")).then_some(Part::Redis));
        match parts.has_any(&[Part::Plain, Part::Serial]) {
            true => parts,
            false if self.without.has(Part::Plain) => parts.with([Part::Serial]),
            false => parts.with([Part::Plain]),
        }
    }
}
