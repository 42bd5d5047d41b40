//! Collecting segments that are longer than one step.

use std::sync::Arc;

use dunlin_storage::{Engine, MemoryDisk, Options, SegmentId, WriteError, verify};

use crate::support::{SMALL, flush, key, look, maintain, record, store, value};

/// A step of collection reads enough for two of the largest frames at once. These segments are
/// longer.
const LONG: Options = Options {
    segment_bytes: 4 << 20,
    memtable_bytes: 64 << 10,
    table_bytes: 1 << 20,
    ..SMALL
};

fn open(disk: &MemoryDisk) -> Engine {
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), LONG).expect("opens");
    assert_eq!(recovery.damaged, []);
    engine
}

fn put(engine: &Engine, name: &[u8], n: u64, len: usize) {
    store(engine, key(1, name), &record(n, vec![n as u8; len])).expect("stores");
    flush(engine);
}

/// Writes so much garbage that the log continues in another segment.
fn fill_segment(engine: &Engine) {
    (0..45).for_each(|n| put(engine, b"garbage", n, 100_000));
}

/// Fills the memtable, and does upkeep until it is flushed.
fn flush_memtable(engine: &Engine) {
    let before = engine.stats().flushes;
    // The keys differ each time, so nothing has to be merged.
    let mut n = before * 10_000;
    while engine.stats().memtable_bytes < LONG.memtable_bytes {
        n += 1;
        put(engine, &n.to_be_bytes(), n, 90);
    }
    while engine.stats().flushes == before {
        engine.maintain(u64::MAX).expect("maintains");
    }
}

fn segment(engine: &Engine, name: &[u8]) -> SegmentId {
    let held = look(engine, key(1, name))
        .register
        .record
        .expect("a record");
    held.place.segment().expect("in a segment")
}

/// Returns an engine that has moved the records of these keys, of 4,000 bytes each, to a cold
/// segment.
fn with_moved(disk: &MemoryDisk, names: &[&[u8]]) -> Engine {
    let engine = open(disk);
    names.iter().for_each(|name| put(&engine, name, 7, 4000));
    fill_segment(&engine);
    flush_memtable(&engine);
    maintain(&engine);
    assert_eq!(engine.stats().collected, 1);
    engine
}

/// Everything that was moved before dies and is flushed while more is moved to the same segment.
#[test]
fn a_cold_segment_stays_while_records_move_to_it() {
    let disk = MemoryDisk::new();
    let engine = with_moved(&disk, &[b"a"]);
    put(&engine, b"b", 8, 4000);
    fill_segment(&engine);
    flush_memtable(&engine);
    let from = segment(&engine, b"b");
    put(&engine, b"a", 9, 10);
    assert!(engine.maintain(1).expect("collects"));
    assert_eq!(
        (engine.stats().collected, segment(&engine, b"b")),
        (1, from),
        "not all of it yet"
    );
    flush_memtable(&engine);
    maintain(&engine);
    assert!(engine.stats().collected > 1);
    assert_ne!(segment(&engine, b"b"), from);
    assert_eq!(value(&engine, key(1, b"b")), Some(vec![8; 4000]));
    assert_eq!(verify(&disk).expect("verifies").damaged, []);
    drop(engine);
    assert_eq!(value(&open(&disk), key(1, b"b")), Some(vec![8; 4000]));
}

/// A cold segment is collected like any other one, into another cold segment.
#[test]
fn a_segment_is_not_collected_into_itself() {
    let disk = MemoryDisk::new();
    let names: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];
    let engine = with_moved(&disk, &names);
    let from = segment(&engine, b"d");
    names[..3].iter().for_each(|name| put(&engine, name, 8, 10));
    flush_memtable(&engine);
    maintain(&engine);
    assert_ne!(segment(&engine, b"d"), from);
    flush_memtable(&engine);
    maintain(&engine);
    assert_eq!(disk.contents(&from.file_name()), None);
    assert_eq!(value(&open(&disk), key(1, b"d")), Some(vec![7; 4000]));
}

/// Collection must not hold the segment that it moved to last.
#[test]
fn a_dead_cold_segment_is_removed() {
    let disk = MemoryDisk::new();
    let engine = with_moved(&disk, &[b"a"]);
    let cold = segment(&engine, b"a");
    put(&engine, b"a", 8, 10);
    flush_memtable(&engine);
    maintain(&engine);
    assert!(disk.contents(&cold.file_name()).is_none());
}

/// On a full disk, a failed attempt must not take space.
#[test]
fn failed_moves_take_no_space() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    // Some records are in the first part that is read, and some in the second.
    for n in 0..39 {
        put(&engine, &[if n % 35 < 4 { n } else { 99 }], 7, 100_000);
    }
    fill_segment(&engine);
    flush_memtable(&engine);
    let before = disk.names();
    // This much space is left when upkeep has used its reserve.
    let reserve = disk.contents("RESERVE").expect("it is kept").len() as u64;
    disk.set_capacity(Some(disk.used() + 500_000 - reserve));
    for tried in 0..5 {
        let refused = loop {
            match engine.maintain(1) {
                Ok(more) => assert!(more, "there is something to move"),
                Err(error) => break error,
            }
        };
        assert!(matches!(refused, WriteError::DiskFull), "{refused}");
        let is_new = |name: &&String| name.starts_with("segments/") && !before.contains(name);
        for name in disk.names().iter().filter(is_new) {
            let contents = disk.contents(name).expect("there");
            assert!(
                !contents.is_empty(),
                "try {tried}: {name} is left without its header"
            );
            assert!(
                contents.iter().skip(64).all(|byte| *byte == 0),
                "try {tried}: {name} has something behind its header"
            );
        }
    }
    disk.set_capacity(None);
    maintain(&engine);
    assert_eq!(engine.stats().collected, 1);
    assert_eq!(value(&open(&disk), key(1, &[3])), Some(vec![7; 100_000]));
}

/// The header of an almost empty segment is no garbage that could be collected.
#[test]
fn collection_comes_to_an_end() {
    let disk = MemoryDisk::new();
    let options = Options {
        garbage_percent: 1,
        ..LONG
    };
    let engine = Engine::open(Arc::new(disk.clone()), options)
        .expect("opens")
        .0;
    put(&engine, b"a", 7, 200);
    fill_segment(&engine);
    flush_memtable(&engine);
    let steps = (0..1000)
        .take_while(|_| engine.maintain(u64::MAX).expect("maintains"))
        .count();
    assert!(
        steps < 100 && engine.stats().collected == 1,
        "{steps} steps"
    );
}

/// These records are part of the index, so nothing refers to their frames.
#[test]
fn collection_does_not_look_up_small_records() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    put(&engine, b"large", 7, 4000);
    (0..500).for_each(|n: u16| put(&engine, &n.to_be_bytes(), 7, 50));
    fill_segment(&engine);
    flush_memtable(&engine);
    let before = engine.stats();
    maintain(&engine);
    let stats = engine.stats();
    assert_eq!((stats.collected, stats.moved_bytes > 4000), (1, true));
    let looks = stats.table_looks - before.table_looks;
    assert!(
        looks < 50,
        "{looks} keys were looked up for one large record"
    );
}

/// `inline_bytes` is larger now than when the segment was written. What was written then is still
/// in the segment.
#[test]
fn records_that_were_large_once_are_moved() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    put(&engine, b"a", 7, 300);
    put(&engine, b"b", 8, 4000);
    fill_segment(&engine);
    flush_memtable(&engine);
    let from = segment(&engine, b"a");
    drop(engine);
    let options = Options {
        inline_bytes: 400,
        ..LONG
    };
    let engine = Engine::open(Arc::new(disk.clone()), options)
        .expect("opens")
        .0;
    maintain(&engine);
    flush_memtable(&engine);
    maintain(&engine);
    assert_eq!(
        disk.contents(&from.file_name()),
        None,
        "nothing refers to it any more"
    );
    assert_eq!(value(&engine, key(1, b"a")), Some(vec![7; 300]));
    assert_eq!(value(&engine, key(1, b"b")), Some(vec![8; 4000]));
}

#[test]
fn a_full_disk_does_not_restart_their_collection_for_ever() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    (0..40).for_each(|n| put(&engine, &[n], 7, 300));
    fill_segment(&engine);
    flush_memtable(&engine);
    drop(engine);
    let options = Options {
        inline_bytes: 400,
        disk_reserve_bytes: 1 << 20,
        ..LONG
    };
    let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    let from = segment(&engine, &[0]);
    disk.set_capacity(Some(disk.used() + 4_096));
    let rests = (0..200).any(|_| !engine.maintain(u64::MAX).expect("the reserve suffices"));
    assert!(rests, "{:?}", engine.stats());
    assert_eq!(disk.contents(&from.file_name()), None);
    assert_eq!(value(&engine, key(1, &[39])), Some(vec![7; 300]));
}

/// Moved records take space twice until a flush, and the flush needs space, too.
#[test]
fn collection_frees_a_full_disk() {
    const KEYS: u64 = 200;
    let disk = MemoryDisk::new();
    let options = Options {
        segment_bytes: 32 << 10,
        pending_limit_bytes: 8 << 10,
        memtable_bytes: 16 << 10,
        ..SMALL
    };
    let engine = Engine::open(Arc::new(disk.clone()), options)
        .expect("opens")
        .0;
    for n in 0..KEYS {
        put(&engine, &n.to_be_bytes(), 1, 600);
        maintain(&engine);
    }
    for n in (0..KEYS).step_by(2) {
        put(&engine, &n.to_be_bytes(), 2, 10);
    }
    disk.set_capacity(Some(disk.used() + 2000));
    // On a full disk a step may fail, and the next one continues.
    let ends = (0..1000).any(|_| matches!(engine.maintain(1 << 20), Ok(false)));
    let stats = engine.stats();
    assert!(
        ends && !stats.disk_full,
        "{} bytes of garbage stay",
        stats.dead_segment_bytes
    );
    assert!((0..KEYS).all(|n| value(&engine, key(1, &n.to_be_bytes())).is_some()));
}
