//! `Handoff`: the compaction in progress, which maintenance shares with the compaction thread.

use std::sync::OnceLock;

use crate::disk::Disk;
use crate::engine::maintenance::compaction::state::Compaction;
use crate::engine::maintenance::job::JobError;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::sync::{Mutex, MutexGuard};
use crate::table::TableId;

/// The compaction in progress. Any thread may merge, but only maintenance begins and takes it.
#[derive(Default)]
pub(crate) struct Handoff {
    /// Held across I/O while a slice is merged. The atomics describe it without that wait.
    current: Mutex<Option<Merge>>,
    is_begun: AtomicBool,
    is_merging: AtomicBool,
    merged_bytes: AtomicU64,
    /// Wakes the compaction thread, if the owner has one.
    pub(super) waker: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// A compaction and its progress.
pub(crate) struct Merge {
    pub(crate) compaction: Compaction,
    pub(super) error: Option<JobError>,
    next_table: u64,
}

impl Handoff {
    fn lock(&self) -> MutexGuard<'_, Option<Merge>> {
        self.current.lock().expect("a merge does not panic")
    }

    /// Begins a compaction whose outputs have reserved ids from `first` on.
    pub(super) fn begin(&self, compaction: Compaction, first: TableId) {
        let mut current = self.lock();
        *current = Some(Merge {
            compaction,
            error: None,
            next_table: first.0,
        });
        self.is_begun.store(true, Ordering::Release);
        self.is_merging.store(true, Ordering::Release);
    }

    /// Merges about `slice_bytes` bytes, unless the merge has ended.
    pub(super) fn merge(&self, disk: &dyn Disk, slice_bytes: u64) {
        let mut current = self.lock();
        let Some(merge) = current.as_mut().filter(|_| self.is_merging()) else {
            return;
        };
        let job = &mut merge.compaction.job;
        let ran = job.run(disk, slice_bytes, || {
            merge.next_table += 1;
            TableId(merge.next_table - 1)
        });
        let has_more = matches!(ran, Ok(false));
        merge.error = ran.err();
        self.merged_bytes
            .store(job.moved_bytes(), Ordering::Relaxed);
        self.is_merging.store(has_more, Ordering::Release);
    }

    /// Takes the compaction, finished or not. Waits for the current slice.
    pub(crate) fn take(&self) -> Option<Merge> {
        let mut current = self.lock();
        self.is_begun.store(false, Ordering::Release);
        self.is_merging.store(false, Ordering::Release);
        self.merged_bytes.store(0, Ordering::Relaxed);
        current.take()
    }

    pub(crate) fn is_begun(&self) -> bool {
        self.is_begun.load(Ordering::Acquire)
    }

    pub(super) fn is_merging(&self) -> bool {
        self.is_merging.load(Ordering::Acquire)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.is_begun() && !self.is_merging()
    }

    /// Bytes that the compaction has written.
    pub(crate) fn merged_bytes(&self) -> u64 {
        self.merged_bytes.load(Ordering::Relaxed)
    }
}
