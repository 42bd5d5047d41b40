//! What a proposer is given: its settings, and the clocks at each call.

use std::time::Duration;

use dunlin_protocol::{HybridClock, Millis, Now, Times};

/// The time of a call, and the clock for stamps and ballots. All proposers of a node use the same
/// clock.
#[derive(Debug)]
pub struct Context<'a> {
    /// The time of the call.
    pub now: Now,
    /// Stamps and ballots come from this clock. It runs ahead with every stamp that is received.
    pub clock: &'a mut HybridClock,
}

/// The settings of a proposer. They should be the same on all nodes, but nothing breaks if they are
/// not.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Config {
    /// Minimum number of operations that a record remembers, if there were so many. 0 counts as 1.
    /// It remembers more after rounds with many operations.
    pub lineage: usize,
    /// Maximum number of operations that one round decides. 0 counts as 1.
    pub batch: usize,
    /// How long the proposer itself remembers operations that the record has forgotten.
    pub memory: Duration,
    /// Operations that can no longer be in flight by these times leave the lineage.
    pub times: Times,
    /// How long a round waits for a quorum before the proposer tries again with a higher ballot.
    /// It waits at least three [round trips](crate::Proposer::set_round_trips).
    pub round_timeout: Duration,
    /// Maximum size of the values that all replicas send with their promises. A larger one comes
    /// from the nearest replica, or is read when it is needed.
    pub inline_value_bytes: u32,
    /// Number of compare-and-sets that must win against rivals, one soon after the other, before
    /// the contenders take turns.
    pub turns_after: u8,
}

impl Config {
    /// Returns the time beyond which an id comes from a wrong clock, and no attempt with it can be
    /// admitted before its client gives up.
    pub(crate) fn horizon(&self, now: Millis) -> Millis {
        now + self.times.op_lifetime + 2 * self.times.max_clock_skew
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            lineage: 64,
            batch: 256,
            memory: Duration::from_secs(10),
            times: Times::default(),
            round_timeout: Duration::from_millis(300),
            inline_value_bytes: 4096,
            turns_after: 3,
        }
    }
}
