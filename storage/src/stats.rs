//! `Stats`: what the engine counts.

use crate::histogram::Histogram;

/// What the engine counts, at one moment, for metrics and `status`. Counts of events begin when the
/// engine is opened.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Keys that are held, including deleted and promised ones.
    pub keys: u64,
    /// Segments, including those made ahead.
    pub segments: u64,
    /// Bytes written to segments.
    pub segment_bytes: u64,
    /// Bytes of segments that the index refers to.
    pub live_segment_bytes: u64,
    /// Bytes of segments that tables cover and the index no longer refers to.
    pub dead_segment_bytes: u64,
    /// The part of `dead_segment_bytes` in segments that wait to be collected.
    pub collection_debt_bytes: u64,
    /// Memory that changes since the last flush take.
    pub memtable_bytes: u64,
    /// Memory that the digests of partitions take.
    pub digest_bytes: u64,
    /// Open pins.
    pub pins: u64,
    /// Memory that only pins keep.
    pub pinned_bytes: u64,
    /// Tables of the index.
    pub tables: u64,
    /// Bytes of all tables.
    pub table_bytes: u64,
    /// Bytes of the tables in each level, the newest level first. Deeper levels are always empty.
    pub level_bytes: [u64; 7],
    /// Bytes that compactions have to write until no level is too long. Writes slow down as this
    /// grows.
    pub merge_debt_bytes: u64,
    /// Entries of all tables. Newer ones may hide older ones.
    pub table_entries: u64,
    /// Memory that the filters and sparse indexes of tables take.
    pub table_memory_bytes: u64,
    /// Bytes that were appended to the log and wait for the disk.
    pub pending_bytes: u64,
    /// Bytes that are allocated on the disk ahead of the log.
    pub room_bytes: u64,
    /// Frames that were appended.
    pub writes: u64,
    /// Frames that were refused.
    pub refused: u64,
    /// Batches that were written.
    pub batches: u64,
    /// Bytes that were written in batches.
    pub batch_bytes: u64,
    /// Syncs of batches.
    pub syncs: u64,
    /// Time that syncs took together, in nanoseconds.
    pub sync_nanos: u64,
    /// Time that each sync took, in nanoseconds.
    pub sync_time: Histogram,
    /// Frames in each batch.
    pub batch_frames: Histogram,
    /// Bytes of each batch.
    pub batch_len: Histogram,
    /// Length of each write stall, in nanoseconds. A stall begins when a plain write is refused as
    /// overload or for a full disk, and ends when the next one is admitted. So it includes time in
    /// which nobody writes. A stall that has not ended is missing.
    pub stall_time: Histogram,
    /// Records that were read.
    pub reads: u64,
    /// Reads that had to be handed to another thread, because they would have waited for the disk.
    pub cold_reads: u64,
    /// Memory that the entry cache takes.
    pub cache_bytes: u64,
    /// Memory that the name index takes.
    pub name_index_bytes: u64,
    /// Recently scanned keyspaces whose name index does not fit its memory.
    pub name_index_overflows: u64,
    /// Lookups that found their key in the entry cache.
    pub hot_hits: u64,
    /// Lookups that found their key neither in the memtable nor in the entry cache. They fall
    /// through to frozen memtables and to the filters of tables.
    pub hot_misses: u64,
    /// Blocks of tables that a lookup found in the cache.
    pub block_hits: u64,
    /// Blocks that a lookup had to read.
    pub block_misses: u64,
    /// Lookups that searched at least one block, because a filter let the key pass.
    pub table_looks: u64,
    /// False positives of filters: blocks that were searched for a key that they lack.
    pub filter_misses: u64,
    /// Flushes.
    pub flushes: u64,
    /// Bytes of the tables that flushes wrote.
    pub flushed_bytes: u64,
    /// Time that each flush took, in nanoseconds, with the pauses between its steps.
    pub flush_time: Histogram,
    /// Compactions.
    pub merges: u64,
    /// The part of `merges` that merged one piece, because the disk was full.
    pub merged_pieces: u64,
    /// Bytes of the tables that compactions wrote.
    pub merged_bytes: u64,
    /// Time that each compaction took, in nanoseconds, with the pauses between its steps.
    pub merge_time: Histogram,
    /// Segments that were collected.
    pub collected: u64,
    /// Bytes of live frames that were moved to collect them.
    pub moved_bytes: u64,
    /// Large records that were staged.
    pub staged: u64,
    /// Bytes of the frames that were staged.
    pub staged_bytes: u64,
    /// Bytes that the scrubber has read.
    pub scrubbed_bytes: u64,
    /// Damaged places that it has found.
    pub scrub_findings: u64,
    /// Files that could not be removed. They are removed when the engine is opened again.
    pub unremoved: u64,
    /// Whether the disk was full when the engine last allocated space.
    pub disk_full: bool,
}
