//! `CompactionState`: what compactions need to know of earlier ones.

use std::collections::BTreeSet;

use crate::engine::maintenance::compaction::incremental::{Extent, IncrementalCompaction};
use crate::engine::maintenance::job::Job;
use crate::index::levels::MAX_LEVELS;
use crate::stopwatch::Stopwatch;
use crate::table::{PassedOver, TableId};

/// What compactions need to know of earlier ones.
#[derive(Default)]
pub(crate) struct CompactionState {
    /// The last step failed. Retries wait for flushes, which their errors would interrupt.
    pub(crate) has_failed: bool,
    /// The table that goes down in pieces, on a full disk.
    pub(crate) incremental: Option<IncrementalCompaction>,
    /// The smallest key of the table that each level has handed down last.
    pub(crate) handed_down: [Vec<u8>; MAX_LEVELS],
    /// Tables with damage that was reported. Compactions pass over it.
    pub(crate) damaged: BTreeSet<TableId>,
}

/// A compaction in progress.
pub(crate) struct Compaction {
    pub(crate) job: Job,
    pub(crate) inputs: Vec<TableId>,
    /// The inputs that the outputs replace.
    pub(crate) replaced: Vec<TableId>,
    /// The part of the keys that is merged, in an incremental compaction.
    pub(crate) piece: Option<Extent>,
    /// The level of the outputs.
    pub(crate) level: u8,
    /// What damaged blocks of the inputs may have held.
    pub(crate) lost: PassedOver,
    pub(crate) watch: Stopwatch,
}
