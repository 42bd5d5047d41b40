//! Reporting statistics.

use std::collections::BTreeMap;

use dunlin_protocol::{KeyspaceId, PartitionId, Size};

use crate::engine::Engine;
use crate::stats::Stats;
use crate::sync::atomic::{AtomicU64, Ordering};

impl Engine {
    /// How much each keyspace holds. Takes a look at every partition.
    ///
    /// What is [set aside](Self::set_aside) does not count.
    pub fn sizes(&self) -> BTreeMap<KeyspaceId, Size> {
        let aside = self.rot.aside().clone();
        self.sizes_of(|partition, keyspace| !aside.contains(&(partition, keyspace)))
    }

    /// Like [`sizes`](Self::sizes), for the partitions and keyspaces that `is_counted` names.
    pub fn sizes_of(
        &self,
        is_counted: impl Fn(PartitionId, KeyspaceId) -> bool,
    ) -> BTreeMap<KeyspaceId, Size> {
        self.memtable.sizes(&is_counted)
    }

    /// What the engine counts.
    pub fn stats(&self) -> Stats {
        let counted = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.counters;
        let segments = self.segments.all();
        let (dead, collection_debt_bytes) = self.garbage(&segments);
        let view = self.view();
        let tables = || view.levels.tables();
        let (pins, pinned_bytes) = self.pinned();
        let (hot_hits, hot_misses) = self.memtable.hot_looks();
        Stats {
            keys: self.key_count(),
            segments: segments.len() as u64,
            segment_bytes: segments.iter().map(|segment| segment.written()).sum(),
            live_segment_bytes: segments.iter().map(|segment| segment.live()).sum(),
            dead_segment_bytes: dead,
            collection_debt_bytes,
            memtable_bytes: self.memtable.unflushed_bytes(),
            digest_bytes: self.memtable.digest_bytes(),
            pins,
            pinned_bytes,
            tables: tables().count() as u64,
            table_bytes: tables().map(|table| table.meta().file_len).sum(),
            level_bytes: std::array::from_fn(|level| view.levels.bytes(level)),
            merge_debt_bytes: self.compaction_debt(&view.levels),
            table_entries: tables().map(|table| table.meta().entries).sum(),
            table_memory_bytes: tables().map(|table| table.len_in_memory() as u64).sum(),
            pending_bytes: self.log.pending_bytes(),
            room_bytes: self.log.space().bytes,
            writes: counted(&counters.writes),
            refused: counted(&counters.refused),
            batches: counted(&counters.batches),
            batch_bytes: counted(&counters.batch_bytes),
            syncs: counted(&counters.syncs),
            sync_nanos: counted(&counters.sync_nanos),
            sync_time: counters.sync_time.snapshot(),
            batch_frames: counters.batch_frames.snapshot(),
            batch_len: counters.batch_len.snapshot(),
            stall_time: self.backpressure.stall().times(),
            flush_time: counters.flush_time.snapshot(),
            merge_time: counters.merge_time.snapshot(),
            reads: counters.reads(),
            cold_reads: counted(&counters.cold_reads),
            cache_bytes: self.memtable.cache_bytes(),
            name_index_bytes: counted(&self.names.bytes),
            name_index_overflows: counted(&self.names.overflows),
            hot_hits,
            hot_misses,
            block_hits: self.blocks.hits(),
            block_misses: self.blocks.misses(),
            table_looks: counted(&counters.table_looks),
            filter_misses: counted(&counters.filter_misses),
            flushes: counted(&counters.flushes),
            flushed_bytes: counted(&counters.flushed_bytes),
            merges: counted(&counters.merges),
            merged_pieces: counted(&counters.merged_pieces),
            merged_bytes: counted(&counters.merged_bytes),
            scrubbed_bytes: counted(&counters.scrubbed_bytes),
            scrub_findings: counted(&counters.scrub_findings),
            unremoved: counted(&counters.unremoved),
            collected: counted(&counters.collected),
            moved_bytes: counted(&counters.moved_bytes),
            staged: counted(&counters.staged),
            staged_bytes: counted(&counters.staged_bytes),
            disk_full: self.is_disk_full(),
        }
    }
}
