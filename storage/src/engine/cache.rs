//! Filling the cache with entries that nobody has asked for yet, and limiting it.

use dunlin_protocol::PartitionId;

use crate::discards::Discards;
use crate::engine::Engine;
use crate::index::frozen::Frozen;
use crate::index::view::View;
use crate::sync::atomic::Ordering;
use crate::table::marker::is_marker;
use crate::table::{Block, TableId};

/// So many flushed entries are cached while a shard is locked.
const CACHED_TOGETHER: usize = 64;

impl Engine {
    /// Lets the cache take at most `bytes` from now on, and never more than
    /// [`Options::cache_bytes`](crate::Options::cache_bytes). Until the next call it grows by at
    /// most `growth`. If it is too large, each call frees a part, so that no lock is held for long.
    ///
    /// The name index of [sorted scans](Self::scan_named) may take half of it.
    pub fn limit_cache(&self, bytes: u64, growth: u64) {
        let entries = self.options.entry_cache_bytes();
        let bytes = bytes.min(self.options.cache_bytes);
        self.names.limit.store(bytes / 2, Ordering::Relaxed);
        let less = self.options.cache_bytes - bytes + self.names.bytes.load(Ordering::Relaxed);
        self.memtable
            .limit_cache(entries.saturating_sub(less), growth);
    }

    /// Returns the memory that [`limit_cache`](Self::limit_cache) counts, and that which the
    /// filters and indexes of tables take.
    pub fn cache_memory(&self) -> (u64, u64) {
        let blocks = self.options.cache_bytes - self.options.entry_cache_bytes();
        let view = self.view();
        let tables = view
            .levels
            .tables()
            .map(|table| table.len_in_memory() as u64);
        let names = self.names.bytes.load(Ordering::Relaxed);
        (blocks + names + self.memtable.cache_bytes(), tables.sum())
    }

    /// Caches the entries of a block that are the newest of their keys. `view` was taken under the
    /// lock of a shard that had been frozen `freezes` times.
    pub(super) fn cache_block(&self, view: &View, freezes: u64, table: TableId, block: Block) {
        let mut locked: Option<(PartitionId, _)> = None;
        view.newest_of(table, block, |key, hash, full, body| {
            // Only one shard is locked at a time.
            if locked
                .as_ref()
                .is_some_and(|(partition, _)| *partition != key.partition)
            {
                locked = None;
            }
            let (_, shard) =
                locked.get_or_insert_with(|| (key.partition, self.memtable.lock(key.partition)));
            shard.cache_entry(freezes, hash, full, body);
        });
    }

    /// Caches the entries of the memtable that was flushed last, while there is space. The flush
    /// has left out `discards`. Only maintenance calls this, so no later flush intervenes.
    pub(super) fn cache_flushed(&self, flushed: &Frozen, discards: &Discards) {
        for (number, shard) in flushed.shards().iter().enumerate() {
            let mut entries = shard.entries().peekable();
            while entries.peek().is_some() {
                let mut shard = self.memtable.lock_shard(number);
                if !shard.cache.has_space() {
                    break;
                }
                let (view, freezes) = (self.view(), shard.freezes);
                for (hash, key, body) in entries.by_ref().take(CACHED_TOGETHER) {
                    let is_void = discards.has_key(key) || view.discards.has_key(key);
                    let is_newest = view.frozen.iter().all(|it| it.get(hash, key).is_none());
                    if is_newest && !is_void && !is_marker(body) {
                        shard.cache_entry(freezes, hash, key, body);
                    }
                }
            }
        }
    }
}
