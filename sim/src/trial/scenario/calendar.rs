//! `Calendar`: when the parts of a run begin.
//!
//! A run follows a script of about a minute. During the script, the cluster may rest for minutes,
//! so that it forgets things. There are two times: script time leaves out the rests, and run time
//! includes them.

use std::time::Duration;

use dunlin_protocol::{Tick, Times};

use crate::random::Random;

/// Clients make their first operations. In script time, like all constants here.
const FIRST_DEMAND: Duration = Duration::from_millis(1_500);
/// Faults begin after this, when the cluster is founded.
pub(crate) const FIRST: Duration = Duration::from_secs(3);
/// The first serial operation on keys that turn serial.
const TURN: Duration = Duration::from_secs(18);
/// All faults have ended.
pub(crate) const HEALED: Duration = Duration::from_secs(46);
/// Clients make their last writes, which must all succeed.
const FINAL: Duration = Duration::from_secs(53);
/// All clients check that they read the same.
const AUDIT: Duration = Duration::from_secs(75);
const END: Duration = Duration::from_secs(90);

/// The grace period of simulated clusters. It is much shorter than in production.
pub(crate) const GRACE: Duration = Duration::from_secs(240);
/// The same where a run has to outlast it more than once.
pub(crate) const SHORTEST_GRACE: Duration = Duration::from_secs(75);

/// Returns the durations of the protocol with this grace period. It has to exceed the lifetime of
/// an operation and twice the skew of clocks, so operations may live shorter, too.
pub(crate) fn times_with(grace: Duration) -> Times {
    let usual = Times::default();
    Times {
        grace,
        op_lifetime: usual.op_lifetime.min(grace / 2),
        ..usual
    }
}

/// A period in which the cluster and its clients do nothing, while the clocks go on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rest {
    /// Start, in run time.
    pub(crate) at: Tick,
    pub(crate) length: Duration,
}

/// The times of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Calendar {
    /// The rests, in order.
    rests: Vec<Rest>,
}

impl Calendar {
    /// Draws one to three rests. Each is long enough that the cluster forgets something.
    pub(crate) fn with_rests(random: &mut Random) -> Self {
        let mut script: Vec<Duration> = (0..random.between(1, 3))
            .map(|_| random.duration(FIRST, HEALED))
            .collect();
        script.sort();
        let mut rests = Vec::new();
        let mut before = Duration::ZERO;
        for at in script {
            // Longer than the lifetime of an operation, or than the grace period.
            let least = random.weighted(&[(2, Duration::from_secs(125)), (1, GRACE)]);
            let length = random.duration(least, least + Duration::from_secs(30));
            rests.push(Rest {
                at: Tick(0) + at + before,
                length,
            });
            before += length;
        }
        Self { rests }
    }

    /// Returns a calendar with one rest, which begins at this script time.
    pub(crate) fn with_rest(at: Duration, length: Duration) -> Self {
        let at = Tick(0) + at;
        let rests = vec![Rest { at, length }];
        Self { rests }
    }

    pub(crate) fn rests(&self) -> &[Rest] {
        &self.rests
    }

    /// Converts script time to run time.
    pub(crate) fn at(&self, script: Duration) -> Duration {
        let mut at = script;
        for rest in &self.rests {
            if Tick(0) + at > rest.at {
                at += rest.length;
            }
        }
        at
    }

    fn tick(&self, script: Duration) -> Tick {
        Tick(0) + self.at(script)
    }

    pub(crate) fn first_demand(&self) -> Tick {
        self.tick(FIRST_DEMAND)
    }

    pub(crate) fn turn(&self) -> Tick {
        self.tick(TURN)
    }

    pub(crate) fn healed(&self) -> Tick {
        self.tick(HEALED)
    }

    pub(crate) fn last_writes(&self) -> Tick {
        self.tick(FINAL)
    }

    pub(crate) fn audit(&self) -> Tick {
        self.tick(AUDIT)
    }

    pub(crate) fn end(&self) -> Tick {
        self.tick(END)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rests_put_off_what_comes_after_them() {
        let second = Duration::from_secs(1);
        let tick = |seconds: u32| Tick(0) + seconds * second;
        let rests = vec![
            Rest {
                at: tick(10),
                length: 100 * second,
            },
            Rest {
                at: tick(115),
                length: 50 * second,
            },
        ];
        let calendar = Calendar { rests };
        for (script, run) in [(0, 0), (10, 10), (11, 111), (15, 115), (16, 166)] {
            assert_eq!(calendar.at(script * second), run * second, "{script} s");
        }
        assert_eq!(Calendar::default().end(), Tick(0) + END);
    }

    #[test]
    fn rests_come_in_order_and_before_the_cluster_is_healed() {
        for seed in 0..100 {
            let calendar = Calendar::with_rests(&mut Random::new(seed));
            assert!(
                calendar.rests.is_sorted_by(|a, b| a.at + a.length <= b.at),
                "{calendar:?}"
            );
            assert!(
                calendar
                    .rests
                    .iter()
                    .all(|rest| rest.at + rest.length <= calendar.healed()),
                "{calendar:?}"
            );
        }
    }
}
