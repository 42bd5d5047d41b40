//! [`Maintenance`]: flushes, merges and collections of the storage engine, in small steps.

use dunlin_storage::{Engine, WriteError};

/// Bytes that one step of the maintenance moves, roughly.
const MAINTENANCE_SLICE: u64 = 256 << 10;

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

    /// Gives back what the log does not need while nothing is written.
    pub(super) fn rest(&mut self, engine: &Engine) {
        self.tell(engine.rest());
    }

    fn tell(&mut self, done: Result<bool, WriteError>) -> bool {
        let had_failed = std::mem::replace(&mut self.has_failed, done.is_err());
        done.unwrap_or_else(|error| {
            if !had_failed {
                tracing::warn!(%error, "maintenance failed and will be tried again");
            }
            false
        })
    }
}
