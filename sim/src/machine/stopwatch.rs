//! [`Stopwatch`]: measures the real CPU time of simulated nodes. It never influences a run.

use std::cell::{Cell, OnceCell};
use std::time::Duration;

/// A step of a node's state machine should take no longer than this.
const SLOW_STEP: Duration = Duration::from_millis(1);

/// Does nothing until it is [started](Self::start).
#[derive(Default)]
pub(crate) struct Stopwatch {
    clock: OnceCell<fn() -> Duration>,
    step_began: Cell<Duration>,
    /// The time of the whole process, with its transport and storage engine.
    pub(crate) total: Cell<Duration>,
    pub(crate) longest_step: Cell<Duration>,
    pub(crate) slow_steps: Cell<u64>,
}

impl Stopwatch {
    /// Counts from zero. `clock` returns the CPU time of the calling thread.
    pub(crate) fn start(&self, clock: fn() -> Duration) {
        self.clock.get_or_init(|| clock);
        self.total.take();
        self.longest_step.take();
        self.slow_steps.take();
    }

    pub(super) fn time(&self, work: impl FnOnce()) {
        let Some(clock) = self.clock.get() else {
            return work();
        };
        let began = clock();
        work();
        self.total.update(|total| total + (clock() - began));
    }

    /// Notes the beginning or the end of a step.
    pub(super) fn step(&self, begins: bool) {
        match self.clock.get() {
            None => {}
            Some(clock) if begins => self.step_began.set(clock()),
            Some(clock) => {
                let took = clock() - self.step_began.get();
                self.longest_step.update(|longest| longest.max(took));
                self.slow_steps
                    .update(|it| it + u64::from(took > SLOW_STEP));
            }
        }
    }
}
