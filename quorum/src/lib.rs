//! The plain path of docs/protocol.md: last-writer-wins writes (1.4), reads at any level (1.6 and
//! 2.2), and scans.
//!
//! Each operation is a state machine of its own: a [`Write`], a [`Read`] or a [`Scan`]. Its driver
//! hands it answers and the time, and carries out the [`Effect`]s that it asks for. If only a
//! proposer can decide the operation, the machine ends with `GoSerial`, and the driver continues
//! with a proposer. A [`PartitionCopy`] brings a partition to a new replica, and a [`Gathering`]
//! sorts or counts the keys of many partitions.
//!
//! The machines do no I/O and own no clock. They know nothing of nodes, epochs and connections: a
//! replica is a number, its place in the partition's preference list.
//!
//! The design follows Dynamo (SOSP 2007) and ABD registers with write-back.

mod candidates;
mod copy;
mod effect;
mod gathering;
mod latency;
mod read;
mod repair;
mod scan;
mod settled;
mod tally;
mod target;
mod write;

pub use copy::{BlocksOutcome, CopyEffect, CopyState, PAGES_IN_DIGEST, PartitionCopy};
pub use effect::Effect;
pub use gathering::{GatherEffect, GatherEnding, Gathering, Goal, PartitionGroup};
pub use latency::Latency;
pub use read::{Read, ReadEffect, ReadEnding};
pub use scan::{Listing, PageRequest, Scan, ScanEffect, ScanEnding, ScanItem, ScanPlan};
pub use tally::{KeyTally, Verdict};
pub use target::{Scope, Target};
pub use write::{Write, WriteEffect, WriteEnding};
