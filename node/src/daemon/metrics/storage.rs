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
        "Tables of the index, by level. Merges move them to deeper ones",
        levels.map(|(level, bytes)| (vec![("level", format!("{level}"))], bytes as f64)),
    );
    let gauges = [
        (
            "registers",
            "Keys that the engine holds, with deleted and promised ones, and chunks",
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
            "Part of the segments that is still needed",
            stats.live_segment_bytes,
        ),
        (
            "garbage_bytes",
            "Part of the segments that is no longer needed",
            stats.dead_segment_bytes,
        ),
        (
            "collection_debt_bytes",
            "Part of the garbage that is due to be collected",
            stats.collection_debt_bytes,
        ),
        (
            "room_bytes",
            "Disk space that is allocated ahead of the log",
            stats.room_bytes,
        ),
        ("tables", "Tables of the index", stats.tables),
        (
            "table_entries",
            "Entries of all tables, also those that newer ones hide",
            stats.table_entries,
        ),
        (
            "merge_debt_bytes",
            "Bytes that merges still have to write. Writes slow down as this grows",
            stats.merge_debt_bytes,
        ),
        (
            "pending_bytes",
            "Bytes that wait to be written to the log",
            stats.pending_bytes,
        ),
        (
            "memtable_bytes",
            "Memory for changes since the last flush",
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
            "Memory of the cache of entries",
            stats.cache_bytes,
        ),
        ("pins", "Open snapshots", stats.pins),
        (
            "pinned_bytes",
            "Memory that only open snapshots keep",
            stats.pinned_bytes,
        ),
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
            "Records that were refused, as overload or for a full disk",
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
            "Searches of a table that lacked the key, although its filter let the key pass",
            stats.filter_misses,
        ),
        (
            "flushed_bytes",
            "Bytes of tables that flushes wrote",
            stats.flushed_bytes,
        ),
        (
            "merged_bytes",
            "Bytes of tables that merges wrote",
            stats.merged_bytes,
        ),
        (
            "merged_pieces",
            "Merges that were cut short, because the disk was full",
            stats.merged_pieces,
        ),
        (
            "collected_segments",
            "Segments whose garbage was collected",
            stats.collected,
        ),
        (
            "moved_bytes",
            "Bytes that were moved to collect garbage",
            stats.moved_bytes,
        ),
        (
            "staged_records",
            "Large records that were written ahead",
            stats.staged,
        ),
        (
            "staged_bytes",
            "Size of the large records that were written ahead",
            stats.staged_bytes,
        ),
        (
            "scrubbed_bytes",
            "Bytes that were read to look for damage",
            stats.scrubbed_bytes,
        ),
        (
            "scrub_findings",
            "Damaged places that the scrubber has found",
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
            "Time that each sync of the log took",
            Distribution::of_nanos(&stats.sync_time),
        ),
        (
            "stall_seconds",
            "Length of each time in which writes were refused",
            long(&stats.stall_time),
        ),
        (
            "flush_seconds",
            "Time that each flush took",
            long(&stats.flush_time),
        ),
        (
            "merge_seconds",
            "Time that each merge took",
            long(&stats.merge_time),
        ),
        (
            "batch_records",
            "Records that were written at once",
            Distribution::new(&stats.batch_frames, 1.0, &FRAMES),
        ),
        (
            "batch_bytes",
            "Bytes that were written at once",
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
        "Lookups that found what they needed in a cache",
        of(stats.hot_hits, stats.block_hits),
    );
    page.counters(
        "dunlin_storage_cache_misses",
        "Lookups that did not find what they needed in a cache",
        of(stats.hot_misses, stats.block_misses),
    );
}
