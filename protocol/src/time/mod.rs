//! Times and stamps, and the clock that generates stamps.
//!
//! Nothing here reads a clock of the machine: the time is always an argument.

mod clock;
mod idempotency_key;
mod stamp;

use std::fmt;
use std::ops::Add;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::clock::{ClockSkew, DrawError, HybridClock, RESERVE_STEP};
pub use self::idempotency_key::{ParseKeyError, parse_idempotency_key};
pub use self::stamp::{Ballot, OpId, ParseStampError, Stamp};

/// A time of a node's monotonic clock, in nanoseconds from an arbitrary start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Tick(pub u64);

impl Tick {
    /// A time that never comes.
    pub const NEVER: Self = Self(u64::MAX);

    /// The time since `earlier`, or zero if `earlier` is later.
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Tick {
    type Output = Self;
    #[inline]
    fn add(self, by: Duration) -> Self {
        let nanos = by.as_secs().saturating_mul(1_000_000_000);
        Self(
            self.0
                .saturating_add(nanos)
                .saturating_add(by.subsec_nanos().into()),
        )
    }
}

/// Milliseconds since the Unix epoch, by a physical or a hybrid clock. 0 means "none" where a time
/// is optional.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Millis(pub u64);

impl Millis {
    /// No time.
    pub const NONE: Self = Self(0);
    /// The latest time that fits into a stamp, with 48 bits.
    pub const MAX: Self = Self((1 << 48) - 1);

    /// Whether a time is set.
    pub fn is_some(self) -> bool {
        self.0 > 0
    }

    /// The time that is earlier by this much, or 0.
    #[inline]
    pub fn minus(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(millis(by)))
    }

    /// The time since `earlier`, or zero if `earlier` is later.
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Millis {
    type Output = Self;
    #[inline]
    fn add(self, by: Duration) -> Self {
        Self(self.0.saturating_add(millis(by)))
    }
}

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[inline]
fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}

/// Both clocks of a node at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// The monotonic clock, for timeouts.
    pub tick: Tick,
    /// The physical clock, for stamps. It may be wrong, and it may jump.
    pub wall: Millis,
}

/// The durations of the protocol (docs/protocol.md 1.2, 2.1 and 2.7). All nodes of a cluster use
/// the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Times {
    /// How long after its id an operation may take effect.
    pub op_lifetime: Duration,
    /// Has no effect (docs/decisions/no-hints.md).
    #[deprecated(note = "nodes keep no hints, and nothing reads this")]
    pub hint_window: Duration,
    /// The age beyond which nothing can still act on a replica. Only then may a tombstone or a
    /// promise be dropped.
    pub grace: Duration,
    /// How far a stamp may be ahead of the physical clock. Higher ones are refused.
    pub max_clock_skew: Duration,
    /// How far an operation id may be from the node's time when its first attempt arrives.
    pub redraw_window: Duration,
}

impl Times {
    /// The age from which no request that began at a time is still accepted, by any clock.
    #[doc(hidden)]
    pub fn expired_everywhere(&self) -> Duration {
        self.op_lifetime + 2 * self.max_clock_skew
    }
}

impl Default for Times {
    #[allow(deprecated)]
    fn default() -> Self {
        Self {
            op_lifetime: Duration::from_secs(120),
            hint_window: Duration::from_secs(3600),
            grace: Duration::from_secs(3 * 3600),
            max_clock_skew: Duration::from_secs(10),
            redraw_window: Duration::from_millis(500),
        }
    }
}
