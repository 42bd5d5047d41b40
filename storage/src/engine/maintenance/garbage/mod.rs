//! Garbage collection: segments that are mostly dead are emptied and removed.

pub(crate) mod collect;
pub(crate) mod collection;
pub(crate) mod inventory;
pub(crate) mod measure;
pub(crate) mod recount;
