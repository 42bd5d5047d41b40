//! [`SteadyClock`]: the machine's wall clock, plus an offset that hides its steps.

use std::time::Duration;

use dunlin_protocol::{Millis, Now, Tick};
use serde::{Deserialize, Serialize};

/// A clock has stepped if it moved this many milliseconds more or less than the monotonic clock
/// between two readings.
pub(super) const STEP_MILLIS: i64 = 500;
/// Minimum time for which a step is ignored.
const SHORTEST_HOLD: Duration = Duration::from_secs(300);
/// A slewing clock loses a millisecond in this many nanoseconds, which is 5 %.
const SLEW_NANOS: u64 = 20_000_000;

/// What the next start of the node needs to know about its clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClockNote {
    /// The forward step that is being ignored. A backward step follows from the durable mark.
    held_seconds: u64,
    is_accepted: bool,
    /// A recent time that only the node's region has confirmed. Such a time raises no mark.
    #[serde(default)]
    pub(super) region_time: Millis,
}

/// How the wall clock differs from the node's clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Deviation {
    /// It has stepped forward. The step is adopted after `left`.
    Ahead { by: Duration, left: Duration },
    /// It is behind a time that the cluster has used.
    Behind { by: Duration },
    /// The same, and the node's clock runs slowly until they meet after `left`.
    Slewing { by: Duration, left: Duration },
}

/// The clock that a node compares with its peers.
#[derive(Debug)]
pub(super) struct SteadyClock {
    /// Offsets up to this many milliseconds are ordinary skew, and are not kept.
    tolerance: i64,
    /// The last reading of the machine's clocks.
    last: Now,
    /// This clock minus the wall clock, in milliseconds.
    offset: i64,
    /// When the offset arose.
    since: Tick,
    /// For how long the offset had lasted by then, while the node was down.
    downtime: Duration,
    /// Whether a wall clock that is behind counts as right.
    is_accepted: bool,
    /// Whether the offset comes from a mark, which is only a lower bound of the time, and nobody
    /// has accepted the wall clock.
    is_lower_bound: bool,
}

/// Returns `a - b` in milliseconds.
pub(super) fn difference(a: Millis, b: Millis) -> i64 {
    a.min(Millis::MAX).0 as i64 - b.min(Millis::MAX).0 as i64
}

impl SteadyClock {
    /// Starts the clock, no earlier than the durable `mark` of the node's last life.
    pub(super) fn start(machine: Now, mark: Millis, note: ClockNote, tolerance: i64) -> Self {
        let held = machine.wall.minus(Duration::from_secs(note.held_seconds));
        let step_lasts = difference(mark, held) <= tolerance;
        let mut clock = Self {
            tolerance,
            last: machine,
            offset: 0,
            since: machine.tick,
            downtime: Duration::ZERO,
            is_accepted: note.is_accepted,
            is_lower_bound: false,
        };
        if step_lasts {
            clock.set(difference(held, machine.wall));
            clock.downtime = held.since(mark.max(note.region_time));
        }
        // After so long a downtime, the step was either corrected or has lasted long enough.
        if !step_lasts || clock.hold_left().is_zero() {
            clock.stand_at(mark);
        }
        clock
    }

    /// Returns the last reading, advanced by the monotonic clock.
    pub(super) fn at(&self, tick: Tick) -> Millis {
        Millis(self.last.wall.0.saturating_add_signed(self.offset)) + tick.since(self.last.tick)
    }

    /// This clock minus the wall clock, in milliseconds.
    pub(super) fn offset(&self) -> i64 {
        self.offset
    }

    /// Returns by how many milliseconds the wall clock has stepped since the last reading.
    pub(super) fn step(&self, machine: Now) -> Option<i64> {
        let expected = self.last.wall + machine.tick.since(self.last.tick);
        Some(difference(machine.wall, expected)).filter(|step| step.abs() > STEP_MILLIS)
    }

    /// Notes time that has passed although the monotonic clock did not count it.
    pub(super) fn skip(&mut self, length: Duration) {
        self.last.wall = self.last.wall + length;
    }

    /// Takes a new reading, and slews. Returns the step, which the offset has absorbed.
    pub(super) fn advance(&mut self, machine: Now) -> Option<i64> {
        if self.offset > 0 && (self.is_accepted || self.offset <= self.tolerance) {
            let lost = (machine.tick.0 / SLEW_NANOS).saturating_sub(self.last.tick.0 / SLEW_NANOS);
            self.offset = (self.offset - lost as i64).max(0);
        }
        let step = self.step(machine);
        self.offset -= step.unwrap_or(0);
        self.last = machine;
        step
    }

    /// Keeps ignoring the step that was just absorbed, if the result is more than ordinary skew.
    pub(super) fn hold(&mut self, step: i64) {
        // After a boot with a clock in the past, nothing speaks against the first later time.
        let is_first_time = self.is_lower_bound && self.offset < 0;
        self.set(if is_first_time { 0 } else { self.offset });
        if step.abs() > self.tolerance {
            (self.since, self.downtime) = (self.last.tick, Duration::ZERO);
            self.is_accepted = false;
        }
    }

    /// Returns whether a peer's mark speaks for the forward step that is being ignored. Then the
    /// cluster has used that time already, as when this machine was paused.
    pub(super) fn is_step_confirmed_by(&self, mark: Millis) -> bool {
        difference(mark, self.at(self.last.tick)) > self.tolerance
            && difference(mark, self.last.wall).abs() < -self.offset / 2
    }

    /// Returns to the wall clock, but shows `mark` while the wall clock is far behind that.
    pub(super) fn stand_at(&mut self, mark: Millis) {
        self.set(difference(mark, self.last.wall).max(0));
        self.is_lower_bound = self.offset > 0 && !self.is_accepted;
    }

    /// Moves the clock by a correction that the peers' clocks suggest.
    pub(super) fn shift(&mut self, millis: i64) {
        self.offset += millis;
    }

    fn set(&mut self, offset: i64) {
        if self.offset == 0 {
            (self.since, self.downtime) = (self.last.tick, Duration::ZERO);
        }
        self.offset = offset;
        if offset.abs() <= self.tolerance {
            (self.offset, self.is_lower_bound) = (0, false);
        }
    }

    /// Takes the wall clock for right: steps forward to it, or begins to slew.
    pub(super) fn accept(&mut self) {
        self.offset = self.offset.max(0);
        self.is_accepted = self.offset > 0;
        self.is_lower_bound = false;
    }

    /// Returns the time until the wall clock is accepted without an operator. The harm of a wrong
    /// step grows with its size, so a step has to last as long as it is large.
    pub(super) fn hold_left(&self) -> Duration {
        if self.offset.abs() <= self.tolerance {
            return Duration::ZERO;
        }
        let hold = Duration::from_millis(self.offset.unsigned_abs()).max(SHORTEST_HOLD);
        (self.since + hold.saturating_sub(self.downtime)).since(self.last.tick)
    }

    /// Returns how the wall clock differs, unless that is ordinary skew.
    pub(super) fn deviation(&self) -> Option<Deviation> {
        let by = Duration::from_millis(self.offset.unsigned_abs());
        (self.offset.abs() > self.tolerance).then(|| match self.offset < 0 {
            true => {
                let left = self.hold_left();
                Deviation::Ahead { by, left }
            }
            false if self.is_accepted => {
                let left = by * (SLEW_NANOS / 1_000_000) as u32;
                Deviation::Slewing { by, left }
            }
            false => Deviation::Behind { by },
        })
    }

    pub(super) fn note(&self, region_time: Millis) -> ClockNote {
        ClockNote {
            held_seconds: (self.offset.min(0).unsigned_abs() + 500) / 1_000,
            is_accepted: self.is_accepted,
            region_time,
        }
    }
}
