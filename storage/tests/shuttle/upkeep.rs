//! Upkeep that flushes, merges and collects, beside threads that update and read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use dunlin_protocol::register::Change;
use dunlin_protocol::{KeyspaceId, PartitionId};
use dunlin_storage::{Engine, MemoryDisk, ScanRange, verify};
use shuttle::rand::Rng;
use shuttle::sync::atomic::{AtomicBool, Ordering};
use shuttle::thread;

use crate::owner::{Owner, waker};
use crate::{explore, key, number, open, record, stamp, store, update, value};

/// What all schedules of [`moved_records_are_found`] have done, to check that nothing is left out.
#[derive(Default)]
struct Done {
    flushes: AtomicU64,
    merges: AtomicU64,
    moved: AtomicU64,
    snapshots: AtomicU64,
}

pub(crate) const NAMES: [&[u8]; 6] = [b"a", b"b", b"c", b"d", b"e", b"f"];

/// Returns an engine with three tables, so that one more causes a merge, and with a segment that is
/// worth collecting.
pub(crate) fn filled(disk: &MemoryDisk) -> (Engine, BTreeMap<&'static [u8], u64>) {
    let (engine, mut model, mut n) = (open(disk), BTreeMap::new(), 0);
    while engine.stats().flushes < 3 {
        n += 1;
        // Half of the keys are soon no longer written, so half of the first segment stays live.
        let name = NAMES[(if n > 12 { n % 3 } else { n % 6 }) as usize];
        store(&engine, name, n).unwrap();
        model.insert(name, n);
        while engine.write_pending().unwrap() {}
        if engine.wants_upkeep() {
            while engine.stats().flushes < 3 && engine.maintain(u64::MAX).unwrap() {}
        }
    }
    assert!(
        n < 100 && engine.stats().tables == 3,
        "{n} writes, {:?}",
        engine.stats()
    );
    (engine, model)
}

/// Returns the bytes of segments that the index refers to. The engine counts the same as they
/// change.
pub(crate) fn referred(engine: &Engine) -> u64 {
    let mut bytes = 0;
    let all = ScanRange::all(KeyspaceId::DEFAULT, PartitionId(0), PartitionId(2));
    let ended = engine.scan(all, usize::MAX, &mut |_, _, entry| {
        let held = entry
            .register
            .record
            .into_iter()
            .chain(entry.register.pending.map(|(_, held)| held));
        let in_segments = held.filter(|held| held.place.segment().is_some());
        bytes += in_segments
            .map(|held| u64::from(held.place.frame_len()))
            .sum::<u64>();
        true
    });
    assert!(ended.unwrap());
    bytes
}

/// Returns a snapshot's files as a disk of their own.
pub(crate) fn snapshot(disk: &MemoryDisk) -> MemoryDisk {
    let apart = MemoryDisk::new();
    for name in disk.names() {
        if let Some(own) = name.strip_prefix("snapshots/s/") {
            apart.insert(own, &disk.contents(&name).unwrap());
        }
    }
    apart
}

/// Upkeep flushes, merges, collects and makes a snapshot, beside a thread that updates, one that
/// reads, the compaction thread, and the writer thread.
fn upkeep(done: &Done) {
    let disk = MemoryDisk::new();
    let (engine, mut model) = filled(&disk);
    let owner = Owner::new(engine, false);
    owner.engine.set_waker(waker(&owner.bell));
    let before = owner.engine.stats();
    // The writes that the updating thread knows to be done, in order.
    let acknowledged = AtomicU64::new(0);
    let is_updated = AtomicBool::new(false);
    let mut made = None;
    owner.engine.set_compaction_waker(Box::new(|| {}));
    thread::scope(|scope| {
        let (owner, acknowledged, is_updated) = (&owner, &acknowledged, &is_updated);
        scope.spawn(|| owner.write());
        let updater = scope.spawn(move || {
            for n in 100..112 {
                // The keys take turns, so that the state at one moment shows how many writes were
                // done.
                let name = NAMES[(n % 4) as usize];
                match n {
                    // An accepted record is moved while it is pending, and becomes the key's record
                    // then.
                    104 => {
                        let accept = Change::Accept {
                            ballot: stamp(n),
                            promised: stamp(n),
                        };
                        update(&owner.engine, name, Some(&record(n)), |_| Some(accept)).unwrap();
                        update(&owner.engine, name, None, |_| {
                            Some(Change::Commit { ballot: stamp(n) })
                        })
                        .unwrap();
                    }
                    _ => drop(store(&owner.engine, name, n).unwrap()),
                }
                acknowledged.store(n, Relaxed);
                assert_eq!(number(&owner.engine, name), n);
            }
            is_updated.store(true, Ordering::Release);
        });
        scope.spawn(move || {
            let mut seen = BTreeMap::new();
            for turn in 0..8 {
                let name = NAMES[turn % NAMES.len()];
                let last = seen.entry(name).or_insert(1);
                // This reads a key in one look, or in two. Between these the record may be moved or
                // overwritten.
                let n = match turn % 2 {
                    0 => number(&owner.engine, name),
                    _ => {
                        let held = owner
                            .engine
                            .entry(key(name))
                            .unwrap()
                            .register
                            .record
                            .unwrap();
                        match owner.engine.load(key(name), &held) {
                            Ok(stored) => {
                                let n = held.head.stamp.wall().0;
                                assert_eq!(
                                    stored.content.bytes().map(|bytes| &bytes[..]),
                                    Some(&value(n)[..])
                                );
                                n
                            }
                            Err(dunlin_storage::ReadError::Superseded) => continue,
                            Err(error) => panic!("{error}"),
                        }
                    }
                };
                assert!(n >= *last, "went back from {last} to {n}");
                *last = n;
                if turn == 6 {
                    assert_eq!(owner.engine.verify().unwrap().damaged, []);
                }
                if turn == 4 {
                    let all = ScanRange::all(KeyspaceId::DEFAULT, PartitionId(0), PartitionId(2));
                    let mut keys = 0;
                    let ended = owner.engine.scan(all, usize::MAX, &mut |_, _, _| {
                        keys += 1;
                        true
                    });
                    assert!(ended.unwrap() && keys == NAMES.len(), "{keys} keys");
                }
            }
        });
        scope.spawn(move || {
            while !is_updated.load(Ordering::Acquire) {
                if !owner.engine.compact(100) {
                    thread::yield_now();
                }
            }
        });
        let kept = scope.spawn(move || {
            let (mut steps, mut asked, mut is_made) = (0, None, None);
            while steps < 12 || !is_updated.load(Ordering::Acquire) {
                let more = owner
                    .engine
                    .maintain(if steps % 2 == 0 { 300 } else { u64::MAX })
                    .unwrap();
                if steps >= 3 && is_made.is_none() {
                    let at_least = *asked.get_or_insert_with(|| acknowledged.load(Relaxed));
                    if owner.engine.snapshot("s").unwrap() {
                        is_made = Some((at_least, acknowledged.load(Relaxed)));
                    }
                }
                // A salvage merges like this, concurrently with the compaction thread.
                if !more && (steps < 6 || !owner.engine.compact(u64::MAX)) {
                    thread::yield_now();
                }
                steps += 1;
            }
            is_made
        });
        updater.join().unwrap();
        made = kept.join().unwrap();
        done.snapshots.fetch_add(made.map_or(0, |_| 1), Relaxed);
        owner.end();
    });
    for n in 100..112u64 {
        model.insert(NAMES[(n % 4) as usize], n);
    }
    let engine = owner.engine;
    let after = engine.stats();
    done.flushes
        .fetch_add(after.flushes - before.flushes, Relaxed);
    done.merges.fetch_add(after.merges - before.merges, Relaxed);
    done.moved
        .fetch_add(after.moved_bytes - before.moved_bytes, Relaxed);
    let check = |engine: &Engine, model: &BTreeMap<&[u8], u64>| {
        model
            .iter()
            .for_each(|(name, n)| assert_eq!(number(engine, name), *n));
        let stats = engine.stats();
        assert_eq!(
            (stats.keys, stats.live_segment_bytes),
            (model.len() as u64, referred(engine))
        );
    };
    while engine.write_pending().unwrap() {}
    check(&engine, &model);
    while engine.maintain(u64::MAX).unwrap() || engine.compact(u64::MAX) {}
    check(&engine, &model);
    drop(engine);
    disk.crash(shuttle::rand::thread_rng().r#gen());
    assert_eq!(verify(&disk).unwrap().damaged, []);
    check(&open(&disk), &model);
    if let Some((at_least, at_most)) = made {
        // The snapshot shows one moment: all writes up to some number, and none after it.
        let apart = snapshot(&disk);
        assert_eq!(verify(&apart).unwrap().damaged, []);
        let engine = open(&apart);
        let upto = NAMES
            .iter()
            .map(|name| number(&engine, name))
            .max()
            .unwrap();
        assert!(
            upto >= at_least,
            "{upto}, of a snapshot that was asked for after {at_least}"
        );
        assert!(
            upto <= at_most.max(99) + 1,
            "{upto}, of a snapshot that was there before {at_most}"
        );
        for (number_of_name, name) in NAMES.iter().enumerate() {
            let last = (100..=upto)
                .filter(|n| n % 4 == number_of_name as u64)
                .max();
            last.into_iter()
                .for_each(|last| assert_eq!(number(&engine, name), last, "of a moment at {upto}"));
        }
    }
}

#[test]
pub(crate) fn moved_records_are_found() {
    static DONE: Done = Done {
        flushes: AtomicU64::new(0),
        merges: AtomicU64::new(0),
        moved: AtomicU64::new(0),
        snapshots: AtomicU64::new(0),
    };
    explore(400, || upkeep(&DONE));
    let done =
        [&DONE.flushes, &DONE.merges, &DONE.moved, &DONE.snapshots].map(|done| done.load(Relaxed));
    println!("flushes, merges, bytes moved, snapshots: {done:?}");
    assert!(
        done.iter().all(|done| *done > 250),
        "{done:?}: too few to prove anything"
    );
}
