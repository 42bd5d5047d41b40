//! Reads: single keys, scans, changes, digests, and pinned moments.
//!
//! Reads change nothing but caches and counters. Damage that they meet is noted, and maintenance
//! marks it durably.

pub(crate) mod changes;
pub(crate) mod digest;
pub(crate) mod find;
pub(crate) mod found;
pub(crate) mod get;
pub(crate) mod leaves;
pub(crate) mod listed;
pub(crate) mod load;
pub(crate) mod named;
pub(crate) mod occupancy;
pub(crate) mod peek;
pub(crate) mod pin;
pub(crate) mod pinned;
pub(crate) mod range;
pub(crate) mod scan;
pub(crate) mod sorted;
pub(crate) mod unsettled;
pub(crate) mod visited;
