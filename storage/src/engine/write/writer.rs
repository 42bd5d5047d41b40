//! `Writer`: what only the writer thread's steps use.

use std::sync::Arc;

use crate::disk::reserve::Reserve;
use crate::error::WriteError;
use crate::log::run::Run;
use crate::log::segment::Segment;
use crate::log::synced::SyncedMark;
use crate::log::tail::SegmentTail;
use crate::manifest::Manifest;

/// The state of the writer thread between two steps.
pub(crate) struct Writer {
    /// The segment that is written to.
    pub(crate) current: Arc<Segment>,
    /// The offset after the last item that was written to it.
    pub(crate) end: u64,
    /// Whether the current segment was written to since it was last synced.
    pub(crate) is_dirty: bool,
    /// The log is synced up to this position.
    pub(crate) synced: u64,
    /// The file that says so.
    pub(crate) mark: SyncedMark,
    /// The current segment was filled with zeros up to this offset.
    pub(crate) zeroed: u64,
    /// The moving average of the batches' lengths.
    pub(crate) mean_batch: u64,
    /// Bytes that memtables took after the last step.
    pub(crate) unflushed: u64,
    /// The position at which the next segment of the log begins.
    pub(crate) next_base: u64,
    pub(crate) reserve: Reserve,
    /// A batch that the disk had no space for, and the number of its first run that is not in its
    /// file.
    pub(crate) deferred: Option<(Arc<Vec<Run>>, usize)>,
    /// Segments that the log has left, and where they end. They are cut there once the manifest
    /// says where they end, so that a file that is too short is known to be damaged.
    pub(crate) left: Vec<(Arc<Segment>, u64)>,
}

impl Writer {
    pub(crate) fn new(tail: &SegmentTail, synced: u64, next_base: u64) -> Self {
        Self {
            current: tail.segment.clone(),
            end: tail.offset,
            is_dirty: false,
            synced,
            mark: SyncedMark::default(),
            zeroed: 0,
            mean_batch: 0,
            unflushed: 0,
            next_base,
            reserve: Reserve::default(),
            deferred: None,
            left: Vec::new(),
        }
    }

    /// Brings a manifest up to date: where the segments end that the log has left, how far the
    /// current one is synced, and how long its file is at least.
    pub(crate) fn note(&self, manifest: &mut Manifest) {
        for (left, end) in &self.left {
            if let Some(listing) = manifest.segments.get_mut(&left.id) {
                listing.end = *end;
            }
        }
        if let Some(listing) = manifest.segments.get_mut(&self.current.id) {
            listing.synced_upto = listing.synced_upto.max(self.synced);
            if !self.is_dirty {
                listing.least_len = listing.least_len.max(self.end);
            }
        }
    }

    /// Releases the unused space of the segments that the log has left. The manifest must say by
    /// now what [`note`](Self::note) adds.
    pub(crate) fn cut_left(&mut self) -> Result<(), WriteError> {
        for (left, end) in self.left.drain(..) {
            left.file
                .truncate(end)
                .map_err(WriteError::io(left.id.file_name()))?;
        }
        Ok(())
    }
}
