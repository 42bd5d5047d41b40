//! Disks that behave like real ones: they cannot preallocate, fill up in the middle of a write, or
//! have sectors that cannot be read.

use std::sync::Arc;

use dunlin_protocol::{KeyspaceId, PartitionId};
use dunlin_storage::{
    DamageKind, Engine, MemoryDisk, Options, ReadError, Recovery, ScanRange, Wait, WriteError,
};

use crate::support::{SMALL, TINY, flush, key, look, maintain, open, record, stamp, store, value};

fn open_with(disk: &MemoryDisk, options: Options) -> (Engine, Recovery) {
    Engine::open(Arc::new(disk.clone()), options).expect("opens")
}

#[test]
fn nothing_is_lost_where_files_cannot_be_preallocated() {
    let disk = MemoryDisk::new();
    disk.refuse_allocation(true);
    let (engine, _) = open(&disk);
    for n in 0..200u64 {
        store(&engine, key(1, &n.to_be_bytes()), &record(1, [n as u8; 50])).expect("stores");
        flush(&engine);
    }
    // The first opening writes the last batch anew, and the second opening finds it there.
    for _ in 0..3 {
        disk.kill();
        let (engine, recovery) = open(&disk);
        assert_eq!((recovery.damaged, engine.stats().keys), (vec![], 200));
    }
}

/// A short write, or a sync that finds no space, is no failure of the disk, as long as nothing
/// depends on it.
#[test]
fn a_disk_that_fills_up_in_the_middle_of_a_write_continues_once_there_is_space() {
    for is_delayed in [false, true] {
        let disk = MemoryDisk::new();
        let (engine, _) = open_with(&disk, TINY);
        disk.delay_allocation(is_delayed);
        let stage = |n: u64| {
            let (name, record) = (n.to_be_bytes(), record(1, vec![n as u8; 777]));
            engine.stage(&[(key(1, &name), &record)]).map(drop)
        };
        stage(0).expect("there is room");
        disk.set_capacity(Some(disk.used() + 5_000));
        let refused = (1..100).find_map(|n| stage(n).err());
        assert!(matches!(refused, Some(WriteError::DiskFull)), "{refused:?}");
        let mut count = 0u64;
        let refused = loop {
            match store(&engine, key(0, &count.to_be_bytes()), &record(1, [7; 60])) {
                Ok(_) => count += 1,
                Err(WriteError::Overloaded) => while engine.maintain(300).is_ok_and(|more| more) {},
                Err(error) => break error,
            }
            while engine.write_pending().expect("a full disk is no failure") {}
        };
        assert!(
            matches!(refused, WriteError::DiskFull) && engine.is_disk_full(),
            "{refused}"
        );
        disk.set_capacity(None);
        maintain(&engine);
        store(&engine, key(0, b"new"), &record(1, "new")).expect("there is room again");
        stage(100).expect("there is room again");
        flush(&engine);
        for n in 0..count {
            assert_eq!(value(&engine, key(0, &n.to_be_bytes())), Some(vec![7; 60]));
        }
        disk.crash(1);
        let (engine, recovery) = open_with(&disk, TINY);
        assert_eq!((recovery.damaged, engine.stats().keys), (vec![], count + 1));
    }
}

/// There is space again, and the owner first says that nothing was written for a while, as a node
/// does every two seconds.
#[test]
fn an_idle_engine_writes_a_refused_batch_once_there_is_space() {
    let disk = MemoryDisk::new();
    disk.copy_on_write(true);
    let options = Options {
        segment_bytes: 16 << 20,
        pending_limit_bytes: 64 << 10,
        disk_reserve_bytes: 128 << 10,
        ..SMALL
    };
    let (engine, _) = open_with(&disk, options);
    store(&engine, key(1, b"a"), &record(1, "a")).expect("stores");
    flush(&engine);
    disk.set_capacity(Some(0));
    let position = store(&engine, key(1, b"b"), &record(1, "b"))
        .expect("nobody knows yet that the disk is full");
    assert!(!engine.write_pending().expect("a full disk is no failure"));
    // On a full disk both may fail.
    let rest = || {
        let _ = engine.rest();
        let _ = engine.maintain(1 << 20);
    };
    (0..3).for_each(|_| rest());
    assert!(engine.durable_upto() < position);
    disk.set_capacity(None);
    (0..3).for_each(|_| rest());
    assert!(engine.durable_upto() >= position && !engine.is_disk_full());
}

/// If nothing is written in place, allocated space guarantees nothing.
#[test]
fn a_batch_that_a_full_disk_refuses_waits_for_space() {
    let disk = MemoryDisk::new();
    disk.copy_on_write(true);
    let (engine, _) = open(&disk);
    store(&engine, key(1, b"a"), &record(1, "a")).expect("stores");
    flush(&engine);
    disk.set_capacity(Some(0));
    let position = store(&engine, key(1, b"b"), &record(1, "b"))
        .expect("nobody knows yet that the disk is full");
    for _ in 0..3 {
        assert!(!engine.write_pending().expect("a full disk is no failure"));
        assert!(engine.durable_upto() < position && engine.is_disk_full());
    }
    assert_eq!(value(&engine, key(1, b"b")), Some(b"b".to_vec()));
    assert!(matches!(
        store(&engine, key(1, b"c"), &record(1, "c")),
        Err(WriteError::DiskFull)
    ));
    assert!(matches!(engine.close(), Err(WriteError::DiskFull)));
    disk.set_capacity(None);
    maintain(&engine);
    assert!(engine.durable_upto() >= position && !engine.is_disk_full());
    store(&engine, key(1, b"c"), &record(1, "c")).expect("there is room again");
    flush(&engine);
    disk.crash(3);
    let (engine, recovery) = open(&disk);
    assert_eq!((recovery.damaged, engine.stats().keys), (vec![], 3));
}

/// Returns an engine whose tables and segments have values of every length.
fn fill(disk: &MemoryDisk) -> Engine {
    let (engine, _) = open_with(disk, TINY);
    for n in 0..200u64 {
        while store(
            &engine,
            key((n % 4) as u16, &n.to_be_bytes()),
            &record(1, vec![7; (n as usize * 7) % 300]),
        )
        .is_err()
        {
            flush(&engine);
            maintain(&engine);
        }
    }
    flush(&engine);
    maintain(&engine);
    engine
}

#[test]
fn upkeep_works_around_unreadable_sectors() {
    let disk = MemoryDisk::new();
    let engine = fill(&disk);
    let tables: Vec<_> = disk
        .names()
        .into_iter()
        .filter(|name| name.ends_with(".tbl"))
        .collect();
    let segments: Vec<_> = disk
        .names()
        .into_iter()
        .filter(|name| name.ends_with(".seg"))
        .collect();
    assert!(tables.len() > 1 && segments.len() > 4);
    disk.break_range(&tables[0], 700..701);
    disk.break_range(&segments[0], 700..701);
    // Everything is merged and collected again and again.
    let mut failures = 0;
    for n in 0..2000u64 {
        let name = (n % 200).to_be_bytes();
        let at = key((n % 4) as u16, &name);
        let mut tries = 0;
        while let Err(error) = store(&engine, at, &record(n + 2, vec![8; (n as usize * 7) % 300])) {
            if let WriteError::Read(error) = &error {
                // The key's entry cannot be read, and its partition is suspect.
                assert_eq!(error.status(), dunlin_protocol::Status::Corruption);
                break;
            }
            tries += 1;
            assert!(tries < 50, "{n}: {error}, {:?}", engine.stats());
            flush(&engine);
            while engine.maintain(1 << 20).unwrap_or_else(|error| {
                failures += 1;
                assert!(!engine.is_poisoned() && failures < 20, "{error}");
                true
            }) {}
        }
    }
    assert!(failures > 0);
    assert!(
        engine.suspect_partitions().named().count() > 0 || engine.suspect_partitions().is_all()
    );
}

#[test]
fn a_directory_with_unreadable_sectors_opens() {
    let disk = MemoryDisk::new();
    drop(fill(&disk));
    for name in disk
        .names()
        .into_iter()
        .filter(|name| name.contains('/') || name == "MANIFEST")
    {
        let len = disk.contents(&name).expect("there").len() as u64;
        for at in (0..len).step_by(len as usize / 5 + 1).chain([len - 1]) {
            let copy = MemoryDisk::new();
            for name in disk.names() {
                copy.insert(&name, &disk.contents(&name).expect("there"));
            }
            copy.break_range(&name, at..at + 1);
            let (engine, recovery) = open_with(&copy, TINY);
            if let Some(damage) = recovery.damaged.first() {
                assert_eq!(damage.file, name);
            }
            store(&engine, key(9, b"new"), &record(1, "new")).expect("stores");
            flush(&engine);
        }
    }
}

/// The part of a write that a crash cut off is void, and can be read. A sector that cannot be read
/// may have had acknowledged frames.
#[test]
fn an_unreadable_end_of_the_log_is_no_torn_write() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    for n in 0..5u64 {
        store(&engine, key(1, b"a"), &record(n + 1, [7; 50])).expect("stores");
        flush(&engine);
    }
    drop(engine);
    let last_of = |name: &String| {
        let bytes = disk.contents(name).expect("there");
        bytes
            .windows(50)
            .rposition(|bytes| *bytes == [7; 50])
            .map(|at| at as u64 + 49)
    };
    let (segment, end) = disk
        .names()
        .into_iter()
        .rev()
        .find_map(|name| last_of(&name).map(|end| (name, end)))
        .expect("it was stored");
    let copy = |is_broken: bool| {
        let copy = MemoryDisk::new();
        // The power failed before the disk knew how far the log is synced.
        for name in disk.names().into_iter().filter(|name| name != "SYNCED") {
            copy.insert(&name, &disk.contents(&name).expect("there"));
        }
        if is_broken {
            copy.break_range(&segment, end..end + 1)
        } else {
            copy.flip_bit(&segment, end * 8)
        }
        open(&copy).1
    };
    let torn = copy(false);
    assert!(torn.damaged.is_empty() && torn.torn_bytes > 0);
    let unreadable = copy(true);
    assert_eq!(
        unreadable
            .damaged
            .iter()
            .map(|damage| damage.kind)
            .collect::<Vec<_>>(),
        [DamageKind::Checksum]
    );
    assert!(unreadable.suspects.contains(PartitionId(1)));
}

#[test]
fn a_temporary_read_error_is_no_damage() {
    let disk = MemoryDisk::new();
    drop(fill(&disk));
    let mut n = 1;
    loop {
        disk.kill();
        disk.fail_read(n);
        let (engine, recovery) = open_with(&disk, TINY);
        assert_eq!(recovery.damaged, []);
        for n in 0..200u64 {
            let expected = vec![7; (n as usize * 7) % 300];
            assert_eq!(
                value(&engine, key((n % 4) as u16, &n.to_be_bytes())),
                Some(expected)
            );
        }
        assert_eq!(engine.suspect_partitions().named().count(), 0);
        if disk.has_plan() {
            break;
        }
        n += 7;
    }
    assert!(n > 100);
}

/// There are twenty file descriptors for hundreds of files.
#[test]
fn an_engine_works_with_more_files_than_descriptors() {
    let disk = MemoryDisk::new();
    let options = Options {
        inline_bytes: 0,
        memtable_bytes: 4 << 10,
        table_bytes: 1 << 10,
        ..TINY
    };
    let name = |n: u64| (n * 7919 % 3000).to_be_bytes();
    let contents = |n: u64, round: u8| vec![n as u8 ^ round; 200];
    let write = |engine: &Engine, round: u8| {
        for n in 0..3000 {
            while store(
                engine,
                key(1, &name(n)),
                &record(round.into(), contents(n, round)),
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
    disk.set_descriptors(Some(20));
    let (engine, _) = open_with(&disk, options);
    write(&engine, 1);
    assert!(disk.names().len() > 200, "{}", disk.names().len());
    drop(engine);
    assert_eq!(disk.open_files(), 0);
    let all_open = Engine::open(
        Arc::new(disk.clone()),
        Options {
            open_files: 1000,
            ..options
        },
    );
    assert!(
        all_open.is_err(),
        "the descriptors do not suffice for all files"
    );
    drop(all_open);

    let (engine, recovery) = open_with(&disk, options);
    assert_eq!(recovery.damaged, []);
    let engine = Arc::new(engine);
    let pinned = engine.pin().expect("pins");
    write(&engine, 2);
    for n in 0..3000 {
        assert_eq!(value(&engine, key(1, &name(n))), Some(contents(n, 2)));
    }
    // Files that were merged or collected since stay readable, though almost none of them are open.
    let mut seen = 0;
    let range = ScanRange::all(KeyspaceId::DEFAULT, PartitionId(0), PartitionId(2));
    let mut held = Vec::new();
    pinned
        .scan(range, usize::MAX, &mut |_, key, entry| {
            held.push((key.to_vec(), entry.register.record.expect("all have one")));
            true
        })
        .expect("reads");
    for (name, held) in &held {
        let stored = pinned.load(key(1, name), held).expect("loads");
        assert_eq!(
            (
                stored.content.bytes().map(|bytes| bytes.len()),
                held.head.stamp
            ),
            (Some(200), stamp(1))
        );
        seen += 1;
    }
    assert_eq!(seen, 3000);
    let files = disk.names().len();
    drop(pinned);
    maintain(&engine);
    assert!(disk.names().len() < files, "what the pin held goes with it");
}

#[test]
fn a_read_that_must_not_wait_does_not_open_a_file() {
    let disk = MemoryDisk::new();
    let options = Options {
        inline_bytes: 0,
        cache_bytes: 0,
        ..TINY
    };
    let (engine, _) = open_with(&disk, options);
    for n in 0..300u64 {
        while store(
            &engine,
            key(1, &n.to_be_bytes()),
            &record(1, vec![n as u8; 200]),
        )
        .is_err()
        {
            flush(&engine);
            maintain(&engine);
        }
    }
    flush(&engine);
    maintain(&engine);
    let (mut read, mut refused) = (0, 0);
    for n in 0..300u64 {
        let name = n.to_be_bytes();
        let held = look(&engine, key(1, &name))
            .register
            .record
            .expect("it was stored");
        disk.watch(true);
        match engine.try_load(key(1, &name), &held, Wait::Never) {
            Ok(stored) => {
                assert_eq!(
                    stored.content.bytes().map(|bytes| bytes.to_vec()),
                    Some(vec![n as u8; 200])
                );
                read += 1;
            }
            Err(ReadError::WouldBlock) => refused += 1,
            Err(error) => panic!("{error}"),
        }
        disk.watch(false);
        assert_eq!(disk.waits(), 0);
        engine
            .load(key(1, &name), &held)
            .expect("a thread that may wait reads it");
        engine
            .try_load(key(1, &name), &held, Wait::Never)
            .expect("it is open now");
    }
    assert!(read > 0 && refused > 0, "{read} {refused}");
}
