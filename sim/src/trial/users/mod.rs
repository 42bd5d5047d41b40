//! The clients of a run. Each kind notes what it was told in the journal.

#[cfg(feature = "backups")]
pub(super) mod backups;
mod batch;
pub(super) mod call;
mod deletion;
mod history;
pub(super) mod inserts;
pub(super) mod locks;
mod records;
#[cfg(feature = "redis")]
pub(super) mod redis;
mod remote_locks;
mod resends;
#[cfg(feature = "s3")]
pub(super) mod s3;
mod scan;
mod tap;
pub(super) mod tenant;
pub(super) mod transactions;
pub(super) mod user;
pub(super) mod watcher;
pub(super) mod workload;
