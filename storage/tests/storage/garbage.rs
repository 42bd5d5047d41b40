//! The space of garbage is reclaimed, even while partitions are suspect.

use std::sync::Arc;

use dunlin_protocol::PartitionId;
use dunlin_storage::{Engine, MemoryDisk, Options, WriteError};

use crate::support::{Random, SMALL, flush, key, look, maintain, record, store, tombstone, value};

fn open(disk: &MemoryDisk, options: Options) -> Engine {
    Engine::open(Arc::new(disk.clone()), options)
        .expect("opens")
        .0
}

/// Stores a value. If it is refused because upkeep is behind, upkeep runs first.
fn put(engine: &Engine, partition: u16, name: &[u8], n: u64, len: usize) {
    let record = record(n, vec![n as u8; len]);
    let mut tries = 0;
    while let Err(error) = store(engine, key(partition, name), &record) {
        flush(engine);
        maintain(engine);
        tries += 1;
        assert!(tries < 100, "{error}");
    }
    flush(engine);
}

/// Flushes the memtable to a table.
fn to_table(engine: &Engine) {
    flush(engine);
    assert!(engine.snapshot("s").expect("flushes"));
    engine.remove_snapshot("s").expect("removes");
}

#[test]
fn a_suspect_partition_gives_its_garbage_back() {
    let options = Options {
        memtable_bytes: 8 << 10,
        segment_bytes: 16 << 10,
        pending_limit_bytes: 4 << 10,
        ..SMALL
    };
    let used = |is_suspect: bool, writes: u64| {
        let disk = MemoryDisk::new();
        let engine = open(&disk, options);
        if is_suspect {
            engine.mark_suspect(PartitionId(1)).expect("marks");
        }
        for n in 1..=writes {
            put(&engine, 1, b"hot", n, 600);
            if n % 16 == 0 {
                maintain(&engine);
            }
        }
        maintain(&engine);
        disk.used()
    };
    let (healthy, suspect) = (used(false, 500), [500, 1500].map(|n| used(true, n)));
    assert!(
        suspect.iter().all(|used| *used < 2 * healthy),
        "{suspect:?} bytes after 500 and 1,500 writes, not {healthy}"
    );
}

/// Overwrites 400 values at random. Returns the bytes moved, the most and the last bytes used, and
/// the number of flushes.
fn overwrite(lazy_collection: bool, capacity: Option<u64>) -> [u64; 4] {
    let options = Options {
        memtable_bytes: 16 << 10,
        segment_bytes: 64 << 10,
        pending_limit_bytes: 8 << 10,
        garbage_percent: 20,
        lazy_collection,
        ..SMALL
    };
    let (disk, mut random, mut most) = (MemoryDisk::new(), Random(1), 0);
    let engine = open(&disk, options);
    disk.set_capacity(capacity);
    for n in 1..=6_000 {
        put(&engine, 1, &random.below(400).to_be_bytes(), n, 2_000);
        maintain(&engine);
        assert!(!engine.is_disk_full(), "after {n} writes");
        most = most.max(disk.used());
    }
    let (moved, flushes) = (engine.stats().moved_bytes, engine.stats().flushes);
    while engine.pause().expect("pauses") {
        maintain(&engine);
    }
    let in_pause = engine.stats().moved_bytes - moved;
    assert!(
        in_pause < 2 * options.segment_bytes,
        "{in_pause} bytes moved"
    );
    while engine.rest().expect("rests") {
        maintain(&engine);
    }
    [moved, most, disk.used(), flushes]
}

#[test]
#[ignore = "long"]
fn lazy_collection_moves_less_and_gives_its_space_back() {
    let ([eager, needed, least, eager_flushes], [lazy, most, idle, flushes]) =
        (overwrite(false, None), overwrite(true, None));
    assert!(4 * lazy < eager, "{lazy} bytes moved, against {eager}");
    assert!(4 * flushes < eager_flushes, "{flushes}, {eager_flushes}");
    assert!(needed < most && most < 2 * needed, "{most}, {needed}");
    assert!(idle < least * 5 / 4, "{idle} when idle, {least}");
    // It fits wherever eager collection does.
    for is_lazy in [false, true] {
        overwrite(is_lazy, Some(needed.midpoint(most)));
    }
}

#[test]
fn waiting_garbage_is_collected_once_other_programs_take_the_space() {
    let options = Options {
        memtable_bytes: 16 << 10,
        segment_bytes: 64 << 10,
        lazy_collection: true,
        garbage_percent: 20,
        ..SMALL
    };
    let disk = MemoryDisk::new();
    let engine = open(&disk, options);
    for (key, n) in (0..400_u64).chain((0..400).step_by(3)).zip(1..) {
        put(&engine, 1, &key.to_be_bytes(), n, 2_000);
        maintain(&engine);
    }
    while engine.pause().expect("pauses") {
        maintain(&engine);
    }
    maintain(&engine);
    let before = disk.used();
    disk.set_capacity(Some(before + 3 * options.segment_bytes));
    maintain(&engine);
    assert!(
        disk.used() < before - 150_000,
        "{} of {before}",
        disk.used()
    );
}

#[test]
fn deletes_win_back_a_full_disk_also_with_a_suspect_partition() {
    let options = Options {
        memtable_bytes: 16 << 10,
        segment_bytes: 32 << 10,
        pending_limit_bytes: 8 << 10,
        ..SMALL
    };
    for is_suspect in [false, true] {
        let disk = MemoryDisk::new();
        let engine = open(&disk, options);
        if is_suspect {
            engine.mark_suspect(PartitionId(1)).expect("marks");
        }
        disk.set_capacity(Some(600_000));
        // On a full disk any step may fail, and the next one continues.
        let step = || {
            let _ = engine.write_pending();
            let _ = engine.maintain(1 << 20);
        };
        let mut count = 0u64;
        while count < 5000 {
            match store(&engine, key(1, &count.to_be_bytes()), &record(1, [7; 600])) {
                Ok(_) => count += 1,
                Err(WriteError::Overloaded) => {}
                Err(_) => break,
            }
            (0..3).for_each(|_| step());
        }
        assert!(engine.is_disk_full());
        for n in 0..count {
            let is_deleted = (0..100).any(|_| {
                let deleted = store(&engine, key(1, &n.to_be_bytes()), &tombstone(2));
                step();
                deleted.is_ok()
            });
            assert!(is_deleted, "key {n}");
        }
        (0..1000).for_each(|_| step());
        assert!(
            !engine.is_disk_full(),
            "suspect: {is_suspect}; {count} keys were deleted, {} bytes are used",
            disk.used()
        );
    }
}

/// Damage destroys the newest entry of a key. The entry before it is visible again, and the bytes
/// of its record are subtracted a second time. So the segment's count is too low for the records of
/// another partition there. One of them is small, from a time when few records were in the index.
#[test]
fn a_wrong_count_takes_no_record_that_is_held() {
    let disk = MemoryDisk::new();
    let options = Options {
        segment_bytes: 64 << 10,
        pending_limit_bytes: 16 << 10,
        table_bytes: 64 << 10,
        garbage_percent: 100,
        ..SMALL
    };
    let engine = open(&disk, options);
    put(&engine, 0, b"large", 1, 1000);
    put(&engine, 0, b"small", 1, 150);
    put(&engine, 0, b"dying", 1, 1000);
    put(&engine, 5, b"rotten", 1, 1500);
    let held = look(&engine, key(0, b"large")).register.record;
    let from = held.and_then(|held| held.place.segment()).expect("in one");
    // The log continues in other segments.
    (1..100).for_each(|n| put(&engine, 9, b"garbage", n, 1000));
    to_table(&engine);
    put(&engine, 5, b"rotten", 2, 10);
    to_table(&engine);
    let newest = disk
        .names()
        .into_iter()
        .rfind(|name| name.ends_with(".tbl"))
        .expect("a table");
    disk.flip_bit(&newest, 8 * 8);
    // Two more tables, so that level 0 is merged.
    for n in 500..502 {
        put(&engine, 9, b"garbage", n, 1000);
        to_table(&engine);
    }
    while engine.maintain(1 << 20).unwrap_or(true) {}
    let suspects = engine.suspect_partitions();
    assert!(suspects.contains(PartitionId(5)) && !suspects.contains(PartitionId(0)));
    put(&engine, 5, b"rotten", 3, 10);
    put(&engine, 0, b"dying", 2, 10);
    drop(engine);
    disk.kill();
    let engine = open(
        &disk,
        Options {
            inline_bytes: 200,
            ..options
        },
    );
    for _ in 0..3 {
        to_table(&engine);
        maintain(&engine);
    }
    assert_eq!(value(&engine, key(0, b"large")), Some(vec![1; 1000]));
    assert_eq!(value(&engine, key(0, b"small")), Some(vec![1; 150]));
    assert!(
        disk.contents(&from.file_name()).is_none(),
        "all that is live was moved, so the segment is removed"
    );
    drop(engine);
    let engine = open(&disk, options);
    assert_eq!(value(&engine, key(0, b"large")), Some(vec![1; 1000]));
    assert_eq!(value(&engine, key(0, b"small")), Some(vec![1; 150]));
}
