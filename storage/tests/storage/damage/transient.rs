//! Transient faults leave nothing behind, and permanent ones cost no more than they destroy.

use std::sync::Arc;

use dunlin_protocol::{KeyspaceId, PartitionId};
use dunlin_storage::{
    Engine, FileError, MemoryDisk, Options, ReadError, load_blob, store_blob, verify,
};

use crate::support::{TINY, flush, key, look, maintain, record, store, value};

const KEYS: u8 = 40;
const PARTITION: PartitionId = PartitionId(1);
const FAULTS: [fn(&MemoryDisk, u64); 2] = [MemoryDisk::fail_reads, MemoryDisk::garble_reads];
const OPTIONS: Options = Options {
    cache_bytes: 0,
    ..TINY
};

fn open(disk: &MemoryDisk) -> Engine {
    let (engine, _) = Engine::open(Arc::new(disk.clone()), OPTIONS).expect("opens");
    engine.expect_retries();
    engine
}

fn put(engine: &Engine, n: u8) {
    store(engine, key(1, &[n]), &record(1, [n; 250])).expect("stores");
    flush(engine);
    maintain(engine);
}

fn filled() -> (MemoryDisk, Engine) {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    (0..KEYS).for_each(|n| put(&engine, n));
    (disk, engine)
}

#[track_caller]
fn assert_whole(engine: &Engine) {
    for n in 0..KEYS {
        assert_eq!(value(engine, key(1, &[n])), Some(vec![n; 250]));
    }
    assert!(engine.suspect_partitions().is_empty());
}

/// Returns the file and the offset of a key's record.
fn place(engine: &Engine, n: u8) -> (String, u64) {
    let place = look(engine, key(1, &[n]))
        .register
        .record
        .expect("there")
        .place;
    (place.segment().expect("large").file_name(), place.offset())
}

fn scrub(engine: &Engine) {
    while !engine.scrub(1 << 20).is_ok_and(|it| it.ended) {}
}

/// Writes to another partition, so that compactions are due. They may fail.
fn churn(engine: &Engine) {
    for n in 0..60 {
        let _ = store(engine, key(u16::from(n % 2) * 2, &[n]), &record(1, [n; 90]));
        flush(engine);
        while engine.maintain(1 << 20).unwrap_or(false) {}
    }
}

fn recheck_all(engine: &Engine) {
    assert!(engine.retry_reads());
    engine.recheck(&[0, 1, 2].map(PartitionId)).expect("reads");
}

#[test]
fn one_wrong_read_is_not_believed() {
    let (disk, engine) = filled();
    for n in 0..KEYS {
        disk.garble_reads(1);
        engine.get(key(1, &[n])).expect("reads again");
        disk.garble_reads(1);
        assert_eq!(engine.scrub(500).expect("reads").damaged, []);
    }
    disk.garble_reads(1);
    assert_eq!(verify(&disk).expect("reads").damaged, []);
    assert_whole(&engine);
}

#[test]
fn a_long_outage_under_load_destroys_nothing() {
    for fault in FAULTS {
        let (disk, engine) = filled();
        fault(&disk, u64::MAX);
        for _ in 0..2 {
            assert!(engine.get(key(1, &[0])).is_err());
            scrub(&engine);
            churn(&engine);
            assert!((0..30).all(|_| !engine.retry_reads()));
        }
        disk.heal();
        recheck_all(&engine);
        maintain(&engine);
        assert_whole(&engine);
        disk.crash(1);
        assert_whole(&open(&disk));
    }
}

#[test]
fn an_io_error_is_damage_only_once_it_has_lasted() {
    let (disk, engine) = filled();
    let (file, at) = place(&engine, 3);
    disk.break_range(&file, at..at + 1);
    assert!(matches!(
        engine.get(key(1, &[3])),
        Err(ReadError::Io { .. })
    ));
    assert!((0..19).all(|_| engine.retry_reads()));
    assert!(engine.suspect_partitions().is_empty());
    assert_eq!(engine.failing_file(), Some(file));
    recheck_all(&engine);
    assert!(engine.suspect_partitions().contains(PARTITION));
    maintain(&engine);
    disk.heal();
    recheck_all(&engine);
    assert_whole(&engine);
}

#[test]
fn an_opening_waits_for_the_disk_or_changes_nothing() {
    let (disk, _) = filled();
    for name in disk.names() {
        disk.kill();
        disk.break_range(&name, 0..u64::MAX);
        disk.recover_after(10);
        let engine = open(&disk);
        disk.heal();
        assert_whole(&engine);
    }
    disk.kill();
    disk.garble_reads(u64::MAX);
    disk.recover_after(4);
    assert_whole(&open(&disk));
    store_blob(&disk, "NOTES", b"1").expect("stores");
    disk.fail_reads(u64::MAX);
    assert!(Engine::open(Arc::new(disk.clone()), OPTIONS).is_err());
    assert!(matches!(
        load_blob(&disk, "NOTES"),
        Err(FileError::Io { .. })
    ));
    disk.heal();
    assert_whole(&open(&disk));
}

#[test]
fn no_check_clears_a_partition_whose_log_has_lost_a_write() {
    let (disk, engine) = filled();
    store(&engine, key(1, &[99]), &record(1, [9; 250])).expect("stores");
    engine.close().expect("closes");
    let (file, at) = place(&engine, 99);
    disk.flip_bit(&file, 8 * (at + 200));
    disk.kill();
    churn(&open(&disk));
    let engine = open(&disk);
    recheck_all(&engine);
    assert!(engine.suspect_partitions().contains(PARTITION));
}

#[test]
fn a_compaction_drops_only_damage_that_has_lasted() {
    for lasts in [false, true] {
        let (disk, engine) = filled();
        let table = disk
            .names()
            .into_iter()
            .find(|it| it.ends_with(".tbl"))
            .expect("a table");
        disk.flip_bit(&table, 80);
        churn(&engine);
        if lasts {
            (0..10).for_each(|_| recheck_all(&engine))
        } else {
            disk.flip_bit(&table, 80)
        }
        maintain(&engine);
        recheck_all(&engine);
        assert_eq!(engine.suspect_partitions().contains(PARTITION), lasts);
        let held = (0..KEYS)
            .filter(|n| value(&engine, key(1, &[*n])).is_some())
            .count() as u64;
        assert_eq!(held < KEYS.into(), lasts);
        salvage(&engine);
        disk.crash(1);
        let engine = open(&disk);
        let others = (0..60).filter(|n| value(&engine, key(u16::from(n % 2) * 2, &[*n])).is_some());
        assert_eq!(
            engine.sizes()[&KeyspaceId::DEFAULT].keys,
            held + others.count() as u64
        );
    }
}

#[test]
fn a_salvage_waits_out_a_new_fault_in_a_partition_that_was_damaged_before() {
    for is_given_up in [false, true] {
        let (disk, engine) = filled();
        let pairs = [(PARTITION, KeyspaceId::DEFAULT)];
        engine.mark_suspect(PARTITION).expect("marks");
        (0..10).for_each(|_| recheck_all(&engine));
        engine.set_aside(&pairs);
        if is_given_up {
            engine.discard(&[], &[PARTITION]).expect("gives up");
        }
        let table = disk.names().into_iter().find(|it| it.ends_with(".tbl"));
        let table = table.expect("a table");
        disk.flip_bit(&table, 80);
        for _ in 0..5 {
            assert!(!engine.salvage(&pairs).unwrap_or(false));
            engine.retry_reads();
        }
        assert!(engine.wants_retries());
        disk.flip_bit(&table, 80);
        salvage(&engine);
        assert_whole(&engine);
        engine.retry_reads();
        assert!(!engine.wants_retries());
    }
}

fn salvage(engine: &Engine) {
    engine
        .discard(&[], &[PARTITION])
        .expect("ends the suspicion");
    // A compaction fails when it first meets a damaged table.
    let is_done = |_| {
        engine
            .salvage(&[(PARTITION, KeyspaceId::DEFAULT)])
            .unwrap_or(false)
    };
    assert!((0..10).any(is_done));
}

#[test]
fn a_damaged_block_blames_no_partition_that_a_check_finds_intact() {
    let disk = MemoryDisk::new();
    let options = Options {
        cache_bytes: 0,
        ..Options::default()
    };
    let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    let all = Vec::from_iter((0..200).map(PartitionId));
    for partition in &all {
        let mut key = key(partition.0, &[7; 100]);
        key.keyspace = KeyspaceId(0);
        store(&engine, key, &record(1, [1; 20])).expect("stores");
    }
    flush(&engine);
    engine.check_partitions(&all);
    maintain(&engine);
    let table = disk.names().into_iter().find(|it| it.ends_with(".tbl"));
    disk.flip_bit(&table.expect("a table"), 80);
    scrub(&engine);
    let mut suspects = all.clone();
    suspects.retain(|it| engine.suspect_partitions().contains(*it));
    assert!((1..all.len()).contains(&suspects.len()), "{suspects:?}");
    // Each compaction would blame it anew, and so never get to drop the block.
    assert_eq!(engine.recheck(&suspects).expect("checks"), []);
}

#[test]
fn a_salvage_drops_a_damaged_block_although_nothing_is_discarded() {
    let (disk, engine) = filled();
    let table = disk.names().into_iter().find(|it| it.ends_with(".tbl"));
    disk.flip_bit(&table.expect("a table"), 80);
    let is_done = |_: &usize| {
        engine.retry_reads();
        let pairs = [(PARTITION, KeyspaceId::DEFAULT)];
        engine.salvage(&pairs).unwrap_or(false)
    };
    let rounds = (0..30).find(is_done).expect("the salvage ends");
    assert!(rounds >= 10, "the damage must last first");
    assert!(engine.suspect_partitions().contains(PARTITION));
    assert_eq!(verify(&disk).expect("reads").damaged, []);
}

#[test]
fn a_salvage_reads_nothing_for_empty_keyspaces() {
    let reads = |keyspaces: u32| {
        let (disk, engine) = filled();
        let pair = |n| (PARTITION, KeyspaceId(KeyspaceId::DEFAULT.0 + n));
        let (pairs, before) = (Vec::from_iter((0..keyspaces).map(pair)), disk.reads());
        assert!(engine.salvage(&pairs).expect("salvages"));
        disk.reads() - before
    };
    assert_eq!(reads(2_000), reads(1));
}

#[test]
fn a_salvage_drops_only_the_damaged_record() {
    let (disk, engine) = filled();
    let (file, at) = place(&engine, 3);
    disk.flip_bit(&file, 8 * at);
    scrub(&engine);
    maintain(&engine);
    salvage(&engine);
    maintain(&engine);
    disk.crash(1);
    let engine = open(&disk);
    assert_eq!(value(&engine, key(1, &[3])), None);
    put(&engine, 3);
    assert_whole(&engine);
    assert_eq!(verify(&disk).expect("reads").damaged, []);
}

#[test]
fn a_collection_does_not_renew_a_suspicion_that_the_owner_has_ended() {
    let (disk, engine) = filled();
    let (file, at) = place(&engine, 3);
    disk.flip_bit(&file, 8 * at);
    scrub(&engine);
    maintain(&engine);
    assert!(engine.suspect_partitions().contains(PARTITION));
    engine.discard(&[], &[PARTITION]).expect("ends it");
    maintain(&engine);
    assert!(engine.suspect_partitions().is_empty());
}

#[test]
fn rot_in_a_dead_record_goes_with_its_segment() {
    for offset in [0, 200] {
        let (disk, engine) = filled();
        let (file, at) = place(&engine, 3);
        put(&engine, 3);
        disk.flip_bit(&file, 8 * (at + offset));
        scrub(&engine);
        maintain(&engine);
        assert_eq!(verify(&disk).expect("reads").damaged, []);
        assert_whole(&engine);
    }
}

#[test]
fn a_shortage_of_descriptors_only_delays_writes() {
    let (disk, engine) = filled();
    let run_short = || {
        disk.set_descriptors(Some(0));
        disk.recover_after(3);
    };
    for n in KEYS..2 * KEYS {
        disk.set_descriptors(None);
        store(&engine, key(1, &[n]), &record(1, [n; 250])).expect("stores");
        run_short();
        flush(&engine);
        run_short();
        engine
            .stage(&[(key(1, &[n]), &record(1, [n; 2_000]))])
            .expect("stages");
        run_short();
        while engine.maintain(1 << 20).unwrap_or(false) {}
        disk.set_descriptors(None);
        maintain(&engine);
    }
    assert_whole(&engine);
}

#[test]
fn replay_keeps_a_record_whose_older_entry_is_damaged() {
    let (disk, engine) = filled();
    store(&engine, key(1, &[0]), &record(2, "new")).expect("stores");
    engine.close().expect("closes");
    for table in disk.names().iter().filter(|it| it.ends_with(".tbl")) {
        disk.flip_bit(table, 80);
    }
    disk.kill();
    let engine = open(&disk);
    assert!(engine.suspect_partitions().contains(PARTITION));
    salvage(&engine);
    assert_eq!(value(&engine, key(1, &[0])), Some(b"new".to_vec()));
}
