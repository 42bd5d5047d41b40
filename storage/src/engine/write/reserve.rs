//! Keeping a reserve for maintenance, and lending it, so that the engine can free space on a full
//! disk.
//!
//! The [`Reserve`] is as long as a flush of everything in memory may write, with the digests, plus
//! what an incremental compaction needs (`maintenance/compaction/incremental.rs`). If maintenance
//! finds the disk full, it gets this space and tries again. When that piece of work has ended,
//! successfully or not, the file is allocated anew. Until that succeeds, the disk counts as full
//! for all writes that are not exempt.
//!
//! If the collection of one segment needs more than that compaction, the file covers that instead.
//!
//! When idle, little is in memory, and the file is short. It covers what is in memory, what may be
//! written before the writer thread allocates more space, deletes that fill half of the log's own
//! reserve, and such a compaction. It does not cover the digests then: they take the space of the
//! old ones, which a flush on a full disk removes first.
//!
//! A tombstone takes space before it frees any. For a value in a table, it frees space only when
//! compactions have brought the two together, and that of an absent key never does. So while the
//! reserve is short, the first kind waits for maintenance, and the second is refused.

use dunlin_protocol::register::Register;

use crate::disk::reserve::Reserve;
use crate::engine::Engine;
use crate::error::WriteError;
use crate::place::Place;
use crate::sync::atomic::Ordering;

impl Engine {
    /// Makes the reserve as long as it has to be. Returns `false` if the disk is full.
    pub(crate) fn keep_reserve(&self, reserve: &mut Reserve) -> Result<bool, WriteError> {
        let step = self.options.allocation_step();
        let is_idle = self.log.is_idle();
        // When idle, the file is kept tight, because an idle node should take little space.
        let grain = if is_idle { step / 16 } else { step };
        // A new segment and the manifest need space in any case: no old segment is removed without
        // them.
        let piece = self.step_bytes().max(step + grain);
        // What is appended before the writer thread looks again has to be flushed, too.
        let unflushed = self.memtable.unflushed_bytes();
        let flush = if is_idle {
            let upto = unflushed + self.options.ahead_when_idle();
            self.backpressure.set_rested_limit(upto);
            // Maintenance comes when half of the log's own reserve is used up.
            upto + self.options.disk_reserve_bytes / 2
        } else {
            unflushed + self.options.pending_limit_bytes + self.memtable.digest_bytes()
        };
        let len = (flush + piece).next_multiple_of(grain);
        // Under load the memtable soon takes again what a flush has freed.
        let slack = if is_idle || self.is_disk_full() {
            0
        } else {
            self.options.memtable_bytes
        };
        reserve.resize(&*self.disk, len, slack, step)
    }

    /// Bytes that the collection of a segment needs, or an incremental compaction, also for the
    /// table of the next flush.
    fn step_bytes(&self) -> u64 {
        let [lower, upper] = &self.backlog.piece_bytes;
        let next = (self.memtable.unflushed_bytes()).min(self.options.memtable_bytes);
        let compaction = lower.load(Ordering::Relaxed) + upper.load(Ordering::Relaxed).max(next);
        // After a flush, the log first takes back what deletes have used of its own reserve.
        let log = (self.options.disk_reserve_bytes / 2).min(compaction / 2);
        compaction.max(self.backlog.victim_bytes.load(Ordering::Relaxed)) + log
    }

    /// Notes whether the reserve has become short.
    pub(crate) fn note_reserve(&self, reserve: &Reserve, is_disk_full: bool) {
        let needed = self.step_bytes()
            + self.memtable.unflushed_bytes()
            + self.options.disk_reserve_bytes / 2;
        let is_short = is_disk_full && reserve.bytes() < needed;
        self.backlog
            .is_reserve_short
            .store(is_short, Ordering::Relaxed);
    }

    /// Whether the disk is full, and the reserve hardly suffices for maintenance.
    pub fn is_reserve_short(&self) -> bool {
        self.backlog.is_reserve_short.load(Ordering::Relaxed)
    }

    /// Whether a tombstone in the place of this register has to leave the reserve to maintenance.
    pub(crate) fn spares_reserve(&self, old: &Register<Place>) -> bool {
        if !self.is_reserve_short() {
            return false;
        }
        let held = [old.record, old.pending.map(|(_, held)| held)];
        let mut values = held.into_iter().flatten().filter(|it| !it.head.tombstone);
        let frees_segment = values
            .clone()
            .any(|it| it.place.segment().is_some() || it.head.chunked_len.is_some());
        let is_at_work = self.backlog.is_due.load(Ordering::Relaxed);
        !frees_segment && (is_at_work || values.next().is_none())
    }

    /// Whether a promise has to leave the reserve to maintenance, because no write can follow it.
    /// An internal key may get the abort of a transaction.
    pub(crate) fn is_futile_promise(&self, key: crate::KeyRef<'_>, old: &Register<Place>) -> bool {
        self.spares_reserve(old)
            && old.record.is_none_or(|it| !it.head.tombstone)
            && old.pending.is_none()
            && !super::incoming::is_clusters_own(key)
            && !key.key.starts_with(dunlin_protocol::Key::INTERNAL)
    }

    /// Whether there is space that can be lent to maintenance.
    pub(crate) fn has_reserve(&self) -> bool {
        self.lock_writer().reserve.has_space()
    }

    /// Whether maintenance uses the reserve now.
    pub(crate) fn has_lent_reserve(&self) -> bool {
        self.lock_writer().reserve.is_lent
    }

    /// Gives maintenance the reserve, because it found the disk full. Returns whether that freed
    /// space.
    pub(crate) fn lend_reserve(&self) -> Result<bool, WriteError> {
        let is_lent = self
            .lock_writer()
            .reserve
            .lend()
            .map_err(|error| self.poisoned_with(error))?;
        if is_lent {
            self.backpressure.set_disk_full(true);
        }
        Ok(is_lent)
    }

    /// Takes the reserve back after a piece of maintenance, if it was lent. On a full disk that
    /// piece may have freed space, and so may other programs.
    pub(crate) fn end_lending(&self) -> Result<(), WriteError> {
        if !self.is_disk_full() || self.is_poisoned() {
            return Ok(());
        }
        let mut writer = self.lock_writer();
        writer.reserve.is_lent = false;
        self.allocate_space(&mut writer)
            .map_err(|error| self.poisoned_with(error))?;
        let has_deferred = writer.deferred.is_some();
        drop(writer);
        // Once there is space, the log comes first. If no thread is there to write it, this one
        // does.
        if has_deferred && !self.log.call_writer() {
            while self.write_pending()? {}
        }
        Ok(())
    }
}
