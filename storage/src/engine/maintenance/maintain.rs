//! Maintenance's step: choosing the most urgent piece of work, and doing it.

use dunlin_protocol::Millis;
#[cfg(doc)]
use dunlin_protocol::register::Register;

use crate::engine::Engine;
use crate::engine::maintenance::state::Maintenance;
use crate::error::WriteError;
use crate::sync::atomic::Ordering;

impl Engine {
    /// Maintenance's step: does the most urgent piece of work, of about `slice_bytes` bytes.
    ///
    /// Returns whether there is more to do now. The owner calls it again while there is, at a rate
    /// that leaves the disk to reads and writes, and whenever [`wants_upkeep`](Self::wants_upkeep)
    /// says so.
    ///
    /// # Errors
    /// The data are whole after any error. Unless the engine is poisoned now, the step may be tried
    /// again. [`WriteError::DiskFull`] means that there is no space for new tables.
    pub fn maintain(&self, slice_bytes: u64) -> Result<bool, WriteError> {
        let maintenance = &mut *self.maintenance.lock().expect("maintenance does not panic");
        self.check_poison()?;
        let is_naming = self.names_step(slice_bytes);
        let flushes = self.counters.flushes.load(Ordering::Relaxed);
        let step = self.maintenance_step(maintenance, slice_bytes);
        self.pace.set_merged(self.handoff.merged_bytes());
        // Removed files that nobody holds any more are deleted now. That is slow, so it yields to
        // flushes and finished merges, except in the step that ends a flush.
        let may_yield = step.is_ok()
            && self.counters.flushes.load(Ordering::Relaxed) == flushes
            && self.may_defer_deletions();
        let is_needed =
            || maintenance.flush.is_some() || self.is_flush_due() || self.handoff.has_ended();
        let removed = self
            .open_files
            .remove_gone(|| may_yield && is_needed())
            .map_err(|(file, source)| WriteError::Io { file, source });
        let more = match step.and_then(|more| removed.map(|()| more)) {
            Err(WriteError::DiskFull) if self.lend_reserve()? => {
                // A flush comes first, and what was merged so far takes space.
                let files = self.handoff.take().map(|it| it.compaction.job.files());
                self.remove_tables(&files.unwrap_or_default());
                Ok(true)
            }
            Ok(true) if self.is_at_work(maintenance) => Ok(true),
            done => {
                self.end_lending()?;
                done
            }
        };
        self.wake_compaction();
        more.map(|more| more || is_naming || self.handoff.is_begun() && !self.wants_compaction())
    }

    /// Lets new tables forget promises from before this time, where a register no longer needs them
    /// ([`Register::decide_purge`]). So a key that was once compared-and-set takes less space when
    /// idle. Cheap.
    pub fn forget_promises_before(&self, time: Millis) {
        let before = &self.backlog.promises_before;
        before.store(time.0, Ordering::Relaxed);
    }

    /// Whether [`maintain`](Self::maintain) has something to do. Cheap.
    pub fn wants_upkeep(&self) -> bool {
        let is_due = self.backlog.is_due.load(Ordering::Relaxed) || self.handoff.is_begun();
        self.is_flush_due()
            || self.backlog.has_frozen.load(Ordering::Relaxed)
            || is_due && !self.wants_compaction()
            || self.backlog.is_inventory_stale.load(Ordering::Relaxed)
            || self.backlog.is_reclaim_due.load(Ordering::Relaxed)
            || self.backpressure.has_too_much_garbage()
            || self.suspicion.is_unmarked()
            || self.names.is_due.load(Ordering::Relaxed)
    }

    fn is_at_work(&self, maintenance: &Maintenance) -> bool {
        maintenance.flush.is_some()
            || self.handoff.is_begun()
            || maintenance.collection.is_at_work()
            || !self.view().frozen.is_empty()
    }

    fn maintenance_step(
        &self,
        maintenance: &mut Maintenance,
        slice_bytes: u64,
    ) -> Result<bool, WriteError> {
        self.mark_noted()?;
        if self.rot.take_news() {
            maintenance.collection.reconsider();
        }
        if self
            .backlog
            .is_inventory_stale
            .swap(false, Ordering::Relaxed)
        {
            maintenance.collection.inventory.forget();
        }
        if self.is_log_in_the_way() && self.view().frozen.is_empty() {
            match self.leave_segment() {
                Ok(false) => {}
                Ok(true) => drop(self.freeze_even_empty()),
                // A flush frees earlier segments all the same.
                Err(WriteError::DiskFull) if !self.has_reserve() => {}
                Err(error) => return Err(error),
            }
        }
        self.reclaim_step(&mut maintenance.collection)?;
        // On a full disk, collected segments are removed before more is copied: the flush that
        // removes them needs the same space.
        let may_flush = self.is_disk_full() && !self.is_at_work(maintenance);
        if may_flush && !self.emptied_segments().is_empty() {
            self.freeze_even_empty();
        }
        if let Some(more) = self.flush_step(maintenance, slice_bytes)? {
            if self.compacts_during_flush() && !maintenance.compactions.has_failed {
                self.compaction_step(&mut maintenance.compactions, slice_bytes)?;
            }
            return Ok(more);
        }
        let has_compacted = self.compaction_step(&mut maintenance.compactions, slice_bytes)?;
        if !has_compacted && self.discard_step(maintenance)? {
            return Ok(true);
        }
        if !has_compacted && self.recount_step(&mut maintenance.recounts, slice_bytes)? {
            maintenance.collection.inventory.forget();
            return Ok(true);
        }
        let collection = &mut maintenance.collection;
        self.take_inventory(collection, !has_compacted);
        let has_turn = !has_compacted || collection.inventory.is_behind;
        if has_turn
            && !collection.inventory.is_tidy
            && self.collect_step(collection, slice_bytes)?
        {
            return Ok(true);
        }
        if has_compacted || collection.inventory.is_tidy {
            return Ok(has_compacted && !self.wants_compaction());
        }
        // The next flush removes segments without live data. It may have to come early, even if
        // the memtable is empty: staged records that nobody used become garbage without a change
        // of any key.
        let flushes =
            self.view().frozen.is_empty() && self.is_flush_worth_it() && self.freeze_even_empty();
        collection.inventory.is_tidy = !flushes;
        Ok(flushes)
    }

    /// Whether the memtable is full, or the log that a recovery would have to replay is too long.
    pub(super) fn is_flush_due(&self) -> bool {
        self.memtable.bytes() >= self.options.memtable_bytes
            || self.uncovered_log() >= self.options.log_limit()
            || self.is_log_in_the_way()
    }

    /// Bytes of the log that no table covers.
    fn uncovered_log(&self) -> u64 {
        self.log.end().0.saturating_sub(self.backlog.covered())
    }

    /// Whether the disk is full and the log needs a flush to free its old segments. The flush has
    /// to come before the log's reserve is used up.
    fn is_log_in_the_way(&self) -> bool {
        self.is_disk_full() && self.uncovered_log() >= self.options.disk_reserve_bytes / 2
    }
}
