//! The writer thread's steps: when it is woken, when it syncs, and how much may wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dunlin_protocol::Status;
use dunlin_protocol::register::Change;
use dunlin_storage::{Engine, MemoryDisk, Options, Sync, WriteError};

use crate::support::{SMALL, change, flush, key, look, open, record, stamp, store, value};

#[test]
fn writes_beyond_the_pending_limit_are_refused_until_the_log_catches_up() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    let mut taken = 0;
    let refused = loop {
        match store(&engine, key(1, b"a"), &record(taken + 1, [0; 100])) {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(refused, WriteError::Overloaded) && refused.status() == Status::Overloaded);
    assert_eq!(
        look(&engine, key(1, b"a")).register.head().stamp,
        stamp(taken)
    );
    assert!((5..20).contains(&taken) && engine.stats().refused == 1);
    flush(&engine);
    store(&engine, key(1, b"a"), &record(taken + 1, [0; 100])).expect("taken now");
}

#[test]
fn the_waker_is_called_once_for_each_time_something_is_pending() {
    let (engine, _) = open(&MemoryDisk::new());
    let calls = Arc::new(AtomicU64::new(0));
    let counter = calls.clone();
    engine.set_waker(Box::new(move || {
        counter.fetch_add(1, Ordering::Relaxed);
    }));
    assert!(!engine.wait_pending(Duration::ZERO));
    for round in 1..4 {
        store(&engine, key(1, b"a"), &record(5, "")).expect("stores");
        store(&engine, key(1, b"b"), &record(5, "")).expect("stores");
        assert_eq!(calls.load(Ordering::Relaxed), round);
        assert!(engine.wait_pending(Duration::from_secs(3600)));
        flush(&engine);
        assert!(!engine.wait_pending(Duration::ZERO));
    }
}

#[test]
fn the_waker_of_a_turn_is_called_at_its_end_and_never_while_the_writer_is_busy() {
    let (engine, _) = open(&MemoryDisk::new());
    let calls = Arc::new(AtomicU64::new(0));
    let counter = calls.clone();
    engine.set_turn_waker(Box::new(move || {
        counter.fetch_add(1, Ordering::Relaxed);
    }));
    let put = |n: u64| store(&engine, key(1, b"a"), &record(n, "")).expect("stores");
    let called = || calls.load(Ordering::Relaxed);
    put(1);
    put(2);
    assert_eq!(called(), 0);
    engine.end_turn();
    engine.end_turn();
    assert_eq!(called(), 1);
    assert!(engine.write_pending().expect("writes"));
    // The writer thread continues automatically.
    put(3);
    engine.end_turn();
    assert_eq!(called(), 1);
    assert!(engine.write_pending().expect("writes"));
    assert!(!engine.write_pending().expect("nothing to write"));
    put(4);
    engine.end_turn();
    assert_eq!(called(), 2);
}

#[test]
fn without_sync_only_promises_and_accepts_are_synced() {
    let disk = MemoryDisk::new();
    let options = Options {
        sync: Sync::Never,
        ..SMALL
    };
    let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    store(&engine, key(1, b"a"), &record(5, "x")).expect("stores");
    flush(&engine);
    assert_eq!(engine.stats().syncs, 0);
    change(
        &engine,
        key(1, b"b"),
        Change::Promise { ballot: stamp(6) },
        None,
    )
    .expect("promises");
    flush(&engine);
    assert_eq!(engine.stats().syncs, 1);
    for n in 0..100 {
        store(&engine, key(1, b"c"), &record(n, [0; 200])).expect("stores");
        flush(&engine);
    }
    let stats = engine.stats();
    assert!(
        stats.syncs < 20 && stats.segments > 4,
        "sealed segments are synced, and nothing else: {stats:?}"
    );
    for seed in 0..20 {
        disk.crash(seed);
        let (engine, recovery) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
        assert_eq!(recovery.damaged, []);
        assert_eq!(look(&engine, key(1, b"b")).register.promised, stamp(6));
        assert_eq!(value(&engine, key(1, b"a")), Some(b"x".to_vec()));
    }
}

#[test]
fn with_an_interval_what_was_written_is_synced_when_the_owner_says_so() {
    let interval = std::time::Duration::from_millis(50);
    let options = Options {
        sync: Sync::Interval(interval),
        ..SMALL
    };
    let mut lost = 0;
    for seed in 0..20 {
        let disk = MemoryDisk::new();
        let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
        let put = |n: u64| {
            store(&engine, key(1, b"a"), &record(n, "x")).expect("stores");
            flush(&engine);
        };
        let synced = || (engine.stats().syncs, engine.sync_within());
        assert_eq!(synced(), (0, None));
        store(&engine, key(1, b"a"), &record(4, "w")).expect("stores");
        assert_eq!(synced(), (0, None), "it is not written yet");
        put(5);
        assert_eq!(synced(), (0, Some(interval)));
        put(6);
        engine.sync_written().expect("syncs");
        assert_eq!(synced(), (1, None));
        engine.sync_written().expect("there is nothing to sync");
        change(
            &engine,
            key(1, b"b"),
            Change::Promise { ballot: stamp(6) },
            None,
        )
        .expect("promises");
        flush(&engine);
        assert_eq!(synced(), (2, None));
        put(7);
        disk.crash(seed);
        let (engine, recovery) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
        assert_eq!(recovery.damaged, []);
        assert_eq!(look(&engine, key(1, b"b")).register.promised, stamp(6));
        let newest = look(&engine, key(1, b"a")).register.head().stamp;
        assert!(newest == stamp(6) || newest == stamp(7));
        lost += u64::from(newest == stamp(6));
        store(&engine, key(1, b"a"), &record(8, "z")).expect("stores");
        flush(&engine);
        disk.fail_sync(1);
        assert!(engine.sync_written().is_err() && engine.is_poisoned());
        assert!(matches!(engine.sync_written(), Err(WriteError::Poisoned)));
    }
    assert!((1..20).contains(&lost), "{lost}");
}
