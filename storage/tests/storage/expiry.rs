//! Expired values are found cheaply, and free their space as forgotten keys do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Ballot, KeyspaceId, Millis, PartitionId, Record};
use dunlin_storage::{
    Affected, Engine, MemoryDisk, Options, Position, ScanRange, WriteError, verify,
};

use crate::digests::check_digests;
use crate::support::{
    Random, SMALL, TINY, change, flush, key, look, maintain, record, stamp, store, tombstone, value,
};

const KEYSPACE: KeyspaceId = KeyspaceId::DEFAULT;
const PLAIN: Change = Change::Store {
    ballot: Ballot::ZERO,
};

/// Segments of 256 KiB, and records of 32 KiB and more go ahead of the log.
pub(crate) const MEDIUM: Options = Options {
    segment_bytes: 256 << 10,
    pending_limit_bytes: 128 << 10,
    disk_reserve_bytes: 64 << 10,
    inline_bytes: 512,
    stage_bytes: 32 << 10,
    table_bytes: 1 << 20,
    ..SMALL
};

pub(crate) fn open(disk: &MemoryDisk, options: Options) -> Engine {
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    assert_eq!(recovery.damaged, []);
    engine
}

pub(crate) fn expiring(n: u64, len: usize, at: u64) -> Record {
    Record {
        expires_at: Millis(at),
        ..record(n, vec![7; len])
    }
}

/// Stores a stub for all that expired before this time. Returns the keys that were found.
fn expire(engine: &Engine, before: u64) -> Vec<Vec<u8>> {
    let (before, mut found) = (Millis(before), Vec::new());
    while engine.may_have_expired(before) {
        for expired in engine.expired(before, 2000) {
            match engine.store_stub(&expired, before) {
                Err(WriteError::Overloaded) => {
                    flush(engine);
                    maintain(engine);
                }
                stored => drop(stored.expect("stores")),
            }
            flush(engine);
            found.push(expired.key);
        }
    }
    found
}

fn rest(engine: &Engine) {
    flush(engine);
    while engine.rest().expect("rests") {
        maintain(engine);
    }
    maintain(engine);
}

pub(crate) fn flush_memtable(engine: &Engine) {
    flush(engine);
    assert!(engine.snapshot("s").expect("flushes"));
    engine.remove_snapshot("s").expect("removes");
    maintain(engine);
}

#[test]
fn exactly_the_expired_plain_values_become_stubs_across_crashes() {
    for seed in 0..3 {
        let (disk, mut random) = (MemoryDisk::new(), Random(seed));
        let mut model = BTreeMap::new();
        let mut now = 1_000_000;
        for round in 0..12 {
            let engine = open(&disk, TINY);
            for _ in 0..80 {
                now += 100;
                let name = random.below(150).to_be_bytes();
                let at = random.pick([0, now + 2000, now + 30_000, now + 400_000]);
                let new = expiring(now, random.pick([10, 150]), at);
                let ballot = random.pick([Ballot::ZERO, Ballot::ZERO, stamp(now)]);
                let stored = Change::Store { ballot };
                let done = engine.update(key(1, &name), Some(&new), Millis(now), |_| {
                    ((), Some(stored))
                });
                done.expect("stores");
                model.insert(name, (new, ballot, Millis(now)));
                flush(&engine);
                maintain(&engine);
                if random.below(20) == 0 {
                    expire(&engine, now);
                }
            }
            drop(engine);
            disk.crash(seed + round);
            let engine = open(&disk, TINY);
            let root = engine.root_as_of(KEYSPACE, PartitionId(1), u64::MAX);
            let mut found = BTreeSet::new();
            for _ in 0..3 {
                now = (now + 61_000).next_multiple_of(1000);
                found = expire(&engine, now).into_iter().collect();
                maintain(&engine);
            }
            now += 61_000;
            let before = now - 61_000;
            for (name, (held, ballot, stored_at)) in &model {
                let register = look(&engine, key(1, name)).register;
                let is_over = held.head().is_expired(Millis(before - 1));
                assert_eq!(register.head().is_stub(), is_over && ballot.is_zero());
                if !register.head().is_stub() {
                    assert_eq!(
                        found.contains(&name[..]),
                        is_over,
                        "what stays is found again"
                    );
                }
                assert_eq!(register.stored_at, *stored_at);
                assert_eq!(
                    value(&engine, key(1, name)).is_none(),
                    register.head().is_stub()
                );
            }
            assert_eq!(engine.root_as_of(KEYSPACE, PartitionId(1), u64::MAX), root);
            check_digests(&engine, KEYSPACE, PartitionId(1));
        }
        assert_eq!(verify(&disk).expect("reads").damaged, []);
    }
}

#[test]
fn a_stub_replaces_only_what_was_found_and_is_no_change() {
    let engine = open(&MemoryDisk::new(), SMALL);
    for name in [b"a", b"b", b"c", b"d"] {
        let partition = if name == b"d" { 2 } else { 1 };
        store(&engine, key(partition, name), &expiring(5, 20, 1500)).expect("stores");
    }
    flush(&engine);
    let (before, cut) = (Millis(2000), (engine.end(), Millis(1)));
    assert!(!engine.may_have_expired(Millis(1500)));
    let found = engine.expired(before, 10_000);
    assert_eq!(found.len(), 4);
    store(&engine, key(1, b"b"), &record(6, "new")).expect("stores");
    let (ballot, promised) = (stamp(7), stamp(7));
    let accept = Change::Accept { ballot, promised };
    change(&engine, key(1, b"c"), accept, Some(&record(7, "x"))).expect("accepts");
    engine
        .discard(&[(PartitionId(2), KEYSPACE)], &[])
        .expect("discards");
    for expired in &found {
        let stored = engine.store_stub(expired, before).expect("stores");
        assert_eq!(stored, expired.key == b"a");
    }
    assert_eq!(engine.size(KEYSPACE, PartitionId(1)).keys, 2);
    assert_eq!(engine.tombstones(KEYSPACE, PartitionId(1)), 1);
    let range = ScanRange::all(KEYSPACE, PartitionId(1), PartitionId(1));
    let listed = engine.changes(range, cut, 10, &mut |_| panic!("nothing is newer"));
    assert!(listed.expect("reads"));
}

/// A disk with one table of some 250 blocks, in which three values expire. Returns its name, too.
fn mostly_permanent() -> (MemoryDisk, String) {
    let disk = MemoryDisk::new();
    let options = Options {
        memtable_bytes: 4 << 20,
        table_bytes: 4 << 20,
        ..MEDIUM
    };
    let engine = open(&disk, options);
    for n in 1..=2500u64 {
        let at = if n % 800 == 0 { n * 10 } else { 0 };
        store(&engine, key(1, &n.to_be_bytes()), &expiring(n, 400, at)).expect("stores");
        flush(&engine);
    }
    flush_memtable(&engine);
    let name = disk.names().into_iter().find(|name| name.ends_with(".tbl"));
    (disk, name.expect("there is one"))
}

/// Returns how many values expired before this time, and how often the disk was read for that.
fn search(disk: &MemoryDisk, engine: &Engine, before: u64) -> (usize, u64) {
    disk.watch(true);
    let waits = disk.waits();
    let found = engine.expired(Millis(before), usize::MAX).len();
    (found, disk.waits() - waits)
}

#[test]
fn a_search_after_a_restart_reads_only_blocks_with_expired_values() {
    let (disk, _) = mostly_permanent();
    let engine = open(&disk, MEDIUM);
    assert_eq!(search(&disk, &engine, 8000), (0, 0));
    let (found, reads) = search(&disk, &engine, 17_000);
    assert!(found == 2 && reads <= 4, "{found} in {reads} reads");
    assert_eq!(search(&disk, &engine, 18_000), (0, 0));
    assert_eq!(expire(&engine, 100_000).len(), 3);
    assert_eq!(expire(&engine, 200_000).len(), 0);
    assert!(!engine.may_have_expired(Millis(u64::MAX)));
}

#[test]
fn a_table_whose_expiries_are_damaged_is_searched_whole_once() {
    let (disk, name) = mostly_permanent();
    let bytes = disk.contents(&name).expect("there");
    let meta_len = u32::from_le_bytes(bytes[bytes.len() - 16..][..4].try_into().expect("4"));
    let last = bytes.len() as u64 - 20 - u64::from(meta_len) - 5;
    disk.flip_bit(&name, last * 8);
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), MEDIUM).expect("opens");
    let affected: Vec<_> = recovery.damaged.iter().map(|it| it.affected).collect();
    assert_eq!(affected, [Affected::Nothing]);
    assert!(engine.expired(Millis(1000), 2048).is_empty());
    assert!(engine.may_have_expired(Millis(1000)), "a step is bounded");
    let (found, reads) = search(&disk, &engine, 9000);
    assert!(found == 1 && reads > 200, "{found} in {reads} reads");
    let (found, reads) = search(&disk, &engine, 25_000);
    assert!(found == 3 && reads <= 6, "{found} in {reads} reads");
}

/// Stores a record, ahead of the log if it is large.
fn put(engine: &Engine, n: u64, record: &Record) -> Result<Position, WriteError> {
    let name = n.to_be_bytes();
    let at = key(1, &name);
    if !engine.is_large(record) {
        return store(engine, at, record);
    }
    let staged = engine.stage(&[(at, record)])?.remove(0);
    let stored = engine.update_staged(at, staged, Millis(1), |_| ((), Some(PLAIN)))?;
    Ok(stored.entry.position)
}

#[test]
fn nothing_stays_of_a_forgotten_key_whose_value_was_staged() {
    let disk = MemoryDisk::new();
    let (engine, _) = Engine::open(Arc::new(disk.clone()), Options::default()).expect("opens");
    put(&engine, 1, &record(1, vec![0xa7; 100_000])).expect("stores");
    change(&engine, key(1, &1u64.to_be_bytes()), Change::Forget, None).expect("forgets");
    flush(&engine);
    while engine.maintain(1 << 20).expect("maintains") || engine.rest().expect("rests") {}
    for name in disk.names() {
        let contents = disk.contents(&name).expect("there");
        assert!(!contents.windows(64).any(|it| it == [0xa7; 64]), "{name}");
    }
}

fn held_bytes(engine: &Engine) -> u64 {
    let stats = engine.stats();
    stats.segment_bytes + stats.table_bytes
}

#[test]
fn expired_values_free_their_space_whether_idle_or_not() {
    let options = Options {
        segment_bytes: 1 << 20,
        memtable_bytes: 8 << 20,
        ..MEDIUM
    };
    for (len, rests) in [400, 16 << 10, 40 << 10]
        .map(|len| [(len, true), (len, false)])
        .concat()
    {
        let engine = open(&MemoryDisk::new(), options);
        let count = (900 << 10) / len as u64;
        for n in 1..=count {
            put(&engine, n, &expiring(n, len, 5000)).expect("stores");
            flush(&engine);
        }
        put(&engine, 0, &expiring(1, len, 0)).expect("stores");
        if len == 400 {
            rest(&engine);
        }
        let held = held_bytes(&engine);
        engine.reclaim();
        assert_eq!(expire(&engine, 6000).len() as u64, count);
        for _ in 0..2 {
            engine.reclaim();
            if rests {
                rest(&engine);
            }
            maintain(&engine);
        }
        let left = held_bytes(&engine);
        assert!(left < held / 6, "{left} of {held} with {len}, {rests}");
        assert_eq!(value(&engine, key(1, &[0; 8])), Some(vec![7; len]));
    }
}

#[test]
#[ignore = "long"]
fn a_full_disk_takes_writes_again_once_its_values_have_expired() {
    for len in [400, 16 << 10, 40 << 10] {
        let disk = MemoryDisk::new();
        disk.set_capacity(Some(5 << 20));
        let options = Options {
            memtable_bytes: 128 << 10,
            table_bytes: 64 << 10,
            ..MEDIUM
        };
        let engine = open(&disk, options);
        assert!(!engine.is_disk_short());
        let upkeep = || {
            engine.write_pending().expect("writes");
            while engine.maintain(1 << 20).unwrap_or(false) {}
        };
        let fill = |from: u64| {
            let stores = |n: &u64| {
                (0..3).any(|_| {
                    upkeep();
                    put(&engine, *n, &expiring(*n, len, 5000)).is_ok()
                })
            };
            (from..).take_while(stores).count() as u64
        };
        let first = fill(1);
        assert!(engine.is_disk_short());
        for second in 6..30 {
            let before = Millis(second * 1000);
            while engine.may_have_expired(before) {
                for expired in engine.expired(before, 8 << 10) {
                    // One that is refused is found again.
                    let _ = engine.store_stub(&expired, before);
                }
                upkeep();
            }
            engine.reclaim();
            upkeep();
        }
        assert_eq!(engine.size(KEYSPACE, PartitionId(1)).keys, 0);
        let second = fill(first + 1);
        assert!(second * 3 > first * 2, "{first}, then {second} of {len}");
    }
}

#[test]
fn few_expired_values_that_take_much_of_the_tables_are_compacted() {
    let options = Options {
        memtable_bytes: 16 << 10,
        ..MEDIUM
    };
    let engine = open(&MemoryDisk::new(), options);
    for n in 1..=4_000u64 {
        let held = if n.is_multiple_of(20) {
            expiring(n, 500, 5000)
        } else {
            expiring(n, 1, 0)
        };
        put(&engine, n, &held).expect("stores");
        flush(&engine);
        maintain(&engine);
    }
    flush_memtable(&engine);
    let before = engine.stats().table_bytes;
    assert_eq!(expire(&engine, 6000).len(), 200);
    flush_memtable(&engine);
    let left = engine.stats().table_bytes;
    assert!(left + 200 * 400 < before, "{left} of {before}");
}

/// Elsewhere so few superseded entries would not be worth a compaction.
#[test]
#[ignore = "long"]
fn a_full_disk_gets_the_space_of_a_few_small_values_back() {
    for deletes in [false, true] {
        let disk = MemoryDisk::new();
        disk.set_capacity(Some(6 << 20));
        let options = Options {
            memtable_bytes: 128 << 10,
            table_bytes: 64 << 10,
            ..MEDIUM
        };
        let engine = open(&disk, options);
        let maintain = || {
            engine.write_pending().expect("writes");
            while engine.maintain(1 << 20).unwrap_or(false) {}
        };
        let is_stored = |n: u64, record: &Record| {
            (0..3).any(|_| {
                maintain();
                put(&engine, n, record).is_ok()
            })
        };
        let ends = |n: &u64| n.is_multiple_of(20);
        let at = |n: &u64| if ends(n) && !deletes { 5000 } else { 0 };
        let first = (1..).take_while(|n| is_stored(*n, &expiring(*n, 500, at(n))));
        let first = first.count() as u64;
        for n in (1..=first).filter(|n| deletes && ends(n)) {
            assert!(is_stored(n, &tombstone(first + n)), "{n} of {first}");
        }
        for second in 6..30 {
            let before = Millis(second * 1000);
            while engine.may_have_expired(before) {
                for expired in engine.expired(before, 8 << 10) {
                    // One that is refused is found again.
                    let _ = engine.store_stub(&expired, before);
                }
                maintain();
            }
            engine.reclaim();
            maintain();
        }
        let second = (first + 1..).take_while(|n| is_stored(*n, &expiring(*n, 500, 0)));
        let second = second.count() as u64;
        assert!(second * 60 > first, "{first}, then {second}; {deletes}");
    }
}

#[test]
fn values_that_expire_together_are_not_copied() {
    let engine = open(&MemoryDisk::new(), MEDIUM);
    for n in 1..=600 {
        put(&engine, n, &expiring(n, 16 << 10, (n + 100) * 1000)).expect("stores");
        flush(&engine);
        expire(&engine, n * 1000);
        if n % 20 == 0 {
            engine.reclaim();
        }
        maintain(&engine);
    }
    let stats = engine.stats();
    assert!(stats.segment_bytes < 150 * (16 << 10), "{stats:?}");
    assert_eq!(stats.moved_bytes, 0);
}

#[test]
fn forgotten_keys_leave_nothing_when_idle() {
    for (count, lasting, restarts) in [
        (3, 0, false),
        (3, 0, true),
        (900, 0, false),
        (40, 800, true),
    ] {
        let disk = MemoryDisk::new();
        let options = Options {
            memtable_bytes: 4 << 10,
            ..SMALL
        };
        let mut engine = open(&disk, options);
        for n in 1..=count + lasting {
            let held = if n <= count {
                tombstone(n)
            } else {
                record(n, "x")
            };
            store(&engine, key((n % 7) as u16, &n.to_be_bytes()), &held).expect("stores");
            flush(&engine);
            maintain(&engine);
        }
        flush_memtable(&engine);
        for n in 1..=count {
            let name = n.to_be_bytes();
            change(&engine, key((n % 7) as u16, &name), Change::Forget, None).expect("forgets");
            flush(&engine);
            maintain(&engine);
        }
        if restarts {
            drop(engine);
            disk.kill();
            engine = open(&disk, options);
        }
        rest(&engine);
        let stats = engine.stats();
        assert_eq!((stats.keys, stats.memtable_bytes), (lasting, 0));
        // A few marks may stay beside many other keys.
        assert!(stats.table_entries <= lasting + lasting / 128, "{stats:?}");
        assert!(stats.segment_bytes < 200, "{stats:?}");
        assert!(lasting > 0 || stats.table_bytes == 0);
    }
}

/// A disk on which every fourth value lasts, in the index, in the log and ahead of it.
fn mixed() -> (MemoryDisk, Engine) {
    let disk = MemoryDisk::new();
    let engine = open(&disk, SMALL);
    for n in 1..=36 {
        let at = if n % 4 == 0 { 0 } else { 5000 };
        put(&engine, n, &expiring(n, mixed_len(n), at)).expect("stores");
        flush(&engine);
    }
    (disk, engine)
}

fn mixed_len(n: u64) -> usize {
    [50, 250, 330][n as usize % 3]
}

fn expire_and_reclaim(engine: &Engine) -> Result<(), WriteError> {
    engine.reclaim();
    for expired in engine.expired(Millis(6000), usize::MAX) {
        engine.store_stub(&expired, Millis(6000))?;
        while engine.write_pending()? {}
    }
    for _ in 0..2 {
        engine.reclaim();
        while engine.maintain(1000)? {}
    }
    Ok(())
}

#[test]
fn a_crash_at_any_step_of_reclaiming_loses_nothing() {
    let (disk, engine) = mixed();
    let first = disk.operations();
    expire_and_reclaim(&engine).expect("has no faults");
    assert!(engine.stats().collected > 1, "{:?}", engine.stats());
    for stop in first..disk.operations() {
        let (disk, engine) = mixed();
        disk.stop_at(stop);
        // The error is the stop.
        let _ = expire_and_reclaim(&engine);
        drop(engine);
        disk.crash(stop);
        let engine = open(&disk, SMALL);
        expire(&engine, 6000);
        for n in 1..=36u64 {
            let lasting = (n % 4 == 0).then(|| vec![7; mixed_len(n)]);
            let found = value(&engine, key(1, &n.to_be_bytes()));
            assert_eq!(found, lasting, "key {n} after operation {stop}");
        }
        assert_eq!(engine.tombstones(KEYSPACE, PartitionId(1)), 27);
    }
}
