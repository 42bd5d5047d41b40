//! `WallClock`: the physical clock of a simulated node, which is never quite right.

use std::time::Duration;

use dunlin_protocol::{Millis, Tick};

use crate::random::Random;

/// The true time at which every run begins.
pub(crate) const EPOCH: Millis = Millis(1_800_000_000_000);

/// How long a wall clock stays behind after a pause of its VM, until NTP steps it.
pub(crate) const RESYNC: Duration = Duration::from_secs(3);

/// A physical clock that is off by an offset and drifts a little. Faults set it to a wrong time, or
/// let it run too fast or too slow.
#[derive(Clone, Debug)]
pub(crate) struct WallClock {
    offset_millis: i64,
    drift_millionths: i64,
    /// The wrong times that present faults have set, each with the number of its fault. The last
    /// one counts.
    steps: Vec<(usize, i64)>,
    /// The drifts because of present faults, each with the number of its fault and its start.
    drifts: Vec<(usize, Tick, i64)>,
    /// How long the cluster has rested. The clock does not drift during a rest.
    rested_millis: i64,
    /// The present faults that pause the VM.
    freezers: Vec<usize>,
    /// Since when the clock stands still, and what it shows.
    frozen: Option<(Tick, Millis)>,
    /// Total length of the pauses that have ended.
    frozen_before: Duration,
    /// How far pauses have left the clock behind, until `resync_at`.
    lag: Duration,
    resync_at: Tick,
}

/// Returns what a clock gains within a time.
fn gain(passed_millis: i64, millionths: i64) -> i64 {
    passed_millis * millionths / 1_000_000
}

impl WallClock {
    pub(crate) fn new(random: &mut Random) -> Self {
        let most = random.weighted(&[(2, 5), (2, 200), (1, 1_500)]);
        Self {
            offset_millis: random.below(2 * most) as i64 - most as i64,
            drift_millionths: random.below(400) as i64 - 200,
            steps: Vec::new(),
            drifts: Vec::new(),
            rested_millis: 0,
            freezers: Vec::new(),
            frozen: None,
            frozen_before: Duration::ZERO,
            lag: Duration::ZERO,
            resync_at: Tick(0),
        }
    }

    pub(crate) fn read(&self, tick: Tick) -> Millis {
        if let Some((_, shown)) = self.frozen {
            return shown;
        }
        let millis = |tick: Tick| (tick.0 / 1_000_000) as i64;
        let passed = millis(tick);
        let mut error = gain(passed - self.rested_millis, self.drift_millionths);
        for (_, since, millionths) in &self.drifts {
            error += gain(passed - millis(*since), *millionths);
        }
        if tick < self.resync_at {
            error -= self.lag.as_millis() as i64;
        }
        let step = self.steps.last().map_or(0, |(_, millis)| *millis);
        Millis((EPOCH.0 as i64 + passed + error + self.offset_millis + step) as u64)
    }

    /// Returns the clock's error without faults, in milliseconds.
    pub(crate) fn usual_error(&self, tick: Tick) -> i64 {
        let passed = (tick.0 / 1_000_000) as i64 - self.rested_millis;
        self.offset_millis + gain(passed.max(0), self.drift_millionths)
    }

    /// Notes that the cluster has rested for `length`, so that the clock does not drift in it.
    pub(crate) fn rest(&mut self, length: Duration) {
        self.rested_millis += length.as_millis() as i64;
    }

    /// Sets the clock off by `millis`, on top of its usual error, until the fault is cleared.
    pub(crate) fn step(&mut self, fault: usize, millis: i64) {
        self.steps.push((fault, millis));
    }

    /// Lets the clock gain this many millionths of the time, until the fault is cleared.
    pub(crate) fn drift(&mut self, fault: usize, now: Tick, millionths: i64) {
        self.drifts.push((fault, now, millionths));
    }

    /// Stops the clock until all faults that did so have [thawed](Self::thaw) it.
    pub(super) fn freeze(&mut self, fault: usize, now: Tick) {
        self.freezers.push(fault);
        self.frozen = self.frozen.or(Some((now, self.read(now))));
    }

    pub(super) fn thaw(&mut self, fault: usize, now: Tick) {
        self.freezers.retain(|number| *number != fault);
        if let Some((since, _)) = self.frozen.take_if(|_| self.freezers.is_empty()) {
            if since >= self.resync_at {
                self.lag = Duration::ZERO;
            }
            self.lag += now.since(since);
            self.frozen_before += now.since(since);
            self.resync_at = now + RESYNC;
        }
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// Returns how long the clock has stood still in all.
    pub(super) fn frozen_for(&self, now: Tick) -> Duration {
        self.frozen_before + now.since(self.frozen.map_or(now, |(since, _)| since))
    }

    /// Ends a fault. Others remain.
    pub(crate) fn clear_fault(&mut self, fault: usize) {
        self.steps.retain(|(number, _)| *number != fault);
        self.drifts.retain(|(number, ..)| *number != fault);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_that_ends_leaves_others_alone() {
        let mut clock = WallClock::new(&mut Random::new(1));
        let later = Tick(0) + Duration::from_secs(1_000);
        let right = clock.read(later).0;
        clock.step(0, 300);
        clock.step(1, -50);
        clock.drift(2, Tick(0), 1_000);
        clock.drift(3, Tick(0), 2_000);
        assert_eq!(clock.read(later).0, right - 50 + 3_000);
        clock.clear_fault(1);
        clock.clear_fault(3);
        assert_eq!(clock.read(later).0, right + 300 + 1_000);
        clock.clear_fault(0);
        clock.clear_fault(2);
        assert_eq!(clock.read(later).0, right);
    }
}
