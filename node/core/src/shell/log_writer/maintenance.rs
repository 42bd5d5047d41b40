//! [`Maintenance`]: flushes, merges and collections of the storage engine, in small steps.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_protocol::Mark;
use dunlin_storage::{Engine, WriteError};

use super::orders::Shared;
use crate::shell::thread::lower_priority;

/// Bytes that one step of the maintenance moves, roughly.
const MAINTENANCE_SLICE: u64 = 256 << 10;

/// How long garbage keeps its budget after the last write.
const LONGEST_PAUSE: Duration = Duration::from_secs(180);

/// Runs the compaction thread. It never locks `shared`, because the node's thread would then wait
/// for one with a lower priority.
pub(super) fn run_compaction(engine: &Engine, shared: &Shared) {
    lower_priority();
    let mut has_merged = false;
    while !shared.stops_compaction.load(Ordering::Acquire) {
        if engine.compact(MAINTENANCE_SLICE) {
            has_merged = true;
        } else if std::mem::take(&mut has_merged) {
            shared.order_maintenance();
        } else {
            std::thread::park();
        }
    }
}

/// Does the engine's maintenance, and logs when it fails.
#[derive(Default)]
pub(super) struct Maintenance {
    /// Whether the last step failed, which is logged once.
    has_failed: bool,
}

impl Maintenance {
    /// Takes one step. Returns whether there is more to do.
    pub(super) fn step(&mut self, engine: &Engine) -> bool {
        self.tell(engine.maintain(MAINTENANCE_SLICE))
    }

    /// Takes the compaction thread's step, and then its own. For simulations.
    pub(super) fn step_both(&mut self, engine: &Engine) {
        let flushes = || engine.stats().flushes;
        let before = engine.compact(MAINTENANCE_SLICE).then(flushes);
        self.step(engine);
        if before.is_some_and(|before| before < flushes()) {
            Mark::FlushDuringCompaction.meet();
        }
    }

    /// Gives back what the log does not need while nothing is written.
    pub(super) fn rest(&mut self, engine: &Engine, idle_for: Duration) {
        self.tell(if idle_for < LONGEST_PAUSE {
            engine.pause()
        } else {
            engine.rest()
        });
    }

    fn tell(&mut self, done: Result<bool, WriteError>) -> bool {
        let had_failed = std::mem::replace(&mut self.has_failed, done.is_err());
        done.unwrap_or_else(|error| {
            if !had_failed {
                warn!(%error, "maintenance failed and will be tried again");
            }
            false
        })
    }
}
