//! Tombstones and stubs free a full disk, and never use up the space that maintenance needs for it.

use std::sync::Arc;

use dunlin_protocol::{KeyspaceId, Millis, PartitionId, Record};
use dunlin_storage::{Engine, MemoryDisk, Options};

use crate::expiry::{MEDIUM, expiring};
use crate::support::{key, store, tombstone};

/// An engine on a small disk. Its keys are long, so that their tombstones take much space.
struct Small(Engine);

impl Small {
    fn new(bytes: u64) -> Self {
        let disk = MemoryDisk::new();
        disk.set_capacity(Some(bytes));
        let options = Options {
            memtable_bytes: 128 << 10,
            table_bytes: 64 << 10,
            ..MEDIUM
        };
        Self(Engine::open(Arc::new(disk), options).expect("opens").0)
    }

    /// Writes the log, and takes at most so many steps of maintenance.
    fn maintain(&self, steps: usize) {
        self.0.write_pending().expect("writes");
        let _ = (0..steps).all(|_| self.0.maintain(1 << 20).unwrap_or(false));
    }

    fn store(&self, n: u64, record: &Record) -> bool {
        let mut name = vec![0; 300];
        name[..8].copy_from_slice(&n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
        store(&self.0, key(1, &name), record).is_ok()
    }

    /// Stores records until the disk is full. Returns their number.
    fn fill(&self, from: u64, record: impl Fn(u64) -> Record) -> u64 {
        let is_stored = |n: &u64| {
            (0..3).any(|_| {
                self.maintain(usize::MAX);
                self.store(*n, &record(*n))
            })
        };
        (from..).take_while(is_stored).count() as u64
    }

    /// Stores stubs faster than maintenance works. One that is refused is found again.
    fn expire(&self) {
        for minute in 1..200 {
            let before = Millis(minute * 61_000);
            while self.0.may_have_expired(before) {
                for expired in self.0.expired(before, 32 << 10) {
                    let _ = self.0.store_stub(&expired, before);
                }
                self.maintain(2);
            }
            self.0.reclaim();
            self.maintain(usize::MAX);
        }
    }

    fn values(&self) -> u64 {
        self.0.size(KeyspaceId::DEFAULT, PartitionId(1)).keys
    }
}

#[test]
fn stubs_that_come_faster_than_compactions_free_it() {
    let small = Small::new(3 << 20);
    let first = small.fill(1, |n| expiring(n, 400, 5000));
    small.expire();
    assert_eq!(small.values(), 0, "of {first}");
    let second = small.fill(first + 1, |n| expiring(n, 400, 0));
    assert!(second * 3 > first, "{first}, then {second}");
}

#[test]
#[ignore = "long"]
fn deletes_that_come_faster_than_compactions_free_it() {
    let small = Small::new(3 << 20);
    let first = small.fill(1, |n| expiring(n, 400, 0));
    for n in 1..=first {
        let is_deleted = (0..10_000).any(|attempt| {
            small.maintain(if attempt > 0 || n % 80 == 0 { 2 } else { 0 });
            small.store(n, &tombstone(first + n))
        });
        assert!(is_deleted, "{n} of {first}");
    }
    small.maintain(usize::MAX);
    let second = small.fill(first + 1, |n| expiring(n, 400, 0));
    assert!(second * 3 > first, "{first}, then {second}");
}

#[test]
fn tombstones_of_absent_keys_leave_space_for_those_that_free_it() {
    let small = Small::new(3 << 20);
    let first = small.fill(1, |n| expiring(n, 16 << 10, 5000));
    let absent = small.fill(first + 1, tombstone);
    assert!(absent > 0, "some are taken");
    small.expire();
    assert_eq!(small.values(), 0, "of {first}");
    let second = small.fill(first + absent + 1, |n| expiring(n, 16 << 10, 0));
    assert!(second * 2 > first, "{first}, then {second}");
}

#[test]
fn a_discard_frees_it_although_level_0_has_a_long_table() {
    let disk = MemoryDisk::new();
    let options = Options {
        memtable_bytes: 8 << 20,
        table_bytes: 8 << 20,
        ..MEDIUM
    };
    let small = Small(
        Engine::open(Arc::new(disk.clone()), options)
            .expect("opens")
            .0,
    );
    for n in 0..5_000 {
        assert!(small.store(n, &expiring(n + 1, 400, 0)));
        if n % 50 == 0 {
            let large = expiring(n + 1, 16 << 10, 0);
            store(&small.0, key(2, &n.to_be_bytes()), &large).expect("has space");
            small.maintain(0);
        }
    }
    crate::support::flush(&small.0);
    assert!(small.store(5_000, &expiring(5_001, 400, 0)));
    small.maintain(usize::MAX);
    let used = || disk.used();
    disk.set_capacity(Some(used()));
    small.fill(5_001, |n| expiring(n + 1, 400, 0));
    let dropped = (PartitionId(2), KeyspaceId::DEFAULT);
    small.0.discard(&[dropped], &[]).expect("has a reserve");
    (0..5).for_each(|_| small.maintain(usize::MAX));
    assert_eq!(small.0.discarded(), []);
    assert!(small.fill(20_000, |n| expiring(n, 400, 0)) > 100);
}

#[test]
fn promises_of_absent_keys_leave_space_for_what_frees_it() {
    let small = Small::new(3 << 20);
    let first = small.fill(1, |n| expiring(n, 16 << 10, 5000));
    let is_promised = |n: &u64| {
        small.maintain(usize::MAX);
        let (name, ballot) = (format!("{n:0300}"), crate::support::stamp(*n));
        let promise = dunlin_protocol::register::Change::Promise { ballot };
        crate::support::change(&small.0, key(1, name.as_bytes()), promise, None).is_ok()
    };
    assert!((1..).take_while(is_promised).count() > 0, "some are taken");
    small.expire();
    assert_eq!(small.values(), 0, "of {first}");
    let second = small.fill(first + 1, |n| expiring(n, 16 << 10, 0));
    assert!(second * 2 > first, "{first}, then {second}");
}

#[test]
fn deletes_free_it_although_each_segment_keeps_most_of_its_values() {
    let disk = MemoryDisk::new();
    disk.set_capacity(Some(48 << 20));
    let options = Options {
        segment_bytes: 8 << 20,
        ..MEDIUM
    };
    let small = Small(Engine::open(Arc::new(disk), options).expect("opens").0);
    let first = small.fill(1, |n| expiring(n, 60 << 10, 0));
    for n in (1..=first).step_by(3) {
        assert!(small.store(n, &tombstone(first + n)));
    }
    (0..20).for_each(|_| small.maintain(usize::MAX));
    let second = small.fill(2 * first + 1, |n| expiring(n, 60 << 10, 0));
    assert!(second * 6 > first, "{first}, then {second}");
}
