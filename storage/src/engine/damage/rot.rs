//! `Rot`: known damage of segments that makes no partition suspect.

use std::collections::BTreeSet;

use dunlin_protocol::{KeyspaceId, PartitionId};

use crate::sync::atomic::{AtomicBool, Ordering};
use crate::sync::{Mutex, MutexGuard};
use crate::table::TableId;

/// Damaged chunks, and what maintenance has to know of damaged segments.
#[derive(Default)]
pub(crate) struct Rot {
    /// The encoded keys of damaged chunks. Never held across I/O or another lock.
    chunks: Mutex<BTreeSet<Vec<u8>>>,
    /// What the owner keeps but does not serve. Never held across I/O or another lock.
    aside: Mutex<BTreeSet<(PartitionId, KeyspaceId)>>,
    /// Tables that must be rewritten, because of a damaged end or blocks that hold up a salvage.
    condemned: Mutex<BTreeSet<TableId>>,
    /// The files and offsets of damaged blocks that a compaction waits to drop.
    awaited: Mutex<BTreeSet<(String, u64)>>,
    has_news: AtomicBool,
    is_in_log: AtomicBool,
}

impl Rot {
    pub(super) fn chunks(&self) -> MutexGuard<'_, BTreeSet<Vec<u8>>> {
        self.chunks
            .lock()
            .expect("no thread panics while it holds the damaged chunks")
    }

    pub(crate) fn aside(&self) -> MutexGuard<'_, BTreeSet<(PartitionId, KeyspaceId)>> {
        self.aside
            .lock()
            .expect("no thread panics while it holds what is set aside")
    }

    pub(crate) fn condemned(&self) -> MutexGuard<'_, BTreeSet<TableId>> {
        self.condemned
            .lock()
            .expect("no thread panics while it holds the condemned tables")
    }

    pub(super) fn awaited(&self) -> MutexGuard<'_, BTreeSet<(String, u64)>> {
        self.awaited
            .lock()
            .expect("no thread panics while it holds the awaited blocks")
    }

    pub(super) fn note_segment(&self, is_in_log: bool) {
        self.has_news.store(true, Ordering::Release);
        self.is_in_log.fetch_or(is_in_log, Ordering::Relaxed);
    }

    /// Notes that damage may no longer keep a segment from being collected.
    pub(crate) fn note_repair(&self) {
        self.has_news.store(true, Ordering::Release);
    }

    /// Returns whether damage was found or repaired since the last call.
    pub(crate) fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::AcqRel)
    }

    /// Returns whether damage was found since the last call that a replay would meet.
    pub(crate) fn take_in_log(&self) -> bool {
        self.is_in_log.swap(false, Ordering::Relaxed)
    }
}
