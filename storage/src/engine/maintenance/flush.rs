//! Flushing: frozen memtables become tables in level 0.

use std::io;
use std::sync::Arc;

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::maintenance::garbage::collection::Cold;
use crate::engine::maintenance::job::Job;
use crate::engine::maintenance::state::{Flush, Maintenance};
use crate::error::WriteError;
use crate::index::digest_file::{self, DigestsId};
use crate::index::digests::Captured;
use crate::index::frozen::Moment;
use crate::index::view::View;
use crate::manifest::Manifest;
use crate::place::SegmentId;
use crate::stopwatch::Stopwatch;
use crate::sync::atomic::Ordering;

impl Engine {
    /// Freezes the memtable, so that it can be flushed. Returns `false` if it is empty.
    pub(super) fn freeze(&self) -> bool {
        self.freeze_if(false)
    }

    /// Freezes the memtable, empty or not. A flush of nothing still moves the position from which
    /// the log is replayed.
    pub(crate) fn freeze_even_empty(&self) -> bool {
        self.freeze_if(true)
    }

    fn freeze_if(&self, even_empty: bool) -> bool {
        self.freeze_and(even_empty, || ())
    }

    /// Freezes the memtable, and calls `call` at the same moment.
    pub(super) fn freeze_and(&self, even_empty: bool, call: impl FnOnce()) -> bool {
        let moment = |digests| {
            call();
            let expired = self.backlog.expired_inline.swap(0, Ordering::Relaxed);
            count(&self.backlog.expired_in_tables, expired);
            self.backlog.forgotten.store(0, Ordering::Relaxed);
            let (position, next) = (self.log.end().0, self.log.next());
            Moment {
                position,
                next,
                live: self.segments.live(),
                counted: self.backlog.counted.load(Ordering::Relaxed),
                digests,
            }
        };
        self.memtable.freeze(even_empty, moment, |frozen| {
            self.change_view(|view| {
                view.frozen.insert(0, frozen);
                view.freezes += 1;
            });
        })
    }

    /// Does the next part of a flush. Returns `None` if there is nothing to flush, or if it cannot
    /// be flushed now.
    pub(super) fn flush_step(
        &self,
        maintenance: &mut Maintenance,
        slice_bytes: u64,
    ) -> Result<Option<bool>, WriteError> {
        if self.is_flush_due() && maintenance.flush.is_none() && self.view().frozen.is_empty() {
            self.freeze();
        }
        if maintenance.flush.is_none() {
            maintenance.flush = self.begin_flush()?;
        }
        let Some(flush) = &mut maintenance.flush else {
            return Ok(None);
        };
        match flush
            .job
            .run(&*self.disk, slice_bytes, || self.new_table_id())
        {
            Ok(false) => Ok(Some(true)),
            Ok(true) => {
                let Some(flush) = maintenance.flush.take() else {
                    return Ok(None);
                };
                let files = flush.job.files();
                let installed = self.install_flush(flush);
                // The file of a removed segment stays while collection holds it.
                let is_removed = |cold: &mut Cold| {
                    cold.is_listed && self.segments.get(cold.segment.id).is_none()
                };
                drop(maintenance.collection.cold.take_if(is_removed));
                installed.inspect_err(|_| self.remove_unlisted(&files))?;
                Ok(Some(true))
            }
            Err(error) => {
                let files = flush.job.files();
                maintenance.flush = None;
                self.remove_tables(&files);
                Err(self.job_failed(error))
            }
        }
    }

    fn begin_flush(&self) -> Result<Option<Flush>, WriteError> {
        let view = self.view();
        let Some(newest) = view.frozen.first() else {
            return Ok(None);
        };
        // Everything in a table must also be in the synced log. Otherwise a crash could leave a
        // change without the changes before it.
        let position = newest.moment.position;
        if !self.sync_upto(position)? {
            return Ok(None);
        }
        let only_frozen = View {
            levels: Arc::default(),
            ..(*view).clone()
        };
        let merging = only_frozen
            .sources(&[], None, Wait::Allowed)
            .map_err(WriteError::Read)?;
        let is_lowest = view.levels.tables().next().is_none();
        Ok(Some(Flush {
            job: Job::new(merging, is_lowest, position, self.options.table_bytes)
                .without_promises(self.backlog.promises_before())
                .without(view.discards.clone()),
            frozen: view.frozen.clone(),
            watch: Stopwatch::start(),
        }))
    }

    /// Lists the new tables in the manifest, and removes what they make superfluous.
    fn install_flush(&self, flush: Flush) -> Result<(), WriteError> {
        let Flush { job, frozen, watch } = flush;
        let moment = &frozen
            .first()
            .expect("a flush has something to flush")
            .moment;
        debug_assert!(
            self.lock_writer().synced >= moment.position,
            "a table never holds what the log could lose"
        );
        let captured = self.without_discarded(&moment.digests);
        let digests = match self.write_digests(&captured) {
            Ok(digests) => Some(digests),
            // There is space once the old digests are gone.
            Err(WriteError::DiskFull) if self.has_lent_reserve() => None,
            Err(error) => return Err(error),
        };
        let remove_new = || {
            digests
                .into_iter()
                .for_each(|digests| self.remove_digests(digests));
        };
        self.sync_tables().inspect_err(|_| remove_new())?;
        let mut manifest = self.lock_manifest();
        let mut changed = manifest.clone();
        changed
            .tables
            .extend(job.outputs.iter().map(|table| (table.id(), 0)));
        changed.position = moment.position;
        changed.discards.counted = moment.counted;
        job.note_discards(&mut changed);
        self.update_listings(&mut changed, moment);
        let dead = self.take_dead(&mut changed);
        let former = std::mem::replace(&mut changed.digests, digests);
        let discards = Arc::new(changed.discards.clone());
        let replaced = self.replace_manifest(&mut manifest, changed);
        drop(manifest);
        // If the engine is poisoned, the new manifest may be the one that the next opening finds.
        if replaced.is_err() && !self.is_poisoned() {
            remove_new();
        }
        replaced?;
        self.change_view(|view| {
            let levels = Arc::make_mut(&mut view.levels);
            job.outputs
                .iter()
                .for_each(|table| levels.add(0, table.clone()));
            view.frozen
                .retain(|other| !frozen.iter().any(|flushed| Arc::ptr_eq(flushed, other)));
            view.discards = discards;
        });
        if self.options.fills_cache {
            self.cache_flushed(&frozen[0], &job.discards);
        }
        self.backlog.covered.store(moment.next, Ordering::Relaxed);
        count(&self.counters.flushes, 1);
        count(&self.counters.flushed_bytes, job.written_bytes());
        self.counters.flush_time.record(watch.nanos());
        self.remove_segments(&dead)?;
        if let Some(former) = former.map(DigestsId::file_name) {
            match self.disk.remove(&former) {
                // The missing file was reported when the engine was opened.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(WriteError::io(former))?,
            }
        }
        match digests {
            Some(_) => Ok(()),
            None => self.add_digests(&captured),
        }
    }

    fn without_discarded(&self, digests: &Captured) -> Captured {
        let discards = self.view().discards.clone();
        let is_held = |(pair, _): &&(_, _)| !discards.pairs.contains_key(pair);
        digests.iter().filter(is_held).cloned().collect()
    }

    /// Brings the segments' listings up to the moment that is flushed.
    fn update_listings(&self, manifest: &mut Manifest, moment: &Moment) {
        let written = |id: SegmentId| self.segments.get(id).map(|segment| segment.written());
        for (id, listing) in &mut manifest.segments {
            listing.live = moment.live.get(id).copied().unwrap_or(0);
            if listing.is_cold {
                listing.end = written(*id).unwrap_or(listing.end);
            }
            if listing.is_before(moment.position) && listing.end == 0 {
                // The file was cut here when the log left it. That need not be durable yet.
                listing.end = written(*id).unwrap_or(0);
            }
        }
    }

    /// Writes digests to a new file, whose name is not durable yet.
    fn write_digests(&self, digests: &Captured) -> Result<DigestsId, WriteError> {
        let id = DigestsId(self.new_table_id().0);
        digest_file::write(&*self.disk, id, digests)
            .map_err(WriteError::io_or_full(id.file_name()))
            .inspect_err(|_| self.remove_digests(id))?;
        Ok(id)
    }

    /// Adds the digests to a flush that was installed without them on a full disk. If there is no
    /// space for them either, the next flush writes them, or the next opening makes them from the
    /// tables.
    fn add_digests(&self, digests: &Captured) -> Result<(), WriteError> {
        let id = match self.write_digests(digests) {
            Err(WriteError::DiskFull) => return Ok(()),
            written => written?,
        };
        self.sync_tables()
            .inspect_err(|_| self.remove_digests(id))?;
        let mut manifest = self.lock_manifest();
        let changed = Manifest {
            digests: Some(id),
            ..manifest.clone()
        };
        match self.replace_manifest(&mut manifest, changed) {
            Err(WriteError::DiskFull) => {
                self.remove_digests(id);
                Ok(())
            }
            replaced => replaced,
        }
    }
}
