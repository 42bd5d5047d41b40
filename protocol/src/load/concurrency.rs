//! [`ConcurrencyLimit`]: how many requests may be in flight without a long queue
//! (docs/decisions/load-shedding.md).

use std::time::Duration;

use crate::consistency::Consistency;
use crate::consistency::level::Level;
use crate::id::KeyspaceId;
use crate::status::Status;
use crate::time::Tick;

/// Latency alone does not take the limit below this.
const FLOOR: usize = 64;
/// Beside other keyspaces, the floor and the target are this many times lower.
const SHARED: u32 = 8;
/// Refusals take it down to this, so that many clients fit.
const LEAST: usize = 2;
/// The most that one window shrinks the limit by.
const DECREASE: f64 = 0.5;
/// The limit changes at most once in this time, and once per round trip.
const LEAST_WINDOW: Duration = Duration::from_millis(20);
/// A saturated limit drains its queue once in this many windows, to measure the baseline.
const PROBE_EVERY: u8 = 32;
/// Keys are counted in this many buckets. A hot key has this many more requests than others.
const BUCKETS: usize = 64;
const HOT: usize = 16;

/// Requests that take about equally long while nothing queues. Each class has its own limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub struct LoadClass {
    /// Their keyspace.
    pub keyspace: KeyspaceId,
    is_write: bool,
    level: (u8, u8),
}

impl LoadClass {
    /// Returns `None` for the cluster's own keyspace and for chunks, which are never held back.
    pub fn of(keyspace: KeyspaceId, is_write: bool, consistency: Consistency) -> Option<Self> {
        let level = match consistency {
            Consistency::Level(Level::Count(count)) => (0, count.get()),
            Consistency::Level(Level::Quorum) => (1, 0),
            Consistency::Level(Level::All) => (2, 0),
            Consistency::Level(Level::Serial) => (3, 0),
            Consistency::LocalOne => (4, 0),
            Consistency::LocalQuorum => (5, 0),
            Consistency::EachQuorum => (6, 0),
            Consistency::Session => (7, 0),
            Consistency::Bounded(_) => (8, 0),
        };
        (keyspace != KeyspaceId::SYSTEM && !keyspace.is_chunks()).then_some(Self {
            keyspace,
            is_write,
            level,
        })
    }

    /// Returns what a request for one key counts for.
    pub fn single(self, key: &[u8]) -> Ticket {
        let is_serial = self.level == (3, 0);
        let bucket = is_serial.then(|| blake3::hash(key).as_bytes()[0] % BUCKETS as u8);
        Ticket { weight: 1, bucket }
    }
}

/// What a request counts for in a [`ConcurrencyLimit`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Ticket {
    weight: u16,
    /// A hash of the key, if requests for one key take turns.
    bucket: Option<u8>,
}

impl Ticket {
    /// Returns what a batch of this many keys counts for.
    pub fn batch(keys: usize) -> Self {
        let weight = u16::try_from(keys.div_ceil(4).max(1)).unwrap_or(u16::MAX);
        Self {
            weight,
            bucket: None,
        }
    }

    /// Lets a request count by its bytes if these weigh more.
    #[must_use]
    pub fn with_bytes(self, bytes: usize) -> Self {
        let weight = u16::from(u8::try_from(bytes >> 14).unwrap_or(u8::MAX)).max(self.weight);
        Self { weight, ..self }
    }
}

/// An adaptive limit on the requests in flight. It grows while it is reached and latency is low,
/// and shrinks while latency stays above its baseline by more than a target.
#[derive(Clone, Debug)]
pub struct ConcurrencyLimit {
    target: Duration,
    is_shared: bool,
    initial: usize,
    limit: usize,
    in_flight: usize,
    /// The latency of the last window.
    latency: Duration,
    /// The lowest latency since the floor last failed to lower it.
    baseline: Option<Duration>,
    /// For how many windows in a row the latency has been too high.
    slow: u8,
    /// Counts the windows in which the limit has kept a queue from growing.
    saturated: u8,
    buckets: [usize; BUCKETS],
    window: Window,
}

#[derive(Clone, Debug, Default)]
struct Window {
    since: Tick,
    seconds: f64,
    squares: f64,
    peak: usize,
    ended: u32,
    /// The total weight of the requests that have ended.
    freed: usize,
    expired: u32,
    /// The shortest duration.
    least: Option<Duration>,
    refused: u32,
}

impl ConcurrencyLimit {
    /// Creates a limit that tolerates a queueing delay of `target`.
    pub fn new(initial: usize, target: Duration, now: Tick) -> Self {
        Self {
            target,
            is_shared: false,
            initial,
            limit: initial,
            in_flight: 0,
            latency: Duration::ZERO,
            baseline: None,
            slow: 0,
            saturated: 0,
            buckets: [0; _],
            window: Window {
                since: now,
                ..Window::default()
            },
        }
    }

    /// Returns whether a request with this status has waited for its replicas.
    pub fn is_timed(status: Status) -> bool {
        use Status::{NotFound, Ok, PreconditionFailed, ReadTimeout, Timeout};
        [Ok, NotFound, PreconditionFailed, Timeout, ReadTimeout].contains(&status)
    }

    /// Sets whether other keyspaces wait behind these requests. The queue is kept shorter then, at
    /// some cost in throughput.
    pub fn set_shared(&mut self, is_shared: bool) {
        self.is_shared = is_shared;
    }

    fn target(&self) -> Duration {
        self.target / if self.is_shared { SHARED } else { 1 }
    }

    fn floor(&self) -> usize {
        FLOOR / if self.is_shared { SHARED as usize } else { 1 }
    }

    /// Returns the present limit.
    pub fn get(&self) -> usize {
        self.limit
    }

    /// Returns how long requests have lately taken.
    pub fn latency(&self) -> Duration {
        self.latency
    }

    /// Returns how long requests take while nothing queues.
    pub fn baseline(&self) -> Duration {
        self.baseline.unwrap_or_default()
    }

    /// Returns whether nothing is in flight, and nothing has ended since about this time.
    pub fn is_idle_since(&self, time: Tick) -> bool {
        self.in_flight == 0 && self.window.since <= time
    }

    /// Returns how much is in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns whether so many requests are in flight for the key that they wait for each other.
    /// More of them must bypass the limit, or they would keep other keys out.
    pub fn is_hot(&self, ticket: Ticket) -> bool {
        self.excess_of(ticket) >= HOT + self.in_flight / BUCKETS
    }

    fn excess_of(&self, ticket: Ticket) -> usize {
        let count = ticket.bucket.map_or(0, |it| self.buckets[usize::from(it)]);
        count.saturating_sub(self.in_flight / BUCKETS)
    }

    /// Counts a request as in flight, unless the limit is reached.
    pub fn try_begin(&mut self, ticket: Ticket) -> bool {
        let has_capacity = self.in_flight < self.limit;
        if has_capacity {
            self.in_flight += usize::from(ticket.weight);
            if let Some(bucket) = ticket.bucket {
                self.buckets[usize::from(bucket)] += 1;
            }
        }
        self.window.peak = self.window.peak.max(self.in_flight);
        has_capacity
    }

    /// Notes that the nodes have refused a request in flight for overload.
    pub fn note_refusal(&mut self) {
        self.window.refused += 1;
    }

    /// Notes that a request in flight has timed out, although it had ample time.
    pub fn note_timeout(&mut self) {
        self.window.expired += 1;
    }

    /// Ends a request. `took` is `None` if it was refused, which says nothing about latency.
    pub fn end(&mut self, ticket: Ticket, took: Option<Duration>, now: Tick) {
        let took = took.filter(|_| self.excess_of(ticket) < HOT / 2);
        self.in_flight -= usize::from(ticket.weight);
        if let Some(bucket) = ticket.bucket {
            self.buckets[usize::from(bucket)] -= 1;
        }
        let seconds = took.unwrap_or_default().as_secs_f64();
        self.window.ended += 1;
        self.window.freed += usize::from(ticket.weight);
        self.window.least = self.window.least.into_iter().chain(took).min();
        self.window.seconds += seconds;
        self.window.squares += seconds * seconds;
        // One very long request must not put off the next change for as long.
        let length = self.latency.clamp(LEAST_WINDOW, 25 * LEAST_WINDOW);
        if now.since(self.window.since) >= length {
            let next = Window {
                since: now,
                peak: self.in_flight,
                ..Window::default()
            };
            let window = std::mem::replace(&mut self.window, next);
            self.adjust(&window);
        }
    }

    fn adjust(&mut self, window: &Window) {
        let factor = self.measure(window);
        let (used, is_reached) = (self.limit.min(window.peak), window.peak >= self.limit);
        let scaled = |count: usize, factor: f64| (count as f64 * factor).ceil() as usize;
        let floor = self.floor().min(self.limit);
        self.slow = if factor < 1.0 {
            self.slow.saturating_add(1)
        } else {
            0
        };
        let is_saturated = is_reached && factor < 1.25 && self.baseline() > self.target() / 2;
        self.saturated = self.saturated.wrapping_add(is_saturated.into());
        // A few refusals may come from one hot partition, which must not slow down the others.
        if 10 * window.refused > window.ended {
            self.limit = scaled(used, DECREASE).max(LEAST);
        } else if 2 * window.expired > window.ended {
            // The latency is unknown, and even the floor may be too much.
            self.limit = scaled(self.limit, DECREASE).max(self.limit.min(FLOOR / SHARED as usize));
        } else if is_saturated && self.saturated % PROBE_EVERY == 2 {
            // The baseline may contain a queue that these requests keep up.
            self.limit = (self.limit / 4).max(floor);
        } else if self.slow == 0 && is_reached {
            // The first answers to a burst say nothing about the queue behind them.
            self.limit = scaled(self.limit, factor).min(self.limit + window.freed);
        } else if self.slow == 0 {
            self.limit = scaled(self.limit, factor).min(self.limit.max(self.initial));
        } else if self.slow >= 4 && self.limit <= self.floor() {
            // These requests do not cause the delay: a replica may be farther away now.
            self.baseline = Some(self.latency);
        } else if self.slow >= 2 || is_reached {
            self.limit = scaled(used, factor).max(floor);
        }
    }

    /// Takes in the latency of a window. Returns by how much it asks the limit to change.
    fn measure(&mut self, window: &Window) -> f64 {
        if window.seconds == 0.0 {
            return 1.5;
        }
        // Weighted by time, this shows a queue that has formed at only one of many nodes.
        self.latency = Duration::from_secs_f64(window.squares / window.seconds);
        // The first window may have a queue already.
        let baseline =
            (self.baseline.or(window.least)).map_or(self.latency, |it| it.min(self.latency));
        let tolerated = *self.baseline.insert(baseline) / 2 + self.target();
        match self
            .latency
            .saturating_sub(baseline)
            .div_duration_f64(tolerated)
        {
            used @ ..1.0 => 1.5 - used / 2.0,
            _ => (baseline + tolerated)
                .div_duration_f64(self.latency)
                .max(DECREASE),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn one() -> Ticket {
        Ticket::batch(1)
    }

    /// Saturates a server that takes 50 µs for a request, and is `distance` away. Returns the
    /// requests and the longest latency of the last eight seconds.
    fn saturate(
        limit: &mut ConcurrencyLimit,
        now: &mut Tick,
        distance: Duration,
    ) -> (u32, Duration) {
        let (end, mut busy_until) = (*now + 20_000 * MILLI, *now);
        let (mut flying, mut done, mut longest) = (VecDeque::new(), 0, Duration::ZERO);
        loop {
            while *now < end && limit.try_begin(one()) {
                busy_until = busy_until.max(*now) + MILLI / 20;
                flying.push_back((*now, busy_until + distance));
            }
            let Some((sent, due)) = flying.pop_front() else {
                return (done, longest);
            };
            *now = due;
            limit.end(one(), Some(due.since(sent)), due);
            if due < end && end < due + 8_000 * MILLI {
                (done, longest) = (done + 1, longest.max(due.since(sent)));
            }
        }
    }

    #[test]
    fn the_server_stays_busy_and_its_queue_short_at_any_distance() {
        let mut now = Tick(0);
        let mut limit = ConcurrencyLimit::new(512, 30 * MILLI, now);
        for millis in [1, 80, 1, 150, 20] {
            let (done, longest) = saturate(&mut limit, &mut now, millis * MILLI);
            assert!(done > 140_000, "{done} at {millis} ms");
            assert!(longest < (80 + 2 * millis) * MILLI, "{longest:?}, {millis}");
        }
    }

    #[test]
    fn the_first_answer_to_a_burst_adds_only_its_own_weight() {
        let mut limit = ConcurrencyLimit::new(128, 30 * MILLI, Tick(0));
        while limit.try_begin(one()) {}
        limit.end(one(), Some(400 * MILLI), Tick(0) + 400 * MILLI);
        assert_eq!(limit.get(), 129);
    }

    #[test]
    fn a_hot_key_neither_fills_the_limit_nor_lowers_it() {
        let class = LoadClass::of(KeyspaceId::DEFAULT, true, Level::Serial.into()).expect("any");
        let (hot, mut limit) = (
            class.single(b"hot"),
            ConcurrencyLimit::new(512, MILLI, Tick(0)),
        );
        for window in 1..20 {
            while !limit.is_hot(hot) {
                assert!(limit.try_begin(hot));
            }
            limit.end(
                hot,
                Some(window * 100 * MILLI),
                Tick(0) + window * 500 * MILLI,
            );
        }
        assert!(limit.in_flight() < HOT && !limit.is_hot(class.single(b"other")));
        assert_eq!(limit.get(), 512);
    }

    #[test]
    fn refusals_shrink_the_limit_and_it_returns_afterwards() {
        let mut limit = ConcurrencyLimit::new(512, 30 * MILLI, Tick(0));
        for window in 1..40 {
            assert!(limit.try_begin(one()));
            if window < 10 {
                limit.note_refusal();
            }
            limit.end(one(), Some(MILLI), Tick(0) + window * LEAST_WINDOW);
            assert!(window >= 10 || limit.get() < FLOOR);
        }
        assert_eq!(limit.get(), 512);
    }
}
