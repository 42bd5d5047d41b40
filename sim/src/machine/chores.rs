//! What a real node's maintenance and scrubber threads do automatically. A simulated node has
//! neither.

use dunlin_storage::{Engine, WriteError};

use super::Machine;

/// Bytes of one step.
const SLICE_BYTES: u64 = 256 << 10;
/// An engine that asks for more steps than this without load never becomes idle.
const MOST_STEPS: usize = 10_000;

/// Takes a step of maintenance and one of compaction. Returns whether there is more to do.
fn maintain(engine: &Engine) -> Result<bool, WriteError> {
    Ok(engine.maintain(SLICE_BYTES)? | engine.compact(SLICE_BYTES))
}

impl Machine {
    /// Lets the engine release the space that it does not need when idle.
    pub(crate) fn tidy(&self) {
        let Some(engine) = self.engine().filter(|_| !self.is_frozen()) else {
            return;
        };
        let has_more = || match maintain(&engine) {
            Ok(false) => engine.rest(),
            other => other,
        };
        // After an error the engine's owner tries again later, too.
        if (0..MOST_STEPS).all(|_| has_more().unwrap_or(false)) {
            self.report_anomaly("has an engine that never comes to rest");
        }
    }

    /// Whether the engine has a write that its log writer has not stored yet.
    pub(crate) fn has_pending_write(&self) -> bool {
        self.engine().is_some_and(|it| it.durable_upto() < it.end())
    }

    /// Reads all files at rest once, so that the engine finds what has rotted, and records it.
    /// The node's chunk audit takes the damaged chunks from the engine.
    pub(crate) fn scrub(&self) {
        let Some(engine) = self.engine().filter(|_| !self.is_frozen()) else {
            return;
        };
        let has_ended = || {
            let scrubbed = engine.scrub(SLICE_BYTES);
            if !scrubbed.as_ref().is_ok_and(|it| it.damaged.is_empty()) {
                // The real scrubber wakes the maintenance thread.
                (0..MOST_STEPS).all(|_| maintain(&engine).unwrap_or(false));
            }
            scrubbed.is_ok_and(|it| it.ended)
        };
        if !(0..MOST_STEPS).any(|_| has_ended()) {
            self.report_anomaly("has a scrubber that never ends its round");
        }
    }
}
