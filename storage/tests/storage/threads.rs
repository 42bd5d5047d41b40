//! Many threads that use one engine.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::thread;
use std::time::Duration;

use dunlin_protocol::register::Change;
use dunlin_protocol::{KeyspaceId, Millis, PartitionId};
use dunlin_storage::{Engine, FileDisk, MemoryDisk, Options, ScanRange};

use crate::intercepted::{Call, Intercepted};
use crate::support::{
    SMALL, TINY, change, flush, key, look, maintain, record, stamp, store, value,
};

const WRITERS: u64 = 8;
const EACH: u64 = 60;

/// Group commit: each thread waits until its write is durable before it writes again.
#[test]
fn writers_share_their_syncs() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 64 << 10,
        pending_limit_bytes: 64 << 10,
        ..Options::default()
    };
    let disk = Arc::new(FileDisk::open(dir.path()).expect("opens"));
    let engine = Engine::open(disk, options).expect("opens").0;
    let is_done = AtomicBool::new(false);
    let (written, is_written) = (Mutex::new(()), Condvar::new());
    let wait = |position| {
        let guard = written.lock().expect("sound");
        let waits = |_: &mut ()| engine.durable_upto() < position;
        drop(is_written.wait_while(guard, waits).expect("sound"));
    };
    dunlin_tidy::deadline();
    thread::scope(|scope| {
        let log_writer = scope.spawn(|| {
            while !is_done.load(Ordering::Acquire) {
                if engine.wait_pending(Duration::from_millis(10)) {
                    engine.write_pending().expect("writes");
                    drop(written.lock().expect("sound"));
                    is_written.notify_all();
                }
            }
        });
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (engine, wait) = (&engine, &wait);
                scope.spawn(move || {
                    for n in 0..EACH {
                        let name = (writer * EACH + n).to_be_bytes();
                        let at = key(n as u16 % 5, &name);
                        let position =
                            store(engine, at, &record(n + 1, [writer as u8; 200])).expect("stores");
                        // A write can be read while it is pending or being written.
                        assert_eq!(value(engine, at), Some(vec![writer as u8; 200]));
                        wait(position);
                    }
                })
            })
            .collect();
        for writer in writers {
            writer.join().expect("no panic");
        }
        is_done.store(true, Ordering::Release);
        log_writer.join().expect("no panic");
    });
    let stats = engine.stats();
    assert_eq!(
        (stats.writes, stats.keys, stats.pending_bytes),
        (WRITERS * EACH, WRITERS * EACH, 0)
    );
    assert!(
        stats.batches <= stats.writes && stats.segments > 2,
        "{stats:?}"
    );
    drop(engine);
    let disk = Arc::new(FileDisk::open(dir.path()).expect("opens"));
    let (engine, recovery) = Engine::open(disk, options).expect("opens");
    assert_eq!(
        (recovery.frames, recovery.damaged),
        (WRITERS * EACH, vec![])
    );
    let mut seen = 0;
    let all = ScanRange::all(KeyspaceId::DEFAULT, PartitionId(0), PartitionId(9));
    let ended = engine.scan(all, usize::MAX, &mut |partition, name, _| {
        let number = u64::from_be_bytes(name.try_into().expect("eight bytes"));
        assert_eq!(
            value(&engine, key(partition.0, name)),
            Some(vec![(number / EACH) as u8; 200])
        );
        seen += 1;
        true
    });
    assert!(ended.expect("reads"));
    assert_eq!(seen, WRITERS * EACH);
}

/// Threads read, write, write the log, and flush, merge and collect all the time. Reads always find
/// the last write.
#[test]
fn moved_records_are_found() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 32 << 10,
        pending_limit_bytes: 32 << 10,
        inline_bytes: 64,
        memtable_bytes: 4 << 10,
        table_bytes: 8 << 10,
        cache_bytes: 16 << 10,
        shards: 4,
        sync: dunlin_storage::Sync::Never,
        ..Options::default()
    };
    let engine = Engine::open(
        Arc::new(FileDisk::open(dir.path()).expect("opens")),
        options,
    )
    .expect("opens")
    .0;
    let is_done = AtomicBool::new(false);
    let len = |n: u64| {
        if n.is_multiple_of(2) && !n.is_multiple_of(14) {
            40
        } else {
            400
        }
    };
    let keys = 40u64;
    let mut written = 0u64;
    dunlin_tidy::deadline();
    thread::scope(|scope| {
        let (engine, is_done) = (&engine, &is_done);
        scope.spawn(move || {
            while !is_done.load(Ordering::Acquire) {
                if engine.wait_pending(Duration::from_millis(5)) {
                    engine.write_pending().expect("writes");
                }
            }
        });
        scope.spawn(move || {
            while !is_done.load(Ordering::Acquire) {
                if !engine.maintain(1000).expect("maintains") {
                    thread::yield_now();
                }
            }
        });
        let readers: Vec<_> = (0..2u64)
            .map(|reader| {
                scope.spawn(move || {
                    let (mut reads, mut last) = (0u64, vec![0; keys as usize]);
                    while !is_done.load(Ordering::Acquire) {
                        let number = (reads * 7 + reader) % keys;
                        let name = number.to_be_bytes();
                        let at = key((number % 3) as u16, &name);
                        let (entry, stored) = engine.get(at).expect("reads");
                        if let Some(stored) = stored {
                            let n = entry.register.head().stamp.wall().0;
                            let value = stored.content.bytes().expect("a value").clone();
                            assert!(
                                value.iter().all(|byte| *byte == n as u8) && value.len() == len(n)
                            );
                            assert!(n >= last[number as usize], "{number} went back to {n}");
                            last[number as usize] = n;
                        }
                        reads += 1;
                    }
                    assert!(reads > 100);
                })
            })
            .collect();
        // The scheduler chooses how often upkeep runs between two writes. So this continues until
        // upkeep has done all of its work.
        let is_covered = |n: u64| {
            let stats = engine.stats();
            n > 6000 && stats.flushes > 5 && stats.merges > 2 && stats.moved_bytes > 0
        };
        while !(written.is_multiple_of(100) && is_covered(written)) {
            written += 1;
            let n = written;
            assert!(
                n < 1_000_000,
                "upkeep left something out: {:?}",
                engine.stats()
            );
            // Some keys are written once, so that every segment has something to move.
            let number = if n.is_multiple_of(45) {
                1000 + n
            } else {
                n % keys
            };
            let name = number.to_be_bytes();
            let at = key((number % 3) as u16, &name);
            while let Err(error) = store(engine, at, &record(n, vec![n as u8; len(n)])) {
                assert!(
                    matches!(error, dunlin_storage::WriteError::Overloaded),
                    "{error}"
                );
                thread::yield_now();
            }
        }
        is_done.store(true, Ordering::Release);
        for reader in readers {
            reader.join().expect("no panic");
        }
    });
    while engine.write_pending().expect("writes") {}
    while engine.maintain(1 << 20).expect("maintains") {}
    assert_eq!(engine.stats().keys, keys + written / 45);
    for n in (45..=written).step_by(45) {
        assert_eq!(
            value(
                &engine,
                key(((1000 + n) % 3) as u16, &(1000 + n).to_be_bytes())
            ),
            Some(vec![n as u8; len(n)])
        );
    }
}

type Hook = Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>;

/// Returns a disk that calls a hook in the middle of each write and sync of the log, and when a
/// check opens one of its files. With `of_tables`, it calls it in each read of a table instead.
fn hooked(disk: MemoryDisk, hook: Hook, of_tables: bool) -> Intercepted {
    Intercepted::new(disk, move |call, name| {
        let is_due = match call {
            Call::Read => of_tables && name.ends_with(".tbl"),
            Call::Open | Call::Write | Call::Sync | Call::Resize => {
                !of_tables && name.ends_with(".seg")
            }
            _ => false,
        };
        if is_due && let Some(hook) = hook.get() {
            hook();
        }
        Ok(())
    })
}

/// Everything except the writer thread's step works in the middle of the writer thread's I/O, even
/// on the same thread. So no lock is held across I/O.
#[test]
fn reads_and_updates_do_not_wait_for_writes_to_the_disk() {
    let hook = Hook::default();
    let disk = MemoryDisk::new();
    let hooked = hooked(disk.clone(), hook.clone(), false);
    let engine = Arc::new(Engine::open(Arc::new(hooked), SMALL).expect("opens").0);
    let in_hook = engine.clone();
    let taken = Arc::new(Mutex::new(1));
    let numbers = taken.clone();
    let use_engine = move || {
        let mut number = numbers.lock().expect("no panic");
        let (engine, at) = (&in_hook, key(1, b"a"));
        let before = engine.durable_upto();
        match store(engine, at, &record(*number + 1, [3; 150])) {
            Ok(position) => {
                *number += 1;
                assert!(position > before);
            }
            Err(error) => assert!(matches!(error, dunlin_storage::WriteError::Overloaded)),
        }
        assert_eq!(value(engine, at), Some(vec![3; 150]));
        assert!(engine.end() >= before && !engine.is_poisoned());
        assert!(engine.suspect_partitions().is_empty());
        let mut seen = 0;
        let all = ScanRange::all(KeyspaceId::DEFAULT, PartitionId(0), PartitionId(3));
        let ended = engine.scan(all, 10, &mut |partition, name, _| {
            seen += 1;
            value(engine, key(partition.0, name)).is_some()
        });
        assert!(ended.expect("reads"));
        assert_eq!(seen, 1);
    };
    assert!(hook.set(Box::new(use_engine)).is_ok());
    store(&engine, key(1, b"a"), &record(1, [3; 150])).expect("stores");
    for _ in 0..40 {
        engine.write_pending().expect("writes");
    }
    let taken = *taken.lock().expect("no panic");
    assert!(taken > 60, "{taken}");
    let stats = engine.stats();
    assert!(
        stats.batches >= 40 && stats.batches < stats.writes && stats.segments > 3,
        "{stats:?}"
    );
    drop(engine);
    let (engine, _) = Engine::open(Arc::new(disk), SMALL).expect("opens");
    assert!(!look(&engine, key(1, b"a")).register.is_absent());
}

/// The writer thread cuts off a segment that the log leaves while all files are checked. That is no
/// damage.
#[test]
fn a_check_tolerates_that_the_log_enters_a_new_segment() {
    let hook = Hook::default();
    let hooked = hooked(MemoryDisk::new(), hook.clone(), false);
    let engine = Arc::new(Engine::open(Arc::new(hooked), SMALL).expect("opens").0);
    store(&engine, key(1, b"a"), &record(1, [3; 150])).expect("stores");
    let (in_hook, is_checking) = (engine.clone(), Arc::new(AtomicBool::new(false)));
    let flag = is_checking.clone();
    let leave_a_segment = move || {
        if !flag.swap(false, Ordering::AcqRel) {
            return;
        }
        let segments = in_hook.stats().segments;
        while in_hook.stats().segments < segments + 2 {
            store(&in_hook, key(1, b"a"), &record(2, [4; 150])).expect("stores");
            while in_hook.write_pending().expect("writes") {}
        }
    };
    assert!(hook.set(Box::new(leave_a_segment)).is_ok());
    for _ in 0..5 {
        is_checking.store(true, Ordering::Release);
        assert_eq!(engine.verify().expect("reads").damaged, []);
        assert!(!is_checking.load(Ordering::Acquire) && engine.suspect_partitions().is_empty());
    }
}

/// Stores other keys until everything that was written before is in tables.
fn to_tables(engine: &Engine, n: u64) {
    for other in 0..12u8 {
        store(engine, key(2, &[other]), &record(n, [other; 90])).expect("stores");
    }
    flush(engine);
    maintain(engine);
    assert_eq!(engine.stats().memtable_bytes, 0);
}

/// While a read waits for a block, its key changes, and may even pass through the memtable into a
/// newer table. What was read must not be cached.
#[test]
fn an_entry_that_changes_during_a_read_is_not_cached() {
    let at = key(1, b"a");
    for (is_forgotten, is_flushed) in [(false, false), (false, true), (true, false), (true, true)] {
        let hook = Hook::default();
        let hooked = hooked(MemoryDisk::new(), hook.clone(), true);
        let engine = Arc::new(Engine::open(Arc::new(hooked), TINY).expect("opens").0);
        store(&engine, at, &record(1, b"old")).expect("stores");
        to_tables(&engine, 1);
        let in_hook = engine.clone();
        let called = Arc::new(AtomicBool::new(false));
        let was_called = called.clone();
        let meanwhile = move || {
            if called.swap(true, Ordering::Relaxed) {
                return;
            }
            if is_forgotten {
                change(&in_hook, at, Change::Forget, None)
                    .map(|_| ())
                    .expect("forgets")
            } else {
                store(&in_hook, at, &record(2, b"new"))
                    .map(|_| ())
                    .expect("stores")
            }
            if is_flushed {
                to_tables(&in_hook, 2);
            }
        };
        assert!(hook.set(Box::new(meanwhile)).is_ok());
        let (_, old) = engine.get(at).expect("reads");
        assert_eq!(
            old.and_then(|stored| stored.content.bytes().cloned())
                .as_deref(),
            Some(&b"old"[..])
        );
        assert!(was_called.load(Ordering::Relaxed));
        let now = (!is_forgotten).then(|| b"new".to_vec());
        assert_eq!(value(&engine, at), now);
        to_tables(&engine, 3);
        assert_eq!(value(&engine, at), now);
        assert_eq!(value(&engine, at), now);
    }
}

/// While an update waits for a block, its key changes and passes through the memtable into a newer
/// table. The rule sees the newest register.
#[test]
fn a_rule_sees_what_changed_while_it_waited_for_the_disk() {
    let at = key(1, b"a");
    let hook = Hook::default();
    let hooked = hooked(MemoryDisk::new(), hook.clone(), true);
    let engine = Arc::new(Engine::open(Arc::new(hooked), TINY).expect("opens").0);
    store(&engine, at, &record(1, b"old")).expect("stores");
    to_tables(&engine, 1);
    let (in_hook, called) = (engine.clone(), AtomicBool::new(false));
    let meanwhile = move || {
        if !called.swap(true, Ordering::Relaxed) {
            store(&in_hook, at, &record(2, b"new")).expect("stores");
            to_tables(&in_hook, 2);
        }
    };
    assert!(hook.set(Box::new(meanwhile)).is_ok());
    let seen = engine
        .update(at, None, Millis(1), |register| {
            (register.head().stamp, None)
        })
        .expect("reads");
    assert_eq!(seen.reply, stamp(2));
}
