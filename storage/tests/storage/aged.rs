//! Candidates for collection are found without reading the live keys around them.

use std::collections::BTreeSet;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Ballot, KeyspaceId, Millis, PartitionId};
use dunlin_storage::{Engine, KeyRef, MemoryDisk};

use crate::expiry::{MEDIUM, flush_memtable, open};
use crate::support::{Random, change, flush, key, maintain, record, stamp, store, tombstone};

const BEFORE: Millis = Millis(50_000);

fn delete(engine: &Engine, key: KeyRef<'_>, at: u64) {
    let ballot = Ballot::ZERO;
    let rule = |_: &_| ((), Some(Change::Store { ballot }));
    (engine.update(key, Some(&tombstone(at)), Millis(at), rule)).expect("stores");
}

/// Returns the old tombstones and the promises of partition 1, and how many entries were read.
fn aged(engine: &Engine, limit: usize) -> (Vec<Vec<u8>>, usize) {
    let (mut keys, mut seen, mut next) = (Vec::new(), 0, Some(Vec::new()));
    while let Some(start) = next {
        let page = engine.aged(key(1, &start), BEFORE, limit).expect("reads");
        assert!(page.keys.len() <= limit);
        for (key, it) in page.keys {
            let is_old = !it.is_absent() && it.head().tombstone && it.stored_at < BEFORE;
            keys.extend((is_old || it.is_serial()).then_some(key));
        }
        (seen, next) = (seen + page.seen, page.next);
    }
    (keys, seen)
}

#[test]
fn pages_have_each_candidate_once_in_order() {
    let (disk, mut random) = (MemoryDisk::new(), Random(7));
    let (engine, mut model) = (open(&disk, MEDIUM), BTreeSet::new());
    for step in 1..=4_000 {
        let name = random.below(900).to_string().into_bytes();
        let (at, choice) = (key(random.pick([0, 1, 1, 2]), &name), random.below(6));
        change(&engine, at, Change::Forget, None).expect("forgets");
        match choice {
            0 => delete(&engine, at, 1_000),
            2 | 3 => drop(store(&engine, at, &record(1, [7; 100])).expect("stores")),
            4 => delete(&engine, at, 90_000),
            _ => {}
        }
        if matches!(choice, 1 | 2) {
            let ballot = stamp(5);
            change(&engine, at, Change::Promise { ballot }, None).expect("promises");
        }
        if at.partition == PartitionId(1) {
            model.remove(&name);
            model.extend((choice < 3).then_some(name));
        }
        flush(&engine);
        maintain(&engine);
        if step % 1_300 == 0 {
            flush_memtable(&engine);
        }
        if step % 400 == 0 {
            let (found, _) = aged(&engine, random.pick([7, 1_000]));
            assert_eq!(found, Vec::from_iter(model.clone()));
        }
    }
}

#[test]
fn only_blocks_with_old_tombstones_are_read_except_once_after_an_opening() {
    let disk = MemoryDisk::new();
    let engine = open(&disk, MEDIUM);
    store(&engine, key(2, b"live"), &record(1, "v")).expect("stores");
    for number in 0..1_500 {
        let name = format!("{number:04}");
        let at = key(1, name.as_bytes());
        match number {
            3 | 1_400 => delete(&engine, at, 1_000),
            _ if number % 10 == 0 => delete(&engine, at, 90_000),
            _ => drop(store(&engine, at, &record(1, [7; 300])).expect("stores")),
        }
        flush(&engine);
        maintain(&engine);
    }
    flush_memtable(&engine);
    let partition = (KeyspaceId::DEFAULT, PartitionId(1));
    assert_eq!(engine.aging_partitions(), [partition]);
    let (keys, seen) = aged(&engine, 128);
    assert_eq!(keys, [b"0003", b"1400"]);
    assert!(seen < 50, "{seen}");
    drop(engine);
    let engine = open(&disk, MEDIUM);
    assert_eq!(aged(&engine, 128).0, keys);
    assert_eq!(aged(&engine, 128), (keys, seen));
}
