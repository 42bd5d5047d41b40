//! Random runs of one engine whose disk breaks, fills up and loses power. Everything that is read
//! is right, or its partition is suspect.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Ballot, KeyspaceId, Millis, PartitionId, Record};
use dunlin_storage::{
    Engine, Entry, KeyRef, MemoryDisk, Options, Pinned, ReadError, ScanRange, WriteError,
};

use crate::support::{Random, SMALL, change, flush, key, record, stamp, store, tombstone};

const PARTITIONS: u16 = 6;
/// Number of keys in each partition.
const NAMES: u8 = 60;

type Key = (u16, u8);

/// The value of each key that has one.
type Model = BTreeMap<Key, Vec<u8>>;

const RUNS: u64 = 12;
const STEPS: u64 = 500;
const FULL_RUNS: u64 = 5;
/// Number of kills in a run on a full disk.
const LIVES: u64 = 8;

/// Runs every seed, and names the first one that fails.
fn check(seeds: u64, run: fn(u64)) {
    for seed in 0..seeds {
        assert!(catch_unwind(|| run(seed)).is_ok(), "seed {seed} failed");
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Damage {
    None,
    /// Some sectors cannot be read.
    Unreadable,
    /// Tables have flipped bits, too. In the log's last frames, flipped bits would look like a torn
    /// write.
    Flipped,
}

/// An engine, and what it must hold.
struct World {
    disk: MemoryDisk,
    options: Options,
    engine: Arc<Engine>,
    model: Model,
    random: Random,
    /// The number of the last write. It is the write's stamp and a part of its value.
    written: u64,
    damage: Damage,
    /// Pins, each with the keys of its moment.
    pins: Vec<(Pinned, Model)>,
    /// The keys in the snapshot, if there is one.
    snapshot: Option<Model>,
}

impl World {
    fn new(seed: u64) -> Self {
        let (disk, mut random) = (MemoryDisk::new(), Random(seed));
        choose_habits(&disk, &mut random);
        disk.set_descriptors(Some(40));
        let options = Options {
            segment_bytes: 32 << 10,
            pending_limit_bytes: 8 << 10,
            table_bytes: 16 << 10,
            open_files: 8,
            fills_cache: seed.is_multiple_of(2),
            inline_bytes: random.pick([0, 100, 400]),
            garbage_percent: random.pick([5, 25, 100]),
            lazy_collection: random.pick([false, true]),
            memtable_bytes: random.pick([2 << 10, 8 << 10, 32 << 10]),
            ..SMALL
        };
        let damage = random.pick([Damage::None, Damage::Unreadable, Damage::Flipped]);
        let engine = open(&disk, options);
        let (model, pins, snapshot) = (Model::new(), Vec::new(), None);
        Self {
            disk,
            options,
            engine,
            model,
            random,
            written: 0,
            damage,
            pins,
            snapshot,
        }
    }

    fn is_suspect(&self, partition: u16) -> bool {
        is_suspect(&self.engine, partition)
    }

    /// Returns a key, and a record that was never written before.
    fn generate(&mut self) -> (Key, Record, Vec<u8>) {
        self.written += 1;
        let at = (
            self.random.below(PARTITIONS.into()) as u16,
            self.random.below(NAMES.into()) as u8,
        );
        let len = self.random.pick([50, 50, 90, 90, 250, 250, 700, 6000]);
        let value = format!("{:len$}", self.written).into_bytes();
        (at, record(self.written, &value), value)
    }

    /// Changes a key in one of several ways.
    fn change_a_key(&mut self) {
        let (at, record, value) = self.generate();
        let (engine, name) = (self.engine.clone(), [at.1]);
        let name = key(at.0, &name);
        let changed = match self.random.below(12) {
            0 => store(&engine, name, &tombstone(self.written)).map(|_| None),
            1 => change(&engine, name, Change::Forget, None).map(|_| None),
            2..=3 => store_staged(&engine, name, &record).map(|()| Some(value)),
            4..=5 => self.accept_and_commit(name, &record).map(|()| Some(value)),
            _ => store(&engine, name, &record).map(|_| Some(value)),
        };
        match changed {
            Ok(Some(value)) => drop(self.model.insert(at, value)),
            Ok(None) => drop(self.model.remove(&at)),
            Err(WriteError::Overloaded | WriteError::DiskFull) => self.maintain(),
            Err(WriteError::Read(error)) => assert!(self.is_suspect(at.0), "{error}"),
            Err(error) => panic!("{error}"),
        }
        self.write();
    }

    fn accept_and_commit(&mut self, name: KeyRef<'_>, record: &Record) -> Result<(), WriteError> {
        let ballot = stamp(self.written);
        change(
            &self.engine,
            name,
            Change::Accept {
                ballot,
                promised: ballot,
            },
            Some(record),
        )?;
        if self.random.below(3) == 0 {
            self.maintain();
        }
        let committed = self.engine.update(name, None, Millis(1), |register| {
            let is_there = register
                .pending
                .is_some_and(|(accepted, _)| accepted == ballot);
            (is_there, is_there.then_some(Change::Commit { ballot }))
        })?;
        assert!(
            committed.reply || self.is_suspect(name.partition.0),
            "what was accepted is gone"
        );
        Ok(())
    }

    fn write(&self) {
        while self.engine.write_pending().expect("writes") {}
    }

    /// Does a few steps of upkeep, so that the next event finds it in the middle of its work.
    fn maintain(&mut self) {
        for _ in 0..=self.random.below(30) {
            match self.engine.maintain(1 + self.random.below(8000)) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => assert!(!self.engine.is_poisoned(), "{error}"),
            }
        }
    }

    /// Makes everything durable, on a disk that has space again.
    fn settle(&mut self) {
        self.disk.set_capacity(None);
        for _ in 0..2 {
            self.maintain();
            self.write();
        }
        flush(&self.engine);
    }

    /// Does something to the engine or its disk, or reads.
    fn meet_an_event(&mut self, may_break: bool) {
        match self.random.below(120) {
            0..=19 => self.maintain(),
            20..=22 => drop(self.engine.rest()),
            23 => drop(self.engine.scrub(20_000)),
            24..=25 => check_engine(&self.engine, &self.model),
            26..=27 => self.pins.extend(
                self.engine
                    .pin()
                    .ok()
                    .map(|pinned| (pinned, self.model.clone())),
            ),
            28 => self.check_a_pin(),
            29 => self.make_snapshot(),
            30 => self.check_snapshot(),
            31 => self
                .disk
                .set_capacity(Some(self.disk.used() + self.random.below(40_000))),
            32 => self.disk.set_capacity(None),
            33..=34 if may_break => self.damage_a_file(),
            35 => self.restart(),
            36..=37 => self.lose_power(),
            _ => {}
        }
    }

    fn damage_a_file(&mut self) {
        let mut names = self.disk.names();
        names.retain(|name| {
            name.starts_with("tables/")
                || name.starts_with("segments/") && self.random.below(8) == 0
        });
        if self.damage == Damage::None || names.is_empty() {
            return;
        }
        let name = &names[self.random.below(names.len() as u64) as usize];
        let len = self.disk.contents(name).expect("it is there").len() as u64;
        let place = self.random.below(len.max(1));
        if self.damage == Damage::Flipped && name.starts_with("tables/") {
            self.disk.flip_bit(name, place * 8)
        } else {
            self.disk.break_range(name, place..place + 1)
        }
    }

    fn check_a_pin(&mut self) {
        if !self.pins.is_empty() {
            let (pinned, model) = self
                .pins
                .remove(self.random.below(self.pins.len() as u64) as usize);
            check_pinned(&self.engine, &pinned, &model);
        }
    }

    fn make_snapshot(&mut self) {
        self.engine.remove_snapshot("s").expect("removes");
        self.snapshot = None;
        for _ in 0..3 {
            match self.engine.snapshot("s") {
                Ok(true) => return self.snapshot = Some(self.model.clone()),
                Ok(false) => self.write(),
                Err(error) => return assert!(!self.engine.is_poisoned(), "{error}"),
            }
        }
    }

    fn check_snapshot(&self) {
        let Some(model) = &self.snapshot else { return };
        let disk = MemoryDisk::new();
        for name in self.disk.names() {
            if let Some(own) = name.strip_prefix("snapshots/s/") {
                disk.insert(own, &self.disk.contents(&name).expect("it is there"));
            }
        }
        check_engine(&open(&disk, self.options), model);
    }

    /// Ends the process in one of several ways, or crashes the machine, and opens the directory
    /// again.
    fn restart(&mut self) {
        self.settle();
        self.pins.clear();
        if self.random.below(3) == 0 {
            self.engine.close().expect("closes");
        }
        self.stop();
        self.engine = open(&self.disk, self.options);
        check_engine(&self.engine, &self.model);
    }

    fn stop(&mut self) {
        match self.random.below(2) {
            0 => self.disk.kill(),
            _ => self.disk.crash(self.random.below(1 << 40)),
        }
    }

    /// Stops the disk in the middle of writes and upkeep, and perhaps of the recovery, too.
    fn lose_power(&mut self) {
        self.settle();
        self.pins.clear();
        self.disk
            .stop_at(self.disk.operations() + 1 + self.random.below(120));
        let mut in_doubt = Vec::new();
        while !self.disk.is_stopped() {
            let (at, record, value) = self.generate();
            let is_stored = store(&self.engine, key(at.0, &[at.1]), &record).is_ok();
            let is_written = self.engine.write_pending().is_ok()
                && self.engine.durable_upto() == self.engine.end();
            if is_stored && is_written {
                drop(self.model.insert(at, value))
            } else {
                in_doubt.push((at, value))
            }
            for _ in 0..self.random.below(6) {
                let _ = self.engine.maintain(1 + self.random.below(8000));
            }
            if self.random.below(20) == 0 {
                let _ = self.engine.rest();
            }
        }
        self.stop();
        if self.random.below(3) == 0 {
            self.disk
                .stop_at(self.disk.operations() + 1 + self.random.below(30));
            let _ = Engine::open(Arc::new(self.disk.clone()), self.options);
            self.disk.crash(self.random.below(1 << 40));
        }
        self.engine = open(&self.disk, self.options);
        for (at, value) in in_doubt {
            if read(&self.engine, at).is_ok_and(|found| found.as_ref() == Some(&value)) {
                self.model.insert(at, value);
            }
        }
        check_engine(&self.engine, &self.model);
    }
}

/// File systems differ in when they allocate space for writes.
fn choose_habits(disk: &MemoryDisk, random: &mut Random) {
    disk.refuse_allocation(random.below(2) == 0);
    disk.delay_allocation(random.below(2) == 0);
    disk.copy_on_write(random.below(2) == 0);
}

fn open(disk: &MemoryDisk, options: Options) -> Arc<Engine> {
    Arc::new(
        Engine::open(Arc::new(disk.clone()), options)
            .expect("opens")
            .0,
    )
}

fn store_staged(engine: &Engine, name: KeyRef<'_>, record: &Record) -> Result<(), WriteError> {
    let staged = engine
        .stage(&[(name, record)])?
        .pop()
        .expect("as many as were given");
    let change = Change::Store {
        ballot: Ballot::ZERO,
    };
    engine
        .update_staged(name, staged, Millis(1), |_| ((), Some(change)))
        .map(|_| ())
}

fn is_suspect(engine: &Engine, partition: u16) -> bool {
    engine.suspect_partitions().contains(PartitionId(partition))
}

fn read(engine: &Engine, (partition, name): Key) -> Result<Option<Vec<u8>>, ReadError> {
    let (_, stored) = engine.get(key(partition, &[name]))?;
    Ok(stored.and_then(|stored| Some(stored.content.bytes()?.to_vec())))
}

/// Compares every key with the model: first one by one, and then the keys that a scan finds.
fn check_engine(engine: &Engine, model: &Model) {
    for at in (0..PARTITIONS).flat_map(|partition| (0..NAMES).map(move |name| (partition, name))) {
        if is_suspect(engine, at.0) {
            continue;
        }
        match read(engine, at) {
            Ok(found) => assert!(found.as_ref() == model.get(&at), "{at:?} differs"),
            Err(error) => assert!(is_suspect(engine, at.0), "{at:?}: {error}"),
        }
    }
    for partition in (0..PARTITIONS).filter(|partition| !is_suspect(engine, *partition)) {
        let mut found = Vec::new();
        let ended = engine.scan(all_of(partition), usize::MAX, &mut |_, name, entry| {
            found.extend(has_value(entry).then_some((partition, name[0])));
            true
        });
        if ended.is_ok() {
            let expected = model.keys().filter(|at| at.0 == partition);
            assert!(
                found.iter().eq(expected),
                "a scan of partition {partition} finds {found:?}"
            );
        }
    }
}

/// Compares the keys at a pinned moment with the model of that moment.
fn check_pinned(engine: &Engine, pinned: &Pinned, model: &Model) {
    for partition in (0..PARTITIONS).filter(|partition| !is_suspect(engine, *partition)) {
        let (mut found, mut failure) = (Model::new(), None);
        let ended = pinned.scan(all_of(partition), usize::MAX, &mut |_, name, entry| {
            if let Some(held) = entry.register.record.filter(|_| has_value(entry)) {
                match pinned.load(key(partition, name), &held) {
                    Ok(stored) => drop(found.insert(
                        (partition, name[0]),
                        stored.content.bytes().expect("a value").to_vec(),
                    )),
                    Err(error) => failure = Some(error),
                }
            }
            true
        });
        if let Some(error) = failure {
            assert!(is_suspect(engine, partition), "{error}");
        } else if ended.is_ok() {
            let expected = model.iter().filter(|(at, _)| at.0 == partition);
            assert!(
                found.iter().eq(expected),
                "partition {partition} differs at a pinned moment"
            );
        }
    }
}

fn all_of(partition: u16) -> ScanRange<'static> {
    ScanRange::all(
        KeyspaceId::DEFAULT,
        PartitionId(partition),
        PartitionId(partition),
    )
}

fn has_value(entry: &Entry) -> bool {
    entry
        .register
        .record
        .is_some_and(|held| !held.head.tombstone)
}

#[test]
fn reads_are_right_or_their_partition_is_suspect() {
    check(RUNS, |seed| {
        let mut world = World::new(seed);
        for step in 0..STEPS {
            world.change_a_key();
            world.meet_an_event(step > STEPS / 4);
            if (0..PARTITIONS).all(|partition| world.is_suspect(partition)) {
                break;
            }
        }
        check_engine(&world.engine, &world.model);
    });
}

/// Fills a disk, deletes, and kills the process in the middle of upkeep, again and again.
#[test]
#[ignore = "long"]
fn an_engine_on_a_full_disk_works_and_opens() {
    check(FULL_RUNS, |seed| {
        let (disk, mut random) = (MemoryDisk::new(), Random(seed));
        choose_habits(&disk, &mut random);
        let capacity = 60_000 + random.below(60_000);
        disk.set_capacity(Some(capacity));
        let options = Options {
            memtable_bytes: 4 << 10,
            segment_bytes: 8 << 10,
            pending_limit_bytes: 2 << 10,
            ..SMALL
        };
        for life in 0..LIVES {
            let (engine, recovery) =
                Engine::open(Arc::new(disk.clone()), options).unwrap_or_else(|error| {
                    panic!(
                        "life {life}, {} of {capacity} bytes used: {error:?}",
                        disk.used()
                    )
                });
            assert_eq!(recovery.damaged, [], "life {life}");
            for n in 150 * life..150 * (life + 1) {
                let name = random.below(200).to_be_bytes();
                let len = random.pick([50, 90, 600]);
                let record = if random.below(8) == 0 {
                    tombstone(n)
                } else {
                    record(n, vec![n as u8; len])
                };
                if store(&engine, key(1, &name), &record).is_err() || random.below(4) == 0 {
                    let _ = engine.write_pending();
                    for _ in 0..random.below(10) {
                        let _ = engine.maintain(random.below(4000));
                    }
                }
                assert!(
                    !engine.is_poisoned(),
                    "life {life}: {:?}",
                    engine.first_failure()
                );
            }
            drop(engine);
            disk.kill();
            assert!(disk.used() <= capacity);
        }
    });
}
