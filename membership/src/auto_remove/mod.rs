//! The rules for removing a dead member without an operator (docs/protocol.md 2.4).
//!
//! Each member keeps a [`Countdown`] for the only [`candidate`], and plans its removal as a
//! [`Forecast`]. [`judge`] combines the reports of all survivors. Each step may name an
//! [`Obstacle`]. The removal itself is an ordinary leave, so no quorum depends on these rules.

mod countdown;
mod forecast;
mod obstacle;
#[cfg(test)]
mod tests;
mod verdict;

pub use self::countdown::Countdown;
pub use self::forecast::{Forecast, Transfer};
pub use self::obstacle::Obstacle;
pub use self::verdict::{candidate, judge};
