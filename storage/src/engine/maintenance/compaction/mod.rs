//! Compaction: tables of one level are merged into the next.

pub(crate) mod compact;
pub(crate) mod compactions;
pub(crate) mod descent;
pub(crate) mod measure;
