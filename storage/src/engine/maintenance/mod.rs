//! Maintenance: flushes, compactions, garbage collection, discarded data, snapshots and scrubbing.
//!
//! Each call does one bounded step. Maintenance never appends to the log: it writes tables and cold
//! segments, and then lists them in the manifest.

pub(crate) mod backlog;
pub(crate) mod clean_up;
pub(crate) mod compaction;
pub(crate) mod discard;
pub(crate) mod flush;
pub(crate) mod garbage;
pub(crate) mod job;
pub(crate) mod maintain;
pub(crate) mod naming;
pub(crate) mod scrub;
pub(crate) mod scrub_place;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod verify;
