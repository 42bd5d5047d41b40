//! Resting: an idle engine gives back the disk space that its log does not need.

use crate::engine::Engine;
use crate::error::WriteError;
use crate::log::segment::SEGMENT_HEADER_LEN;
use crate::log::space::ALLOCATION_STEP;
use crate::sync::atomic::Ordering;

/// A log that wastes less than this is left alone.
const LEAST_WASTE: u64 = 2 << 20;
/// A log that wastes less than this fraction of the tables (1 / 64) is left alone, too, because
/// every flush is merged with them sooner or later.
const TABLES_PER_WASTE: u64 = 64;

impl Engine {
    /// Tells the engine that nothing was written for some seconds.
    ///
    /// If the log wastes much space, or keys were forgotten, the log continues in a new segment and
    /// the memtable is frozen. The old segments go with the flush that [`maintain`](Self::maintain)
    /// then does. Until something is written again, less space is kept ahead of the log, and less
    /// garbage and fewer superseded entries are tolerated.
    ///
    /// Returns `true` if there is maintenance to do now. Call this again afterwards. While a write
    /// is pending, the engine is not idle, and `false` does not mean that all space is free.
    ///
    /// # Errors
    /// As for [`write_pending`](Self::write_pending). After [`WriteError::DiskFull`] nothing has
    /// changed.
    pub fn rest(&self) -> Result<bool, WriteError> {
        self.rest_with(false)
    }

    /// Like [`rest`](Self::rest), while writes are likely to resume. Garbage keeps its budget,
    /// since collecting it now would copy records that are about to be overwritten.
    ///
    /// # Errors
    /// As for `rest`.
    pub fn pause(&self) -> Result<bool, WriteError> {
        self.rest_with(true)
    }

    fn rest_with(&self, is_pause: bool) -> Result<bool, WriteError> {
        let _maintenance = self.maintenance.lock().expect("maintenance does not panic");
        self.check_poison()?;
        let view = self.view();
        if let Some(newest) = view.frozen.first() {
            // A flush waits for the log, and only the writer thread can end that wait.
            return Ok(newest.moment.position <= self.durable_upto().0);
        }
        let was_busy = !self.log.is_idle();
        self.backlog.is_paused.store(is_pause, Ordering::Relaxed);
        self.log.rest();
        let ends_budget = self.log.is_idle() && !is_pause;
        let has_garbage = ends_budget && self.backlog.is_lazy.swap(false, Ordering::Relaxed)
            || was_busy && !self.emptied_segments().is_empty();
        (self.backlog.is_inventory_stale).fetch_or(has_garbage, Ordering::Relaxed);
        // Nothing should stay of forgotten keys, however little it is.
        let has_forgotten = self.backlog.has_forgotten.swap(false, Ordering::Relaxed);
        if self.leave_stage(if has_forgotten { 0 } else { self.least_waste() }) || has_garbage {
            return Ok(true);
        }
        let forgotten = self.backlog.forgotten.load(Ordering::Relaxed);
        if self.freed_by_flush() + self.wasted_by_spare() >= self.least_waste()
            || self.are_worth_dropping(forgotten, &view.levels)
            || self.rot.take_in_log()
        {
            return Ok(self.leave_segment()? && self.freeze_even_empty());
        }
        self.release_space()?;
        let is_due = self.is_compaction_due(&self.view());
        self.backlog.is_due.store(is_due, Ordering::Relaxed);
        if !is_due {
            let flushed = self.counters.flushed_bytes.load(Ordering::Relaxed);
            self.backlog
                .flushed_when_tidy
                .store(flushed, Ordering::Relaxed);
        }
        Ok(is_due)
    }

    /// Fewer bytes than these are not worth a flush.
    pub(crate) fn least_waste(&self) -> u64 {
        let most = (self.options.memtable_bytes / 2).max(LEAST_WASTE);
        let limit = (self.view().levels.total_bytes() / TABLES_PER_WASTE).clamp(LEAST_WASTE, most);
        limit.min(self.options.segment_bytes / 2)
    }

    /// Bytes of the log that a flush would free, and of expired values that compactions can free
    /// then.
    pub(crate) fn freed_by_flush(&self) -> u64 {
        let (end, next) = (self.log.end().0, self.log.next());
        let manifest = self.lock_manifest();
        let uncovered = manifest.segments.iter().filter(|(_, listing)| {
            // An opening that finds damage does not record where the last segment ends. No flush
            // covers that segment before the next write.
            let is_active = listing.base + listing.capacity >= next;
            !listing.is_before(manifest.position) && (is_active || listing.is_before(end))
        });
        let dead = uncovered
            .filter_map(|(id, _)| self.segments.get(*id))
            .map(|segment| {
                let frames = segment.written().saturating_sub(SEGMENT_HEADER_LEN as u64);
                frames.saturating_sub(segment.live())
            });
        dead.sum::<u64>() + self.backlog.expired_inline.load(Ordering::Relaxed)
    }

    /// The space of a spare segment that is not needed when idle.
    fn wasted_by_spare(&self) -> u64 {
        if self.log.has_spare() {
            self.log
                .space()
                .bytes
                .saturating_sub(self.options.idle_space())
        } else {
            0
        }
    }

    /// Ends the active segment and continues the log in the next one. Returns `false` if something
    /// is pending.
    pub(crate) fn leave_segment(&self) -> Result<bool, WriteError> {
        let writer = &mut *self.lock_writer();
        if !self.log.has_spare() {
            self.add_spare(writer).map_err(|error| match error {
                WriteError::DiskFull => WriteError::DiskFull,
                error => self.poisoned_with(error),
            })?;
        }
        let Some(next) = self.log.leave_segment() else {
            return Ok(false);
        };
        self.finish_segment(writer)
            .map_err(|error| self.poisoned_with(error))?;
        (writer.current, writer.end, writer.zeroed) = (next, SEGMENT_HEADER_LEN as u64, 0);
        let mut manifest = self.lock_manifest();
        let mut changed = manifest.clone();
        writer.note(&mut changed);
        self.replace_manifest(&mut manifest, changed)?;
        writer
            .cut_left()
            .map_err(|error| self.poisoned_with(error))?;
        Ok(true)
    }

    /// Releases the space ahead of the log that is not needed when idle.
    fn release_space(&self) -> Result<(), WriteError> {
        let mut writer = self.lock_writer();
        let space = self.options.idle_space();
        if self.is_disk_full() {
            self.allocate_space(&mut writer)
                .map_err(|error| self.poisoned_with(error))?;
        } else if !writer.reserve.is_lent {
            self.keep_reserve(&mut writer.reserve)
                .map_err(|error| self.poisoned_with(error))?;
        }
        // A file must not become shorter than the manifest says it is.
        let least = self
            .lock_manifest()
            .segments
            .get(&writer.current.id)
            .map_or(u64::MAX, |listing| listing.least_len);
        if self.log.space().bytes < space + ALLOCATION_STEP || self.log.has_spare() {
            return Ok(());
        }
        let segment = writer.current.clone();
        let Some(reserved) = self.log.shrink(segment.id, space, least) else {
            return Ok(());
        };
        let cut = segment
            .file
            .truncate(reserved)
            .map_err(WriteError::io(segment.id.file_name()));
        writer.zeroed = writer.zeroed.min(reserved);
        cut.map_err(|error| self.poisoned_with(error))
    }
}
