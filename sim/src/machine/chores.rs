//! What a real node's maintenance and scrubber threads do by themselves. A simulated node has
//! neither.

use super::Machine;

/// Bytes of one step.
const SLICE_BYTES: u64 = 256 << 10;
/// An engine that asks for more steps than this at rest never comes to rest.
const MOST_STEPS: usize = 10_000;

impl Machine {
    /// Lets the engine give back the room that it does not need at rest.
    pub(crate) fn tidy(&self) {
        let Some(engine) = self.engine() else { return };
        let has_more = || match engine.maintain(SLICE_BYTES) {
            Ok(false) => engine.rest(),
            other => other,
        };
        // After an error the engine's owner tries again later, too.
        if (0..MOST_STEPS).all(|_| has_more().unwrap_or(false)) {
            self.mishap("has an engine that never comes to rest");
        }
    }

    /// Whether the engine has a write that its log writer has not stored yet.
    pub(crate) fn has_pending_write(&self) -> bool {
        self.engine().is_some_and(|it| it.durable_upto() < it.end())
    }

    /// Reads all files at rest once, so that the engine finds what has rotted.
    pub(crate) fn scrub(&self) {
        let Some(engine) = self.engine() else { return };
        let has_ended = || engine.scrub(SLICE_BYTES).is_ok_and(|it| it.ended);
        if !(0..MOST_STEPS).any(|_| has_ended()) {
            self.mishap("has a scrubber that never ends its round");
        }
    }
}
