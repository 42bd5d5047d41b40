//! Random backoffs between rounds, so that competing proposers do not reject each other again and
//! again.

use std::time::Duration;

use dunlin_protocol::{SplitMix, Tick};

const BASE: Duration = Duration::from_millis(2);
const LONGEST: Duration = Duration::from_millis(100);
const SHORTEST: Duration = Duration::from_micros(500);
/// After so many lost rounds in a row, the rivals are too many or the disks too slow for the usual
/// range. Every member may propose a topology, for example.
const MANY_LOSSES: u32 = 24;
/// The range then doubles with every fourth loss, up to this.
const LONGEST_IN_CROWD: Duration = Duration::from_secs(2);

/// A sequence of random backoffs. Their range doubles with each failed round. The same seed gives
/// the same sequence.
#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    random: SplitMix,
    failures: u32,
    /// How many of these rounds a rival has outbid, and when the last one ended.
    losses: (u32, Tick),
}

impl Backoff {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            random: SplitMix::new(seed),
            failures: 0,
            losses: (0, Tick(0)),
        }
    }

    /// Notes a success. The next backoffs are short again.
    pub(crate) fn reset(&mut self) {
        (self.failures, self.losses.0) = (0, 0);
    }

    /// Returns the backoff after a round that a rival has outbid.
    pub(crate) fn after_loss(&mut self, round_trip: Duration, now: Tick) -> Duration {
        let (losses, last) = self.losses;
        let is_recent = now.since(last) < 3 * LONGEST_IN_CROWD;
        self.losses = (
            if is_recent {
                losses.saturating_add(1)
            } else {
                1
            },
            now,
        );
        let doublings = self.losses.0.saturating_sub(MANY_LOSSES).div_ceil(4);
        self.draw(round_trip, doublings.min(16))
    }

    /// Returns the backoff after one more failure. `round_trip` is the usual one to a quorum. Where
    /// that is long, shorter backoffs would hardly keep two proposers apart.
    pub(crate) fn next(&mut self, round_trip: Duration) -> Duration {
        self.draw(round_trip, 0)
    }

    fn draw(&mut self, round_trip: Duration, doublings: u32) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let (base, longest) = if round_trip * 2 > LONGEST {
            (round_trip / 4, round_trip * 2)
        } else {
            (BASE, LONGEST)
        };
        let range = base.saturating_mul(1 << self.failures.min(16)).min(longest);
        let range = (range.saturating_mul(1 << doublings)).min(longest.max(LONGEST_IN_CROWD));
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

    /// Whether one of 20 rivals with slow disks gets an undisturbed round within 15 s.
    fn ends_livelock(delay: impl Fn(&mut Backoff, Tick) -> Duration) -> bool {
        const ROUND: Duration = Duration::from_millis(150);
        let start = |seed: u32| Tick(0) + ROUND * seed / 20;
        let mut rivals = Vec::from_iter((0..20).map(|it| (start(it), Backoff::new(it.into()))));
        let mut now = Tick(0);
        while rivals[0].0.since(now) < ROUND {
            let (at, backoff) = &mut rivals[0];
            now = *at;
            if now.since(Tick(0)) > Duration::from_secs(15) {
                return false;
            }
            *at = now + ROUND + delay(backoff, now);
            rivals.sort_by_key(|it| it.0);
        }
        true
    }

    #[test]
    fn many_rivals_spread_out() {
        assert!(!ends_livelock(|it, _| it.next(Duration::ZERO)));
        assert!(ends_livelock(|it, now| it.after_loss(Duration::ZERO, now)));
    }

    #[test]
    fn old_losses_do_not_count() {
        let mut backoff = Backoff::new(1);
        let mut longest = |now| {
            (0..20)
                .map(|_| backoff.after_loss(Duration::ZERO, now))
                .max()
        };
        let [first, _, third] = [Tick(0); 3].map(&mut longest);
        let later = longest(Tick(0) + 4 * LONGEST_IN_CROWD);
        assert!(first.max(later) < Some(LONGEST + SHORTEST) && third > Some(4 * LONGEST));
    }
}
