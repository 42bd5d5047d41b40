//! [`Throttle`]: the rate and the memory that the background jobs of a node share.

use std::time::Duration;

use dunlin_protocol::Tick;

/// Maximum rest after a late reply. One node that hangs should not hold all jobs up.
const LONGEST_REST: Duration = Duration::from_millis(100);
/// Requests may leave this much too early, because timers are no more exact.
const SLACK: Duration = Duration::from_millis(1);

/// Spaces the requests of jobs by the size of their replies, and bounds the values in memory.
pub(crate) struct Throttle {
    /// In bytes a second.
    rate: u64,
    max_bytes: u64,
    /// The length of the values that may be in memory.
    held_bytes: u64,
    /// When the next request may leave.
    next_at: Tick,
    /// The time between two requests: as long as the rate demands for the last reply.
    pause: Duration,
}

impl Throttle {
    pub(crate) fn new(rate: u64, max_bytes: u64) -> Self {
        Self {
            rate,
            max_bytes,
            held_bytes: 0,
            next_at: Tick::default(),
            pause: Duration::ZERO,
        }
    }

    /// The most bytes that pass in a second.
    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    /// Returns when the next request may leave, or `None` if that is now.
    pub(crate) fn opens_at(&self, now: Tick) -> Option<Tick> {
        (now + SLACK < self.next_at).then_some(self.next_at)
    }

    /// Notes that a request leaves. Otherwise all would leave at the same moment, and clients would
    /// wait behind all their replies.
    pub(crate) fn pass(&mut self, now: Tick) {
        self.next_at = self.next_at.max(now) + self.pause;
    }

    /// Learns from a reply that counts as `bytes`, and came `late`.
    ///
    /// Nodes that are busy with the requests of clients answer late. So jobs then leave them at
    /// least half of the time.
    pub(crate) fn observe(&mut self, now: Tick, bytes: usize, late: Duration) {
        self.pause = Duration::from_secs_f64(bytes as f64 / self.rate.max(1) as f64);
        self.next_at = self.next_at.max(now + late.min(LONGEST_REST));
    }

    /// Takes room for a value. Returns `false` if there is none. Anything fits if nothing is held.
    pub(crate) fn hold(&mut self, bytes: u64) -> bool {
        let fits = self.held_bytes == 0 || self.held_bytes + bytes <= self.max_bytes;
        self.held_bytes += if fits { bytes } else { 0 };
        fits
    }

    /// Gives back room that [`hold`](Self::hold) took.
    pub(crate) fn release(&mut self, bytes: u64) {
        debug_assert!(bytes <= self.held_bytes, "only what is held is released");
        self.held_bytes = self.held_bytes.saturating_sub(bytes);
    }

    /// The length of the values that may be in memory.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }
}
