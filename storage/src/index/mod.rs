//! The index: what each key's register holds, and where its records lie.
//!
//! New entries are in the memtable, older ones in frozen memtables and tables, which together are a
//! view. Digests of all partitions are kept beside the memtable. This folder never appends to the
//! log and never decides when something is flushed or merged.

pub(crate) mod digest;
pub(crate) mod digest_file;
pub(crate) mod digests;
pub(crate) mod entry_cache;
pub(crate) mod first_keys;
pub(crate) mod frozen;
pub(crate) mod gaps;
pub(crate) mod indexed;
pub(crate) mod levels;
pub(crate) mod memtable;
pub(crate) mod merging;
pub(crate) mod name_pages;
pub(crate) mod names;
pub(crate) mod pin;
pub(crate) mod recent;
pub(crate) mod shard;
pub(crate) mod view;
