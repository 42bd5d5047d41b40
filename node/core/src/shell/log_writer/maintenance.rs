//! [`Maintenance`]: flushes, merges and collections of the storage engine, in small steps.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_protocol::Mark;
use dunlin_storage::{Engine, WriteError};
use tokio::time::Instant;

use super::orders::Shared;
use crate::shell::thread::lower_priority;

/// Bytes that one step of the maintenance moves, roughly.
const MAINTENANCE_SLICE: u64 = 256 << 10;

/// Garbage keeps its budget in a pause if the log has grown by `LOAD_BYTES` within `LONGEST_PAUSE`.
/// A trickle of writes would add little to it.
const LONGEST_PAUSE: Duration = Duration::from_secs(180);
const LOAD_BYTES: u64 = 64 << 20;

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
    /// The bytes that had been logged at a recent time.
    mark: Option<(u64, Instant)>,
    /// When the log last grew by `LOAD_BYTES` from there.
    loaded_at: Option<Instant>,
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

    /// Notes how fast the log grows. Call it every few seconds.
    pub(super) fn note_load(&mut self, engine: &Engine) {
        let (written, now) = (engine.logged_bytes(), Instant::now());
        let (from, since) = *self.mark.get_or_insert((written, now));
        let is_loaded = written - from >= LOAD_BYTES;
        if is_loaded {
            self.loaded_at = Some(now);
        }
        if is_loaded || now - since >= LONGEST_PAUSE {
            self.mark = Some((written, now));
        }
    }

    /// Gives back what the log does not need while nothing is written.
    pub(super) fn rest(&mut self, engine: &Engine) {
        let is_pause = self
            .loaded_at
            .is_some_and(|it| it.elapsed() < LONGEST_PAUSE);
        self.tell(if is_pause {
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
