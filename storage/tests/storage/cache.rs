//! A cache that takes entries which nobody has asked for.

use dunlin_storage::{Engine, MemoryDisk, Options};

use crate::support::{Random, SMALL, TINY, key, record, store, value};
use crate::tables::{Model, check, churn, open_with, settle};

const FILLED: Options = Options {
    memtable_bytes: 16 << 10,
    cache_bytes: 1 << 20,
    fills_cache: true,
    ..SMALL
};

/// Reads the first 1,000 keys, and returns how many were not in memory.
fn misses(engine: &Engine) -> u64 {
    let before = engine.stats().hot_misses;
    for n in 0..1_000u64 {
        let name = n.to_be_bytes();
        assert_eq!(
            value(engine, key(n as u16 % 4, &name)),
            Some(vec![n as u8; 80])
        );
    }
    engine.stats().hot_misses - before
}

fn write(engine: &Engine, numbers: std::ops::Range<u64>) {
    for n in numbers {
        let record = record(n + 1, [n as u8; 80]);
        store(engine, key(n as u16 % 4, &n.to_be_bytes()), &record).expect("stores");
        settle(engine);
    }
}

#[test]
fn what_was_written_is_read_from_memory_until_the_cache_is_limited() {
    let engine = open_with(&MemoryDisk::new(), FILLED);
    write(&engine, 0..1_200);
    assert!(misses(&engine) < 5);
    let (cached, tables) = engine.cache_memory();
    assert!(cached > 100_000 && tables > 0, "{cached} {tables}");

    write(&engine, 1_200..6_000);
    assert!(engine.cache_memory().0 > 600_000);
    let full = engine.cache_memory().0;
    (0..10).for_each(|_| engine.limit_cache(u64::MAX, 0));
    write(&engine, 6_000..7_000);
    assert!((full * 9 / 10..=full).contains(&engine.cache_memory().0));
    engine.limit_cache(300_000, 0);
    assert!(
        engine.cache_memory().0 <= 340_000,
        "{:?}",
        engine.cache_memory()
    );
    misses(&engine);
}

#[test]
fn a_block_that_another_thread_reads_brings_all_its_entries() {
    let disk = MemoryDisk::new();
    write(&open_with(&disk, FILLED), 0..1_200);
    let engine = open_with(&disk, FILLED);
    assert_eq!(engine.stats().cache_bytes, 0);
    for n in (0..1_000u64).step_by(7) {
        engine
            .find(key(n as u16 % 4, &n.to_be_bytes()))
            .expect("finds");
    }
    let misses = misses(&engine);
    assert!(misses < 50, "{misses}");
}

#[test]
fn the_cache_never_has_an_old_state() {
    for seed in 0..8 {
        let options = Options {
            cache_bytes: [16 << 10, 1 << 20][seed % 2],
            fills_cache: true,
            ..TINY
        };
        let engine = open_with(&MemoryDisk::new(), options);
        let (mut random, mut model, mut n) = (Random(seed as u64), Model::new(), 0);
        for _ in 0..10 {
            churn(&engine, &mut random, &mut model, 200, &mut n);
            check(&engine, &model);
        }
        assert!(engine.stats().hot_hits > 0);
    }
}
