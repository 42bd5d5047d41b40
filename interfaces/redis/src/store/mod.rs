//! Applies commands to the cluster.
//!
//! A [`Wave`] holds the commands of a connection that may run at once, grouped by key. Reads and
//! overwrites use the client's batches. Some single commands are operations of the cluster
//! (`direct.rs`). All other writes go through the compare-and-set loop in `updates.rs`.
//! Requests on several keys use `atomic.rs`, or else `split.rs`.

mod atomic;
mod dependency;
mod direct;
mod scan;
mod snapshot;
mod split;
mod step;
mod target;
mod transaction;
mod updates;
mod wave;

pub(crate) use scan::Cursors;
pub(crate) use snapshot::{Revision, Snapshot};
pub(crate) use step::Step;
pub(crate) use target::Target;
pub(crate) use transaction::{Transaction, Watched};
pub(crate) use updates::Updates;
pub(crate) use wave::Wave;
