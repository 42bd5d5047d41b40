//! The time of a region that is cut off from the majority (docs/protocol.md 2.7).
//!
//! After a restart, such a region cannot tell downtime from clocks that are ahead. It *holds its
//! time back* to what has certainly passed, so that its writes never beat later ones.

use std::time::Duration;

use dunlin_protocol::{Canary, Millis, Now, Tick};

use super::{RESAMPLE_MILLIS, ROUNDING_MILLIS, Timekeeper, difference};

/// How long a node waits for a majority of all members before one of its region will do.
const REGION_AFTER: Duration = Duration::from_secs(3);
/// A region does not confirm a time that is further than this past the last known one.
const MAX_REGION_GAP: Duration = Duration::from_secs(1_800);

impl Timekeeper {
    /// Returns whether a majority of this node's region agrees with its clock, and the other
    /// regions have had time to disagree, and have not. The time must also be plausible.
    pub(crate) fn confirmed_in_region(&self, now: Tick) -> bool {
        let has_waited = now.since(self.since) >= REGION_AFTER;
        let Some(region) = self.region.as_ref().filter(|_| has_waited) else {
            return false;
        };
        let (mut near, mut far) = (1, 0);
        for (node, sample) in &self.samples {
            let agrees = sample.offset.abs() <= self.tolerance;
            if region.contains(node) {
                near += usize::from(agrees)
            } else {
                far += if agrees { 1 } else { -1 }
            }
        }
        2 * near > region.len() + 1 && far >= 0 && self.implausible_gap().is_none()
    }

    /// Returns how far the node's time is past the last known one, if that is too far for its
    /// region to confirm.
    pub(crate) fn implausible_gap(&self) -> Option<Duration> {
        let (tick, wall) = (self.now, self.reading());
        let gap = self
            .claimed_time(Now { tick, wall })
            .since(self.known_time()?);
        (gap > MAX_REGION_GAP && self.region.is_some() && !self.trusts_steps).then_some(gap)
    }

    /// Notes that all members answer [`PeerRequest::Time`](dunlin_protocol::message::PeerRequest).
    pub(crate) fn allow_holding_back(&mut self) {
        self.shares_passed_time = !Canary::RegionTrustsItsClock.is_planted();
    }

    /// Returns whether the node holds its time back if only its region confirms its clock.
    pub(crate) fn may_hold_back(&self) -> bool {
        self.seeks_time() && self.region.is_some() && !self.trusts_steps
    }

    /// Returns whether the node has yet to find the cluster's time, and peers can tell it.
    pub(crate) fn seeks_time(&self) -> bool {
        self.trusted.is_none() && self.shares_passed_time
    }

    /// Returns the latest time that has certainly passed, whatever the wall clock shows.
    pub(crate) fn passed_time(&self, now: Tick) -> Option<Millis> {
        let passed = self.trusted.or(self.passed)?;
        Some(passed.wall + now.since(passed.tick))
    }

    /// Notes a time that has certainly passed.
    pub(crate) fn hear_passed_time(&mut self, wall: Millis) {
        if wall > self.passed_time(self.now).unwrap_or(Millis::NONE) {
            let tick = self.now;
            self.passed = Some(Now { tick, wall });
            // Rounding must not let two nodes push each other ahead.
            let correction = difference(wall, self.reading());
            let range =
                self.correction + ROUNDING_MILLIS..=self.highest_correction + RESAMPLE_MILLIS;
            if self.confirmed && range.contains(&correction) {
                self.correction = correction.min(self.highest_correction);
                self.trust();
            }
        }
    }

    /// Returns whether a peer may know better where the time is between the clocks that are heard.
    pub(crate) fn may_lag(&self) -> bool {
        self.shares_passed_time && self.highest_correction - self.correction > RESAMPLE_MILLIS
    }

    /// Returns how far the cluster's time is held back behind the node's clock.
    pub(crate) fn held_back(&self, now: Now) -> Duration {
        if !self.may_hold_back() || !self.confirmed_in_region(now.tick) {
            return Duration::ZERO;
        }
        let passed = self.passed_time(now.tick);
        passed.map_or(Duration::ZERO, |it| self.claimed_time(now).since(it))
    }
}
