//! The storage engine of one node.
//!
//! The engine keeps the register of every key. Changes are appended to a log, which is both the
//! write-ahead log and the place of large values (Bitcask, Sheehy and Smith 2010; WiscKey, Lu et
//! al. 2016). Writes share syncs (group commit, DeWitt et al. 1984). An index, a small LSM tree
//! (O'Neil et al. 1996), says what each key holds and where. Small records are part of the index.
//!
//! Start with [`Engine`]. It knows no cluster: the rule by which a key changes is a closure over
//! the key's [`Register`](dunlin_protocol::register::Register), and what an update returns is a
//! position in the log. It starts no thread: its owner calls [`Engine::write_pending`] from a
//! writer thread and [`Engine::maintain`] (flush, compaction, collection) from another one, or both
//! as events of a simulation. All file access goes through a [`Disk`]: a [`FileDisk`], or a
//! [`MemoryDisk`] with crashes and faults.
//!
//! A data directory has the files `MANIFEST` and `RESERVE`, and the folders `segments` and
//! `tables`. Its owner may keep small files beside them, with [`store_blob`].
//!
//! The engine deliberately does not
//!
//! - decide anything about stamps or ballots,
//! - read a clock, except for statistics,
//! - retry a failed write or sync of the log or the manifest: it is poisoned then, and recovers
//!   only by being opened again,
//! - drop tombstones, promises or anything else, unless the caller says so.
//!
//! The modules of this crate are floors, and imports only point down: from `engine` to `check`,
//! `recovery`, `manifest`, `index`, `table`, `log` and `disk`, in this order. The other files
//! beside the folders define what all floors use.

mod check;
mod checksum;
mod discards;
mod disk;
mod engine;
mod entry;
mod error;
mod findings;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod histogram;
mod index;
mod key;
mod log;
mod manifest;
mod options;
mod place;
mod recovery;
mod stats;
mod stopwatch;
mod suspects;
mod sync;
mod table;
mod zeros;

pub use check::verifier::{Verification, VerifyProgress, verify, verify_with_progress};
pub use disk::blob::{load_blob, store_blob};
pub use disk::{Disk, DiskFile, FileDisk, MemoryDisk, Wait, read_past_damage, write_all};
pub use engine::Engine;
pub use engine::expiry::aged::Aged;
pub use engine::expiry::expired::{Expired, ExpiryGroup};
pub use engine::maintenance::scrub_place::{ScrubPlace, Scrubbed};
pub use engine::read::found::Found;
pub use engine::read::listed::Listed;
pub use engine::read::named::NamedRange;
pub use engine::read::occupancy::Occupancy;
pub use engine::read::pinned::Pinned;
pub use engine::read::range::ScanRange;
pub use engine::read::sorted::SortedRange;
pub use engine::read::visited::Visited;
pub use engine::write::prepared::{Exemption, Prepared};
pub use engine::write::staged::Staged;
pub use entry::{Entry, Stored, Updated};
pub use error::{
    Affected, Damage, DamageKind, FileError, OpenError, PinError, ReadError, WriteError,
    is_disk_full,
};
pub use histogram::Histogram;
pub use index::digest::{Digest, Leaf, PartitionDigest};
pub use key::KeyRef;
pub use log::frame::MAX_VALUE_LEN;
pub use options::{Options, Sync};
pub use place::{Place, Position, SegmentId};
pub use recovery::files::{empty_folder, engine_files};
pub use recovery::report::Recovery;
pub use stats::Stats;
pub use suspects::Suspects;
