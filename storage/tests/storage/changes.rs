//! Lists of changes, roots as of a second, and pending proposals, against a model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Ballot, KeyspaceId, Millis, PartitionId, Stamp};
use dunlin_storage::{
    Digest, Engine, KeyRef, Listed, MemoryDisk, Options, Position, ScanRange, Sync, WriteError,
};

use crate::digests::contribution;
use crate::support::{
    Random, SMALL, TINY, change, flush, key, look, maintain, record, stamp, store, tombstone,
};

const KEYSPACE: KeyspaceId = KeyspaceId::DEFAULT;
const PARTITIONS: u16 = 3;
const PLAIN: Change = Change::Store {
    ballot: Ballot::ZERO,
};

type Name = (PartitionId, Vec<u8>);

struct World {
    disk: MemoryDisk,
    options: Options,
    engine: Engine,
    random: Random,
    /// Rises with every change, and gives its stamp.
    time: u64,
    /// The position of each record and ballot that a key has had.
    written: BTreeMap<(Name, Stamp, Ballot), Position>,
    highest: Position,
    cuts: Vec<(Position, Millis)>,
    /// The changes of each root since the opening, each with its second.
    noted: BTreeMap<PartitionId, Vec<(u64, Digest)>>,
    latest: u64,
}

fn open(disk: &MemoryDisk, options: Options) -> Engine {
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    assert_eq!(recovery.damaged, []);
    engine
}

fn all() -> ScanRange<'static> {
    ScanRange::all(KEYSPACE, PartitionId(0), PartitionId(PARTITIONS - 1))
}

impl World {
    fn new(seed: u64, options: Options) -> Self {
        let disk = MemoryDisk::new();
        Self {
            engine: open(&disk, options),
            disk,
            options,
            random: Random(seed),
            time: 100_000,
            written: BTreeMap::new(),
            highest: Position::ZERO,
            cuts: vec![(Position::ZERO, Millis(0))],
            noted: BTreeMap::new(),
            latest: 0,
        }
    }

    fn write(&mut self) {
        let random = &mut self.random;
        self.time += random.below(100) + 1;
        let keys = random.pick([5, 200]);
        let name = format!("key-{:03}", random.below(keys)).into_bytes();
        let at = KeyRef {
            keyspace: random.pick([KEYSPACE, KEYSPACE, KEYSPACE, KeyspaceId(9)]),
            ..key(random.below(PARTITIONS.into()) as u16, &name)
        };
        // Some records arrive late, and some clocks go back.
        let stamped = self.time - random.pick([0, 0, 3000, 20_000]);
        let stored_at = Millis(self.time - random.pick([0, 0, 0, 50_000]));
        let record = match random.below(5) {
            0 => tombstone(stamped),
            _ => record(stamped, vec![7; random.below(200) as usize]),
        };
        let (old, ballot) = (look(&self.engine, at).register, stamp(self.time));
        let promised = ballot;
        let done = match (random.below(12), old.pending) {
            (0..=5, _) => PLAIN,
            (6, _) => Change::Store { ballot },
            (7, _) => Change::Promise { ballot },
            (8..=9, Some((ballot, _))) => Change::Commit { ballot },
            (8..=10, _) => Change::Accept { ballot, promised },
            _ => Change::Forget,
        };
        let updated = self
            .engine
            .update(at, Some(&record), stored_at, |_| ((), Some(done)));
        let entry = match updated {
            Err(WriteError::Overloaded) => {
                flush(&self.engine);
                return maintain(&self.engine);
            }
            updated => updated.expect("writes").entry,
        };
        assert!(entry.position > self.highest, "a position is used once");
        self.highest = entry.position;
        let new = entry.register;
        let [before, after] =
            [old, new].map(|of| of.record.map(|held| (held.head.stamp, of.ballot)));
        let Some((stamp, ballot)) = after.filter(|_| before != after) else {
            return;
        };
        let second = stamp.max(ballot).wall().0 / 1000;
        self.latest = self.latest.max(second);
        if at.keyspace == KEYSPACE {
            let version = ((at.partition, name.clone()), stamp, ballot);
            self.written.insert(version, entry.position);
            let gone = before.map(|(stamp, ballot)| contribution(at, stamp, ballot));
            let by = gone.unwrap_or_default() ^ contribution(at, stamp, ballot);
            self.noted
                .entry(at.partition)
                .or_default()
                .push((second, by));
        }
    }

    fn step(&mut self) {
        match self.random.below(1000) {
            0..4 => {
                flush(&self.engine);
                self.cuts.push((self.engine.end(), Millis(0)));
                self.write();
                let other = open(&MemoryDisk::new(), self.options);
                drop(std::mem::replace(&mut self.engine, other));
                self.disk.crash(self.time);
                self.engine = open(&self.disk, self.options);
                (self.noted, self.latest) = Default::default();
                self.check();
            }
            4 => {
                let partition = PartitionId(self.random.below(PARTITIONS.into()) as u16);
                let pairs = [(partition, KEYSPACE)];
                flush(&self.engine);
                self.engine.discard(&pairs, &[]).expect("discards");
                maintain(&self.engine);
                assert_eq!(self.engine.discarded(), []);
                self.noted.remove(&partition);
            }
            5..100 => {
                flush(&self.engine);
                let slice = self.random.below(3000);
                self.engine.maintain(slice).expect("maintains");
            }
            100..130 => {
                flush(&self.engine);
                let time = self.random.pick([0, self.time - 30_000, self.time]);
                self.cuts.push((self.engine.end(), Millis(time)));
            }
            130..150 => self.check(),
            _ => self.write(),
        }
    }

    fn check(&mut self) {
        let mut held = BTreeMap::new();
        let scanned = self.engine.scan(all(), usize::MAX, &mut |at, name, entry| {
            held.insert((at, name.to_vec()), entry.register);
            true
        });
        assert!(scanned.expect("reads"));
        for recent in [2, 10, self.cuts.len()] {
            let back = self.random.below(recent.min(self.cuts.len()) as u64) as usize;
            let since = self.cuts[self.cuts.len() - 1 - back];
            let listed = self.list(since);
            for (name, register) in &held {
                let version = (name.clone(), register.head().stamp, register.ballot);
                let is_later = self.written.get(&version).is_some_and(|at| *at > since.0);
                match (register.stored_at > since.1, listed.contains(name)) {
                    (true, false) => assert!(!is_later, "{name:?} is missing since {since:?}"),
                    (is_wanted, is_listed) => assert!(is_wanted || !is_listed),
                }
            }
        }
        assert_eq!(self.engine.latest_second(), self.latest);
        for partition in (0..PARTITIONS).map(PartitionId) {
            let pending = held
                .iter()
                .filter(|(name, register)| name.0 == partition && register.pending.is_some());
            self.check_pendings(partition, pending.map(|(name, _)| name.1.clone()).collect());
            self.check_roots(partition);
        }
    }

    /// Lists changes in small pages.
    fn list(&mut self, since: (Position, Millis)) -> BTreeSet<Name> {
        let mut listed: Vec<Name> = Vec::new();
        let mut after: Option<Name> = None;
        loop {
            let from = after.clone();
            let range = ScanRange {
                first: from.as_ref().map_or(PartitionId(0), |from| from.0),
                after: from.as_ref().map(|from| &*from.1),
                ..all()
            };
            let (limit, most) = (self.random.pick([7, 500]), self.random.pick([9, 500]));
            let (engine, before) = (&self.engine, listed.len());
            let got = engine.changes_within(range, since, limit, most, &mut |visited| {
                let present = look(engine, key(visited.partition.0, visited.key));
                assert_eq!(visited.entry.register, present.register);
                listed.push((visited.partition, visited.key.to_vec()));
                true
            });
            assert!(listed.len() - before <= limit);
            after = match got.expect("reads") {
                Listed::Ended => break,
                Listed::Paused { partition, after } => Some((partition, after)),
                _ => listed.last().cloned(),
            };
        }
        assert!(listed.is_sorted_by(|a, b| a < b));
        listed.into_iter().collect()
    }

    fn check_pendings(&mut self, partition: PartitionId, expected: Vec<Vec<u8>>) {
        let count = self.engine.pendings(KEYSPACE, partition);
        assert_eq!(count, expected.len() as u64);
        let (limit, mut found) = (self.random.pick([2, 1000]), Vec::new());
        let visited = self
            .engine
            .unsettled_keys(KEYSPACE, partition, limit, &mut |visited| {
                let present = look(&self.engine, key(partition.0, visited.key));
                assert_eq!(visited.entry.register, present.register);
                found.push(visited.key.to_vec());
            });
        visited.expect("reads");
        found.sort();
        assert!(found.is_sorted_by(|a, b| a < b));
        assert_eq!(found.len(), expected.len().min(limit));
        assert!(found.iter().all(|name| expected.contains(name)));
    }

    fn check_roots(&mut self, partition: PartitionId) {
        let root = self.engine.digest(KEYSPACE, partition).root();
        let noted = self.noted.entry(partition).or_default();
        let newest = noted.iter().map(|(second, _)| *second).max().unwrap_or(0);
        for second in (newest.saturating_sub(12)..=newest + 1).chain([0]) {
            let undone = noted
                .iter()
                .filter(|(own, _)| *own > second && own + 8 > newest);
            let expected = undone.fold(root, |root, (_, by)| root ^ *by);
            let found = self.engine.root_as_of(KEYSPACE, partition, second).0;
            assert_eq!(
                found, expected,
                "as of {second}, with changes up to {newest}"
            );
        }
    }
}

#[test]
fn changes_roots_and_pending_proposals_are_those_of_a_model() {
    for seed in 0..4 {
        let options = Options {
            sync: [Sync::Always, Sync::Never][seed as usize % 2],
            memtable_bytes: [1 << 10, 3 << 10][seed as usize / 2],
            table_bytes: 1 << 10,
            ..TINY
        };
        let mut world = World::new(seed, options);
        for _ in 0..2000 {
            world.step();
        }
        assert!(world.engine.stats().tables > 5);
    }
}

/// An engine with 500 keys in tables, and the disk whose reads are counted.
fn with_tables() -> (MemoryDisk, Engine) {
    let disk = MemoryDisk::new();
    let engine = open(&disk, SMALL);
    for n in 1..=500u64 {
        store(&engine, key(1, &n.to_be_bytes()), &record(n, [1; 40])).expect("stores");
        flush(&engine);
    }
    assert!(engine.snapshot("s").expect("flushes"));
    maintain(&engine);
    disk.set_cold(100, 0);
    disk.watch(true);
    (disk, engine)
}

fn count_changes(engine: &Engine, position: Position) -> usize {
    let mut visits = 0;
    let ended = engine.changes(all(), (position, Millis(0)), usize::MAX, &mut |_| {
        visits += 1;
        true
    });
    assert!(ended.expect("reads"));
    visits
}

#[test]
fn recent_changes_and_pending_proposals_are_found_without_reading_older_tables() {
    let (disk, engine) = with_tables();
    store(&engine, key(1, b"earlier"), &record(600, "x")).expect("stores");
    let cut = engine.end();
    store(&engine, key(1, b"later"), &record(601, "x")).expect("stores");
    let (ballot, promised) = (stamp(700), stamp(700));
    let accept = Change::Accept { ballot, promised };
    change(&engine, key(1, b"open"), accept, Some(&record(700, "x"))).expect("accepts");
    let waits = disk.waits();
    assert_eq!(count_changes(&engine, cut), 1);
    let mut open = 0;
    let found = engine.unsettled_keys(KEYSPACE, PartitionId(1), 10, &mut |_| open += 1);
    found.expect("reads");
    assert_eq!((open, disk.waits()), (1, waits));
    assert_eq!(count_changes(&engine, Position::ZERO), 502);
    assert!(disk.waits() > waits);
}

#[test]
fn a_position_of_another_log_lists_everything() {
    let (_, engine) = with_tables();
    assert_eq!(count_changes(&engine, Position::new(1 << 50)), 500);
}

#[test]
fn a_blob_survives_only_with_the_log_before_it() {
    for seed in 0..10 {
        let disk = MemoryDisk::new();
        let options = Options {
            sync: Sync::Never,
            ..SMALL
        };
        let engine = open(&disk, options);
        assert_eq!(engine.load_blob("NOTES").expect("reads"), None);
        store(&engine, key(1, b"a"), &record(1, "x")).expect("stores");
        flush(&engine);
        engine.store_blob("NOTES", b"has a").expect("stores");
        drop(engine);
        disk.crash(seed);
        let engine = open(&disk, options);
        let notes = engine.load_blob("NOTES").expect("reads");
        assert_eq!(notes.as_deref(), Some(&b"has a"[..]));
        assert!(look(&engine, key(1, b"a")).register.record.is_some());
    }
}
