//! `Latency`: a moving estimate of a replica's round trip.

use std::time::Duration;

/// A moving estimate of one replica's round trip. It keeps mean and mean deviation as TCP does (RFC
/// 6298), with weights of 1/8 and 1/4.
///
/// The driver should also report requests that it gave up, with the time that it waited. Otherwise
/// a replica that hangs still counts as fast.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Latency {
    mean: Duration,
    deviation: Duration,
    observed: bool,
}

impl Latency {
    /// The shortest wait before a read asks another replica (docs/protocol.md 2.8).
    pub const LEAST_HEDGE: Duration = Duration::from_millis(20);

    /// A longer round trip shows that one side was paused, which says nothing about the next one.
    const LONGEST: Duration = Duration::from_secs(2);

    /// Adds a measured round trip. It counts as 2 s at most.
    pub fn observe(&mut self, round_trip: Duration) {
        let round_trip = round_trip.min(Self::LONGEST);
        if !std::mem::replace(&mut self.observed, true) {
            self.mean = round_trip;
            self.deviation = round_trip / 2;
            return;
        }
        self.deviation = self.deviation - self.deviation / 4 + self.mean.abs_diff(round_trip) / 4;
        self.mean = self.mean - self.mean / 8 + round_trip / 8;
    }

    /// The mean round trip. It is zero until one was observed, so that reads try an unknown
    /// replica.
    pub fn estimate(&self) -> Duration {
        self.mean
    }

    /// An estimate of the 95th percentile: the mean plus 2.5 mean deviations. This lies between the
    /// 95th percentiles of a normal and of an exponential distribution. It is zero until a round
    /// trip was observed.
    pub fn p95(&self) -> Duration {
        self.mean + self.deviation * 5 / 2
    }

    /// How long a read waits for this replica before it asks another one too: three times
    /// [`p95`](Self::p95), at least 20 ms.
    pub fn hedge_after(&self) -> Duration {
        (self.p95() * 3).max(Self::LEAST_HEDGE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(round_trips: impl IntoIterator<Item = u64>) -> Latency {
        let mut latency = Latency::default();
        round_trips
            .into_iter()
            .for_each(|micros| latency.observe(Duration::from_micros(micros)));
        latency
    }

    #[test]
    fn it_follows_what_is_observed() {
        let none = Latency::default();
        assert_eq!(
            (none.estimate(), none.p95(), none.hedge_after()),
            (Duration::ZERO, Duration::ZERO, Latency::LEAST_HEDGE)
        );
        let first = after([800]);
        assert_eq!(
            (first.estimate(), first.p95()),
            (Duration::from_micros(800), Duration::from_micros(1800))
        );
        let steady = after([800; 100]);
        assert!(steady.p95() < Duration::from_micros(810), "{steady:?}");
        let slower = after([800; 100].into_iter().chain([50_000; 100]));
        assert!(slower.estimate() > Duration::from_millis(49), "{slower:?}");
        assert!(
            slower.hedge_after() > Duration::from_millis(149),
            "{slower:?}"
        );
    }

    #[test]
    fn about_one_in_twenty_lies_above_the_bound() {
        // A round trip that is usually 1 ms to 2 ms, spread evenly.
        let samples = (0..2000u64).map(|i| 1000 + i * 7919 % 1000);
        let latency = after(samples.clone());
        let above = samples
            .filter(|micros| Duration::from_micros(*micros) > latency.p95())
            .count();
        assert!(above < 200, "{above} of 2000 above {:?}", latency.p95());
    }

    #[test]
    fn a_pause_is_not_taken_for_distance() {
        let paused = after([800; 100].into_iter().chain([150_000_000]));
        assert!(paused.estimate() < Duration::from_millis(300), "{paused:?}");
    }

    #[test]
    fn extremes_do_not_overflow() {
        let mut latency = Latency::default();
        for round_trip in [Duration::MAX, Duration::ZERO, Duration::MAX, Duration::MAX] {
            latency.observe(round_trip);
        }
        assert!(latency.hedge_after() >= latency.estimate());
    }
}
