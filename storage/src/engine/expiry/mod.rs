//! Expiry: finding expired values and old tombstones, storing stubs, and reclaiming space.
//!
//! The engine has no clock. Its owner says before which time values count as expired, and how often
//! the space is reclaimed.

pub(crate) mod aged;
pub(crate) mod expired;
pub(crate) mod reclaim;
pub(crate) mod search;
pub(crate) mod stub;
