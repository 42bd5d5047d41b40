//! Random backoffs between rounds, so that competing proposers do not reject each other again and
//! again.

use std::time::Duration;

use dunlin_protocol::SplitMix;

const BASE: Duration = Duration::from_millis(2);
const LONGEST: Duration = Duration::from_millis(100);
const SHORTEST: Duration = Duration::from_micros(500);

/// A sequence of random backoffs. Their range doubles with each failed round. The same seed gives
/// the same sequence.
#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    random: SplitMix,
    failures: u32,
}

impl Backoff {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            random: SplitMix::new(seed),
            failures: 0,
        }
    }

    /// Notes a success. The next backoffs are short again.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the backoff after one more failure. `round_trip` is the usual one to a quorum. Where
    /// that is long, shorter backoffs would hardly keep two proposers apart.
    pub(crate) fn next(&mut self, round_trip: Duration) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let (base, longest) = if round_trip * 2 > LONGEST {
            (round_trip / 4, round_trip * 2)
        } else {
            (BASE, LONGEST)
        };
        let range = base.saturating_mul(1 << self.failures.min(16)).min(longest);
        let nanos = u64::try_from(range.as_nanos()).unwrap_or(u64::MAX);
        SHORTEST + Duration::from_nanos(self.random.draw() % nanos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_stay_bounded_and_differ_by_seed() {
        let delays = |seed| {
            let mut backoff = Backoff::new(seed);
            (0..40)
                .map(|_| backoff.next(Duration::ZERO))
                .collect::<Vec<_>>()
        };
        assert!(
            delays(1)
                .iter()
                .all(|d| *d >= SHORTEST && *d < LONGEST + SHORTEST)
        );
        assert!(delays(1)[0] < 2 * BASE + SHORTEST);
        assert!(delays(1).iter().any(|d| *d > LONGEST / 2));
        assert_eq!(delays(1), delays(1));
        assert_ne!(delays(1), delays(2));
    }
}
