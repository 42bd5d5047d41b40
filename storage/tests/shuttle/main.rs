//! The engine under shuttle, a scheduler that chooses how threads interleave: at random, and with a
//! few well-placed preemptions (PCT, Burckhardt et al. 2010).
//!
//! Every lock, wait and atomic of the engine and every operation of its disk lets another thread
//! continue. A lost wake-up is a deadlock, which fails the test.
//!
//! `cargo test --profile ci -p dunlin-storage --features shuttle --test shuttle`. The seeds are
//! fixed, so a failure is the same the next time. With `DUNLIN_SCHEDULES=10` in the environment,
//! there are ten times as many schedules. Do this after a change to the engine's locks or threads.
#![expect(clippy::unwrap_used, reason = "locks of tests")]
#![allow(deprecated, reason = "deprecated functions have to keep working")]

mod beside;
mod owner;
mod upkeep;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use dunlin_protocol::register::{Change, Register};
use dunlin_protocol::{Ballot, Content, KeyspaceId, Millis, PartitionId, Record, Stamp};
use dunlin_storage::{Engine, KeyRef, MemoryDisk, Options, Place, Position, Sync, WriteError};
use shuttle::rand::Rng;
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::sync::Mutex;
use shuttle::{Config, Runner, thread};

use crate::owner::{Owner, waker};

/// As small as possible, so that a few operations cause flushes, merges and collections.
const OPTIONS: Options = Options {
    segment_bytes: 4096,
    sync: Sync::Always,
    pending_limit_bytes: 4096,
    disk_reserve_bytes: 0,
    shards: 2,
    inline_bytes: 30,
    memtable_bytes: 1 << 10,
    table_bytes: 1 << 10,
    stage_bytes: 1 << 10,
    cache_bytes: 4096,
    fills_cache: true,
    compresses: true,
    garbage_percent: 10,
    lazy_collection: false,
    open_files: 8,
};

/// Runs `test` under this many schedules of each kind, times `DUNLIN_SCHEDULES`.
fn explore(schedules: usize, test: fn()) {
    let times = std::env::var("DUNLIN_SCHEDULES").map_or(1, |times| times.parse().unwrap());
    let schedules = schedules * times;
    let mut config = Config::new();
    config.stack_size = 4 << 20;
    config.silence_warnings = true;
    Runner::new(RandomScheduler::new_from_seed(1, schedules), config.clone()).run(test);
    for depth in [2, 5] {
        Runner::new(
            PctScheduler::new_from_seed(2, depth, schedules / 2),
            config.clone(),
        )
        .run(test);
    }
}

fn open(disk: &MemoryDisk) -> Engine {
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), OPTIONS).unwrap();
    assert_eq!(recovery.damaged, []);
    engine
}

fn key(name: &[u8]) -> KeyRef<'_> {
    KeyRef {
        partition: PartitionId(u16::from(name[0]) % 2),
        keyspace: KeyspaceId::DEFAULT,
        key: name,
    }
}

fn stamp(n: u64) -> Stamp {
    Stamp::new(Millis(n), 0, 7)
}

/// Returns the value of a number. Some values are small enough for the index, and most are in
/// segments.
fn value(n: u64) -> Vec<u8> {
    vec![
        n as u8;
        if n % 5 == 1 {
            20
        } else {
            200 + (n % 3) as usize * 50
        }
    ]
}

fn record(n: u64) -> Record {
    Record::plain(stamp(n), Content::value(value(n)), Millis::NONE)
}

/// Stores a record if the key holds an older one. A refused thread lets others continue and tries
/// again. Returns `None` if the engine is poisoned.
fn store(engine: &Engine, name: &[u8], n: u64) -> Option<Position> {
    update(engine, name, Some(&record(n)), |register| {
        (register.head().stamp < stamp(n)).then_some(Change::Store {
            ballot: Ballot::ZERO,
        })
    })
}

fn update(
    engine: &Engine,
    name: &[u8],
    record: Option<&Record>,
    rule: impl Fn(&Register<Place>) -> Option<Change>,
) -> Option<Position> {
    loop {
        match engine.update(key(name), record, Millis(1), |register| {
            ((), rule(register))
        }) {
            Ok(updated) => return Some(updated.entry.position),
            Err(WriteError::Overloaded) => {
                engine.end_turn();
                thread::yield_now();
            }
            Err(WriteError::Poisoned) => return None,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Returns the number of the record that a key holds, and checks its value.
fn number(engine: &Engine, name: &[u8]) -> u64 {
    let (entry, stored) = engine.get(key(name)).unwrap();
    let n = entry.register.head().stamp.wall().0;
    match stored {
        Some(stored) => assert_eq!(
            stored.content.bytes().map(|bytes| &bytes[..]),
            Some(&value(n)[..])
        ),
        None => assert_eq!(n, 0),
    }
    n
}

/// Two threads update keys and wait for each write, beside the writer thread. Every acknowledged
/// write survives a crash.
fn writes_are_handed_over(waits_inside: bool) {
    let disk = MemoryDisk::new();
    let owner = Owner::new(open(&disk), waits_inside);
    if !waits_inside {
        owner.engine.set_waker(waker(&owner.bell));
    }
    thread::scope(|scope| {
        scope.spawn(|| owner.write());
        let updaters = [b"a", b"b"].map(|name| {
            let owner = &owner;
            scope.spawn(move || {
                for n in 1..=4 {
                    let position = store(&owner.engine, name, n).unwrap();
                    // The write can be read while it is pending, while it is written, and
                    // afterwards.
                    assert_eq!(number(&owner.engine, name), n);
                    assert!(owner.wait(position));
                    assert_eq!(number(&owner.engine, name), n);
                    // Both threads write this key, and the newest record wins.
                    store(&owner.engine, b"c", 2 * n + u64::from(name == b"a")).unwrap();
                }
            })
        });
        updaters
            .into_iter()
            .for_each(|updater| updater.join().unwrap());
        owner.end();
    });
    while owner.engine.write_pending().unwrap() {}
    assert_eq!(owner.engine.durable_upto(), owner.engine.end());
    assert_eq!(owner.engine.stats().pending_bytes, 0);
    drop(owner);
    disk.crash(shuttle::rand::thread_rng().r#gen());
    let engine = open(&disk);
    assert_eq!(
        [b"a", b"b", b"c"].map(|name| number(&engine, name)),
        [4, 4, 9]
    );
}

#[test]
fn a_writer_that_is_woken_writes_everything() {
    explore(500, || writes_are_handed_over(false));
}

#[test]
fn a_writer_that_waits_in_the_engine_writes_everything() {
    explore(500, || writes_are_handed_over(true));
}

/// One thread updates in turns, and waits for everything at the end of a turn.
#[test]
fn a_turn_wakes_the_writer_once_it_ends() {
    explore(500, || {
        let disk = MemoryDisk::new();
        let owner = Owner::new(open(&disk), false);
        let wakes = Arc::new(AtomicU64::new(0));
        let (counted, ring) = (wakes.clone(), waker(&owner.bell));
        owner.engine.set_turn_waker(Box::new(move || {
            counted.fetch_add(1, Relaxed);
            ring();
        }));
        thread::scope(|scope| {
            scope.spawn(|| owner.write());
            for turn in 1..=4 {
                let positions = [b"a", b"b"].map(|name| store(&owner.engine, name, turn).unwrap());
                owner.engine.end_turn();
                // A turn without writes needs no writer thread, and wakes none.
                owner.engine.end_turn();
                assert!(positions.into_iter().all(|position| owner.wait(position)));
            }
            assert!(wakes.load(Relaxed) <= 4);
            owner.end();
        });
        assert_eq!(number(&open(&disk), b"a"), 4);
    });
}

/// Three threads wait for their own writes, and the machine may lose power meanwhile. Every write
/// that was called durable is there, and no thread waits for ever.
fn writers_wait(power_goes: bool) {
    let disk = MemoryDisk::new();
    let owner = Owner::new(open(&disk), false);
    owner.engine.set_waker(waker(&owner.bell));
    let mut durable = [0; 3];
    thread::scope(|scope| {
        scope.spawn(|| owner.write());
        let writers = [b"a", b"b", b"c"].map(|name| {
            let owner = &owner;
            scope.spawn(move || {
                for n in 1..=4 {
                    let position = store(&owner.engine, name, n);
                    if !position.is_some_and(|position| owner.wait(position)) {
                        return n - 1;
                    }
                }
                4
            })
        });
        if power_goes {
            (0..shuttle::rand::thread_rng().gen_range(0..60)).for_each(|_| thread::yield_now());
            disk.crash(shuttle::rand::thread_rng().r#gen());
        }
        durable = writers.map(|writer| writer.join().unwrap());
        owner.end();
    });
    if !power_goes {
        assert_eq!((durable, owner.engine.stats().pending_bytes), ([4; 3], 0));
        disk.crash(shuttle::rand::thread_rng().r#gen());
    }
    drop(owner);
    let engine = open(&disk);
    let found = [b"a", b"b", b"c"].map(|name| number(&engine, name));
    assert!(
        found
            .iter()
            .zip(durable)
            .all(|(found, durable)| *found >= durable),
        "{found:?} of {durable:?}"
    );
}

#[test]
fn several_writers_wait_for_one_log() {
    explore(500, || writers_wait(false));
}

#[test]
fn a_failed_write_is_reported_to_waiting_threads() {
    explore(500, || writers_wait(true));
}

/// The machine loses power while two threads update. Everything that was durable just before is
/// there.
#[test]
fn durable_writes_survive_a_crash_at_any_moment() {
    explore(500, || {
        let disk = MemoryDisk::new();
        let owner = Owner::new(open(&disk), false);
        owner.engine.set_waker(waker(&owner.bell));
        let stored = Mutex::new(Vec::new());
        let mut durable = Position::ZERO;
        thread::scope(|scope| {
            scope.spawn(|| owner.write());
            let updaters = [b"a", b"b"].map(|name| {
                let (owner, stored) = (&owner, &stored);
                scope.spawn(move || {
                    for n in 1..=5 {
                        let Some(position) = store(&owner.engine, name, n) else {
                            return;
                        };
                        stored.lock().unwrap().push((name, n, position));
                        if n % 2 == 0 && !owner.wait(position) {
                            return;
                        }
                    }
                })
            });
            let crashed = scope.spawn(|| {
                for _ in 0..shuttle::rand::thread_rng().gen_range(0..60) {
                    thread::yield_now();
                }
                let durable = owner.engine.durable_upto();
                disk.crash(shuttle::rand::thread_rng().r#gen());
                durable
            });
            durable = crashed.join().unwrap();
            updaters
                .into_iter()
                .for_each(|updater| updater.join().unwrap());
            owner.end();
        });
        let engine = open(&disk);
        for &(name, n, position) in &*stored.lock().unwrap() {
            assert!(
                position > durable || number(&engine, name) >= n,
                "{n} was durable"
            );
        }
    });
}
