//! [`Backlog`]: keeps QUIC's send buffer short, because it cannot take anything back
//! (docs/decisions/load-shedding.md).

use std::time::Duration;

/// The buffer gets what the link can send in this time, or in two round trips if that is more.
const BUFFERED: Duration = Duration::from_millis(200);
/// The most bytes that it gets between two checks.
const CHECK_BYTES: u64 = 64 << 10;

/// A lower bound of the bytes of a stream that wait in QUIC's buffer.
#[derive(Default, Debug)]
pub struct Backlog {
    bytes: u64,
    /// All bytes that the connection had sent at the last check.
    sent: u64,
    /// How many more bytes the buffer gets before the next check.
    allowed: u64,
}

impl Backlog {
    /// How often to ask again while the buffer is full.
    pub const CHECK_EVERY: Duration = Duration::from_millis(10);

    /// Returns how many more bytes the buffer should get now. `link` returns all bytes that the
    /// connection has sent, its congestion window and its round trip.
    pub fn capacity(&mut self, link: impl FnOnce() -> (u64, u64, Duration)) -> usize {
        if self.allowed == 0 {
            let (sent, window, round_trip) = link();
            self.bytes = self.bytes.saturating_sub(sent - self.sent);
            self.sent = sent;
            let round_trips = (BUFFERED.as_micros() / round_trip.as_micros().max(1)).max(2);
            let limit = window.saturating_mul(round_trips as u64);
            self.allowed = limit.saturating_sub(self.bytes).min(CHECK_BYTES);
        }
        self.allowed as usize
    }

    /// Notes that the buffer has got some bytes.
    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.allowed = self.allowed.saturating_sub(bytes as u64);
    }
}
