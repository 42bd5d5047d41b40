//! Building the [name index](crate::index::names), and keeping it within its memory.

use std::time::Duration;

use dunlin_protocol::{KeyspaceId, Millis, PartitionId, PartitionSet};

use crate::engine::Engine;
use crate::engine::read::range::ScanRange;
use crate::index::names::{Index, Indexes, has};
use crate::key::prefix;
use crate::sync::atomic::Ordering;

/// An index is dropped after this time without a scan.
const UNUSED_FOR: Duration = Duration::from_secs(24 * 3600);
/// If memory is short, it is dropped after this time.
const IDLE_FOR: Duration = Duration::from_secs(600);
/// An index that was too large is built again after this time, or once it seems to fit.
const RETRY_AFTER: Duration = Duration::from_secs(6 * 3600);
/// So many keys are read at a time, and then inserted under the lock.
const KEYS_AT_ONCE: usize = 512;
/// What a key and a seek count towards a step's bytes.
const KEY_BYTES: u64 = 64;
const SEEK_BYTES: u64 = 512;

impl Engine {
    /// Tells the engine the time by which unused name indexes expire. Cheap.
    pub fn note_time(&self, now: Millis) {
        self.names.now.store(now.0, Ordering::Relaxed);
    }

    /// Takes a step for the name index. Returns whether there is more to do.
    pub(super) fn names_step(&self, slice_bytes: u64) -> bool {
        self.names.is_due.store(false, Ordering::Relaxed);
        if !self.names.is_used() {
            return false;
        }
        // Writes wait for a flush, which runs on the same thread.
        let is_flushing = self.is_flush_due() || self.backlog.has_frozen.load(Ordering::Relaxed);
        let slice_bytes = slice_bytes.min(1 << 20) / if is_flushing { 16 } else { 1 };
        self.review_names();
        let mut done = 0;
        while let Some(bytes) = self.read_names() {
            done += bytes;
            if done >= slice_bytes {
                self.names.is_due.store(true, Ordering::Relaxed);
                return true;
            }
        }
        if done > 0 {
            self.review_names();
        }
        false
    }

    /// Adds the next keys of an unread partition. Returns the work in bytes, if there was any.
    fn read_names(&self) -> Option<u64> {
        let next = |index: &Index| {
            let (stored, partitions) = index.unread.first_key_value()?;
            let first = || Some((*stored, partitions.iter().next()?, Vec::new()));
            index.after.clone().or_else(first)
        };
        let (stored, partition, after) = {
            let mut indexes = self.names.lock();
            let index = indexes.values_mut().find(|it| !it.unread.is_empty())?;
            index.after = next(index);
            index.after.clone()?
        };
        let range = ScanRange {
            after: Some(&after),
            hides_internal: true,
            ..ScanRange::all(stored, partition, partition)
        };
        let mut keys = Vec::new();
        let is_discarded = self.view().discards.has_key(&prefix(stored, partition));
        let scanned = (!is_discarded).then(|| {
            self.scan(range, KEYS_AT_ONCE, &mut |_, key, _| {
                keys.push(key.to_vec());
                true
            })
        });
        let bytes = SEEK_BYTES + KEY_BYTES * keys.len() as u64;
        let (mut indexes, only) = (self.names.lock(), PartitionSet::from_iter([partition]));
        // A scan may have asked for another generation meanwhile.
        let index = indexes.get_mut(&stored.without_generation());
        let Some(index) = index.filter(|it| it.after.is_some()) else {
            return Some(bytes);
        };
        debug_assert!(has(&index.unread, stored, partition));
        let mut buffer = Vec::new();
        for key in &keys {
            index.pages.insert(key, partition, &mut buffer);
        }
        match scanned {
            Some(Ok(false)) => index.after = keys.pop().map(|last| (stored, partition, last)),
            Some(Ok(true)) => {
                index.after = None;
                (index.unread).retain(|id, unread| {
                    if *id == stored {
                        unread.take(&only);
                    }
                    !unread.is_empty()
                });
            }
            // The next scan that needs the partition asks for it again.
            Some(Err(_)) | None => index.forget(Some(stored), &only),
        }
        Some(bytes)
    }

    /// Applies the changes, and drops the indexes that are unused, stale or too large.
    fn review_names(&self) {
        let (names, durable) = (&self.names, self.durable_upto());
        let now = Millis(names.now.load(Ordering::Relaxed));
        let mut indexes = names.lock();
        names.catch_up(&mut indexes, durable);
        let total = |indexes: &Indexes| indexes.values().map(Index::bytes).sum::<u64>();
        let limit = names.limit.load(Ordering::Relaxed);
        let free = limit.saturating_sub(total(&indexes));
        let is_over = |_: &KeyspaceId, index: &mut Index| {
            index.remove_forgotten(durable);
            index.used_at = Some(index.used_at).filter(|it| it.is_some()).unwrap_or(now);
            let may_retry = |(at, bytes)| now.since(at) >= RETRY_AFTER || bytes / 4 * 5 < free;
            now.since(index.used_at) >= UNUSED_FOR
                || index.refused.is_some_and(may_retry)
                || index.stale > index.pages.len() / 4
        };
        let mut dropped = Vec::from_iter(indexes.extract_if(.., is_over).map(|it| it.1));
        let is_idle = |it: &Index| now.since(it.used_at) >= IDLE_FOR;
        while total(&indexes) > limit {
            // An index that is being built displaces none that is in use.
            let rank = |it: &Index| (is_idle(it), !it.unread.is_empty(), it.bytes());
            let held = indexes.iter_mut().filter(|(_, it)| it.bytes() > 0);
            let Some((&id, index)) = held.max_by_key(|(_, it)| rank(it)) else {
                break;
            };
            let old = std::mem::take(index);
            (index.refused, index.used_at) = (Some((now, old.full_bytes())), old.used_at);
            if is_idle(&old) {
                indexes.remove(&id);
            }
            dropped.push(old);
        }
        names.bytes.store(total(&indexes), Ordering::Relaxed);
        let missed = indexes
            .values()
            .filter(|it| it.refused.is_some() && !is_idle(it));
        (names.overflows).store(missed.count() as u64, Ordering::Relaxed);
        if !dropped.is_empty() {
            names.follow(&indexes);
        }
        // Freeing an index takes time, so the lock is released first.
        drop(indexes);
    }

    /// Stops indexing what was discarded. Each pair comes with its number of keys. Tables may have
    /// lost the removal of a key in the partitions that are given up as a `whole`.
    pub(super) fn forget_names(
        &self,
        pairs: impl Iterator<Item = ((PartitionId, KeyspaceId), u64)>,
        whole: &[PartitionId],
    ) {
        let (mut indexes, mut gone) = (self.names.lock(), crate::index::names::Stored::new());
        for ((partition, stored), keys) in pairs {
            if let Some(index) = indexes.get_mut(&stored.without_generation()) {
                index.stale += keys * u64::from(index.refused.is_none());
                gone.entry(stored).or_default().insert(partition);
            }
        }
        let whole = whole.iter().copied().collect();
        for (id, index) in indexes.iter_mut() {
            index.forget(None, &whole);
            let own = gone.iter().filter(|it| it.0.without_generation() == *id);
            own.for_each(|(stored, partitions)| index.forget(Some(*stored), partitions));
        }
    }
}
