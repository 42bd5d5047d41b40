//! A partition that lost something heals when its owner gives up what is left of it. Rot that
//! remains in old files harms nobody then.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;
use std::sync::Arc;

use dunlin_protocol::{KeyspaceId, PartitionId};
use dunlin_storage::{
    Affected, Damage, Engine, KeyRef, MemoryDisk, Options, Recovery, ScanRange, WriteError, verify,
};

use crate::support::{Random, SMALL, flush, look, record, store, value};

const PARTITIONS: u16 = 6;
const KEYS: u64 = 120;
/// Some blocks of a table have several partitions, and most have one.
const OPTIONS: Options = Options {
    segment_bytes: 64 << 10,
    pending_limit_bytes: 16 << 10,
    table_bytes: 16 << 10,
    ..SMALL
};

fn open(disk: &MemoryDisk) -> (Engine, Recovery) {
    Engine::open(Arc::new(disk.clone()), OPTIONS).expect("opens")
}

/// The keyspace under which a partition is held for the n-th time.
fn generation(n: u32) -> KeyspaceId {
    KeyspaceId(10 + n)
}

fn key(partition: u16, generation: KeyspaceId, name: &[u8]) -> KeyRef<'_> {
    KeyRef {
        partition: PartitionId(partition),
        keyspace: generation,
        key: name,
    }
}

fn len(n: u64) -> usize {
    if n.is_multiple_of(3) { 400 } else { 60 }
}

fn fill(engine: &Engine, partitions: impl Iterator<Item = u16>, generation: KeyspaceId) {
    for partition in partitions {
        for n in 0..KEYS {
            let record = record(n + 1, vec![n as u8; len(n)]);
            store(
                engine,
                key(partition, generation, &n.to_be_bytes()),
                &record,
            )
            .expect("stores");
            flush(engine);
        }
    }
}

fn check(engine: &Engine, partitions: impl Iterator<Item = u16>, generation: KeyspaceId) {
    for partition in partitions {
        for n in 0..KEYS {
            let found = value(engine, key(partition, generation, &n.to_be_bytes()));
            assert_eq!(found, Some(vec![n as u8; len(n)]), "{partition}, {n}");
        }
    }
}

/// Flushes the memtable to a table.
pub(super) fn to_table(engine: &Engine) {
    flush(engine);
    assert!(engine.snapshot("s").expect("flushes"));
    engine.remove_snapshot("s").expect("removes");
}

fn scrub(engine: &Engine) {
    while !engine.scrub(1 << 20).expect("reads").ended {}
}

/// Gives up the suspect partitions, as their owner does.
fn heal(engine: &Engine) -> BTreeSet<u16> {
    let suspects = engine.suspect_partitions();
    let named: Vec<_> = suspects.named().collect();
    let pairs: Vec<_> = named.iter().map(|at| (*at, generation(0))).collect();
    engine.discard(&pairs, &named).expect("discards");
    assert!(engine.suspect_partitions().is_empty());
    named.iter().map(|partition| partition.0).collect()
}

/// Checks that nothing becomes suspect again, whatever reads the old files.
fn stays_whole(disk: &MemoryDisk, engine: Engine, healed: &BTreeSet<u16>) {
    let others = || (0..PARTITIONS).filter(|partition| !healed.contains(partition));
    let healed = || healed.iter().copied();
    scrub(&engine);
    assert!(engine.suspect_partitions().is_empty());
    // The same partitions are held anew, beside what is left of their old data.
    fill(&engine, healed(), generation(1));
    for partition in healed().map(PartitionId) {
        let (all, mut keys) = (ScanRange::all(generation(1), partition, partition), 0);
        let ended = engine.scan(all, usize::MAX, &mut |_, _, _| {
            keys += 1;
            true
        });
        assert!(ended.expect("reads") && keys == KEYS);
    }
    drop(engine);
    disk.crash(5);
    let (engine, recovery) = open(disk);
    assert!(recovery.suspects.is_empty(), "{recovery:?}");
    check(&engine, healed(), generation(1));
    check(&engine, others(), generation(0));
    // A merge that meets damage fails once.
    while engine.maintain(1 << 20).unwrap_or(true) {}
    assert!(engine.suspect_partitions().is_empty());
    assert_eq!(engine.discarded(), []);
    // What is left of the rot is garbage in segments.
    let left = verify(disk).expect("reads").damaged;
    let is_harmless = |damage: &Damage| damage.affected == Affected::Nothing;
    assert!(left.iter().all(is_harmless), "{left:?}");
    scrub(&engine);
    drop(engine);
    let (engine, recovery) = open(disk);
    assert!(recovery.damage_count == 0 && recovery.suspects.is_empty());
    check(&engine, healed(), generation(1));
    check(&engine, others(), generation(0));
    let stats = engine.stats();
    assert_eq!(stats.keys, u64::from(PARTITIONS) * KEYS);
}

fn rot(disk: &MemoryDisk, names: &str, eighths: &[u64]) {
    let mut found = 0;
    for name in disk.names().iter().filter(|name| name.ends_with(names)) {
        let len = disk.contents(name).expect("there").len() as u64;
        for at in eighths.iter().map(|eighth| len * eighth / 10) {
            disk.flip_bit(name, at * 8 + 3);
            found += 1;
        }
    }
    assert!(found > 0);
}

/// A recount misses such entries. Moving their records would then make a live segment seem dead.
#[test]
fn no_cache_keeps_the_entries_that_tables_have_lost_of_a_kept_generation() {
    let (disk, options) = (
        MemoryDisk::new(),
        Options {
            cache_bytes: 8 << 20,
            ..OPTIONS
        },
    );
    let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    fill(&engine, 0..PARTITIONS, generation(0));
    to_table(&engine);
    check(&engine, 0..PARTITIONS, generation(0));
    rot(&disk, ".tbl", &[4]);
    scrub(&engine);
    let named = Vec::from_iter(engine.suspect_partitions().named());
    engine.discard(&[], &named).expect("discards");
    while engine.maintain(1 << 20).unwrap_or(true) {}
    let visible = |engine: Engine| {
        let keys = (0..PARTITIONS).flat_map(|partition| (0..KEYS).map(move |n| (partition, n)));
        keys.filter(|(partition, n)| {
            value(&engine, key(*partition, generation(0), &n.to_be_bytes())).is_some()
        })
        .count() as u64
    };
    let cached = visible(engine);
    assert!(cached < u64::from(PARTITIONS) * KEYS);
    assert_eq!(cached, visible(open(&disk).0));
}

#[test]
fn rot_in_tables_heals() {
    for eighths in [&[1][..], &[4], &[2, 5], &[1, 2, 3, 4, 5, 6, 7]] {
        let disk = MemoryDisk::new();
        let (engine, _) = open(&disk);
        fill(&engine, 0..PARTITIONS, generation(0));
        to_table(&engine);
        rot(&disk, ".tbl", eighths);
        scrub(&engine);
        let healed = heal(&engine);
        assert!(!healed.is_empty());
        stays_whole(&disk, engine, &healed);
    }
}

/// The count of live bytes after a discard is the first to meet the rot.
#[test]
fn tables_that_were_replaced_after_rot_leave_the_disk() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    let maintain = || while engine.maintain(1 << 20).unwrap_or(true) {};
    let discard = |partition| {
        let pair = (PartitionId(partition), generation(0));
        engine.discard(&[pair], &[]).expect("discards");
        maintain();
    };
    let tables = || disk.names().into_iter().filter(|it| it.ends_with(".tbl"));
    fill(&engine, 0..3 * PARTITIONS, generation(0));
    to_table(&engine);
    discard(0);
    disk.flip_bit(&tables().max().expect("there are some"), 80);
    discard(1);
    assert!(!heal(&engine).is_empty());
    maintain();
    let len = |name: String| disk.contents(&name).expect("there").len() as u64;
    assert_eq!(tables().map(len).sum::<u64>(), engine.stats().table_bytes);
}

#[test]
fn the_scrubber_finds_rot_in_a_log_that_waits_for_its_flush() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    let key = key(2, generation(0), b"k");
    let rotten = |version| {
        store(&engine, key, &record(version, vec![1; 400])).expect("stores");
        flush(&engine);
        let place = look(&engine, key).register.record.expect("there").place;
        let file = place.segment().expect("large").file_name();
        disk.flip_bit(&file, (place.offset() + 200) * 8);
    };
    rotten(1);
    store(&engine, key, &record(2, vec![2; 400])).expect("stores");
    flush(&engine);
    scrub(&engine);
    assert!(engine.suspect_partitions().is_empty(), "nobody needs it");
    rotten(3);
    scrub(&engine);
    assert_eq!(heal(&engine), BTreeSet::from([2]));
}

#[test]
fn a_rotten_table_hides_no_rotten_record_of_another_partition() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    let [first, second] = [1, 2].map(|partition| key(partition, generation(0), b"k"));
    for key in [first, second] {
        store(&engine, key, &record(1, vec![1; 400])).expect("stores");
    }
    to_table(&engine);
    let older = disk.names();
    store(&engine, first, &record(2, vec![2; 400])).expect("stores");
    to_table(&engine);
    let place = look(&engine, second).register.record.expect("there").place;
    drop(engine);
    let (engine, _) = open(&disk);
    let mut tables = disk.names();
    tables.retain(|name| name.ends_with(".tbl") && !older.contains(name));
    disk.flip_bit(&tables[0], 40 * 8);
    let segment = place.segment().expect("large").file_name();
    disk.flip_bit(&segment, (place.offset() + 200) * 8);
    scrub(&engine);
    assert_eq!(heal(&engine), BTreeSet::from([1, 2]));
}

#[test]
fn a_round_of_the_scrubber_ends_although_writes_outpace_it() {
    let (engine, _) = open(&MemoryDisk::new());
    let has_ended = |partition| {
        fill(&engine, partition..=partition, generation(0));
        to_table(&engine);
        while engine.maintain(1 << 20).expect("maintains") {}
        engine.scrub(8 << 10).expect("reads").ended
    };
    assert!((0..100).any(has_ended));
}

/// The log has the rot, and no flush has passed it yet.
#[test]
fn rot_in_the_log_heals() {
    let mut named = 0;
    for bit in 0..40 {
        let disk = MemoryDisk::new();
        let (engine, _) = open(&disk);
        fill(&engine, 0..PARTITIONS, generation(0));
        engine.close().expect("closes");
        drop(engine);
        let mut names = disk.names();
        names.retain(|name| name.ends_with(".seg"));
        disk.flip_bit(&names[1], 30_000 + bit * 997);
        let (engine, recovery) = open(&disk);
        if recovery.suspects.named().next().is_none() {
            continue;
        }
        named += 1;
        let healed = heal(&engine);
        // Replay meets the same rot again.
        drop(engine);
        let (engine, recovery) = open(&disk);
        assert!(recovery.damage_count > 0 && recovery.suspects.is_empty());
        stays_whole(&disk, engine, &healed);
    }
    assert!(named > 5, "{named}");
}

/// A table is missing, so everything is suspect. Partitions heal one by one, or all at once.
#[test]
fn a_lost_file_heals_with_everything() {
    let disk = MemoryDisk::new();
    let (engine, _) = open(&disk);
    fill(&engine, 0..PARTITIONS, generation(0));
    to_table(&engine);
    drop(engine);
    let table = disk.names().into_iter().find(|name| name.ends_with(".tbl"));
    disk.take(&table.expect("there is one"));
    let (engine, recovery) = open(&disk);
    assert!(recovery.suspects.is_all());
    let pair = |partition| (PartitionId(partition), generation(0));
    let is_suspect =
        |engine: &Engine, partition| engine.suspect_partitions().contains(PartitionId(partition));
    engine
        .discard(&[pair(1)], &[PartitionId(1)])
        .expect("discards");
    assert!(!is_suspect(&engine, 1) && is_suspect(&engine, 2));
    drop(engine);
    disk.crash(1);
    let (engine, _) = open(&disk);
    assert!(!is_suspect(&engine, 1) && is_suspect(&engine, 2));
    let pairs: Vec<_> = (0..PARTITIONS).map(pair).collect();
    let all: Vec<_> = (0..=u16::MAX).map(PartitionId).collect();
    engine.discard(&pairs, &all).expect("discards");
    assert!(engine.suspect_partitions().is_empty() && !engine.suspect_partitions().is_all());
    stays_whole(&disk, engine, &(0..PARTITIONS).collect());
}

/// The counts of live bytes are wrong after damage. What others hold must not go with what is
/// discarded.
#[test]
fn healing_takes_no_record_of_another_partition() {
    for damaged in 0..8u64 {
        let disk = MemoryDisk::new();
        let (engine, _) = open(&disk);
        // All versions of the first partition are beside records of the others.
        for version in 0..6u64 {
            for n in 0..KEYS {
                for partition in 0..2 {
                    if partition == 0 || n % 6 == version {
                        let record = record(version + 1, vec![n as u8; 400]);
                        let name = n.to_be_bytes();
                        let at = key(partition, generation(0), &name);
                        while store(&engine, at, &record).is_err() {
                            flush(&engine);
                        }
                    }
                }
            }
            to_table(&engine);
            let newest = disk
                .names()
                .into_iter()
                .rfind(|name| name.ends_with(".tbl"));
            let name = newest.expect("a table");
            let len = disk.contents(&name).expect("there").len() as u64;
            if damaged % 4 + 1 == version {
                disk.flip_bit(&name, len / 4 * 8);
            }
            while engine.maintain(1 << 20).unwrap_or(true) {}
        }
        let lost = [PartitionId(0)];
        let pairs = [(lost[0], generation(0))];
        engine.discard(&pairs, &lost).expect("discards");
        if engine.suspect_partitions().is_empty() {
            while engine.maintain(1 << 20).unwrap_or(true) {}
            for n in 0..KEYS {
                let found = value(&engine, key(1, generation(0), &n.to_be_bytes()));
                assert_eq!(found, Some(vec![n as u8; 400]), "{n}");
            }
            assert_eq!(verify(&disk).expect("reads").damaged, []);
        }
    }
}

/// An engine whose tables rot all the time, and an owner that heals every suspect partition.
struct World {
    disk: MemoryDisk,
    options: Options,
    engine: Engine,
    random: Random,
    written: u64,
    /// The generation of each partition, and the values of its keys.
    held: Vec<(u32, BTreeMap<u8, Vec<u8>>)>,
    healed: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let (disk, mut random) = (MemoryDisk::new(), Random(seed));
        let options = Options {
            table_bytes: random.pick([2 << 10, 16 << 10]),
            memtable_bytes: random.pick([1 << 10, 4 << 10]),
            segment_bytes: 16 << 10,
            garbage_percent: random.pick([5, 25, 100]),
            ..OPTIONS
        };
        let engine = Engine::open(Arc::new(disk.clone()), options);
        Self {
            disk,
            options,
            engine: engine.expect("opens").0,
            random,
            written: 0,
            held: vec![Default::default(); PARTITIONS.into()],
            healed: 0,
        }
    }

    fn is_suspect(&self, partition: u16) -> bool {
        let suspects = self.engine.suspect_partitions();
        suspects.contains(PartitionId(partition))
    }

    fn write(&mut self) {
        let partition = self.random.below(PARTITIONS.into()) as u16;
        let name = self.random.below(60) as u8;
        self.written += 1;
        let len = self.random.pick([20, 60, 60, 300, 900]);
        let value = format!("{:len$}", self.written).into_bytes();
        let (number, keys) = &mut self.held[usize::from(partition)];
        let name = [name];
        let at = key(partition, generation(*number), &name);
        match store(&self.engine, at, &record(self.written, &value)) {
            Ok(_) => drop(keys.insert(name[0], value)),
            Err(WriteError::Overloaded) => self.maintain(100),
            Err(WriteError::Read(error)) => assert!(self.is_suspect(partition), "{error}"),
            Err(error) => panic!("{error}"),
        }
        flush(&self.engine);
    }

    /// Does some upkeep. A merge that meets damage fails once.
    fn maintain(&mut self, steps: u64) {
        for _ in 0..steps {
            let slice = 1 + self.random.below(8000);
            if let Ok(false) = self.engine.maintain(slice) {
                break;
            }
        }
    }

    fn rot(&mut self) {
        let mut names = self.disk.names();
        names.retain(|name| name.starts_with("tables/"));
        if !names.is_empty() {
            let name = &names[self.random.below(names.len() as u64) as usize];
            let len = self.disk.contents(name).expect("there").len() as u64;
            self.disk.flip_bit(name, self.random.below(len * 8));
        }
    }

    fn reopen(&mut self) {
        self.disk.crash(self.random.below(1 << 40));
        let engine = Engine::open(Arc::new(self.disk.clone()), self.options);
        self.engine = engine.expect("opens").0;
    }

    /// Gives up all suspect partitions, and holds them anew without any data.
    fn heal(&mut self) {
        let suspects = self.engine.suspect_partitions();
        let is_suspect = |partition: &u16| suspects.contains(PartitionId(*partition));
        let lost: Vec<u16> = (0..PARTITIONS).filter(is_suspect).collect();
        let mut pairs = Vec::new();
        for partition in &lost {
            let (number, keys) = &mut self.held[usize::from(*partition)];
            pairs.push((PartitionId(*partition), generation(*number)));
            *number += 1;
            keys.clear();
        }
        let whole: Vec<_> = if suspects.is_all() {
            (0..=u16::MAX).map(PartitionId).collect()
        } else {
            suspects.named().collect()
        };
        self.engine.discard(&pairs, &whole).expect("discards");
        self.healed += lost.len() as u64;
    }

    /// Reads every key. What is read is right, or its partition is suspect.
    fn check(&self) {
        for (partition, (number, keys)) in (0..).zip(&self.held) {
            for name in 0..60 {
                if self.is_suspect(partition) {
                    break;
                }
                match self
                    .engine
                    .get(key(partition, generation(*number), &[name]))
                {
                    Ok((_, stored)) => {
                        let found =
                            stored.and_then(|stored| Some(stored.content.bytes()?.to_vec()));
                        assert!(found.as_ref() == keys.get(&name), "{partition}, {name}");
                    }
                    Err(error) => assert!(self.is_suspect(partition), "{partition}: {error}"),
                }
            }
        }
    }
}

#[test]
fn partitions_heal_while_tables_rot() {
    let mut healed = 0;
    for seed in 0..5 {
        let run = catch_unwind(|| {
            let mut world = World::new(seed);
            for _ in 0..800 {
                match world.random.below(60) {
                    0 => world.rot(),
                    1..=6 => world.maintain(10),
                    7 => drop(world.engine.scrub(30_000).expect("reads")),
                    8 => world.heal(),
                    9 => world.reopen(),
                    10 => world.check(),
                    _ => world.write(),
                }
            }
            // Nothing rots any more, and everything heals for good.
            for _ in 0..3 {
                scrub(&world.engine);
                world.heal();
                world.maintain(u64::MAX);
            }
            scrub(&world.engine);
            assert!(world.engine.suspect_partitions().is_empty());
            assert_eq!(world.engine.discarded(), []);
            world.check();
            world.reopen();
            assert!(world.engine.suspect_partitions().is_empty());
            world.check();
            world.healed
        });
        assert!(run.is_ok(), "seed {seed} failed");
        healed += run.unwrap_or(0);
    }
    println!("{healed} partitions healed");
    assert!(healed > 50, "too few to prove anything");
}
