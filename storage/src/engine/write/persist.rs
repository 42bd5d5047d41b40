//! The writer thread's steps: writing batches of the log, and syncing them.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::write::writer::Writer;
use crate::error::{WriteError, is_disk_full};
use crate::log::run::Run;
use crate::log::synced::SYNCED;
use crate::options::Sync as SyncOption;
use crate::stopwatch::Stopwatch;
use crate::sync::MutexGuard;

impl Engine {
    /// The writer thread's step. It writes everything that was appended in one go, syncs once, and
    /// raises [`durable_upto`](Self::durable_upto). Frames that are appended meanwhile wait for the
    /// next step. It also allocates space ahead of the log.
    ///
    /// Returns `true` if it wrote a batch. Call it again then, after
    /// [`write_pause`](Self::write_pause), because the waker stays silent until it returns `false`.
    ///
    /// # Errors
    /// The engine is poisoned now. `durable_upto` may have risen before that, and holds.
    pub fn write_pending(&self) -> Result<bool, WriteError> {
        let mut writer = self.lock_writer();
        self.check_poison()?;
        let mut step = || {
            let batch = writer.deferred.take().or_else(|| {
                let batch = self.log.take_batch(writer.synced)?;
                Some((batch, 0))
            });
            let is_pending = batch.is_some();
            if let Some((batch, first)) = batch {
                if self.backpressure.has_rested_limit() {
                    // After an idle period there is little space, and other threads append while
                    // this batch is written.
                    self.allocate_space(&mut writer)?;
                }
                if !self.write_batch(&mut writer, batch, first)? {
                    return Ok(false);
                }
            }
            self.allocate_space(&mut writer)?;
            self.add_pause(&mut writer);
            Ok(is_pending)
        };
        step().map_err(|error| self.poisoned_with(error))
    }

    /// How long the writer thread has to sleep before it calls
    /// [`write_pending`](Self::write_pending) again, so that compactions keep up with writes. Zero
    /// while they do. Call it once after each step.
    pub fn write_pause(&self) -> Duration {
        self.pace.take_pause()
    }

    /// With [`Sync::Interval`](crate::Sync::Interval), returns the interval if something was
    /// written and not synced yet. [`sync_written`](Self::sync_written) has to be called within
    /// that time. Cheap.
    pub fn sync_within(&self) -> Option<Duration> {
        match self.options.sync {
            SyncOption::Interval(interval) => self.durability.is_unsynced().then_some(interval),
            SyncOption::Always | SyncOption::Never => None,
        }
    }

    /// Syncs what was written so far, whatever the options say. Waits for the writer thread's step.
    ///
    /// # Errors
    /// The engine is poisoned now.
    pub fn sync_written(&self) -> Result<(), WriteError> {
        let mut writer = self.lock_writer();
        self.check_poison()?;
        self.sync_if_dirty(&mut writer)
    }

    /// Whether [`sync_mark`](Self::sync_mark) has something to do. Cheap.
    pub fn is_mark_unsynced(&self) -> bool {
        self.durability.is_mark_unsynced()
    }

    /// Notes durably how far the log is synced. After a loss of power, rot in its last batch can
    /// then be told from a torn write. This costs a sync, so call it when the log falls idle.
    ///
    /// # Errors
    /// The engine is poisoned now.
    pub fn sync_mark(&self) -> Result<(), WriteError> {
        let mut writer = self.lock_writer();
        self.check_poison()?;
        let stored = self.store_mark(&mut writer);
        stored.map_err(|error| self.poisoned_with(error))
    }

    pub(crate) fn store_mark(&self, writer: &mut Writer) -> Result<(), WriteError> {
        self.durability.set_mark_unsynced(false);
        let stored = writer.mark.store(&*self.disk, writer.synced);
        stored.map_err(WriteError::io(SYNCED))
    }

    /// Writes what is pending, and notes durably that the log is whole up to its end. Damage of the
    /// last batches can then be told from a torn write.
    ///
    /// This is for an orderly shutdown, but the engine stays usable. Without it nothing is lost.
    pub fn close(&self) -> Result<(), WriteError> {
        while self.write_pending()? {}
        let mut writer = self.lock_writer();
        if writer.deferred.is_some() {
            return Err(WriteError::DiskFull);
        }
        self.sync_if_dirty(&mut writer)?;
        let mut manifest = self.lock_manifest();
        let mut changed = manifest.clone();
        writer.note(&mut changed);
        self.replace_manifest(&mut manifest, changed)?;
        self.durability.set_mark_unsynced(false);
        let cleared = writer.mark.clear().map_err(WriteError::io(SYNCED));
        let cut = cleared.and_then(|()| writer.cut_left());
        cut.map_err(|error| self.poisoned_with(error))
    }

    /// Syncs the log up to a position. Returns `false` if the log has not been written that far
    /// yet.
    pub(crate) fn sync_upto(&self, position: u64) -> Result<bool, WriteError> {
        let mut writer = self.lock_writer();
        self.check_poison()?;
        if writer.synced < position {
            self.sync_if_dirty(&mut writer)?;
        }
        let is_synced = writer.synced >= position;
        drop(writer);
        if !is_synced && self.log.release_commits() {
            self.log.wake();
        }
        Ok(is_synced)
    }

    pub(crate) fn lock_writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().expect("no writer panics")
    }

    /// Writes the runs of a batch, from number `first` on, and syncs them. Returns `false` if the
    /// disk has no space for it now.
    ///
    /// The space was allocated, but a file system that copies on write needs more. Nothing
    /// incomplete was synced, and the same bytes are written to the same place again once there is
    /// space.
    fn write_batch(
        &self,
        writer: &mut Writer,
        batch: Arc<Vec<Run>>,
        first: usize,
    ) -> Result<bool, WriteError> {
        for (number, run) in batch.iter().enumerate().skip(first) {
            if run.segment.id != writer.current.id {
                self.finish_segment(writer)?;
                (writer.current, writer.end, writer.zeroed) = (run.segment.clone(), run.start, 0);
            }
            let mut written = run.write();
            if written.as_ref().is_err_and(is_disk_full) && writer.reserve.lend()? {
                self.backpressure.set_disk_full(true);
                written = run.write();
            }
            match written {
                Err(error) if is_disk_full(&error) => {
                    writer.deferred = Some((batch.clone(), number));
                    self.backpressure.set_disk_full(true);
                    self.log.defer_batch();
                    return Ok(false);
                }
                written => written.map_err(|it| WriteError::io(run.segment.id.file_name())(it))?,
            }
            writer.end = run.end();
            writer.is_dirty = true;
            self.durability.set_unsynced(true);
            count(&self.counters.batch_bytes, run.bytes.len());
        }
        let Some(last) = batch.last() else {
            return Ok(true);
        };
        let end = last.segment.position(last.end());
        if self.options.sync == SyncOption::Always || batch.iter().any(|run| run.must_sync) {
            self.sync(writer)?;
        }
        for run in &*batch {
            run.segment.set_written(run.end());
        }
        count(&self.counters.batches, 1);
        self.counters
            .batch_frames
            .record(batch.iter().map(|run| run.frames).sum());
        self.counters
            .batch_len
            .record(batch.iter().map(|run| run.bytes.len()).sum());
        let (segment, last_end, last_len) = (last.segment.clone(), last.end(), last.bytes.len());
        debug_assert!(
            !writer.is_dirty || batch.iter().all(|run| !run.must_sync),
            "a promise or an accept is durable only after a sync"
        );
        self.log.finish_batch(batch);
        debug_assert!(
            self.options.sync != SyncOption::Always || writer.synced == end.0,
            "under `Sync::Always`, durable means synced"
        );
        self.durability.set_upto(end);
        self.write_zeros(writer, &segment, last_end, last_len)?;
        Ok(true)
    }

    /// Syncs the current segment, to which nothing more will be written.
    pub(crate) fn finish_segment(&self, writer: &mut Writer) -> Result<(), WriteError> {
        if writer.is_dirty {
            self.sync(writer)?;
        }
        writer.left.push((writer.current.clone(), writer.end));
        Ok(())
    }

    fn sync_if_dirty(&self, writer: &mut Writer) -> Result<(), WriteError> {
        if writer.is_dirty {
            self.sync(writer).map_err(|error| self.poisoned_with(error))
        } else {
            Ok(())
        }
    }

    fn sync(&self, writer: &mut Writer) -> Result<(), WriteError> {
        let segment = &writer.current;
        let watch = Stopwatch::start();
        (segment.file.sync()).map_err(|it| WriteError::io(segment.id.file_name())(it))?;
        writer.is_dirty = false;
        self.durability.set_unsynced(false);
        writer.synced = segment.position(writer.end).0;
        let nanos = watch.nanos();
        count(&self.counters.syncs, 1);
        count(&self.counters.sync_nanos, nanos);
        self.counters.sync_time.record(nanos);
        self.durability.set_mark_unsynced(true);
        let marked = writer.mark.write(writer.synced);
        marked.map_err(WriteError::io(SYNCED))
    }

    /// Adds the pause for what came into the memtable since the last step.
    fn add_pause(&self, writer: &mut Writer) {
        let unflushed = self.memtable.unflushed_bytes();
        // If a flush has ended in between, this one pause is too short.
        let grown = unflushed.saturating_sub(std::mem::replace(&mut writer.unflushed, unflushed));
        let limit = self
            .pace
            .add_pause(grown, unflushed, self.options.memtable_bytes);
        self.backpressure.set_paced_limit(limit);
    }
}
