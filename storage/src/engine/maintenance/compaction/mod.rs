//! Compaction: tables of one level are merged into the next.

pub(crate) mod compact;
pub(crate) mod delegate;
pub(crate) mod handoff;
pub(crate) mod incremental;
pub(crate) mod measure;
pub(crate) mod state;
