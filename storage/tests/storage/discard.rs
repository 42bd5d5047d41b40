//! Discarded data go away, whatever happens meanwhile, and then their place can be used again.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;
use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Ballot, KeyspaceId, Millis, PartitionId, Record};
use dunlin_storage::{
    Engine, KeyRef, MemoryDisk, Options, Pinned, ScanRange, Visited, WriteError, verify,
};

use crate::support::{Random, SMALL, change, flush, maintain, record, stamp, store};

const PARTITIONS: u64 = 4;
const KEYSPACES: u64 = 3;
/// Number of keys in each partition of a keyspace.
const NAMES: u64 = 25;

type Pair = (PartitionId, KeyspaceId);
/// What each partition holds of each keyspace. A key without a value has only a promise.
type Model = BTreeMap<Pair, BTreeMap<u8, Option<Vec<u8>>>>;

fn key((partition, keyspace): Pair, name: &[u8]) -> KeyRef<'_> {
    KeyRef {
        partition,
        keyspace,
        key: name,
    }
}

fn all_of((partition, keyspace): Pair) -> ScanRange<'static> {
    ScanRange::all(keyspace, partition, partition)
}

/// An engine, and what it must hold.
struct World {
    disk: MemoryDisk,
    options: Options,
    engine: Arc<Engine>,
    random: Random,
    written: u64,
    model: Model,
    /// What was discarded and not used again since.
    discarded: BTreeSet<Pair>,
    pinned: Option<(Pinned, Model)>,
    snapshot: Option<Model>,
    reused: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let (disk, mut random) = (MemoryDisk::new(), Random(seed));
        let options = Options {
            segment_bytes: 16 << 10,
            pending_limit_bytes: 8 << 10,
            table_bytes: random.pick([1 << 10, 8 << 10]),
            memtable_bytes: random.pick([1 << 10, 4 << 10, 16 << 10]),
            garbage_percent: random.pick([5, 25, 60]),
            open_files: 8,
            fills_cache: true,
            cache_bytes: 1 << 20,
            ..SMALL
        };
        Self {
            engine: open(&disk, options),
            disk,
            options,
            random,
            written: 0,
            model: Model::new(),
            discarded: BTreeSet::new(),
            pinned: None,
            snapshot: None,
            reused: 0,
        }
    }

    fn pair(&mut self) -> Pair {
        let partition = PartitionId(self.random.below(PARTITIONS) as u16);
        (
            partition,
            KeyspaceId(10 + self.random.below(KEYSPACES) as u32),
        )
    }

    fn write(&mut self) {
        let (pair, name) = (self.pair(), self.random.below(NAMES) as u8);
        if self.discarded.contains(&pair) {
            return;
        }
        self.written += 1;
        let len = self.random.pick([10, 50, 150, 400, 900]);
        let value = format!("{:len$}", self.written).into_bytes();
        let record = record(self.written, &value);
        let at = [name];
        let at = key(pair, &at);
        let done = match self.random.below(10) {
            0 => change(&self.engine, at, Change::Forget, None).map(|_| None),
            1 => {
                let ballot = stamp(self.written);
                let promised = change(&self.engine, at, Change::Promise { ballot }, None);
                let before = self.model.get(&pair).and_then(|keys| keys.get(&name));
                promised.map(|_| Some(before.cloned().flatten()))
            }
            2..=4 => store_staged(&self.engine, at, &record).map(|()| Some(Some(value))),
            _ => store(&self.engine, at, &record).map(|_| Some(Some(value))),
        };
        let held = self.model.entry(pair).or_default();
        match done {
            Ok(Some(value)) => drop(held.insert(name, value)),
            Ok(None) => drop(held.remove(&name)),
            Err(WriteError::Overloaded) => {
                flush(&self.engine);
                maintain(&self.engine);
            }
            Err(error) => panic!("{error}"),
        }
    }

    /// Discards some pairs. Returns `false` if the disk has stopped.
    fn discard(&mut self) -> bool {
        let pairs: Vec<Pair> = (0..=self.random.below(3)).map(|_| self.pair()).collect();
        let done = self.engine.discard(&pairs, &[]);
        if done.is_err() {
            assert!(self.disk.is_stopped());
            self.engine = self.crash();
            let listed = self.engine.discarded();
            let new = pairs.iter().filter(|pair| !self.discarded.contains(pair));
            let found: BTreeSet<bool> = new.map(|pair| listed.contains(pair)).collect();
            assert!(found.len() < 2, "a part of {pairs:?} was discarded");
            if !found.contains(&true) {
                return false;
            }
        }
        for pair in pairs {
            self.model.remove(&pair);
            self.discarded.insert(pair);
        }
        done.is_ok()
    }

    fn maintain(&mut self) {
        for _ in 0..self.random.below(40) {
            let slice = 1 + self.random.below(6000);
            match self.engine.maintain(slice) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => return assert!(self.disk.is_stopped(), "{error}"),
            }
        }
    }

    fn crash(&mut self) -> Arc<Engine> {
        self.pinned = None;
        self.disk.crash(self.random.below(1 << 40));
        open(&self.disk, self.options)
    }

    /// Stops the disk in the middle of upkeep, and opens the directory again.
    fn stop_upkeep(&mut self) {
        flush(&self.engine);
        let stop = self.disk.operations() + 1 + self.random.below(60);
        self.disk.stop_at(stop);
        for _ in 0..10 {
            self.maintain();
            if self.random.below(3) == 0 && !self.discard() {
                return;
            }
        }
        self.engine = self.crash();
    }

    fn step(&mut self) {
        match self.random.below(100) {
            0..=2 => drop(self.discard()),
            3..=12 => self.maintain(),
            13 => drop(self.engine.rest().expect("rests")),
            14 => drop(self.engine.scrub(20_000).expect("reads")),
            15 => self.stop_upkeep(),
            16 => self.check(),
            17 => {
                self.check_pinned();
                let pinned = self.engine.pin().expect("pins");
                let mut model = self.model.clone();
                model.retain(|pair, _| !self.discarded.contains(pair));
                self.pinned = Some((pinned, model));
            }
            18 => self.check_pinned(),
            19 => self.make_snapshot(),
            _ => self.write(),
        }
        if self.random.below(3) == 0 {
            flush(&self.engine);
        }
        let listed = self.engine.discarded();
        let before = self.discarded.len();
        self.discarded.retain(|pair| listed.contains(pair));
        self.reused += (before - self.discarded.len()) as u64;
    }

    fn make_snapshot(&mut self) {
        self.engine.remove_snapshot("s").expect("removes");
        flush(&self.engine);
        assert!(self.engine.snapshot("s").expect("makes one"));
        self.snapshot = Some(self.model.clone());
    }

    /// Compares everything that is held with the model.
    fn check(&self) {
        check_engine(&self.engine, &self.model, &self.discarded);
    }

    fn check_pinned(&mut self) {
        let Some((pinned, model)) = self.pinned.take() else {
            return;
        };
        for (pair, keys) in model {
            let (mut found, mut failed) = (BTreeMap::new(), None);
            let visit = &mut |visited: &Visited<'_>| {
                let held = visited.entry.register.record;
                let value = held.map(|held| pinned.load(key(pair, visited.key), &held));
                match value.transpose() {
                    Ok(stored) => {
                        let value =
                            stored.map(|stored| stored.content.bytes().expect("a value").to_vec());
                        found.insert(visited.key[0], value);
                    }
                    Err(error) => failed = Some(error),
                }
                true
            };
            assert!(
                pinned
                    .scan_with(all_of(pair), usize::MAX, visit)
                    .expect("reads")
            );
            assert!(failed.is_none(), "{failed:?}");
            assert!(found == keys, "{pair:?} differs at a pinned moment");
        }
    }

    /// Lets upkeep finish, and checks that nothing is left of what was discarded.
    fn end(mut self) -> u64 {
        self.check_pinned();
        flush(&self.engine);
        for _ in 0..5 {
            maintain(&self.engine);
            self.engine.rest().expect("rests");
        }
        assert_eq!(self.engine.discarded(), []);
        self.discarded.clear();
        self.check();
        let stats = self.engine.stats();
        assert_eq!(
            stats.live_segment_bytes,
            referred(&self.engine),
            "{stats:?}"
        );
        assert!(!self.engine.wants_upkeep());
        assert_eq!(verify(&self.disk).expect("reads").damaged, []);
        self.engine = self.crash();
        self.check();
        if let Some(model) = &self.snapshot {
            let apart = MemoryDisk::new();
            for name in self.disk.names() {
                if let Some(own) = name.strip_prefix("snapshots/s/") {
                    apart.insert(own, &self.disk.contents(&name).expect("there"));
                }
            }
            let engine = open(&apart, self.options);
            check_engine(&engine, model, &engine.discarded().into_iter().collect());
        }
        self.reused
    }
}

fn open(disk: &MemoryDisk, options: Options) -> Arc<Engine> {
    let (engine, recovery) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    assert_eq!(recovery.damaged, []);
    Arc::new(engine)
}

fn store_staged(engine: &Engine, at: KeyRef<'_>, record: &Record) -> Result<(), WriteError> {
    let staged = engine.stage(&[(at, record)])?.pop();
    let staged = staged.expect("as many as were given");
    let change = Change::Store {
        ballot: Ballot::ZERO,
    };
    let updated = engine.update_staged(at, staged, Millis(1), |_| ((), Some(change)));
    updated.map(|_| ())
}

fn pairs() -> impl Iterator<Item = Pair> {
    let partitions = (0..PARTITIONS as u16).map(PartitionId);
    partitions.flat_map(|partition| {
        (0..KEYSPACES as u32).map(move |keyspace| (partition, KeyspaceId(10 + keyspace)))
    })
}

fn check_engine(engine: &Engine, model: &Model, discarded: &BTreeSet<Pair>) {
    let nothing = BTreeMap::new();
    let mut count = 0;
    for pair in pairs().filter(|pair| !discarded.contains(pair)) {
        let expected = model.get(&pair).unwrap_or(&nothing);
        let mut found = BTreeSet::new();
        let ended = engine.scan(all_of(pair), usize::MAX, &mut |_, name, entry| {
            found.extend((!entry.register.is_absent()).then_some(name[0]));
            true
        });
        assert!(ended.expect("reads"));
        assert!(found.iter().eq(expected.keys()), "{pair:?}: {found:?}");
        for name in 0..NAMES as u8 {
            let (_, stored) = engine.get(key(pair, &[name])).expect("reads");
            let value = stored.map(|stored| stored.content.bytes().expect("a value").to_vec());
            assert!(
                Some(&value) == expected.get(&name) || value.is_none() && !found.contains(&name)
            );
        }
        let records = expected.values().filter(|value| value.is_some()).count();
        let digest = engine.digest(pair.1, pair.0);
        assert_eq!(digest.records(), records as u64, "{pair:?}");
        count += expected.len() as u64;
    }
    for pair in discarded {
        assert_eq!(engine.digest(pair.1, pair.0).records(), 0);
    }
    assert_eq!(engine.stats().keys, count);
}

/// Returns the bytes of segments that the index refers to.
fn referred(engine: &Engine) -> u64 {
    let mut bytes = 0;
    for pair in pairs() {
        let ended = engine.scan(all_of(pair), usize::MAX, &mut |_, _, entry| {
            let held = entry.register.record.into_iter();
            let held = held.filter(|held| held.place.segment().is_some());
            bytes += held
                .map(|held| u64::from(held.place.frame_len()))
                .sum::<u64>();
            true
        });
        assert!(ended.expect("reads"));
    }
    bytes
}

#[test]
fn discarded_data_never_come_back() {
    let mut reused = 0;
    for seed in 0..12 {
        let run = catch_unwind(|| {
            let mut world = World::new(seed);
            (0..900).for_each(|_| world.step());
            world.end()
        });
        assert!(run.is_ok(), "seed {seed} failed");
        reused += run.unwrap_or(0);
    }
    assert!(reused > 40, "{reused} pairs were used again");
}

/// When idle, an engine that gave up half of its data takes about as much space as one that never
/// had them.
#[test]
fn the_space_of_discarded_data_comes_back() {
    const OPTIONS: Options = Options {
        segment_bytes: 256 << 10,
        pending_limit_bytes: 16 << 10,
        disk_reserve_bytes: 4 << 10,
        memtable_bytes: 64 << 10,
        table_bytes: 64 << 10,
        garbage_percent: 20,
        ..SMALL
    };
    let used = |partitions: &[u16], discards: bool| {
        let disk = MemoryDisk::new();
        let engine = open(&disk, OPTIONS);
        for n in 0..3000u64 {
            for partition in partitions {
                let pair = (PartitionId(*partition), KeyspaceId::DEFAULT);
                let record = record(n + 1, vec![n as u8; if n % 4 == 0 { 700 } else { 60 }]);
                while store(&engine, key(pair, &n.to_be_bytes()), &record).is_err() {
                    flush(&engine);
                    maintain(&engine);
                }
            }
        }
        flush(&engine);
        if discards {
            let half = [1, 3, 5].map(|partition| (PartitionId(partition), KeyspaceId::DEFAULT));
            engine.discard(&half, &[]).expect("discards");
            engine.discard(&half, &[]).expect("discards nothing new");
            assert_eq!(engine.stats().keys, 9000);
        }
        // Nobody writes any more.
        while engine.maintain(64 << 10).expect("maintains") || engine.rest().expect("rests") {}
        assert_eq!(engine.discarded(), []);
        let stats = engine.stats();
        (disk.used(), stats.table_entries, stats.live_segment_bytes)
    };
    let (half, entries, live) = used(&[0, 2, 4], false);
    let (after, entries_after, live_after) = used(&[0, 1, 2, 3, 4, 5], true);
    assert_eq!(live_after, live);
    // A few of them are superseded.
    assert!(
        [entries, entries_after]
            .iter()
            .all(|entries| (9000..9300).contains(entries))
    );
    println!("{after} bytes after half was discarded, {half} without it");
    assert!(after * 10 <= half * 13, "{after} bytes, and not {half}");
}

/// A disk is full, and half of the data are given up. Then there is space for new ones.
#[test]
fn discarding_frees_a_full_disk() {
    for (capacity, len) in [(60_000, 60), (100_000, 700), (250_000, 60), (250_000, 700)] {
        let disk = MemoryDisk::new();
        let options = Options {
            memtable_bytes: 2 << 10,
            ..SMALL
        };
        let engine = open(&disk, options);
        disk.set_capacity(Some(capacity));
        let pair = |n: u64| (PartitionId((n % 4) as u16), KeyspaceId::DEFAULT);
        let put = |n: u64| {
            let record = record(n + 1, vec![n as u8; len]);
            store(&engine, key(pair(n), &n.to_be_bytes()), &record)
        };
        // Upkeep may fail while there is no space, and is tried again.
        let maintain = || {
            for _ in 0..2000 {
                while engine.write_pending().expect("writes") {}
                if let Ok(false) = engine.maintain(4096) {
                    break;
                }
            }
        };
        let mut count = 0;
        let mut refused = 0;
        while refused < 3 {
            match put(count) {
                Ok(_) => count += 1,
                Err(WriteError::Overloaded) => maintain(),
                Err(WriteError::DiskFull) => {
                    refused += 1;
                    maintain();
                }
                Err(error) => panic!("{error}"),
            }
        }
        engine.discard(&[pair(1), pair(3)], &[]).expect("discards");
        maintain();
        assert_eq!(engine.discarded(), [], "{capacity}, {len}");
        let label = format!("{count} records of {len} bytes on {capacity}");
        for n in (count..count + count / 4).filter(|n| n % 2 == 0) {
            while let Err(error) = put(n) {
                assert!(matches!(error, WriteError::Overloaded), "{label}: {error}");
                maintain();
            }
        }
        flush(&engine);
        for n in (0..count).step_by(2) {
            let (_, stored) = engine.get(key(pair(n), &n.to_be_bytes())).expect("reads");
            assert!(stored.is_some(), "{label}: {n}");
        }
    }
}
