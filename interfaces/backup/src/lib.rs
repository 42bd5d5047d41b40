//! Backups of a Dunlin cluster, and restores from them. docs/backup.md is the guide.
//!
//! A [`Backup`] makes **runs**. Each run reads what has changed through a client, adds it as a
//! **layer** to each keyspace, and ends with a **manifest** that names all layers. A [`Restore`]
//! merges the layers of a run, and writes the result through a client. [`list`], [`verify`] and
//! [`prune`] need only the [`Store`].
//!
//! A run that cannot read a keyspace skips it, and is stored as a **partial run** of the others.
//!
//! A [`Scheduler`] makes and prunes runs on the nodes themselves.
//!
//! [`encrypt`] and [`unlock`] return a store with which all of these work on an encrypted target.
//!
//! The crate prints nothing, and starts no thread. It takes its times from tokio and from the
//! cluster, so it runs in the simulator.

mod catalog;
mod create;
mod error;
mod folder;
mod format;
#[doc(hidden)]
pub mod fuzzing;
mod keys;
mod layer;
mod lease;
mod moment;
mod pace;
mod progress;
mod prune;
mod restore;
mod run;
mod schedule;
mod store;
#[cfg(feature = "targets")]
mod target;
mod verify;

pub use catalog::{Listing, list};
pub use create::{Backup, BackupOptions};
pub use error::{Damage, Error};
pub use keys::{
    Identity, Recipient, Recipients, add_recipient, encrypt, recipients, remove_recipients, unlock,
};
pub use moment::{Moment, ParseMomentError, utc};
pub use progress::{Counts, Progress};
pub use prune::{Pruned, Retention, prune};
pub use restore::{Planned, Restore, RestoreOptions, Start};
pub use run::{Run, Skipped};
pub use schedule::{Scheduler, edit_schedules, is_target_of, mark_target, schedules};
pub use store::Store;
#[cfg(feature = "targets")]
pub use target::Target;
pub use verify::{Verified, verify};
