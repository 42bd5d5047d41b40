//! Delegating merges to a compaction thread, so that they run concurrently with flushes.
//!
//! That thread only reads and writes tables. Maintenance chooses each compaction, reserves its
//! table ids and installs it. So the thread never locks the memtable, the view, the log or the
//! manifest, and can have a low priority without priority inversion.

use crate::engine::Engine;
use crate::sync::atomic::Ordering;

/// Deletions may wait while the disk has space for this many more tables.
const SPARE_TABLES: u64 = 64;

impl Engine {
    /// Promises that another thread calls [`compact`](Self::compact) whenever `waker` is called.
    /// [`maintain`](Self::maintain) then leaves merging to that thread. Only the first call counts.
    pub fn set_compaction_waker(&self, waker: Box<dyn Fn() + Send + Sync>) {
        self.handoff.waker.get_or_init(|| waker);
    }

    /// The compaction thread's step: merges about `slice_bytes` bytes.
    ///
    /// Returns `false` if there was nothing to merge. The owner then calls
    /// [`maintain`](Self::maintain), which installs the new tables or returns the merge's error.
    pub fn compact(&self, slice_bytes: u64) -> bool {
        let is_wanted = self.wants_compaction();
        if is_wanted {
            self.handoff.merge(&*self.disk, slice_bytes);
            self.pace.set_merged(self.handoff.merged_bytes());
        }
        is_wanted
    }

    /// Whether [`compact`](Self::compact) has something to do. Cheap.
    pub fn wants_compaction(&self) -> bool {
        self.handoff.is_merging() && self.delegates() && !self.is_poisoned()
    }

    /// Whether merging is left to the compaction thread.
    ///
    /// Maintenance takes over on a full disk, whose reserve covers one job at a time. It also does
    /// between flushes when writes are nearly stalled, since other processes can starve a
    /// low-priority thread.
    pub(crate) fn delegates(&self) -> bool {
        let is_stalling = self.pace.is_far_behind() || self.backpressure.is_level0_nearly_full();
        self.handoff.waker.get().is_some()
            && !self.is_disk_full()
            && (!is_stalling || self.backlog.has_frozen.load(Ordering::Relaxed))
    }

    /// Whether new tables may be written before obsolete ones are deleted.
    pub(crate) fn may_defer_deletions(&self) -> bool {
        let ample = SPARE_TABLES * self.options.table_bytes.max(self.options.memtable_bytes);
        self.delegates() && self.disk.free_bytes().is_none_or(|free| free >= ample)
    }

    /// Whether maintenance has to install or begin a compaction in the middle of a flush.
    pub(crate) fn compacts_during_flush(&self) -> bool {
        self.delegates() || self.handoff.has_ended() && !self.is_disk_full()
    }

    pub(crate) fn wake_compaction(&self) {
        if let Some(wake) = self.handoff.waker.get().filter(|_| self.wants_compaction()) {
            wake();
        }
    }
}
