//! What the storage engine counts.

use dunlin_storage::Stats;

use super::page::{Distribution, Labels, Page};

/// Bounds for work in the background, in seconds.
const LONG: [f64; 7] = [0.1, 0.5, 1.0, 5.0, 10.0, 60.0, 600.0];
/// Bounds for the number of records in a batch.
const FRAMES: [f64; 9] = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0];
/// Bounds for the size of a batch.
const SIZES: [f64; 6] = [1e3, 1e4, 1e5, 1e6, 1e7, 1e8];

pub(super) fn write(page: &mut Page, stats: &Stats) {
    write_distributions(page, stats);
    write_caches(page, stats);
    let levels = (0..).zip(stats.level_bytes).filter(|(_, bytes)| *bytes > 0);
    page.gauges(
        "dunlin_storage_level_bytes",
        "Size of the index tables, by LSM level. Compaction moves them to deeper levels",
        levels.map(|(level, bytes)| (vec![("level", format!("{level}"))], bytes as f64)),
    );
    let gauges = [
        (
            "registers",
            "Keys in the storage engine, including tombstones, Paxos promises and chunks",
            stats.keys,
        ),
        (
            "disk_full",
            "1 if the disk is full and writes are refused",
            stats.disk_full.into(),
        ),
        ("segments", "Segments of the log", stats.segments),
        ("segment_bytes", "Size of the segments", stats.segment_bytes),
        (
            "live_bytes",
            "Live bytes in log segments",
            stats.live_segment_bytes,
        ),
        (
            "garbage_bytes",
            "Garbage bytes in log segments",
            stats.dead_segment_bytes,
        ),
        (
            "collection_debt_bytes",
            "Garbage bytes that are due for collection",
            stats.collection_debt_bytes,
        ),
        (
            "room_bytes",
            "Disk space preallocated for the log",
            stats.room_bytes,
        ),
        ("tables", "Tables of the index", stats.tables),
        (
            "table_entries",
            "Entries in all tables, including shadowed entries",
            stats.table_entries,
        ),
        (
            "merge_debt_bytes",
            "Compaction debt: bytes still to be written. Writes slow down as this grows",
            stats.merge_debt_bytes,
        ),
        (
            "pending_bytes",
            "Bytes queued for the log",
            stats.pending_bytes,
        ),
        (
            "memtable_bytes",
            "Memory used by memtables",
            stats.memtable_bytes,
        ),
        (
            "digest_bytes",
            "Memory for the digests of partitions",
            stats.digest_bytes,
        ),
        (
            "table_memory_bytes",
            "Memory for the filters and indexes of tables",
            stats.table_memory_bytes,
        ),
        (
            "cache_bytes",
            "Memory used by the entry cache",
            stats.cache_bytes,
        ),
        (
            "name_index_bytes",
            "Memory used by the name index of sorted scans",
            stats.name_index_bytes,
        ),
        (
            "name_index_overflows",
            "Recently scanned keyspaces whose name index does not fit",
            stats.name_index_overflows,
        ),
        ("pins", "Deprecated, always 0", stats.pins),
        ("pinned_bytes", "Deprecated, always 0", stats.pinned_bytes),
    ];
    for (name, help, value) in gauges {
        page.gauge(&format!("dunlin_storage_{name}"), help, value as f64);
    }
    let counters = [
        (
            "writes",
            "Records that were appended to the log",
            stats.writes,
        ),
        (
            "refused_writes",
            "Records refused because of overload or a full disk",
            stats.refused,
        ),
        ("reads", "Records that were read", stats.reads),
        (
            "cold_reads",
            "Reads that had to wait for the disk",
            stats.cold_reads,
        ),
        (
            "table_lookups",
            "Lookups that searched a table",
            stats.table_looks,
        ),
        (
            "useless_table_lookups",
            "Table lookups caused by a false positive of the filter",
            stats.filter_misses,
        ),
        (
            "flushed_bytes",
            "Table bytes written by flushes",
            stats.flushed_bytes,
        ),
        (
            "merged_bytes",
            "Table bytes written by compaction",
            stats.merged_bytes,
        ),
        (
            "merged_pieces",
            "Compactions cut short by a full disk",
            stats.merged_pieces,
        ),
        (
            "collected_segments",
            "Segments whose garbage was collected",
            stats.collected,
        ),
        (
            "moved_bytes",
            "Bytes rewritten by garbage collection",
            stats.moved_bytes,
        ),
        (
            "staged_records",
            "Large records staged in their own segments",
            stats.staged,
        ),
        (
            "staged_bytes",
            "Size of the large records staged in their own segments",
            stats.staged_bytes,
        ),
        (
            "scrubbed_bytes",
            "Bytes read by the scrubber",
            stats.scrubbed_bytes,
        ),
        (
            "scrub_findings",
            "Corruptions found by the scrubber",
            stats.scrub_findings,
        ),
        (
            "unremoved_files",
            "Files that could not be deleted. The next start deletes them",
            stats.unremoved,
        ),
    ];
    for (name, help, value) in counters {
        page.counter(&format!("dunlin_storage_{name}"), help, value);
    }
}

fn write_distributions(page: &mut Page, stats: &Stats) {
    let long = |histogram| Distribution::new(histogram, 1e-9, &LONG);
    let distributions = [
        (
            "sync_seconds",
            "Duration of log syncs",
            Distribution::of_nanos(&stats.sync_time),
        ),
        (
            "stall_seconds",
            "Duration of write stalls, during which writes were refused",
            long(&stats.stall_time),
        ),
        (
            "flush_seconds",
            "Duration of memtable flushes",
            long(&stats.flush_time),
        ),
        (
            "merge_seconds",
            "Duration of compactions",
            long(&stats.merge_time),
        ),
        (
            "batch_records",
            "Records per group commit",
            Distribution::new(&stats.batch_frames, 1.0, &FRAMES),
        ),
        (
            "batch_bytes",
            "Bytes per group commit",
            Distribution::new(&stats.batch_len, 1.0, &SIZES),
        ),
    ];
    for (name, help, value) in distributions {
        let name = format!("dunlin_storage_{name}");
        page.histograms(&name, help, [(Labels::new(), value)]);
    }
}

fn write_caches(page: &mut Page, stats: &Stats) {
    let of = |entries: u64, blocks: u64| {
        [("entries", entries), ("blocks", blocks)]
            .map(|(cache, count)| (vec![("cache", cache.to_owned())], count as f64))
    };
    page.counters(
        "dunlin_storage_cache_hits",
        "Cache hits",
        of(stats.hot_hits, stats.block_hits),
    );
    page.counters(
        "dunlin_storage_cache_misses",
        "Cache misses",
        of(stats.hot_misses, stats.block_misses),
    );
}
