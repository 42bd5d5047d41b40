//! Sorted scans through the name index, against those through the tables.

use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Key, KeyspaceId, Millis, PartitionId, PartitionSet};
use dunlin_storage::{
    Engine, Entry, KeyRef, MemoryDisk, NamedRange, Options, ReadError, SortedRange, Visited, Wait,
};

use crate::sorted::{PARTITIONS, name, partition};
use crate::support::{Random, SMALL, change, flush, key, look, maintain, record, store};

const ID: KeyspaceId = KeyspaceId::DEFAULT;
const OPTIONS: Options = Options {
    memtable_bytes: 8 << 10,
    table_bytes: 16 << 10,
    cache_bytes: 64 << 10,
    ..SMALL
};
const ALL: SortedRange<'static> = SortedRange {
    partitions: &[],
    keyspace: ID,
    is_reverse: false,
    after: None,
    prefix: b"",
    start: b"",
    end: b"",
};

type Page = Vec<(Vec<u8>, Entry)>;

fn open(disk: &MemoryDisk) -> Engine {
    let opened = Engine::open(Arc::new(disk.clone()), OPTIONS);
    opened.expect("opens").0
}

/// Reads a range to its end, through the names or else through the tables.
fn read(
    engine: &Engine,
    range: SortedRange<'_>,
    limit: usize,
    names: Option<Wait>,
) -> Option<Page> {
    let only = |&(partition, id): &_| (id, PartitionSet::from_iter([partition]));
    let sets = Vec::from_iter(range.partitions.iter().map(only));
    let (mut found, mut after) = (Page::new(), None::<Vec<u8>>);
    loop {
        let range = SortedRange {
            after: after.as_deref(),
            ..range
        };
        let before = found.len();
        let visit = &mut |it: &Visited<'_>| {
            // Every third page is cut short.
            let takes = found.len() < before + 2 || before % 3 > 0;
            found.extend(takes.then(|| (it.key.to_vec(), *it.entry)));
            takes
        };
        let upto = match names {
            Some(wait) => engine.scan_named(NamedRange::new(range, &sets), limit, wait, visit),
            None => engine.scan_sorted(range, limit, visit),
        };
        assert!(found.len() <= before + limit);
        match upto {
            Ok(None) => return Some(found),
            Ok(upto) => after = upto,
            Err(ReadError::WouldBlock) => return None,
            Err(error) => panic!("{error}"),
        }
    }
}

fn registers(page: Page) -> Vec<impl PartialEq + std::fmt::Debug> {
    Vec::from_iter(page.into_iter().map(|(key, it)| (key, it.register)))
}

#[test]
fn both_paths_return_equal_pages() {
    let (mut indexed, mut shown) = (0, 0);
    for seed in 0..6 {
        let (disk, mut random) = (MemoryDisk::new(), Random(seed));
        let mut engine = open(&disk);
        let mut generations = [0; PARTITIONS as usize];
        for step in 1..2_500 {
            let stored = |it: u16| ID.in_generation(generations[usize::from(it)]);
            let new = [name(&mut random, 3), vec![random.pick([0, b'z'])]].concat();
            let at = KeyRef {
                keyspace: stored(partition(&new)),
                ..key(partition(&new), &new)
            };
            match random.below(400) {
                0 => {
                    flush(&engine);
                    drop(engine);
                    engine = open(&disk);
                }
                1..5 => {
                    let pair = (at.partition, at.keyspace);
                    generations[usize::from(at.partition.0)] += 1;
                    // An earlier generation may stay, and lose its keys.
                    if random.below(2) == 0 {
                        engine.discard(&[pair], &[]).expect("discards");
                    }
                }
                5..15 if at.keyspace != ID => {
                    let old = KeyRef { keyspace: ID, ..at };
                    if !engine.discarded().contains(&(old.partition, ID)) {
                        let _ = change(&engine, old, Change::Forget, None);
                    }
                }
                15..25 => maintain(&engine),
                25..90 => drop(engine.maintain(1 << 10).expect("maintains")),
                90..160 => flush(&engine),
                160..220 if look(&engine, at).register.is_absent() => {}
                160..220 => drop(change(&engine, at, Change::Forget, None)),
                220..360 => drop(store(&engine, at, &record(step, "value"))),
                _ => {
                    let asked = (0..PARTITIONS).filter(|_| random.below(8) > 0);
                    let asked = Vec::from_iter(asked.map(|it| (PartitionId(it), stored(it))));
                    let [prefix, start, end] = [1, 1, 2].map(|most| name(&mut random, most));
                    let range = SortedRange {
                        partitions: &asked,
                        is_reverse: random.below(2) == 0,
                        prefix: &prefix,
                        start: &start,
                        end: &end,
                        ..ALL
                    };
                    let limit = random.pick([1, 7, 2_000]);
                    let expected = read(&engine, range, limit, None).expect("it may wait");
                    let quick = read(&engine, range, limit, Some(Wait::Never));
                    indexed += usize::from(quick.is_some());
                    shown += quick.as_ref().map_or(0, Vec::len);
                    let waited = read(&engine, range, limit, Some(Wait::Allowed));
                    for found in quick.into_iter().chain(waited) {
                        let expected = registers(expected.clone());
                        assert_eq!(registers(found), expected, "seed {seed}: {range:?}");
                    }
                }
            }
        }
    }
    assert!(
        indexed > 500 && shown > 3_000,
        "{indexed} pages, {shown} keys"
    );
}

/// An engine with numbered keys in 128 partitions.
fn filled(disk: &MemoryDisk, count: u16) -> (Engine, Vec<(PartitionId, KeyspaceId)>) {
    let engine = open(disk);
    add(&engine, 0..count);
    (
        engine,
        Vec::from_iter((0..128).map(|it| (PartitionId(it), ID))),
    )
}

fn add(engine: &Engine, numbers: std::ops::Range<u16>) {
    for n in numbers {
        store(engine, key(n % 128, &n.to_be_bytes()), &record(5, [7; 90])).expect("stores");
        flush(engine);
        maintain(engine);
    }
}

/// Returns the number of keys with a first byte of 1, if the index has them.
fn indexed(engine: &Engine, partitions: &[(PartitionId, KeyspaceId)]) -> Option<usize> {
    let range = SortedRange {
        partitions,
        prefix: &[1],
        end: &[1, 10],
        ..ALL
    };
    read(engine, range, 100, Some(Wait::Never)).map(|it| it.len())
}

#[test]
fn the_first_scan_orders_an_index_that_spares_the_seeks() {
    let disk = MemoryDisk::new();
    let (engine, all) = filled(&disk, 2_000);
    assert!(!engine.wants_upkeep() && engine.stats().name_index_bytes == 0);
    assert_eq!(indexed(&engine, &all), None);
    assert!(engine.wants_upkeep());
    maintain(&engine);
    let before = disk.reads();
    assert_eq!(indexed(&engine, &all), Some(10));
    assert!(disk.reads() - before <= 12, "{}", disk.reads() - before);
    let bytes = engine.stats().name_index_bytes;
    assert!((8_000..20_000).contains(&bytes), "{bytes}");
    // Internal keys stay out.
    let internal = [Key::BOOKKEEPING, b"x"].concat();
    store(&engine, key(0, &internal), &record(5, "")).expect("stores");
    let sets = [(ID, PartitionSet::from_iter(all.iter().map(|it| it.0)))];
    let high = SortedRange {
        start: &[7, 200],
        ..ALL
    };
    let holding = engine.partitions_with(NamedRange::new(high, &sets), 100);
    assert_eq!(holding, Some((72..80).map(PartitionId).collect()));
    assert_eq!(
        engine.partitions_with(NamedRange::new(high, &sets), 7),
        None
    );
}

#[test]
fn a_scan_that_must_not_wait_takes_any_limit_but_few_keys() {
    let (engine, all) = filled(&MemoryDisk::new(), 300);
    indexed(&engine, &all);
    maintain(&engine);
    for (end, limit, found) in [(128, 999, Some(128)), (129, 999, None), (129, 9, Some(129))] {
        let range = SortedRange {
            partitions: &all,
            end: &[0, end],
            ..ALL
        };
        let quick = read(&engine, range, limit, Some(Wait::Never));
        assert_eq!(quick.map(|it| it.len()), found);
    }
}

#[test]
fn a_name_stays_until_its_removal_is_durable() {
    let (engine, all) = filled(&MemoryDisk::new(), 300);
    indexed(&engine, &all);
    maintain(&engine);
    let (sets, gone) = ([(ID, all.iter().map(|it| it.0).collect())], [1, 0]);
    let named = NamedRange::new(
        SortedRange {
            prefix: &gone,
            ..ALL
        },
        &sets,
    );
    let names = || engine.partitions_with(named, 9).expect("indexed").len();
    for comes_back in [true, false] {
        change(&engine, key(0, &gone), Change::Forget, None).expect("forgets");
        assert_eq!((indexed(&engine, &all), names()), (Some(10), 1));
        if comes_back {
            store(&engine, key(0, &gone), &record(6, "")).expect("stores");
        }
        flush(&engine);
        assert_eq!(names(), usize::from(comes_back));
    }
}

#[test]
fn an_index_is_dropped_when_unused_stale_or_too_large() {
    const HOUR: u64 = 3_600_000;
    let (engine, all) = filled(&MemoryDisk::new(), 600);
    let at = |hours: u64| {
        engine.note_time(Millis(hours * HOUR));
        maintain(&engine);
        let stats = engine.stats();
        (stats.name_index_bytes > 0, stats.name_index_overflows)
    };
    assert_eq!((indexed(&engine, &all), at(1)), (None, (true, 0)));
    assert_eq!([at(24), at(25)], [(true, 0), (false, 0)]);

    engine.limit_cache(4_000, 0);
    assert_eq!((indexed(&engine, &all), at(25)), (None, (false, 1)));
    // Only a keyspace that is being scanned counts.
    assert_eq!(
        (indexed(&engine, &all), at(25), at(26)),
        (None, (false, 1), (false, 0))
    );
    engine.limit_cache(u64::MAX, u64::MAX);
    assert_eq!(at(26), (false, 0));
    assert_eq!((indexed(&engine, &all), at(31)), (None, (true, 0)));

    engine.discard(&all[100..], &[]).expect("discards");
    assert_eq!(
        (at(31), indexed(&engine, &all[..100])),
        ((true, 0), Some(10))
    );
    engine.discard(&all[50..100], &[]).expect("discards");
    assert_eq!(at(31), (false, 0));
}

#[test]
fn a_keyspace_that_cannot_fit_leaves_the_others_their_index() {
    let (engine, all) = filled(&MemoryDisk::new(), 2_000);
    let keyspace = KeyspaceId(ID.0 + 1);
    for n in 0..1_000u16 {
        let name = [&n.to_le_bytes()[..], &[7; 60]].concat();
        let at = KeyRef {
            keyspace,
            ..key(n % 128, &name)
        };
        store(&engine, at, &record(5, "")).expect("stores");
        flush(&engine);
        maintain(&engine);
    }
    indexed(&engine, &all);
    maintain(&engine);
    engine.limit_cache(3 * engine.stats().name_index_bytes, 0);
    let sets = [(keyspace, all.iter().map(|it| it.0).collect())];
    engine.partitions_with(NamedRange::new(SortedRange { keyspace, ..ALL }, &sets), 1);
    while engine.maintain(1 << 10).expect("maintains") {}
    let overflows = engine.stats().name_index_overflows;
    assert_eq!((indexed(&engine, &all), overflows), (Some(10), 1));
}
