//! What remains after a fault: a disk that was full for a moment, and files that were lost or could
//! not be read.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dunlin_protocol::PartitionId;
use dunlin_storage::{Engine, MemoryDisk, Options, WriteError};

use crate::intercepted::{Call, Intercepted};
use crate::support::{SMALL, TINY, flush, key, maintain, open, record, store, value};

/// Returns a copy-on-write file system that is full after `left` more writes to segments.
fn filling(disk: &MemoryDisk, left: Arc<AtomicU64>) -> Intercepted {
    Intercepted::new(disk.clone(), move |call, name| {
        if call == Call::Write && name.starts_with("segments/") {
            left.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1))
                .map_err(|_| io::ErrorKind::StorageFull)?;
        }
        Ok(())
    })
}

/// A batch spans two segments, and the disk has space only for its first part. A crash after there
/// is space again causes no damage.
#[test]
fn a_batch_across_two_segments_survives_a_full_disk() {
    let mut split = 0;
    for before in 1..40 {
        let (disk, left) = (MemoryDisk::new(), Arc::new(AtomicU64::new(u64::MAX)));
        let fills = filling(&disk, left.clone());
        let (engine, _) = Engine::open(Arc::new(fills), SMALL).expect("opens");
        let mut n = 0u64;
        let mut put = || {
            n += 1;
            store(&engine, key(1, &n.to_be_bytes()), &record(1, [7; 50]))
        };
        for _ in 0..before {
            put().expect("stores");
            flush(&engine);
        }
        while put().is_ok() {}
        // One write succeeds.
        left.store(1, Ordering::Relaxed);
        if engine.write_pending().expect("a full disk is no failure") {
            continue;
        }
        split += 1;
        // Upkeep runs, as it does every two seconds.
        let flushes = engine.stats().flushes;
        for _ in 0..3 {
            let _ = engine.maintain(1 << 20);
        }
        let flushed_unwritten =
            engine.stats().flushes > flushes && engine.durable_upto() < engine.end();
        // Another program frees some space.
        left.store(u64::MAX, Ordering::Relaxed);
        maintain(&engine);
        flush(&engine);
        put().expect("there is room again");
        flush(&engine);
        let keys = engine.stats().keys;
        disk.crash(3);
        drop(engine);
        let (engine, recovery) = open(&disk);
        println!(
            "{before}: flushed what the log has not: {flushed_unwritten}; {:?} {:?}",
            recovery.damaged, recovery.suspects
        );
        assert_eq!(
            value(&engine, key(1, &1u64.to_be_bytes())),
            Some(vec![7; 50])
        );
        assert_eq!((recovery.damaged, engine.stats().keys), (vec![], keys));
    }
    assert!(split > 0);
}

/// The same, but the machine loses power while the disk is full.
#[test]
fn an_acknowledged_value_outlives_a_refused_batch() {
    let mut split = 0;
    for before in 1..20 {
        let (disk, left) = (MemoryDisk::new(), Arc::new(AtomicU64::new(u64::MAX)));
        let fills = filling(&disk, left.clone());
        let (engine, _) = Engine::open(Arc::new(fills), SMALL).expect("opens");
        let put =
            |n: u64, len: usize| store(&engine, key(1, b"key"), &record(n, vec![n as u8; len]));
        for n in 1..=before {
            put(n, 200).expect("stores");
            flush(&engine);
        }
        // These were never acknowledged.
        let mut n = before;
        while put(n + 1, 200).is_ok() {
            n += 1;
        }
        left.store(1, Ordering::Relaxed);
        if engine.write_pending().expect("a full disk is no failure") {
            continue;
        }
        split += 1;
        for _ in 0..3 {
            let _ = engine.maintain(1 << 20);
        }
        disk.crash(3);
        drop(engine);
        let (engine, _) = open(&disk);
        let (_, stored) = engine
            .get(key(1, b"key"))
            .expect("the value that was acknowledged, or a later one, is there");
        assert_eq!(
            stored.and_then(|stored| stored.content.bytes().map(|bytes| bytes.len())),
            Some(200)
        );
    }
    assert!(split > 0);
}

/// With `garbage_percent` above 50, there may be more garbage than live data that is not worth
/// collecting.
#[test]
fn garbage_that_is_not_collected_refuses_no_writes() {
    for garbage_percent in [20, 50, 80, 100] {
        let options = Options {
            garbage_percent,
            ..SMALL
        };
        let engine = Engine::open(Arc::new(MemoryDisk::new()), options)
            .expect("opens")
            .0;
        let mut refused = None;
        'all: for n in 1..8000u64 {
            // Every fourth record stays, and the others are overwritten.
            let name = if n % 4 == 0 { n } else { 0 };
            let mut tries = 0;
            while let Err(error) = store(&engine, key(1, &name.to_be_bytes()), &record(n, [7; 200]))
            {
                flush(&engine);
                maintain(&engine);
                tries += 1;
                if tries > 100 {
                    refused = Some((n, error.to_string()));
                    break 'all;
                }
            }
        }
        let stats = engine.stats();
        println!(
            "{garbage_percent}: {refused:?}, {} dead, {} live, {} to collect",
            stats.dead_segment_bytes, stats.live_segment_bytes, stats.collection_debt_bytes
        );
        assert_eq!(
            refused, None,
            "at {garbage_percent}, after a hundred times all the upkeep there is"
        );
    }
}

/// A table cannot be read at one opening, and merges continue without it. At the next opening it
/// can be read again.
#[test]
fn a_table_that_comes_back_hides_nothing_newer() {
    let put_all = |engine: &Engine, n: u64| {
        for name in 0..200u64 {
            while store(
                engine,
                key((name % 4) as u16, &name.to_be_bytes()),
                &record(n, vec![n as u8; 60]),
            )
            .is_err()
            {
                flush(engine);
                maintain(engine);
            }
        }
        flush(engine);
        maintain(engine);
    };
    let mut wrong = Vec::new();
    for number in 0.. {
        let disk = MemoryDisk::new();
        let open = || Engine::open(Arc::new(disk.clone()), TINY).expect("opens");
        let (engine, _) = open();
        put_all(&engine, 1);
        drop(engine);
        let tables: Vec<_> = disk
            .names()
            .into_iter()
            .filter(|name| name.ends_with(".tbl"))
            .collect();
        let Some(table) = tables.get(number) else {
            break;
        };
        let len = disk.contents(table).expect("there").len() as u64;
        disk.break_range(table, len - 1..len);
        let (engine, _) = open();
        // As if the partitions had been rebuilt.
        put_all(&engine, 2);
        drop(engine);
        disk.heal();
        let (engine, recovery) = open();
        let stale = (0..200u64).filter(|name| {
            let found = engine.get(key((name % 4) as u16, &name.to_be_bytes()));
            let value = found.map(|(_, stored)| {
                stored.and_then(|stored| stored.content.bytes().map(|b| b.to_vec()))
            });
            !matches!(value, Ok(Some(value)) if value == vec![2; 60])
        });
        wrong.push((number, stale.count(), recovery.damage_count));
    }
    println!("{wrong:?}");
    assert!(
        wrong.iter().all(|(_, stale, _)| *stale == 0),
        "table, keys with old values or none, damage that is reported: {wrong:?}"
    );
}

/// A file was lost, and everything in it was rewritten since.
#[test]
fn a_lost_file_is_not_reported_for_ever() {
    for suffix in [".seg", ".tbl"] {
        let disk = MemoryDisk::new();
        let open = || Engine::open(Arc::new(disk.clone()), TINY).expect("opens");
        let put_all = |engine: &Engine, n: u64| {
            for name in 0..200u64 {
                while store(
                    engine,
                    key((name % 4) as u16, &name.to_be_bytes()),
                    &record(n, vec![n as u8; 160]),
                )
                .is_err()
                {
                    flush(engine);
                    maintain(engine);
                }
            }
            flush(engine);
            maintain(engine);
        };
        let (engine, _) = open();
        put_all(&engine, 1);
        drop(engine);
        let lost = disk
            .names()
            .into_iter()
            .find(|name| name.ends_with(suffix))
            .expect("there is one");
        disk.take(&lost);
        let mut found = Vec::new();
        for n in 2..6 {
            let (engine, recovery) = open();
            found.push(recovery.damage_count);
            put_all(&engine, n);
            engine.close().expect("closes");
        }
        println!("{lost}: {found:?} damaged at each opening");
        assert_eq!(found.last(), Some(&0), "{lost}: {found:?}");
    }
}

/// A copy-on-write disk, such as btrfs, is full for a moment while the log enters a new segment.
/// Then it has space again, and loses power during the next flush.
#[test]
fn a_disk_that_was_full_where_a_segment_began_loses_nothing() {
    let (mut runs, mut lost, mut damaged) = (0, 0, 0);
    for (before, waiting, stop) in
        (1..20).flat_map(|b| (1..5).flat_map(move |w| (1..40).map(move |s| (b, w, s))))
    {
        let disk = MemoryDisk::new();
        disk.copy_on_write(true);
        let (engine, _) = open(&disk);
        let put = |n: u64| store(&engine, key(1, b"key"), &record(n, vec![n as u8; 200]));
        for n in 1..=before {
            put(n).expect("stores");
            flush(&engine);
        }
        disk.set_capacity(Some(0));
        for n in 0..waiting {
            put(before + 1 + n).expect("nobody knows yet that the disk is full");
        }
        if engine.write_pending().expect("a full disk is no failure") {
            continue;
        }
        disk.set_capacity(None);
        disk.stop_at(disk.operations() + stop);
        while engine.maintain(1 << 20).is_ok_and(|more| more) {}
        disk.crash(stop);
        drop(engine);
        let (engine, recovery) = open(&disk);
        runs += 1;
        lost += u64::from(engine.get(key(1, b"key")).is_err());
        damaged += u64::from(!recovery.damaged.is_empty());
    }
    assert_eq!(
        (lost, damaged),
        (0, 0),
        "acknowledged values lost, and whole directories suspect, in {runs} runs"
    );
}

/// A partition is to be marked while the disk is full. Later a merge passes over its damage.
#[test]
fn a_mark_that_a_full_disk_refused_is_made_durable_later() {
    let disk = MemoryDisk::new();
    let options = Options {
        segment_bytes: 64 << 10,
        pending_limit_bytes: 16 << 10,
        table_bytes: 64 << 10,
        ..SMALL
    };
    let open = || {
        Engine::open(Arc::new(disk.clone()), options)
            .expect("opens")
            .0
    };
    let engine = open();
    let put = |partition: u16, n: u64, version: u8| {
        let record = record(version.into(), [version; 90]);
        store(&engine, key(partition, &n.to_be_bytes()), &record).expect("stores");
        flush(&engine);
    };
    let to_table = || {
        assert!(engine.snapshot("s").expect("flushes"));
        engine.remove_snapshot("s").expect("removes");
    };
    for version in 1..=2 {
        (0..4).for_each(|partition| (0..100).for_each(|n| put(partition, n, version)));
        to_table();
    }
    let newest = disk
        .names()
        .into_iter()
        .rfind(|name| name.ends_with(".tbl"))
        .expect("a table");
    let len = disk.contents(&newest).expect("there").len() as u64;
    disk.flip_bit(&newest, len);
    disk.set_capacity(Some(0));
    let marked = engine.mark_suspect(PartitionId(0));
    assert!(matches!(marked, Err(WriteError::DiskFull)), "{marked:?}");
    assert!(engine.wants_upkeep());
    disk.set_capacity(None);
    for n in 0..2 {
        put(9, n, 3);
        to_table();
    }
    while engine.maintain(1 << 20).unwrap_or(true) {}
    assert!(engine.stats().merges > 0);
    drop(engine);
    disk.crash(1);
    assert!(open().suspect_partitions().contains(PartitionId(0)));
}
