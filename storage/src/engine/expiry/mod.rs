//! Expiry: finding expired values, replacing them by stubs, and giving their room back.
//!
//! The engine has no clock. Its owner says before which time values count as expired, and how often
//! the room is reclaimed.

pub(crate) mod expired;
pub(crate) mod reclaim;
pub(crate) mod search;
pub(crate) mod stub;
