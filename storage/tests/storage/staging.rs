//! Large records in segments of their own.

use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Ballot, Millis, Record};
use dunlin_storage::{
    Engine, KeyRef, MemoryDisk, Options, Place, Position, Staged, WriteError, verify,
};

use crate::support::{TINY, flush, key, look, maintain, record, stamp, store, value};

/// Segments with space for a few large records.
const LARGE: Options = Options {
    segment_bytes: 16 << 10,
    pending_limit_bytes: 8 << 10,
    ..TINY
};

fn open(disk: &MemoryDisk) -> Engine {
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), LARGE).expect("opens");
    assert_eq!(recovery.damaged, []);
    engine
}

fn stage(engine: &Engine, key: KeyRef<'_>, record: &Record) -> Result<Staged, WriteError> {
    Ok(engine
        .stage(&[(key, record)])?
        .pop()
        .expect("as many as were given"))
}

fn refer(engine: &Engine, key: KeyRef<'_>, staged: Staged, change: Change) -> Position {
    engine
        .update_staged(key, staged, Millis(1), |_| ((), Some(change)))
        .expect("updates")
        .entry
        .position
}

const STORE: Change = Change::Store {
    ballot: Ballot::ZERO,
};

fn segments(disk: &MemoryDisk) -> usize {
    use dunlin_storage::Disk;
    disk.list("segments").expect("lists").len()
}

#[test]
fn a_large_record_is_written_once_and_the_log_names_its_place() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let at = key(1, b"large");
    let staged = stage(&engine, at, &record(5, [7; 6000])).expect("stages");
    assert!(
        look(&engine, at).register.is_absent() && engine.end() == engine.durable_upto(),
        "nobody knows of it yet"
    );
    let before = engine.end().get();
    let position = refer(&engine, at, staged, STORE);
    assert!(position.get() - before < 300, "the log does not carry it");
    assert_eq!(
        value(&engine, at),
        Some(vec![7; 6000]),
        "also before the log is written"
    );
    flush(&engine);
    for _ in 0..2 {
        let engine = open(&disk);
        assert_eq!(value(&engine, at), Some(vec![7; 6000]), "from the log");
    }
    let engine = open(&disk);
    maintain(&engine);
    engine.close().expect("closes");
    assert_eq!(value(&open(&disk), at), Some(vec![7; 6000]), "from a table");
    assert_eq!(verify(&disk).expect("verifies").damaged, []);
}

#[test]
fn accepts_and_commits_refer_to_what_was_staged() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let (at, ballot) = (key(2, b"serial"), stamp(9));
    let staged = stage(&engine, at, &record(8, [3; 5000])).expect("stages");
    refer(
        &engine,
        at,
        staged,
        Change::Accept {
            ballot,
            promised: ballot,
        },
    );
    flush(&engine);
    let engine = open(&disk);
    let (pending, held) = look(&engine, at).register.pending.expect("a pending");
    assert_eq!((pending, held.head.value_len), (ballot, 5000));
    engine
        .update(at, None, Millis(2), |_| {
            ((), Some(Change::Commit { ballot }))
        })
        .expect("commits");
    assert_eq!(value(&engine, at), Some(vec![3; 5000]));
}

#[test]
fn unused_segments_are_removed_and_held_ones_stay() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let at = key(1, b"kept");
    // Most records of each segment die at once. One record waits all the time to be used.
    let waiting = stage(&engine, at, &record(1, [1; 3000])).expect("stages");
    for n in 2..60u64 {
        let other = key(0, b"other");
        let staged = stage(&engine, other, &record(n, vec![n as u8; 3000])).expect("stages");
        match n % 4 {
            0 => drop(staged),
            _ => drop(refer(&engine, other, staged, STORE)),
        }
        flush(&engine);
        maintain(&engine);
    }
    assert!(segments(&disk) < 8, "{} segments", segments(&disk));
    refer(&engine, at, waiting, STORE);
    flush(&engine);
    maintain(&engine);
    let check = |engine: &Engine| {
        assert_eq!(value(engine, at), Some(vec![1; 3000]));
        assert_eq!(value(engine, key(0, b"other")), Some(vec![59; 3000]));
    };
    check(&engine);
    drop(engine);
    disk.crash(3);
    check(&open(&disk));
}

/// A flush must not remove a segment because of records that died since. That is not durable, and
/// the log after the flush names the segment.
#[test]
fn a_segment_stays_while_the_log_names_it() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let at = key(1, b"a");
    let staged = stage(&engine, at, &record(2, [2; 9000])).expect("stages");
    drop(stage(&engine, at, &record(4, [4; 12_000])).expect("stages in the next segment"));
    for n in 0..12u8 {
        store(&engine, key(0, &[n]), &record(1, [n; 40])).expect("stores");
    }
    flush(&engine);
    assert!(engine.maintain(1).expect("freezes, and begins to flush"));
    refer(&engine, at, staged, STORE);
    flush(&engine);
    store(&engine, at, &record(3, [3; 10])).expect("stores, in memory only");
    while engine.stats().flushes == 0 {
        assert!(engine.maintain(1).expect("maintains"));
    }
    drop(engine);
    disk.crash(1);
    assert_eq!(value(&open(&disk), at), Some(vec![2; 9000]));
}

/// The manifest only knows the segment's length at the last flush. Replay tells how long it is, and
/// so what can be collected.
#[test]
fn replay_finds_the_length_of_a_staged_segment() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    for n in 0..4u8 {
        let staged = stage(&engine, key(1, &[n]), &record(2, [n; 3000])).expect("stages");
        refer(&engine, key(1, &[n]), staged, STORE);
    }
    flush(&engine);
    drop(engine);
    disk.crash(1);
    let engine = open(&disk);
    let place = look(&engine, key(1, &[3]))
        .register
        .record
        .expect("held")
        .place;
    for n in 0..3u8 {
        store(&engine, key(1, &[n]), &record(3, [n; 10])).expect("stores");
    }
    flush(&engine);
    for n in 0..12u8 {
        store(&engine, key(0, &[n]), &record(1, [n; 90])).expect("stores");
        flush(&engine);
        maintain(&engine);
    }
    assert_ne!(
        look(&engine, key(1, &[3]))
            .register
            .record
            .expect("held")
            .place
            .segment(),
        place.segment()
    );
    assert_eq!(value(&engine, key(1, &[3])), Some(vec![3; 3000]));
}

#[test]
fn a_place_beyond_the_files_end_is_damage() {
    use dunlin_storage::Disk;
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let at = key(1, b"a");
    let staged = stage(&engine, at, &record(2, [2; 9000])).expect("stages");
    refer(&engine, at, staged, STORE);
    flush(&engine);
    let place: Place = look(&engine, at).register.record.expect("held").place;
    drop(engine);
    let name = place.segment().expect("in a segment").file_name();
    disk.open(&name)
        .expect("opens")
        .truncate(4000)
        .expect("cuts");
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), LARGE).expect("opens");
    assert!(
        recovery.damaged.iter().any(|damage| damage.file == name),
        "{:?}",
        recovery.damaged
    );
    assert!(engine.suspect_partitions().contains(at.partition));
}

#[test]
fn a_full_disk_refuses_staging_and_harms_nothing_else() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let at = key(1, b"a");
    store(&engine, at, &record(1, [1; 300])).expect("stores");
    flush(&engine);
    for room in (0..12_000).step_by(500) {
        disk.set_capacity(Some(disk.used() + room));
        let staged = stage(&engine, at, &record(2, [2; 9000]));
        assert_eq!(staged.is_ok(), room >= 9500, "{room}");
        if let Err(error) = staged {
            assert!(matches!(error, WriteError::DiskFull), "{error}");
        }
        disk.set_capacity(None);
        assert!(!engine.is_poisoned());
    }
    assert_eq!(value(&engine, at), Some(vec![1; 300]));
    let staged = stage(&engine, at, &record(3, [3; 9000])).expect("there is room again");
    refer(&engine, at, staged, STORE);
    flush(&engine);
    maintain(&engine);
    assert_eq!(value(&open(&disk), at), Some(vec![3; 9000]));
}

/// A refused thread tries again. Its attempts must not take space from others, above all from
/// flushes.
#[test]
fn failed_staging_takes_no_space_on_a_full_disk() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let at = key(1, b"a");
    let staged = stage(&engine, at, &record(1, [1; 500])).expect("stages");
    refer(&engine, at, staged, STORE);
    flush(&engine);
    let (before, files) = (disk.used(), segments(&disk));
    disk.set_capacity(Some(before + 6000));
    for _ in 0..30 {
        // The first record fits.
        let (small, large) = (record(2, [2; 4000]), record(2, [2; 9000]));
        assert!(matches!(
            engine.stage(&[(at, &small), (at, &large)]),
            Err(WriteError::DiskFull)
        ));
        assert_eq!((disk.used(), segments(&disk)), (before, files));
    }
    let staged = stage(&engine, at, &record(3, [3; 2000])).expect("a smaller one has room");
    refer(&engine, at, staged, STORE);
    flush(&engine);
    assert_eq!(value(&open(&disk), at), Some(vec![3; 2000]));
    assert_eq!(verify(&disk).expect("verifies").damaged, []);
}

/// Frames that name places are short, so the memtable stays small. Dead records must be collected
/// all the same.
#[test]
fn upkeep_is_due_when_much_was_staged() {
    let disk = MemoryDisk::new();
    let options = Options {
        memtable_bytes: 1 << 20,
        ..LARGE
    };
    let engine = Engine::open(Arc::new(disk.clone()), options)
        .expect("opens")
        .0;
    let at = key(1, b"a");
    let mut most = 0;
    for n in 1..200 {
        let staged = stage(&engine, at, &record(n, [n as u8; 3000])).expect("stages");
        // Every other record is not used, or none is. Then there is nothing to flush.
        if n > 100 || n % 2 == 0 {
            drop(staged)
        } else {
            refer(&engine, at, staged, STORE);
        }
        flush(&engine);
        if engine.wants_upkeep() {
            maintain(&engine);
            assert!(!engine.wants_upkeep());
        }
        most = most.max(segments(&disk));
    }
    assert!(most < 8, "{most} segments");
    assert_eq!(value(&engine, at), Some(vec![99; 3000]));
}

/// Upkeep looks at all segments before anything is staged. Then records are staged and never used.
#[test]
fn staged_records_that_are_never_used_are_removed() {
    let disk = MemoryDisk::new();
    let options = Options {
        memtable_bytes: 1 << 20,
        ..LARGE
    };
    let engine = Engine::open(Arc::new(disk.clone()), options)
        .expect("opens")
        .0;
    maintain(&engine);
    for n in 1..100u64 {
        let record = record(n, [n as u8; 3000]);
        drop(stage(&engine, key(1, b"a"), &record).expect("stages"));
        flush(&engine);
        maintain(&engine);
        assert!(segments(&disk) < 8, "{} segments", segments(&disk));
    }
}

#[test]
#[should_panic(expected = "staged for one key")]
fn a_record_is_staged_for_one_key() {
    let engine = open(&MemoryDisk::new());
    let staged = stage(&engine, key(1, b"a"), &record(1, [1; 300])).expect("stages");
    refer(&engine, key(1, b"b"), staged, STORE);
}

#[test]
fn a_check_reads_large_records_that_only_the_log_names() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let at = key(1, b"large");
    let staged = stage(&engine, at, &record(5, [7; 6000])).expect("stages");
    refer(&engine, at, staged, STORE);
    flush(&engine);
    assert_eq!(verify(&disk).expect("verifies").damaged, []);
    let holds = |name: &String| {
        disk.contents(name)
            .expect("there")
            .windows(6000)
            .position(|bytes| bytes == [7; 6000])
    };
    let (name, place) = disk
        .names()
        .into_iter()
        .find_map(|name| Some((name.clone(), holds(&name)?)))
        .expect("written");
    disk.flip_bit(&name, (place as u64 + 3000) * 8);
    assert!(
        verify(&disk).expect("verifies").damage_count > 0,
        "{name} is damaged at {place}, and passes"
    );
}

#[test]
fn a_record_of_any_size_fits_into_the_log_or_is_staged() {
    let disk = MemoryDisk::new();
    let engine = open(&disk);
    let at = key(1, &[b'k'; 300]);
    let accept = Change::Accept {
        ballot: stamp(8),
        promised: stamp(9),
    };
    let mut staged = 0;
    for pairs in 480..520 {
        let ancestor = dunlin_protocol::Ancestor {
            op_id: stamp(1),
            stamp: stamp(2),
        };
        let tombstone = Record {
            stamp: stamp(7),
            version: stamp(6),
            op_id: stamp(5),
            reach: stamp(4),
            expires_at: Millis(3),
            lineage: vec![ancestor; pairs],
            ..Record::absent()
        };
        if engine.should_stage(at, &tombstone) {
            staged += 1;
            refer(
                &engine,
                at,
                stage(&engine, at, &tombstone).expect("stages"),
                accept,
            );
        } else {
            let stored = engine.update(at, Some(&tombstone), Millis(1), |_| ((), Some(accept)));
            stored.expect("it fits");
        }
        flush(&engine);
        maintain(&engine);
    }
    assert!((1..40).contains(&staged));
    engine.close().expect("closes");
    let engine = open(&disk);
    let (_, held) = look(&engine, at).register.pending.expect("accepted");
    assert_eq!(engine.load(at, &held).expect("reads").lineage.len(), 519);
    assert_eq!(verify(&disk).expect("verifies").damaged, []);
}
