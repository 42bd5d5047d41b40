//! Compactions: on a thread of their own, and how much they write.

use dunlin_protocol::{KeyspaceId, PartitionId};
use dunlin_storage::{Engine, MemoryDisk, Options, Stats, verify};

use crate::support::{Random, SMALL, flush, key, maintain, record, store};
use crate::tables::{Model, check, open_with};

const OPTIONS: Options = Options {
    memtable_bytes: 4 << 10,
    table_bytes: 8 << 10,
    ..SMALL
};

/// An engine whose compaction thread takes only the steps that the test gives it.
struct Load {
    disk: MemoryDisk,
    engine: Engine,
    model: Model,
    random: Random,
}

impl Load {
    /// Returns an engine in the middle of its first merge.
    fn merging() -> Self {
        let disk = MemoryDisk::new();
        let engine = open_with(&disk, OPTIONS);
        engine.set_compaction_waker(Box::new(|| {}));
        let mut load = Self {
            disk,
            engine,
            model: Model::new(),
            random: Random(1),
        };
        load.put_until(|stats| stats.flushes == 4);
        assert!(load.engine.compact(1_000) && load.engine.wants_compaction());
        load
    }

    fn put(&mut self) {
        let name = self.random.below(u64::MAX).to_be_bytes();
        let partition = u16::from(name[7] % 4);
        store(&self.engine, key(partition, &name), &record(1, [1; 90])).expect("stores");
        self.model.insert((partition, name.to_vec()), vec![1; 90]);
        flush(&self.engine);
        while self.engine.wants_upkeep() && self.engine.maintain(1 << 20).expect("maintains") {}
    }

    fn put_until(&mut self, is_done: impl Fn(Stats) -> bool) {
        while !is_done(self.engine.stats()) {
            self.put();
        }
    }

    fn finish(self) {
        maintain(&self.engine);
        check(&self.engine, &self.model);
        let files = self
            .disk
            .names()
            .into_iter()
            .filter(|it| it.ends_with(".tbl"));
        assert_eq!(files.count() as u64, self.engine.stats().tables);
        self.disk.crash(1);
        assert_eq!(verify(&self.disk).expect("reads").damaged, []);
        check(&open_with(&self.disk, OPTIONS), &self.model);
    }
}

#[test]
fn flushes_do_not_wait_for_the_compaction_thread() {
    let mut load = Load::merging();
    load.put_until(|stats| stats.flushes == 8);
    assert!(load.engine.stats().merges == 0 && !load.engine.wants_upkeep());
    while load.engine.compact(1_000) {}
    assert!(
        load.engine.wants_upkeep(),
        "the new tables are not installed yet"
    );
    load.finish();
}

#[test]
fn a_starved_compaction_thread_refuses_no_writes() {
    let mut load = Load::merging();
    load.put_until(|stats| stats.flushes == 60);
    load.finish();
}

#[test]
fn maintenance_takes_over_on_a_full_disk() {
    let load = Load::merging();
    load.disk.set_capacity(Some(load.disk.used()));
    while load.engine.compact(1_000) {}
    assert!(load.engine.maintain(1).expect("uses the reserve"));
    assert!(load.engine.maintain(1).expect("begins again") && !load.engine.wants_compaction());
    load.disk.set_capacity(None);
    load.finish();
}

#[test]
fn a_merge_does_not_restore_what_is_discarded_meanwhile() {
    let mut load = Load::merging();
    let pair = (PartitionId(2), KeyspaceId::DEFAULT);
    load.engine.discard(&[pair], &[]).expect("discards");
    load.model.retain(|(partition, _), _| *partition != 2);
    while load.engine.maintain(1 << 20).expect("maintains") {}
    assert_eq!(load.engine.discarded(), [pair]);
    load.finish();
}

/// In proportion to the memtable, this is as much data as 60 million small keys.
#[test]
fn a_long_load_has_little_write_amplification() {
    let mut load = Load::merging();
    for _ in 0..8_000 {
        load.put();
        load.engine.compact(u64::MAX);
    }
    let stats = load.engine.stats();
    let rewrites = stats.merged_bytes as f64 / stats.flushed_bytes as f64;
    assert!(rewrites < 8.0, "{rewrites}: {:?}", stats.level_bytes);
}
