//! Staging, the entry cache and pins, beside the writer thread and upkeep; and marks that are made
//! at the same time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use dunlin_protocol::register::{Change, Held};
use dunlin_protocol::{Ballot, KeyspaceId, Millis, PartitionId};
use dunlin_storage::{
    Engine, KeyRef, MemoryDisk, NamedRange, Pinned, Place, ReadError, ScanRange, SortedRange,
    Visited, Wait, WriteError, verify,
};
use shuttle::rand::Rng;
use shuttle::sync::atomic::{AtomicBool, Ordering};
use shuttle::thread;

use crate::owner::{Owner, waker};
use crate::upkeep::{NAMES, filled, referred};
use crate::{explore, key, number, open, record, stamp, store, update, value};

/// Runs `one` and `other` beside the writer thread and upkeep, which continue until `one` is done.
fn beside(
    engine: &Arc<Engine>,
    one: impl FnOnce(&Engine) + Send,
    other: impl FnOnce(&Engine) + Send,
) {
    let owner = Owner::new(engine.clone(), false);
    owner.engine.set_waker(waker(&owner.bell));
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let (owner, is_done) = (&owner, &is_done);
        scope.spawn(|| owner.write());
        let one = scope.spawn(move || {
            one(&owner.engine);
            is_done.store(true, Ordering::Release);
        });
        let other = scope.spawn(move || other(&owner.engine));
        let kept = scope.spawn(move || {
            let mut steps = 0;
            while !is_done.load(Ordering::Acquire) {
                steps += 1;
                if !owner
                    .engine
                    .maintain(if steps % 2 == 0 { 300 } else { u64::MAX })
                    .unwrap()
                {
                    thread::yield_now();
                }
            }
        });
        [one, other, kept]
            .into_iter()
            .for_each(|thread| thread.join().unwrap());
        owner.end();
    });
    while engine.write_pending().unwrap() {}
}

/// Checks that everything is there and counted correctly, also after a crash.
fn check_all(disk: &MemoryDisk, engine: Arc<Engine>, model: &BTreeMap<&[u8], u64>) {
    let check = |engine: &Engine| {
        model
            .iter()
            .for_each(|(name, n)| assert_eq!(number(engine, name), *n));
        let stats = engine.stats();
        assert_eq!(
            (stats.keys, stats.live_segment_bytes),
            (model.len() as u64, referred(engine))
        );
    };
    check(&engine);
    while engine.maintain(u64::MAX).unwrap() {}
    check(&engine);
    drop(engine);
    disk.crash(shuttle::rand::thread_rng().r#gen());
    assert_eq!(verify(disk).unwrap().damaged, []);
    check(&open(disk));
}

/// Stages a record with a number, as soon as there is space.
fn stage(engine: &Engine, name: &[u8], n: u64) -> dunlin_storage::Staged {
    loop {
        match engine.stage(&[(key(name), &record(n))]) {
            Ok(mut staged) => return staged.pop().unwrap(),
            Err(WriteError::Overloaded) => thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Stages records for two keys in turn, and uses most of them.
fn stage_in_turn(engine: &Engine, names: [&[u8]; 2]) {
    let mut waiting = None;
    for n in 100..112u64 {
        let name = names[n as usize % 2];
        let mut staged = stage(engine, name, n);
        // One staged record waits while others come and go.
        match n {
            103 => waiting = Some(staged),
            105 => drop(staged),
            _ => loop {
                let rule = |_: &_| ((), Some(Change::Store { ballot: stamp(0) }));
                match engine.update_staged(key(name), staged, Millis(1), rule) {
                    Ok(_) => break,
                    Err(WriteError::Overloaded) => {
                        thread::yield_now();
                        staged = stage(engine, name, n);
                    }
                    Err(error) => panic!("{error}"),
                }
                assert!(number(engine, name) < n);
            },
        }
    }
    if let Some(staged) = waiting {
        let accept = Change::Accept {
            ballot: stamp(200),
            promised: stamp(200),
        };
        match engine.update_staged(key(names[1]), staged, Millis(1), |_| ((), Some(accept))) {
            Ok(_) => {
                update(engine, names[1], None, |_| {
                    Some(Change::Commit { ballot: stamp(200) })
                })
                .unwrap();
                assert_eq!(number(engine, names[1]), 103);
            }
            Err(WriteError::Overloaded) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// Two threads stage records for their own keys, some of them for nothing. Meanwhile the records
/// that they replace are flushed, collected and removed.
#[test]
fn staged_records_stay_while_they_are_needed() {
    static MOVED: AtomicU64 = AtomicU64::new(0);
    static FLUSHED: AtomicU64 = AtomicU64::new(0);
    explore(150, || {
        let disk = MemoryDisk::new();
        let (engine, mut model) = filled(&disk);
        let engine = Arc::new(engine);
        let before = engine.stats();
        beside(
            &engine,
            |engine| stage_in_turn(engine, [b"a", b"b"]),
            |engine| stage_in_turn(engine, [b"c", b"d"]),
        );
        for (even, odd) in [(b"a", b"b"), (b"c", b"d")] {
            model.insert(even, 110);
            let last = number(&engine, odd);
            assert!([103, 111].contains(&last));
            model.insert(odd, last);
        }
        let after = engine.stats();
        MOVED.fetch_add(after.moved_bytes - before.moved_bytes, Relaxed);
        FLUSHED.fetch_add(after.flushes - before.flushes, Relaxed);
        check_all(&disk, engine, &model);
    });
    let done = [&MOVED, &FLUSHED].map(|done| done.load(Relaxed));
    println!("bytes moved, flushes: {done:?}");
    assert!(
        done.iter().all(|done| *done > 125),
        "{done:?}: too few to prove anything"
    );
}

/// One thread changes a key, and others read it and its neighbours again and again, so that the
/// cache takes them all. A read must always return the last write, or the one in progress.
#[test]
fn cached_entries_are_the_newest() {
    static HITS: AtomicU64 = AtomicU64::new(0);
    explore(200, || {
        let disk = MemoryDisk::new();
        let (engine, mut model) = filled(&disk);
        let engine = Arc::new(engine);
        let hits = engine.stats().hot_hits;
        // What "a" holds after each number of changes, and how many changes were begun and
        // finished.
        let versions: Vec<u64> = [model[&b"a"[..]]]
            .into_iter()
            .chain((100..108).map(|n| if n % 3 == 1 { 0 } else { n }))
            .collect();
        let (begun, done) = (AtomicU64::new(0), AtomicU64::new(0));
        let (versions, begun, done) = (&versions, &begun, &done);
        let read = move |engine: &Engine| {
            let least = done.load(Relaxed) as usize;
            let found = number(engine, b"a");
            let most = begun.load(Relaxed) as usize;
            assert!(
                versions[least..=most].contains(&found),
                "{found} of {:?}",
                &versions[least..=most]
            );
        };
        let change = move |engine: &Engine| {
            for (at, n) in versions.iter().enumerate().skip(1) {
                begun.store(at as u64, Relaxed);
                match n {
                    0 => update(engine, b"a", None, |_| Some(Change::Forget)).unwrap(),
                    n => store(engine, b"a", *n).unwrap(),
                };
                done.store(at as u64, Relaxed);
                read(engine);
                // This lets the memtable be flushed, so that the keys are read from tables again.
                for (more, name) in [b"b", b"c", b"d", b"b", b"c"].into_iter().enumerate() {
                    store(engine, name, 10 * n + more as u64 + 1).unwrap();
                }
                read(engine);
            }
        };
        beside(&engine, change, |engine| {
            for name in [b"d", b"c", b"b"].into_iter().cycle().take(25) {
                number(engine, name);
                read(engine);
            }
        });
        HITS.fetch_add(engine.stats().hot_hits - hits, Relaxed);
        let last = [b"a", b"b", b"c", b"d"].map(|name| (&name[..], number(&engine, name)));
        assert_eq!(last[0].1, *versions.last().unwrap());
        model.extend(last);
        check_all(&disk, engine, &model);
    });
    println!("looks that found an entry at hand: {}", HITS.load(Relaxed));
    assert!(HITS.load(Relaxed) > 250, "too few to prove anything");
}

/// Reads all keys, each with the number of its record.
fn all(pinned: &Pinned) -> BTreeMap<Vec<u8>, u64> {
    let mut found = BTreeMap::new();
    let range = ScanRange::all(KeyspaceId::DEFAULT, PartitionId(0), PartitionId(2));
    let ended = pinned.scan(range, usize::MAX, &mut |_, name, entry| {
        let held: Held<Place> = entry.register.record.unwrap();
        let n = held.head.stamp.wall().0;
        let stored = pinned.load(key(name), &held).unwrap();
        assert_eq!(
            stored.content.bytes().map(|bytes| &bytes[..]),
            Some(&value(n)[..])
        );
        found.insert(name.to_vec(), n);
        true
    });
    assert!(ended.unwrap());
    found
}

/// One thread writes to all keys in turn. Another one pins moments and reads each of them more than
/// once.
#[test]
fn pinned_keys_do_not_change() {
    static FLUSHED: AtomicU64 = AtomicU64::new(0);
    explore(200, || {
        let disk = MemoryDisk::new();
        let (engine, mut model) = filled(&disk);
        let engine = Arc::new(engine);
        let flushes = engine.stats().flushes;
        let (begun, done) = (AtomicU64::new(99), AtomicU64::new(99));
        let (begun, done, before) = (&begun, &done, &model.clone());
        let change = move |engine: &Engine| {
            for n in 100..118 {
                begun.store(n, Relaxed);
                store(engine, NAMES[(n % 4) as usize], n).unwrap();
                done.store(n, Relaxed);
            }
        };
        let shared = &engine;
        let look = move |_: &Engine| {
            let mut kept = Vec::new();
            for _ in 0..3 {
                let least = done.load(Relaxed);
                let pinned = match shared.pin() {
                    Ok(pinned) => pinned,
                    Err(error) => panic!("{error}"),
                };
                let most = begun.load(Relaxed);
                let found = all(&pinned);
                let upto = found.values().copied().max().unwrap().max(99);
                assert!(
                    (least..=most).contains(&upto),
                    "{upto}, between {least} and {most}"
                );
                for (at, name) in NAMES.iter().enumerate() {
                    let last = (100..=upto)
                        .rfind(|n| n % 4 == at as u64)
                        .unwrap_or(before[name]);
                    assert_eq!(found[*name], last, "of a moment at {upto}");
                }
                kept.push((pinned, found));
                kept.iter()
                    .for_each(|(pinned, found)| assert_eq!(all(pinned), *found));
            }
        };
        beside(&engine, change, look);
        for n in 100..118u64 {
            model.insert(NAMES[(n % 4) as usize], n);
        }
        let stats = engine.stats();
        assert_eq!((stats.pins, stats.pinned_bytes), (0, 0));
        FLUSHED.fetch_add(stats.flushes - flushes, Relaxed);
        check_all(&disk, engine, &model);
    });
    println!("flushes: {}", FLUSHED.load(Relaxed));
    assert!(FLUSHED.load(Relaxed) > 125, "too few to prove anything");
}

/// One thread discards a keyspace and uses it again as soon as it is gone, while another one writes
/// to the same partitions.
#[test]
fn discarded_keys_never_come_back() {
    explore(40, || {
        let disk = MemoryDisk::new();
        let (engine, mut model) = filled(&disk);
        let engine = Arc::new(engine);
        let keyspace = KeyspaceId(9);
        let other = |name| KeyRef {
            keyspace,
            ..key(name)
        };
        let discard = |engine: &Engine| {
            let both = [0, 1].map(|partition| (PartitionId(partition), keyspace));
            for round in 1..=2 {
                for name in &NAMES[..3] {
                    assert!(engine.entry(other(name)).unwrap().register.is_absent());
                    put(engine, other(name), round);
                }
                engine.discard(&both, &[]).unwrap();
                while !engine.discarded().is_empty() {
                    thread::yield_now();
                }
            }
        };
        let change = |engine: &Engine| {
            for n in 100..108 {
                store(engine, NAMES[(n % 4) as usize], n).unwrap();
            }
        };
        beside(&engine, discard, change);
        for n in 100..108u64 {
            model.insert(NAMES[(n % 4) as usize], n);
        }
        while engine.maintain(u64::MAX).unwrap() {}
        check_all(&disk, engine, &model);
    });
}

/// Stores a record, as soon as there is space.
fn put(engine: &Engine, at: KeyRef<'_>, n: u64) {
    let store = Change::Store {
        ballot: Ballot::ZERO,
    };
    loop {
        match engine.update(at, Some(&record(n)), Millis(1), |_| ((), Some(store))) {
            Ok(_) => return,
            Err(WriteError::Overloaded) => thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
}

/// One thread meets damage while the owner marks another partition. Both partitions are suspect,
/// durably after a step of upkeep.
#[test]
fn concurrent_marks_of_suspects_are_all_kept() {
    explore(250, || {
        let disk = MemoryDisk::new();
        let engine = open(&disk);
        store(&engine, b"a", 2).unwrap();
        while engine.write_pending().unwrap() {}
        let held = engine.entry(key(b"a")).unwrap().register.record.unwrap();
        let end = held.place.offset() + u64::from(held.place.frame_len());
        disk.flip_bit(&held.place.segment().unwrap().file_name(), end * 8 - 1);
        let engine = Arc::new(engine);
        let (reader, owner) = (engine.clone(), engine.clone());
        let threads = [
            thread::spawn(move || {
                let read = reader.load(key(b"a"), &held);
                assert!(matches!(read, Err(ReadError::Damaged(_))));
            }),
            thread::spawn(move || owner.mark_suspect(PartitionId(7)).unwrap()),
        ];
        threads
            .into_iter()
            .for_each(|thread| thread.join().unwrap());
        engine.maintain(1).unwrap();
        let suspects = engine.suspect_partitions();
        assert!(
            suspects.contains(key(b"a").partition) && suspects.contains(PartitionId(7)),
            "{suspects:?}"
        );
        drop(engine);
        let (_, recovery) = Engine::open(Arc::new(disk), crate::OPTIONS).unwrap();
        assert!(
            recovery.suspects.contains(key(b"a").partition)
                && recovery.suspects.contains(PartitionId(7))
        );
    });
}

/// One thread creates keys, and forgets and creates one again. Another one scans, while maintenance
/// builds the name index and flushes.
#[test]
fn a_named_scan_has_every_key_that_was_there_before() {
    static INDEXED: AtomicU64 = AtomicU64::new(0);
    explore(150, || {
        let (engine, created) = (Arc::new(open(&MemoryDisk::new())), AtomicU64::new(0));
        let scan = |engine: &Engine, wait| {
            let range = SortedRange {
                partitions: &[],
                keyspace: KeyspaceId::DEFAULT,
                is_reverse: false,
                after: None,
                prefix: b"",
                start: b"",
                end: b"",
            };
            let sets = [(KeyspaceId::DEFAULT, (0..2).map(PartitionId).collect())];
            let (before, mut found) = (created.load(Relaxed) as u8, Vec::new());
            let visit = &mut |it: &Visited<'_>| {
                found.push(it.key[0]);
                true
            };
            if engine
                .scan_named(NamedRange::new(range, &sets), 99, wait, visit)
                .is_ok()
            {
                assert!(found.into_iter().take(before.into()).eq(0..before));
                INDEXED.fetch_add(u64::from(wait == Wait::Never), Relaxed);
            }
        };
        let write = |engine: &Engine| {
            for n in 0..12 {
                store(engine, &[n], 1);
                update(engine, &[n], None, |_| {
                    (n % 3 == 0).then_some(Change::Forget)
                });
                store(engine, &[n], 2);
                created.store(u64::from(n) + 1, Relaxed);
            }
        };
        beside(&engine, write, |engine| {
            (0..12).for_each(|n| scan(engine, [Wait::Never, Wait::Allowed][n % 2]))
        });
        while engine.maintain(u64::MAX).unwrap() {}
        scan(&engine, Wait::Never);
    });
    assert!(INDEXED.load(Relaxed) > 300);
}
