//! Sorted scans of many partitions, against a model.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Key, KeyspaceId, PartitionId};
use dunlin_storage::{Engine, KeyRef, MemoryDisk, Options, ScanRange, SortedRange};

use crate::support::{Random, SMALL, change, flush, key, maintain, record, store};

pub(crate) const PARTITIONS: u16 = 24;

/// Generates up to `most` bytes. Many keys are prefixes of others, or have extreme bytes.
pub(crate) fn name(random: &mut Random, most: u64) -> Vec<u8> {
    let len = random.below(most + 1);
    Vec::from_iter((0..len).map(|_| random.pick([0, 1, b'a', b'b', 255])))
}

/// All keys that begin with `a` are in one partition, which takes many blocks.
pub(crate) fn partition(name: &[u8]) -> u16 {
    let sum = |sum: u16, byte: &u8| (sum * 7 + u16::from(*byte) + 1) % PARTITIONS;
    match name {
        [b'a', ..] => 5,
        _ => name.iter().fold(0, sum),
    }
}

/// Stores or forgets some keys, and stores the same ones in a neighbouring keyspace.
fn write(engine: &Engine, model: &mut BTreeMap<Vec<u8>, Vec<u8>>, random: &mut Random, count: u64) {
    for _ in 0..count {
        let name = [name(random, 4), vec![random.pick([0, b'z', 255])]].concat();
        let (at, value) = (key(partition(&name), &name), random.below(u64::MAX));
        let (value, keyspace) = (value.to_string(), KeyspaceId(KeyspaceId::DEFAULT.0 + 1));
        if random.below(5) == 0 {
            store(engine, KeyRef { keyspace, ..at }, &record(5, "other")).expect("stores");
        } else if random.below(3) == 0 && model.remove(&name).is_some() {
            change(engine, at, Change::Forget, None).expect("forgets");
        } else {
            store(engine, at, &record(5, &value)).expect("stores");
            model.insert(name.clone(), value.into_bytes());
        }
        flush(engine);
        // Some steps leave a frozen memtable behind.
        match random.below(40) {
            0 => maintain(engine),
            _ => drop(engine.maintain(1 << 10).expect("maintains")),
        }
    }
}

#[test]
fn sorted_pages_are_those_of_a_model() {
    let options = Options {
        memtable_bytes: 16 << 10,
        table_bytes: 16 << 10,
        ..SMALL
    };
    let (mut pages, mut shown) = (0, 0);
    for seed in 0..3 {
        let disk = MemoryDisk::new();
        let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
        let (mut random, mut model) = (Random(seed), BTreeMap::new());
        write(&engine, &mut model, &mut random, 1_500);
        disk.set_cold(seed as u8 * 30, seed);
        for _ in 0..40 {
            let asked = (0..PARTITIONS).filter(|_| random.below(8) > 0);
            let asked = Vec::from_iter(asked.map(|it| (PartitionId(it), KeyspaceId::DEFAULT)));
            let [prefix, start, end] = [1, 2, 2].map(|most| name(&mut random, most));
            let (is_reverse, limit) = (random.below(2) == 0, random.pick([1, 7, 60, 2_000]));
            let mut after: Option<Vec<u8>> = None;
            for _ in 0..30 {
                let range = SortedRange {
                    partitions: &asked,
                    keyspace: KeyspaceId::DEFAULT,
                    is_reverse,
                    after: after.as_deref(),
                    prefix: &prefix,
                    start: &start,
                    end: &end,
                };
                let (mut found, most) = (Vec::new(), random.pick([5, usize::MAX, usize::MAX]));
                let upto = engine.scan_sorted(range, limit, &mut |visited| {
                    assert_eq!(visited.partition.0, partition(visited.key));
                    let value = visited.value().expect("it is small").to_vec();
                    let takes = found.len() < most;
                    found.extend(takes.then(|| (visited.key.to_vec(), value)));
                    takes
                });
                let upto = upto.expect("reads");
                let is_behind = |a: &Vec<u8>, b: &Vec<u8>| if is_reverse { a < b } else { a > b };
                let mut expected = Vec::from_iter(model.clone());
                expected.retain(|(name, _)| {
                    asked.iter().any(|(it, _)| it.0 == partition(name))
                        && name.starts_with(&prefix)
                        && *name >= start
                        && (end.is_empty() || *name < end)
                        && after.as_ref().is_none_or(|after| is_behind(name, after))
                        && upto.as_ref().is_none_or(|upto| !is_behind(name, upto))
                });
                if is_reverse {
                    expected.reverse();
                }
                assert_eq!(found, expected, "seed {seed}: {range:?} up to {upto:?}");
                assert!(found.len() <= limit);
                (pages, shown) = (pages + 1, shown + found.len());
                let Some(upto) = upto else { break };
                assert!(after.is_none_or(|after| is_behind(&upto, &after)));
                after = Some(upto);
                write(&engine, &mut model, &mut random, 2);
            }
        }
    }
    assert!(pages > 500 && shown > 4_000, "{pages} pages, {shown} keys");
}

#[test]
fn later_sorted_pages_read_few_blocks() {
    const MANY: u16 = 128;
    let (disk, mut options) = (MemoryDisk::new(), SMALL);
    (options.memtable_bytes, options.table_bytes) = (256 << 10, 1 << 20);
    let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    let mut random = Random(1);
    for number in 0..6_000 {
        let name = format!("{:04}", number * 7 % 6_000);
        let at = key(random.below(MANY.into()) as u16, name.as_bytes());
        store(&engine, at, &record(5, [7; 90])).expect("stores");
        flush(&engine);
        maintain(&engine);
    }
    let partitions = Vec::from_iter((0..MANY).map(|it| (PartitionId(it), KeyspaceId::DEFAULT)));
    for is_reverse in [false, true] {
        let (mut after, mut reads) = (Some(b"3000".to_vec()), Vec::new());
        for _ in 0..5 {
            let range = SortedRange {
                partitions: &partitions,
                keyspace: KeyspaceId::DEFAULT,
                is_reverse,
                after: after.as_deref(),
                prefix: b"",
                start: b"",
                end: b"",
            };
            let before = disk.reads();
            after = engine.scan_sorted(range, 4, &mut |_| true).expect("reads");
            reads.push(disk.reads() - before);
        }
        let last = if is_reverse { b"2980" } else { b"3020" };
        assert_eq!(after.as_deref(), Some(&last[..]));
        assert!(
            reads[1..].iter().all(|later| 3 * later < reads[0]),
            "{reads:?}"
        );
    }
}

#[test]
fn a_page_does_not_wait_for_one_block_after_the_other() {
    const MANY: u16 = 100;
    let options = Options {
        memtable_bytes: 64 << 10,
        table_bytes: 1 << 20,
        ..SMALL
    };
    let disk = MemoryDisk::new();
    let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    // Each partition takes more than a block.
    for n in 0..MANY * 40 {
        let stored = store(&engine, key(n / 40, &n.to_be_bytes()), &record(5, [7; 90]));
        stored.expect("stores");
        flush(&engine);
        maintain(&engine);
    }
    let asked = Vec::from_iter((0..MANY).map(|it| (PartitionId(it), KeyspaceId::DEFAULT)));
    let range = SortedRange {
        partitions: &asked,
        keyspace: KeyspaceId::DEFAULT,
        is_reverse: false,
        after: None,
        prefix: &[],
        start: &[],
        end: &[],
    };
    disk.set_cold(100, 1);
    disk.watch(true);
    let upto = engine.scan_sorted(range, 1, &mut |_| true).expect("reads");
    assert_eq!(upto, Some(vec![0, 0]));
    assert!(disk.waits() < u64::from(MANY) / 4, "{}", disk.waits());
}

#[test]
fn scans_and_sizes_pass_over_internal_keys() {
    let (disk, mut options) = (MemoryDisk::new(), SMALL);
    (options.memtable_bytes, options.table_bytes) = (256 << 10, 1 << 20);
    let (engine, _) = Engine::open(Arc::new(disk.clone()), options).expect("opens");
    let visible: [&[u8]; 3] = [b"a", b"\xff\xf8", b"\xff\xff"];
    let hidden = (0..6_000u16).map(|n| [Key::BOOKKEEPING, &n.to_be_bytes()].concat());
    let part = [Key::INTERNAL, b"p"].concat();
    for name in visible
        .map(Vec::from)
        .into_iter()
        .chain([part])
        .chain(hidden)
    {
        store(&engine, key(0, &name), &record(5, [7; 90])).expect("stores");
        flush(&engine);
        maintain(&engine);
    }
    let (keyspace, partition) = (KeyspaceId::DEFAULT, PartitionId(0));
    let sorted = |is_reverse, prefix| {
        let (partitions, mut found) = (&[(partition, keyspace)], Vec::new());
        let range = SortedRange {
            partitions,
            keyspace,
            is_reverse,
            after: None,
            prefix,
            start: b"",
            end: b"",
        };
        let visit = &mut |it: &dunlin_storage::Visited<'_>| {
            found.push(it.key.to_vec());
            true
        };
        engine.scan_sorted(range, 10_000, visit).expect("reads");
        found.sort();
        found
    };
    let (before, mut unsorted) = (disk.reads(), Vec::new());
    let range = ScanRange {
        hides_internal: true,
        ..ScanRange::all(keyspace, partition, partition)
    };
    let is_over = engine.scan(range, 4, &mut |_, key, _| {
        unsorted.push(key.to_vec());
        true
    });
    assert!(is_over.expect("reads"));
    for found in [unsorted, sorted(false, b""), sorted(true, b"")] {
        assert_eq!(found, visible);
    }
    let few = disk.reads() - before;
    assert_eq!(sorted(false, Key::INTERNAL).len(), 6_001);
    assert!(5 * few < disk.reads() - before, "{few} reads");
    let size = engine.size(keyspace, partition);
    assert_eq!((size.keys, size.bytes), (3, 5 + 17 + 4 * 90));
    drop(engine);
    let (engine, _) = Engine::open(Arc::new(disk), options).expect("opens");
    assert_eq!(engine.size(keyspace, partition), size);
}
