//! A check from outside, without any knowledge of the engine that has the directory open. It never
//! takes the engine's work for damage, and always finds damage.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier, Mutex};
use std::thread;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Ballot, Millis};
use dunlin_storage::{
    DamageKind, Disk, Engine, FileDisk, MemoryDisk, Options, Verification, WriteError, verify,
    verify_with_progress,
};

use crate::intercepted::{Call, Intercepted};
use crate::support::{Random, TINY, flush, key, maintain, record, store};
use crate::tables::churn;

type Watch = Arc<dyn Fn() + Send + Sync>;

/// Returns a disk that calls `watch` before each change, and with `counts_reads` before each read.
fn watched(disk: &MemoryDisk, watch: Watch, counts_reads: bool) -> Intercepted {
    Intercepted::new(disk.clone(), move |call, _| {
        if counts_reads || !matches!(call, Call::Open | Call::Read | Call::Evict(..)) {
            watch();
        }
        Ok(())
    })
}

fn whole(disk: &dyn Disk) -> Verification {
    let found = verify(disk).expect("reads");
    assert_eq!((&found.damaged, found.damage_count), (&vec![], 0));
    found
}

/// The engine writes, flushes, merges, collects, is closed, killed, loses power, and is opened
/// again. All files are checked before each change of the disk.
#[test]
#[ignore = "long"]
fn a_check_passes_at_every_moment_of_an_engine() {
    let disk = MemoryDisk::new();
    let (checks, most) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let watch: Watch = {
        let (disk, checks, most) = (disk.clone(), checks.clone(), most.clone());
        Arc::new(move || {
            // A disk that has just stopped cannot be read.
            if !disk.is_stopped() {
                most.fetch_max(whole(&disk).items, Ordering::Relaxed);
                checks.fetch_add(1, Ordering::Relaxed);
            }
        })
    };
    let (mut random, mut model, mut n) = (Random(17), BTreeMap::new(), 0);
    let (mut merges, mut collected) = (0, 0);
    for life in 0..10u64 {
        let wrapped = watched(&disk, watch.clone(), false);
        let engine = Engine::open(Arc::new(wrapped), TINY).expect("opens").0;
        churn(&engine, &mut random, &mut model, 90, &mut n);
        if life % 2 == 0 {
            flush(&engine);
            maintain(&engine);
            // When idle, the log leaves its segment, and frees the space ahead.
            while engine.rest().expect("rests") {
                maintain(&engine);
            }
        }
        let stats = engine.stats();
        (merges, collected) = (merges + stats.merges, collected + stats.collected);
        match life % 5 {
            0 => engine.close().expect("closes"),
            1 => disk.kill(),
            2 => disk.crash(life),
            // The process is killed in the middle of something. What was not durable must not be
            // missed here.
            3 => {
                disk.stop_at(disk.operations() + 7);
                for round in 0..100u64 {
                    let stored = store(
                        &engine,
                        key(1, &round.to_be_bytes()),
                        &record(n + round + 1, [1; 200]),
                    );
                    if stored.is_err() || engine.write_pending().is_err() {
                        break;
                    }
                }
                assert!(disk.is_stopped());
                disk.kill();
            }
            _ => {}
        }
        drop(engine);
        // An interrupted opening leaves a directory that passes the check.
        for stop in 1..6 {
            disk.stop_at(disk.operations() + stop);
            drop(Engine::open(
                Arc::new(watched(&disk, watch.clone(), false)),
                TINY,
            ));
            disk.kill();
            whole(&disk);
        }
    }
    let (checks, most) = (checks.load(Ordering::Relaxed), most.load(Ordering::Relaxed));
    assert!(merges > 5 && collected > 5, "{merges} {collected}");
    assert!(checks > 2000 && most > 400, "{checks} {most}");
}

/// The engine continues between any two operations of the check: files appear, disappear, and are
/// cut.
#[test]
#[ignore = "long"]
fn a_check_passes_whatever_happens_in_the_middle_of_it() {
    let disk = MemoryDisk::new();
    let engine = Engine::open(Arc::new(disk.clone()), TINY).expect("opens").0;
    let state = Mutex::new((Random(23), 0u64));
    let step = move |pace: u64| {
        let (random, n) = &mut *state.lock().expect("no panic");
        for _ in 0..pace {
            *n += 1;
            let name = [random.below(200) as u8];
            // A large record is written ahead of the log, to a cold segment.
            if n.is_multiple_of(9) {
                let (at, value) = (key(1, &name), record(*n, vec![2; 700]));
                if let Some(staged) = engine
                    .stage(&[(at, &value)])
                    .ok()
                    .and_then(|mut staged| staged.pop())
                {
                    let change = Change::Store {
                        ballot: Ballot::ZERO,
                    };
                    let updated =
                        engine.update_staged(at, staged, Millis(1), |_| ((), Some(change)));
                    // If the update is refused, the record is garbage.
                    assert!(matches!(updated, Ok(_) | Err(WriteError::Overloaded)));
                }
            }
            match store(
                &engine,
                key(random.below(5) as u16 * 300, &name),
                &record(*n, vec![1; random.below(250) as usize]),
            ) {
                Ok(_) => {}
                Err(WriteError::Overloaded) => {
                    engine.write_pending().expect("writes");
                    engine.maintain(2000).expect("maintains");
                }
                Err(error) => panic!("{error}"),
            }
        }
        engine.write_pending().expect("writes");
        engine.maintain(random.below(3000)).expect("maintains");
        if random.below(20) == 0 {
            engine.rest().expect("rests");
        }
        engine.stats()
    };
    let step = Arc::new(step);
    while step(5).merges < 10 {}
    let (mut merges, mut collected, mut items) = (0, 0, 0);
    let mut staged = 0;
    for round in 0..40u64 {
        let (before, looks) = (step(1), Arc::new(AtomicU64::new(0)));
        let inner = step.clone();
        let watch: Watch = Arc::new(move || {
            // This does less and less, so that it ends.
            let look = looks.fetch_add(1, Ordering::Relaxed);
            if look < 300 && look % (1 + round % 7) == 0 {
                inner(1 + round % 4);
            }
        });
        let watched = watched(&disk, watch, true);
        items += whole(&watched).items;
        let after = step(1);
        staged += after.staged - before.staged;
        (merges, collected) = (
            merges + after.merges - before.merges,
            collected + after.collected - before.collected,
        );
    }
    assert!(
        merges > 40 && collected > 40 && items > 4000 && staged > 40,
        "{merges} {collected} {items} {staged}"
    );
}

/// A check reads the manifest. The engine then begins to delete a segment, and the deletion takes
/// effect only after the check has opened all segments.
#[test]
fn a_check_passes_if_it_opens_a_segment_during_its_deletion() {
    let (stage, turn) = (Arc::new(AtomicU64::new(0)), Arc::new(Barrier::new(2)));
    let disk = {
        let (stage, turn) = (stage.clone(), turn.clone());
        Intercepted::new(MemoryDisk::new(), move |call, name| {
            let is_due = match stage.load(Ordering::Acquire) {
                1 => call == Call::Open && name == "SYNCED",
                2 => call == Call::Remove && name.starts_with("segments/"),
                3 => call == Call::Open && name.starts_with("tables/"),
                _ => false,
            };
            if is_due {
                stage.fetch_add(1, Ordering::AcqRel);
                // The other thread runs between these.
                turn.wait();
                turn.wait();
            }
            Ok(())
        })
    };
    // Without collections, nothing holds a segment that is deleted.
    let options = Options {
        garbage_percent: 100,
        ..TINY
    };
    let engine = Engine::open(Arc::new(disk), options).expect("opens").0;
    let mut n = 0;
    let mut write_all = || {
        for name in 0..200 {
            n += 1;
            store(&engine, key(1, &[name]), &record(n, [1; 200])).expect("stores");
            flush(&engine);
            maintain(&engine);
        }
    };
    write_all();
    stage.store(1, Ordering::Release);
    dunlin_tidy::deadline();
    thread::scope(|scope| {
        scope.spawn(|| {
            turn.wait();
            write_all();
            turn.wait();
        });
        assert_eq!(engine.verify().expect("reads").damaged, []);
    });
    assert_eq!(stage.load(Ordering::Acquire), 4);
}

/// Ends the other threads, even if this one fails.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// Real files and real threads: one writes, one does the upkeep, and one checks.
#[test]
fn a_check_passes_beside_a_busy_engine() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 32 << 10,
        pending_limit_bytes: 16 << 10,
        memtable_bytes: 4 << 10,
        ..TINY
    };
    let engine = Engine::open(
        Arc::new(FileDisk::open(dir.path()).expect("opens")),
        options,
    )
    .expect("opens")
    .0;
    let is_done = AtomicBool::new(false);
    dunlin_tidy::deadline();
    thread::scope(|scope| {
        let (engine, is_done) = (&engine, &is_done);
        let _end = End(is_done);
        scope.spawn(move || {
            let mut random = Random(5);
            for n in 1.. {
                if is_done.load(Ordering::Acquire) {
                    return;
                }
                let name = random.below(500).to_be_bytes();
                let value = vec![n as u8; random.below(600) as usize];
                if store(
                    engine,
                    key(random.below(4) as u16, &name),
                    &record(n, value),
                )
                .is_err()
                    || n % 20 == 0
                {
                    engine.write_pending().expect("writes");
                }
            }
        });
        scope.spawn(move || {
            while !is_done.load(Ordering::Acquire) {
                if !engine.maintain(4000).expect("maintains") {
                    thread::yield_now();
                }
            }
        });
        let outside = FileDisk::open_to_read(dir.path());
        let (mut checks, mut items, mut told) = (0u64, 0, 0u64);
        // The scheduler chooses how the threads take turns. So this continues until enough has
        // happened.
        loop {
            let stats = engine.stats();
            if checks > 20 && stats.merges > 10 && stats.collected > 10 {
                break;
            }
            assert!(checks < 100_000, "{stats:?}");
            let mut last = (0, 0);
            let found = verify_with_progress(&outside, &mut |progress| {
                assert!(
                    progress.files >= last.0
                        && progress.bytes >= last.1
                        && progress.of_files >= progress.files
                );
                last = (progress.files, progress.bytes);
                told += 1;
            });
            let found = found.expect("reads");
            assert_eq!(found.damaged, []);
            (checks, items) = (checks + 1, items + found.items);
            assert_eq!(engine.verify().expect("reads").damaged, []);
        }
        assert!(items > 1000 && told > checks);
    });
    assert!(engine.suspect_partitions().is_empty() && !engine.is_poisoned());
}

#[test]
fn damage_is_found_while_the_engine_is_open() {
    let disk = MemoryDisk::new();
    let engine = Engine::open(Arc::new(disk.clone()), TINY).expect("opens").0;
    let (mut random, mut model, mut n) = (Random(29), BTreeMap::new(), 0);
    churn(&engine, &mut random, &mut model, 700, &mut n);
    flush(&engine);
    maintain(&engine);
    // The last segment has two batches, and the second one says that the first one was synced.
    for _ in 0..2 {
        n += 1;
        store(&engine, key(1, b"last"), &record(n, [1; 90])).expect("stores");
        flush(&engine);
    }
    let stats = engine.stats();
    assert!(
        stats.tables > 3 && stats.collected > 0 && stats.live_segment_bytes > 0,
        "{stats:?}"
    );
    whole(&disk);
    let mut kinds: BTreeMap<String, u64> = BTreeMap::new();
    let mut names: Vec<_> = disk.names();
    // It holds no data, and is overwritten in place: a crash may tear it.
    names.retain(|name| name != "SYNCED");
    for name in &names {
        let bytes = disk.contents(name).expect("there");
        let end = bytes
            .iter()
            .rposition(|&byte| byte != 0)
            .map_or(0, |last| last + 1);
        let (mut found_in_file, mut looked) = (0, 0);
        for byte in (0..end).step_by(149) {
            let bit = (byte * 8 + byte % 8) as u64;
            disk.flip_bit(name, bit);
            let found = verify(&disk).expect("reads");
            assert!(
                found.damaged.iter().all(|damage| damage.file == *name),
                "{name} at {byte}: {:?}",
                found.damaged
            );
            assert!(
                found
                    .damaged
                    .iter()
                    .all(|damage| damage.offset <= byte as u64 || name.ends_with(".tbl"))
            );
            (looked, found_in_file) = (
                looked + 1,
                found_in_file + u64::from(found.damage_count > 0),
            );
            disk.flip_bit(name, bit);
        }
        let kind = name.rsplit(['.', '/']).next().expect("a part").to_owned();
        assert_eq!(found_in_file, looked, "{name}");
        *kinds.entry(kind).or_default() += found_in_file;
    }
    // The reserve has no contents.
    assert_eq!(kinds.remove("RESERVE"), Some(0));
    assert_eq!(
        kinds.keys().collect::<Vec<_>>(),
        ["MANIFEST", "dig", "seg", "tbl"]
    );
    whole(&disk);

    // A listed file is missing, or is another one.
    for name in names.iter().filter(|name| name.contains('/')) {
        let bytes = disk.contents(name).expect("there");
        disk.take(name);
        let found = verify(&disk).expect("reads");
        assert_eq!(found.damage_count, 1, "{name}: {:?}", found.damaged);
        assert_eq!(
            (&found.damaged[0].file, found.damaged[0].kind),
            (name, DamageKind::MissingFile)
        );
        disk.insert(name, &bytes);
    }
    let manifest = disk.contents("MANIFEST").expect("there");
    disk.take("MANIFEST");
    let found = verify(&disk).expect("reads");
    assert_eq!(
        (found.damage_count, found.damaged[0].kind),
        (1, DamageKind::MissingFile)
    );
    disk.insert("MANIFEST", &manifest);
    whole(&disk);
}

/// If the directory is damaged elsewhere, an opening leaves the torn end of the log where it is.
/// That is void, and no damage.
#[test]
fn a_torn_end_is_no_damage_even_if_there_is_damage() {
    let mut torn = 0;
    for seed in 0..20 {
        let disk = MemoryDisk::new();
        let engine = Engine::open(Arc::new(disk.clone()), TINY).expect("opens").0;
        let (mut random, mut model, mut n) = (Random(seed), BTreeMap::new(), 0);
        churn(&engine, &mut random, &mut model, 150, &mut n);
        flush(&engine);
        maintain(&engine);
        for name in 0..8u64 {
            store(
                &engine,
                key(1, &name.to_be_bytes()),
                &record(n + name, [1; 150]),
            )
            .expect("stores");
        }
        let operations = disk.operations();
        disk.stop_at(operations + 2);
        engine.write_pending().expect_err("stopped");
        drop(engine);
        disk.crash(seed);
        // The newest file, because an older one may have been merged away, and only its removal
        // been lost.
        let table = disk
            .names()
            .into_iter()
            .rfind(|name| name.ends_with(".tbl"))
            .expect("a table");
        disk.flip_bit(&table, 100);
        let (engine, recovery) = Engine::open(Arc::new(disk.clone()), TINY).expect("opens");
        torn += u64::from(recovery.torn_bytes > 0);
        // The log continues, and says of itself that it was synced.
        for name in 0..3u64 {
            store(
                &engine,
                key(2000, &name.to_be_bytes()),
                &record(n + 10 + name, [1; 150]),
            )
            .expect("stores");
            flush(&engine);
        }
        let found = verify(&disk).expect("reads");
        assert!(
            !found.damaged.is_empty() && found.damaged.iter().all(|d| d.file == table),
            "{:?}",
            found.damaged
        );
    }
    assert!(torn > 3, "{torn}");
}

/// Two damaged places count as two, even if a part of the file between them is lost.
#[test]
fn a_check_continues_after_damage() {
    let disk = MemoryDisk::new();
    let options = Options {
        segment_bytes: 64 << 20,
        ..Options::default()
    };
    let engine = Engine::open(Arc::new(disk.clone()), options)
        .expect("opens")
        .0;
    for n in 1..=12u64 {
        store(
            &engine,
            key(1, &n.to_be_bytes()),
            &record(n, vec![7; 1 << 20]),
        )
        .expect("stores");
        flush(&engine);
    }
    let segment = disk
        .names()
        .into_iter()
        .find(|name| name.ends_with(".seg"))
        .expect("a segment");
    let bytes = disk.contents(&segment).expect("there");
    let end = bytes.iter().rposition(|&byte| byte != 0).expect("written");
    assert!(end > 12 << 20);
    let items = whole(&disk).items;
    // The head of the third frame, so that its length is unknown, and a byte of the tenth frame's
    // value.
    let heads: Vec<_> = (0..12).map(|n: u64| n * end as u64 / 12).collect();
    let near = |at: u64| {
        (at..).find(|at| {
            bytes[*at as usize..][..64]
                .iter()
                .filter(|byte| **byte == 7)
                .count()
                < 20
        })
    };
    disk.flip_bit(&segment, (near(heads[3]).expect("a head") + 50) * 8);
    disk.flip_bit(&segment, (heads[10] + (500 << 10)) * 8);
    let found = verify(&disk).expect("reads");
    assert_eq!(found.damage_count, 2, "{:?}", found.damaged);
    assert!(found.items >= items - 4, "{} of {items}", found.items);
}
