//! The log: segment files, the frames in them, and the end of the log in memory.
//!
//! A segment is both the write-ahead log and the place where large values stay. This folder knows
//! how a change is encoded and where it lies. It never reads the index, and no lock in it is held
//! across I/O.

pub(crate) mod backpressure;
pub(crate) mod buffer;
pub(crate) mod dead;
pub(crate) mod frame;
pub(crate) mod listing;
pub(crate) mod run;
pub(crate) mod segment;
pub(crate) mod segments;
pub(crate) mod space;
pub(crate) mod stall;
pub(crate) mod synced;
pub(crate) mod tail;
