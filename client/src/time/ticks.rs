//! `Ticks`: the client's monotonic clock.

use std::time::Duration;

use dunlin_protocol::Tick;
use tokio::time::Instant;

/// Longer than any application waits, but short enough to add to an instant.
const FOR_EVER: Duration = Duration::from_secs(1 << 31);

/// Counts nanoseconds since its creation. It uses tokio's clock, which a simulator can pause.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticks {
    start: Instant,
}

impl Ticks {
    pub(crate) fn start() -> Self {
        Self {
            start: Instant::now(),
        }
    }

    pub(crate) fn now(self) -> Tick {
        Tick(0) + self.start.elapsed()
    }

    pub(crate) fn instant(self, tick: Tick) -> Instant {
        self.start + tick.since(Tick(0)).min(FOR_EVER)
    }
}

/// Returns the end of a time limit that begins now. Any limit is fine, also [`Duration::MAX`].
pub(crate) fn end_of(limit: Duration) -> Instant {
    Instant::now() + limit.min(FOR_EVER)
}
