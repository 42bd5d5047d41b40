//! Damage loses no more than it must: what else is lost with a broken file, and when a directory
//! still opens.

use std::sync::Arc;

use dunlin_protocol::PartitionId;
use dunlin_storage::{Engine, MemoryDisk, Options};

use crate::intercepted::Intercepted;
use crate::support::{SMALL, flush, key, look, maintain, record, store, tombstone, value};

const LARGE: Options = Options {
    segment_bytes: 64 << 10,
    pending_limit_bytes: 16 << 10,
    table_bytes: 64 << 10,
    ..SMALL
};

/// Flushes the memtable to a table.
fn to_table(engine: &Engine) {
    flush(engine);
    assert!(engine.snapshot("s").expect("flushes"));
    engine.remove_snapshot("s").expect("removes");
}

fn copy_of(disk: &MemoryDisk) -> MemoryDisk {
    let copy = MemoryDisk::new();
    for name in disk.names() {
        copy.insert(&name, &disk.contents(&name).expect("there"));
    }
    copy
}

/// Two blocks of a table, with different partitions, are damaged. A merge cannot read either of
/// them, so both partitions are suspect.
#[test]
fn a_merge_skips_no_damage_that_was_not_reported() {
    let disk = MemoryDisk::new();
    let engine = Engine::open(Arc::new(disk.clone()), LARGE)
        .expect("opens")
        .0;
    let name = |n: u64| n.to_be_bytes();
    for version in 1..=2u8 {
        for partition in 0..4 {
            for n in 0..100 {
                let record = record(version.into(), [version; 90]);
                store(&engine, key(partition, &name(n)), &record).expect("stores");
                flush(&engine);
            }
        }
        to_table(&engine);
    }
    let newest = disk
        .names()
        .into_iter()
        .rfind(|name| name.ends_with(".tbl"))
        .expect("a table");
    let len = disk.contents(&newest).expect("there").len() as u64;
    // In the middle of the blocks of partitions 0 and 2.
    for eighths in [1, 5] {
        disk.flip_bit(&newest, len * eighths);
    }
    // Two more tables, so that level 0 is merged.
    for n in 0..2 {
        store(&engine, key(9, &name(n)), &record(3, "x")).expect("stores");
        to_table(&engine);
    }
    while engine.maintain(1 << 20).unwrap_or(true) {}
    assert!(engine.stats().merges > 0);
    let suspects = engine.suspect_partitions();
    for partition in (0..4).filter(|partition| !suspects.contains(PartitionId(*partition))) {
        for n in 0..100 {
            let found = value(&engine, key(partition, &name(n)));
            assert_eq!(
                found,
                Some(vec![2; 90]),
                "partition {partition} is not suspect ({suspects:?}), key {n}"
            );
        }
    }
    maintain(&engine);
}

/// A table's only block is damaged, and the newest entry of a key is lost with it. The entry before
/// it is visible again, and is replaced a second time. That must not change the live bytes of other
/// records in the old record's segment.
#[test]
fn damage_of_one_partition_takes_no_record_of_another() {
    let disk = MemoryDisk::new();
    // Segments are removed when nothing refers to them, and are not collected before.
    let engine = Engine::open(
        Arc::new(disk.clone()),
        Options {
            garbage_percent: 100,
            ..LARGE
        },
    )
    .expect("opens")
    .0;
    let (healthy, rotten) = (key(0, b"a"), key(5, b"b"));
    let put = |at, n, len| {
        store(&engine, at, &record(n, vec![n as u8; len])).expect("stores");
        flush(&engine);
    };
    put(healthy, 1, 300);
    put(rotten, 1, 300);
    // The log continues in other segments.
    (1..400).for_each(|n| put(key(9, b"garbage"), n, 300));
    to_table(&engine);
    put(rotten, 2, 10);
    to_table(&engine);
    let newest = disk
        .names()
        .into_iter()
        .rfind(|name| name.ends_with(".tbl"))
        .expect("a table");
    disk.flip_bit(&newest, 8 * 8);
    // Two more tables, so that level 0 is merged.
    for n in 500..502 {
        put(key(9, b"garbage"), n, 300);
        to_table(&engine);
    }
    while engine.maintain(1 << 20).unwrap_or(true) {}
    let suspects = engine.suspect_partitions();
    assert!(suspects.contains(PartitionId(5)) && !suspects.contains(PartitionId(0)));
    // A suspect partition takes writes, too.
    put(rotten, 3, 10);
    to_table(&engine);
    maintain(&engine);
    assert_eq!(value(&engine, healthy), Some(vec![1; 300]));
}

/// A bit flips in the head of a frame that was replaced long ago. Nothing needs that frame, and
/// other partitions have lost nothing.
#[test]
fn rot_in_garbage_makes_no_partition_suspect_that_lost_nothing() {
    let disk = MemoryDisk::new();
    let engine = Engine::open(
        Arc::new(disk.clone()),
        Options {
            garbage_percent: 100,
            ..LARGE
        },
    )
    .expect("opens")
    .0;
    let put = |at, n: u64| {
        store(&engine, at, &record(n, vec![n as u8; 300])).expect("stores");
        flush(&engine);
    };
    put(key(0, b"a"), 1);
    put(key(9, b"garbage"), 1);
    let dead = look(&engine, key(9, b"garbage"))
        .register
        .record
        .expect("held")
        .place;
    (2..400).for_each(|n| put(key(9, b"garbage"), n));
    to_table(&engine);
    maintain(&engine);
    disk.flip_bit(
        &dead.segment().expect("in a segment").file_name(),
        dead.offset() * 8 + 8 * 8,
    );
    while !engine.scrub(1 << 20).expect("reads").ended {}
    assert_eq!(value(&engine, key(0, b"a")), Some(vec![1; 300]));
    let suspects = engine.suspect_partitions();
    assert!(!suspects.contains(PartitionId(0)), "{suspects:?}");
}

/// A file that is too damaged to be opened counts as missing. The engine opens and reports it.
#[test]
fn a_directory_opens_around_a_file_that_cannot_be_opened() {
    let disk = MemoryDisk::new();
    let engine = Engine::open(Arc::new(disk.clone()), LARGE)
        .expect("opens")
        .0;
    store(&engine, key(0, b"a"), &record(1, [1; 300])).expect("stores");
    to_table(&engine);
    drop(engine);
    disk.kill();
    for name in disk.names().into_iter().filter(|name| name.contains('/')) {
        // ext4 reports a lost inode with EUCLEAN when the file is opened.
        let lost = name.clone();
        let unclean = Intercepted::refusing(copy_of(&disk), move |it| (it == lost).then_some(117));
        let opened = Engine::open(Arc::new(unclean), LARGE);
        let (_, recovery) = opened.unwrap_or_else(|error| panic!("{name}: {error:?}"));
        assert!(recovery.damage_count > 0, "{name}");
    }
}

/// A node is killed on a full disk. What it allocates ahead when it is opened must not take the
/// space that its manifest needs.
#[test]
fn more_space_never_keeps_a_directory_from_opening() {
    let disk = MemoryDisk::new();
    let engine = Engine::open(Arc::new(disk.clone()), LARGE)
        .expect("opens")
        .0;
    for n in 0..50u64 {
        store(&engine, key(1, &n.to_be_bytes()), &record(1, [7; 300])).expect("stores");
        flush(&engine);
    }
    // Deletes use up the space ahead of the log.
    disk.set_capacity(Some(disk.used()));
    for n in 0.. {
        if store(&engine, key(1, &[n as u8]), &tombstone(n + 2)).is_err() {
            break;
        }
        flush(&engine);
    }
    drop(engine);
    disk.kill();
    // Other programs have taken the space of the reserve.
    disk.take("RESERVE");
    let opens = |free: u64| {
        let copy = copy_of(&disk);
        copy.set_capacity(Some(copy.used() + free));
        // The node is started again and again.
        (0..3).any(|_| Engine::open(Arc::new(copy.clone()), LARGE).is_ok())
    };
    let results: Vec<_> = (0..8u64)
        .chain(508..520)
        .map(|step| (step * 128, opens(step * 128)))
        .collect();
    let least = results
        .iter()
        .find(|(_, opens)| *opens)
        .expect("it opens with room")
        .0;
    let failed: Vec<_> = results
        .iter()
        .filter(|(free, opens)| *free > least && !opens)
        .collect();
    assert!(
        failed.is_empty(),
        "opens with {least} bytes free, and not with {failed:?}"
    );
}

const LONG_SEGMENTS: Options = Options {
    segment_bytes: 1 << 20,
    pending_limit_bytes: 64 << 10,
    disk_reserve_bytes: 128 << 10,
    ..SMALL
};

/// Stores a record, and returns the segment that has it.
fn first_segment(engine: &Engine) -> String {
    store(engine, key(1, b"a"), &record(1, [7; 600])).expect("stores");
    to_table(engine);
    let held = look(engine, key(1, b"a")).register.record.expect("held");
    held.place.segment().expect("in a segment").file_name()
}

/// A segment's header is damaged, which loses nothing and is found at each opening.
#[test]
fn restarts_beside_damage_take_no_more_space_than_others() {
    let used = |is_damaged: bool| {
        let disk = MemoryDisk::new();
        let open = || {
            Engine::open(Arc::new(disk.clone()), LONG_SEGMENTS)
                .expect("opens")
                .0
        };
        let mut engine = open();
        let segment = first_segment(&engine);
        if is_damaged {
            disk.flip_bit(&segment, 20 * 8);
        }
        for n in 0..40u64 {
            drop(engine);
            disk.kill();
            engine = open();
            store(&engine, key(1, &n.to_be_bytes()), &record(1, [7; 600])).expect("stores");
            to_table(&engine);
            maintain(&engine);
        }
        assert!(engine.suspect_partitions().is_empty());
        disk.used()
    };
    let (whole, damaged) = (used(false), used(true));
    assert!(damaged < 2 * whole, "{damaged} bytes, not {whole}");
}

/// The same damage on a disk that others have filled.
#[test]
fn a_full_disk_opens_beside_damage_that_loses_nothing() {
    for is_damaged in [false, true] {
        let disk = MemoryDisk::new();
        let engine = Engine::open(Arc::new(disk.clone()), LONG_SEGMENTS)
            .expect("opens")
            .0;
        let segment = first_segment(&engine);
        store(&engine, key(1, b"b"), &record(1, [7; 600])).expect("stores");
        flush(&engine);
        drop(engine);
        disk.kill();
        if is_damaged {
            disk.flip_bit(&segment, 20 * 8);
        }
        disk.take("RESERVE");
        disk.set_capacity(Some(disk.used()));
        for opening in 0..3 {
            let opened = Engine::open(Arc::new(disk.clone()), LONG_SEGMENTS);
            let (engine, _) = opened.unwrap_or_else(|error| {
                panic!("damaged: {is_damaged}, opening {opening}: {error:?}")
            });
            assert_eq!(value(&engine, key(1, b"b")), Some(vec![7; 600]));
            assert!(engine.suspect_partitions().is_empty());
            drop(engine);
            disk.kill();
        }
    }
}

/// A record was replaced since the last flush, and its old frame rots.
#[test]
fn rot_in_what_the_memtable_replaced_makes_no_partition_suspect() {
    let disk = MemoryDisk::new();
    let engine = Engine::open(Arc::new(disk.clone()), LARGE)
        .expect("opens")
        .0;
    let put = |at, n: u64| {
        store(&engine, at, &record(n, vec![n as u8; 600])).expect("stores");
        flush(&engine);
    };
    put(key(0, b"a"), 1);
    put(key(1, b"b"), 1);
    (1..=200).for_each(|n| put(key(9, b"garbage"), n));
    to_table(&engine);
    let dead = look(&engine, key(0, b"a"))
        .register
        .record
        .expect("held")
        .place;
    put(key(0, b"a"), 2);
    let name = dead.segment().expect("in a segment").file_name();
    disk.flip_bit(&name, (dead.offset() + 300) * 8);
    let mut found = 0;
    loop {
        let scrubbed = engine.scrub(1 << 20).expect("reads");
        found += scrubbed.damaged.len();
        if scrubbed.ended {
            break;
        }
    }
    assert!(found > 0);
    assert_eq!(value(&engine, key(0, b"a")), Some(vec![2; 600]));
    let suspects = engine.suspect_partitions();
    assert!(suspects.is_empty(), "{suspects:?}");
}

/// Somebody starts a node on a full disk again and again. No attempt takes the space that the next
/// one needs.
#[test]
fn an_opening_that_fails_on_a_full_disk_leaves_nothing() {
    let disk = MemoryDisk::new();
    let engine = Engine::open(Arc::new(disk.clone()), SMALL)
        .expect("opens")
        .0;
    for n in 0..100u64 {
        store(&engine, key(1, &n.to_be_bytes()), &record(1, [7; 300])).expect("stores");
        flush(&engine);
    }
    drop(engine);
    disk.kill();
    disk.take("RESERVE");
    let taken = |disk: &MemoryDisk| (disk.used(), disk.names());
    let mut failed = 0;
    for capacity in (disk.used() - 15_000..disk.used() + 1000).step_by(50) {
        let copy = copy_of(&disk);
        copy.set_capacity(Some(capacity));
        let mut before = taken(&copy);
        while Engine::open(Arc::new(copy.clone()), SMALL).is_err() {
            failed += 1;
            let after = taken(&copy);
            assert!(after.0 <= before.0, "{before:?}, and then {after:?}");
            assert_eq!(after.1, before.1);
            if after == before {
                break;
            }
            before = after;
        }
    }
    assert!(failed > 0);
}

/// Several frames of one segment rot. The scrubber looks for the losses in all tables, once.
#[test]
fn the_scrubber_reads_all_tables_once_for_a_damaged_segment() {
    let options = Options {
        memtable_bytes: 16 << 10,
        table_bytes: 4 << 10,
        segment_bytes: 256 << 10,
        pending_limit_bytes: 16 << 10,
        garbage_percent: 100,
        ..SMALL
    };
    let reads = |damaged: u64| {
        let disk = MemoryDisk::new();
        let engine = Engine::open(Arc::new(disk.clone()), options)
            .expect("opens")
            .0;
        let put = |partition: u16, name: &[u8], n: u64, len: usize| {
            let record = record(n, vec![n as u8; len]);
            while store(&engine, key(partition, name), &record).is_err() {
                flush(&engine);
                maintain(&engine);
            }
            flush(&engine);
        };
        put(0, b"kept", 1, 600);
        let mut dead = Vec::new();
        for n in 0..100 {
            put(1, b"garbage", n + 1, 1000);
            let held = look(&engine, key(1, b"garbage")).register.record;
            dead.push(held.expect("held").place);
        }
        for n in 0..4000u64 {
            put(2, &n.to_be_bytes(), 1, 90);
        }
        to_table(&engine);
        maintain(&engine);
        for place in &dead[..damaged as usize] {
            let name = place.segment().expect("in a segment").file_name();
            disk.flip_bit(&name, (place.offset() + 500) * 8);
        }
        disk.watch(true);
        while !engine.scrub(1000).expect("reads").ended {}
        disk.watch(false);
        disk.waits()
    };
    let counts = [0, 1, 20].map(reads);
    assert!(counts[2] < 2 * counts[1], "{counts:?}");
}
