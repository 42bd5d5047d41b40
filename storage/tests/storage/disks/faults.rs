//! Disks that fail, one operation at a time, and disks that are full.

use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{KeyspaceId, PartitionId, Status};
use dunlin_storage::{Engine, KeyRef, MemoryDisk, Options, WriteError};

use crate::crash::world::World;
use crate::digests::check_digests;
use crate::support::{
    SMALL, TINY, change, flush, key, look, open, record, stamp, store, tombstone, value,
};

/// Runs with a fault planned at every place where it can happen, until one no longer happens.
fn check(name: &str, plan: impl Fn(&MemoryDisk, u64)) {
    let (mut failed, mut n) = (0, 1);
    for seed in 20..23 {
        n = 1;
        loop {
            let mut world = World::new(seed, TINY, format!("seed {seed}, {name} {n} fails"));
            plan(&world.disk, n);
            world.run(60);
            if world.disk.has_plan() {
                break;
            }
            failed += u64::from(world.has_failed());
            world.crash(n);
            world.run(5);
            world.flush();
            world.crash(n + 1);
            n += 1;
        }
    }
    assert!(
        failed > 0 && n > 3,
        "{name}: too few failures to prove anything"
    );
}

#[test]
fn a_failed_sync_poisons_and_loses_nothing_acknowledged() {
    check("sync", MemoryDisk::fail_sync);
}

#[test]
fn a_failed_write_poisons_and_loses_nothing_acknowledged() {
    check("write", MemoryDisk::fail_write);
}

#[test]
#[ignore = "long"]
fn a_short_write_is_completed() {
    for seed in 20..24 {
        let mut n = 1;
        loop {
            let mut world = World::new(seed, TINY, format!("seed {seed}, write {n} is short"));
            world.disk.short_write(n);
            world.run(60);
            if world.disk.has_plan() {
                break;
            }
            assert!(
                !world.has_failed() && world.refused_upkeep == 0,
                "seed {seed}, {n}"
            );
            world.crash(n);
            n += 1;
        }
        assert!(n > 20, "{n}");
    }
}

#[test]
fn a_failed_rename_poisons_and_loses_nothing_acknowledged() {
    check("rename", MemoryDisk::fail_rename);
}

#[test]
fn a_file_that_cannot_be_made_poisons_or_is_tried_again() {
    check("create", MemoryDisk::fail_create);
}

#[test]
fn a_failed_resize_poisons_and_loses_nothing_acknowledged() {
    check("resize", MemoryDisk::fail_resize);
}

/// Runs with a fault planned at every place where it can happen. None of these faults poisons the
/// engine.
fn check_harmless(name: &str, plan: impl Fn(&MemoryDisk, u64)) {
    let (mut refused, mut n) = (0, 1);
    for seed in 20..24 {
        n = 1;
        loop {
            let mut world = World::new(seed, TINY, format!("seed {seed}, {name} {n} fails"));
            plan(&world.disk, n);
            world.run(100);
            if world.disk.has_plan() {
                break;
            }
            assert!(!world.has_failed(), "seed {seed}, {name} {n}");
            refused += world.refused_upkeep;
            world.crash(n);
            world.run(5);
            world.flush();
            world.crash(n + 1);
            n += 1;
        }
    }
    assert!(
        refused > 0 && n > 3,
        "{name}: too few failures to prove anything"
    );
}

#[test]
fn files_that_cannot_be_removed_stay_until_the_next_opening() {
    check_harmless("removal", MemoryDisk::fail_remove);
}

#[test]
fn a_failed_link_is_no_snapshot() {
    check_harmless("link", MemoryDisk::fail_link);
}

/// From some operation on, the disk is full for everything that needs space. Later it has space
/// again.
#[test]
#[ignore = "long"]
fn a_disk_that_fills_up_at_any_operation_fails_nothing() {
    let mut refused = 0;
    for seed in 40..43 {
        let mut n = 1;
        loop {
            let mut world = World::new(seed, TINY, format!("seed {seed}, full from {n} on"));
            world.disk.fill_at(n);
            world.run(80);
            if world.disk.has_plan() {
                break;
            }
            assert!(
                !world.has_failed(),
                "a full disk was found after a write was taken: seed {seed}, {n}"
            );
            refused += world.refused + world.refused_upkeep;
            world.disk.set_capacity(None);
            world.run(10);
            world.crash(n);
            world.run(5);
            world.flush();
            assert!(world.is_open());
            n += 1;
        }
        assert!(n > 20, "{n}");
    }
    assert!(
        refused > 100,
        "{refused} refused: too few to prove anything"
    );
}

#[test]
#[ignore = "long"]
fn a_full_disk_refuses_writes_and_poisons_nothing() {
    let mut refused = 0;
    for seed in 30..33 {
        for capacity in (0..40_000).step_by(700) {
            let mut world = World::new(seed, TINY, format!("seed {seed}, capacity {capacity}"));
            world.disk.set_capacity(Some(capacity));
            world.run(120);
            assert!(
                !world.has_failed(),
                "a full disk was found after a write was taken: seed {seed}, {capacity}"
            );
            refused += world.refused;
            world.disk.set_capacity(None);
            world.crash(capacity);
            world.run(5);
            world.flush();
            assert!(world.is_open());
        }
    }
    assert!(
        refused > 100,
        "{refused} refused: too few to prove anything"
    );
}

#[test]
fn promises_deletes_and_reads_continue_on_a_full_disk() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    disk.set_capacity(Some(disk.used()));
    let mut n = 0;
    let refused = loop {
        n += 1;
        match store(&engine, key(1, b"a"), &record(n, [7; 100])) {
            Ok(_) => flush(&engine),
            Err(error) => break error,
        }
    };
    assert!(matches!(refused, WriteError::DiskFull) && refused.status() == Status::DiskFull);
    assert!(engine.stats().disk_full && engine.stats().room_bytes > 0);
    assert_eq!(value(&engine, key(1, b"a")), Some(vec![7; 100]));
    let system = KeyRef {
        keyspace: KeyspaceId::SYSTEM,
        ..key(1, b"topology")
    };
    store(&engine, system, &record(n, [1; 30])).expect("the reserve is for this");
    change(
        &engine,
        key(1, b"b"),
        Change::Promise { ballot: stamp(5) },
        None,
    )
    .expect("the reserve is for this");
    store(&engine, key(1, b"a"), &tombstone(n + 1)).expect("the reserve is for this");
    flush(&engine);
    assert!(matches!(
        store(&engine, key(1, b"a"), &record(n + 2, "")),
        Err(WriteError::DiskFull)
    ));
    assert!(matches!(
        engine.mark_suspect(PartitionId(3)),
        Err(WriteError::DiskFull)
    ));
    assert!(engine.suspect_partitions().contains(PartitionId(3)) && !engine.is_poisoned());
    // The reserve is used up, too. Everything that used it is there.
    let mut promised = 5;
    while change(
        &engine,
        key(1, b"b"),
        Change::Promise {
            ballot: stamp(promised + 1),
        },
        None,
    )
    .is_ok()
    {
        promised += 1;
        flush(&engine);
    }
    assert!(promised > 6 && !engine.is_poisoned());
    disk.set_capacity(Some(disk.used() + 100_000));
    assert!(
        engine.wait_pending(std::time::Duration::ZERO),
        "a refusal asks the writer to look for room"
    );
    assert!(!engine.write_pending().expect("makes room"));
    store(&engine, key(1, b"a"), &record(n + 2, "back")).expect("there is room again");
    engine
        .mark_suspect(PartitionId(3))
        .expect("there is room again");
    flush(&engine);
    disk.crash(1);
    let (engine, recovery) = open(&disk);
    assert_eq!(value(&engine, key(1, b"a")), Some(b"back".to_vec()));
    assert_eq!(
        look(&engine, key(1, b"b")).register.promised,
        stamp(promised)
    );
    assert!(recovery.suspects.contains(PartitionId(3)));
}

/// Upkeep tries again what it could not do for lack of space.
fn tend(engine: &Engine) {
    flush(engine);
    loop {
        match engine.maintain(1 << 20) {
            Ok(true) => {}
            Ok(false) | Err(WriteError::DiskFull) => break,
            Err(error) => panic!("{error}"),
        }
    }
    flush(engine);
}

/// Deletes and forgets keys in this many partitions. Then upkeep has space.
fn delete_all(engine: &Engine, partitions: u64, count: u64, at: u64) {
    for n in 0..count {
        let name = n.to_be_bytes();
        let key = key((n % partitions) as u16, &name);
        let delete = || store(engine, key, &tombstone(at)).is_ok();
        let forget = || change(engine, key, Change::Forget, None).is_ok();
        for act in [&delete as &dyn Fn() -> bool, &forget] {
            let is_done = (0..20).any(|_| act() || (tend(engine), false).1);
            assert!(
                is_done,
                "deletes go on: {n} of {count} at {at}, {:?}",
                engine.stats()
            );
        }
    }
    (0..20).for_each(|_| tend(engine));
    assert!(
        !engine.is_disk_full() && engine.stats().keys == 0,
        "{:?}",
        engine.stats()
    );
}

/// Fills a disk of this size with values of this length, deletes all of them, and lets upkeep win
/// the space back. Then writes work as at first.
fn check_won_back(capacity: u64, value_len: usize) {
    let disk = MemoryDisk::new();
    disk.set_capacity(Some(capacity));
    let options = Options {
        memtable_bytes: 2 << 10,
        ..SMALL
    };
    let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    let fill = |round: u64| {
        let mut count = 0u64;
        let mut refusals = 0;
        while refusals < 20 {
            match store(
                &engine,
                key(0, &count.to_be_bytes()),
                &record(round, vec![count as u8; value_len]),
            ) {
                Ok(_) => (count, refusals) = (count + 1, 0),
                Err(WriteError::Overloaded | WriteError::DiskFull) => {
                    refusals += 1;
                    tend(&engine);
                }
                Err(error) => panic!("{error}"),
            }
        }
        assert!(engine.is_disk_full());
        count
    };
    let first = fill(1);
    assert!(
        first * value_len as u64 > capacity / 4,
        "{first} values of {value_len} in {capacity}"
    );
    let mut count = first;
    for round in 2..5u64 {
        for n in 0..count {
            assert_eq!(
                value(&engine, key(0, &n.to_be_bytes())),
                Some(vec![n as u8; value_len])
            );
        }
        delete_all(&engine, 1, count, 10 * round);
        count = fill(round);
        assert!(
            count >= first * 3 / 4,
            "{count} of {first} fit again in round {round}, {:?}",
            engine.stats()
        );
    }
    disk.crash(capacity);
    drop(engine);
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    assert_eq!((recovery.damaged, engine.stats().keys), (vec![], count));
}

#[test]
fn deletes_free_a_full_disk() {
    for capacity in [60_000, 100_000, 250_000] {
        check_won_back(capacity, 60);
        check_won_back(capacity, 700);
    }
}

/// Other programs fill the disk while the engine is idle and keeps little space. Writes are refused
/// then before there is more than can be flushed.
#[test]
#[ignore = "long"]
fn deletes_free_a_disk_that_filled_up_when_idle() {
    let small = Options {
        memtable_bytes: 2 << 10,
        ..SMALL
    };
    let large = Options {
        segment_bytes: 8 << 20,
        pending_limit_bytes: 1 << 20,
        disk_reserve_bytes: 256 << 10,
        memtable_bytes: 1 << 20,
        table_bytes: 1 << 20,
        ..SMALL
    };
    // The digests of many partitions take more space than there is beside the old ones. Large
    // values fill the log, and hardly the memtable.
    let cases = [
        (small, 1, 1000, 90, false),
        (small, 200, 1000, 90, false),
        (small, 200, 1000, 90, true),
        (large, 1, 60_000, 90, false),
        (
            Options {
                pending_limit_bytes: 8 << 20,
                memtable_bytes: 8 << 20,
                ..Options::default()
            },
            1,
            16_000,
            2000,
            false,
        ),
    ];
    for (options, partitions, count, value_len, stops) in cases {
        let disk = MemoryDisk::new();
        let open = || {
            Engine::open(Arc::new(disk.clone()), options)
                .expect("opens")
                .0
        };
        let mut engine = open();
        let store_at = |engine: &Engine, n: u64| {
            let name = n.to_be_bytes();
            store(
                engine,
                key((n % partitions) as u16, &name),
                &record(1, vec![7; value_len]),
            )
        };
        for n in 0..count {
            while store_at(&engine, n).is_err() {
                tend(&engine);
            }
        }
        tend(&engine);
        while engine.rest().expect("there is room") {
            tend(&engine);
        }
        disk.set_capacity(Some(disk.used()));
        // The writer thread does no step.
        let stored = (count..)
            .take_while(|n| store_at(&engine, *n).is_ok())
            .count() as u64;
        assert!(matches!(
            store_at(&engine, count + stored),
            Err(WriteError::Overloaded)
        ));
        assert!(stored > 0 && engine.wait_pending(std::time::Duration::ZERO));
        tend(&engine);
        assert!(engine.is_disk_full());
        if stops {
            disk.kill();
            drop(engine);
            engine = open();
            check_digests(
                &engine,
                KeyspaceId::DEFAULT,
                PartitionId(partitions as u16 - 1),
            );
        }
        delete_all(&engine, partitions, count + stored, 10);
    }
}

/// Other programs free space on a full disk while nothing is written. The next write is not refused
/// because of the past.
#[test]
fn upkeep_notices_that_a_disk_has_space_again() {
    for rests in [false, true] {
        let disk = MemoryDisk::new();
        let (engine, _) = Engine::open(Arc::new(disk.clone()), SMALL).expect("opens");
        disk.set_capacity(Some(disk.used()));
        let full = (0..1000u64).find_map(|n| {
            let stored = store(&engine, key(1, &n.to_be_bytes()), &record(1, [7; 90]));
            while engine.write_pending().expect("a full disk is no failure") {}
            stored.err()
        });
        assert!(matches!(full, Some(WriteError::DiskFull)) && engine.is_disk_full());
        disk.set_capacity(None);
        while rests && engine.rest().expect("there is room") {
            while engine.maintain(1 << 20).expect("there is room") {}
        }
        while !rests && engine.maintain(1 << 20).expect("there is room") {}
        assert!(!engine.is_disk_full());
        store(&engine, key(1, b"a"), &record(1, [7; 90])).expect("there is room");
    }
}

#[test]
fn a_full_disk_opens() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    disk.set_capacity(Some(disk.used()));
    let mut n = 0;
    while store(&engine, key(1, b"a"), &record(n + 1, [7; 100])).is_ok() {
        n += 1;
        flush(&engine);
    }
    for seed in 0..5 {
        disk.crash(seed);
        let (engine, recovery) =
            Engine::open(Arc::new(disk.clone()), SMALL).expect("the room ahead is given back");
        assert_eq!(recovery.damaged, []);
        assert_eq!(look(&engine, key(1, b"a")).register.head().stamp, stamp(n));
    }
}
