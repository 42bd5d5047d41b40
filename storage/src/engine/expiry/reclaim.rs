//! Reclaiming: freeing the space of expired values while writes continue.
//!
//! Maintenance alone frees a segment only after the log has left it and a flush has covered it.
//! With few writes that can take hours, and the engine is never at [rest](Engine::rest).

use crate::engine::Engine;
use crate::engine::maintenance::garbage::collection::GarbageCollection;
use crate::engine::write::staged::Stage;
use crate::error::WriteError;
use crate::log::segment::Segment;
use crate::sync::atomic::Ordering;

/// A segment is not collected before this many calls of [`Engine::reclaim`] after its first value
/// has expired.
const SPARED_ROUNDS: u64 = 2;
/// The disk is short if it has less free space than this fraction (1 / 4) of the engine's files, or
/// than this many segments.
const SHORT_PART: u64 = 4;
const SHORT_SEGMENTS: u64 = 4;

impl Engine {
    /// Has maintenance reclaim the space of what has expired or was forgotten, if that is worth a
    /// flush. Cheap.
    ///
    /// Call it every few seconds while [stubs](Self::store_stub) are stored, and twice more after
    /// the last one. Values that were written together mostly expire together, so the rest of a
    /// segment is not copied before the second call after its first value has expired.
    pub fn reclaim(&self) {
        self.backlog.reclaims.fetch_add(1, Ordering::Relaxed);
        self.backlog.is_reclaim_due.store(true, Ordering::Relaxed);
    }

    /// Whether the disk is full or soon may be. It asks the file system, which may wait.
    pub fn is_disk_short(&self) -> bool {
        let segments = self.segments.all();
        let used = segments
            .iter()
            .map(|segment| segment.written())
            .sum::<u64>()
            + self.view().levels.total_bytes();
        let least = (used / SHORT_PART).max(SHORT_SEGMENTS * self.options.segment_bytes);
        self.is_disk_full() || self.disk.free_bytes().is_some_and(|free| free < least)
    }

    /// Whether the rest of a segment may soon expire, too.
    pub(crate) fn is_spared(&self, segment: &Segment) -> bool {
        let round = self.backlog.reclaims.load(Ordering::Relaxed);
        let since = segment.expiring_since();
        since.is_some_and(|since| round < since + SPARED_ROUNDS)
    }

    /// Does what [`reclaim`](Self::reclaim) has asked for, once nothing waits to be flushed.
    pub(crate) fn reclaim_step(
        &self,
        collection: &mut GarbageCollection,
    ) -> Result<(), WriteError> {
        let is_due = &self.backlog.is_reclaim_due;
        if !is_due.load(Ordering::Relaxed) || !self.view().frozen.is_empty() {
            return Ok(());
        }
        is_due.store(false, Ordering::Relaxed);
        collection.inventory.forget();
        self.leave_stage(self.least_waste());
        if self.freed_by_flush() < self.least_waste() {
            return Ok(());
        }
        // If the log stays where it is, the flush still frees the segments before.
        match self.prepare_spare().and_then(|()| self.leave_segment()) {
            Ok(_) | Err(WriteError::DiskFull) => {}
            Err(error) => return Err(error),
        }
        self.freeze_even_empty();
        let made = self.allocate_space(&mut self.lock_writer());
        made.map_err(|error| self.poisoned_with(error))
    }

    /// Ends the segment for large records if much of it is dead, and at `least` so many bytes, so
    /// that it can be collected. Returns whether it did.
    pub(crate) fn leave_stage(&self, least: u64) -> bool {
        let is_wasteful = |stage: &mut Stage| {
            let segment = stage.segment();
            let (dead, percent) = (segment.dead(), u64::from(self.options.garbage_percent));
            dead >= least && dead * 100 > segment.written() * percent
                || segment.is_rotten.load(Ordering::Relaxed)
        };
        // A segment that is being written to fills up soon.
        let stage = self.stage.try_lock();
        stage.is_ok_and(|mut stage| stage.take_if(is_wasteful).is_some())
    }
}
