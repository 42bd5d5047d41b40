//! `Memtable`: what has changed since the last flush, in memory.
//!
//! It is divided into [shards](Shard) by partition, each with a lock of its own. Digests of all
//! partitions and the cache of entries that were read recently are under the same locks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_protocol::{KeyspaceId, PartitionId, Size};

use crate::discards::Discards;
use crate::index::digests::{Captured, DIGEST_LEN, DigestChange, Digests, Summary};
use crate::index::entry_cache::EntryCache;
use crate::index::frozen::{Frozen, Moment};
use crate::index::pin::Pin;
use crate::index::shard::Shard;
use crate::key::Prefix;
use crate::options::Options;
use crate::place::Position;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::{Mutex, MutexGuard};
use crate::table::marker::is_marker;

/// Changes of a shard's digests are applied in groups of this size. Each one has to wait for
/// reads of uncached memory. The processor overlaps the reads of changes that
/// are applied in a row.
const DIGEST_CHANGES: usize = 64;

/// Most bytes that the cache of a shard frees under one lock. That takes about a millisecond.
const MOST_FREED: u64 = 2 << 20;

/// What has changed since the last flush.
pub(crate) struct Memtable {
    shards: Vec<Mutex<Shard>>,
    bytes: AtomicU64,
    frozen_bytes: AtomicU64,
    digest_bytes: AtomicU64,
    /// The highest second of any change that was noted for undoing.
    latest_second: AtomicU64,
}

impl Memtable {
    pub(crate) fn new(options: &Options) -> Self {
        let shards = options.shards as u64;
        let cache_bytes = options.entry_cache_bytes() / shards;
        let shard = || Mutex::new(Shard::new(EntryCache::new(cache_bytes)));
        Self {
            shards: (0..shards).map(|_| shard()).collect(),
            bytes: AtomicU64::new(0),
            frozen_bytes: AtomicU64::new(0),
            digest_bytes: AtomicU64::new(0),
            latest_second: AtomicU64::new(0),
        }
    }

    /// Memory that the entries take.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Memory that all memtables take, frozen ones included. A flush of them writes about as much.
    #[inline]
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.bytes() + self.frozen_bytes.load(Ordering::Relaxed)
    }

    /// Sets the memory that frozen memtables take.
    pub(crate) fn set_frozen_bytes(&self, bytes: u64) {
        self.frozen_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Memory that digests take. A flush does not free it.
    pub(crate) fn digest_bytes(&self) -> u64 {
        self.digest_bytes.load(Ordering::Relaxed)
    }

    /// Sets the digests of what the tables hold, before any change.
    pub(crate) fn begin_with(&self, digests: Digests) {
        self.digest_bytes
            .store(digests.len() as u64 * DIGEST_LEN, Ordering::Relaxed);
        for (prefix, summary) in digests.iter() {
            let [p0, p1, ..] = prefix;
            self.lock(PartitionId(u16::from_be_bytes([p0, p1])))
                .digests
                .insert(prefix, summary);
        }
    }

    pub(crate) fn latest_second(&self) -> u64 {
        self.latest_second.load(Ordering::Acquire)
    }

    /// Notes the change of a register for its partition's digest. `shard` is the key's.
    pub(crate) fn change_digest(&self, shard: &mut Shard, change: DigestChange) {
        if change.second > self.latest_second() {
            self.latest_second
                .fetch_max(change.second, Ordering::AcqRel);
        }
        shard.digest_changes.push(change);
        if shard.digest_changes.len() >= DIGEST_CHANGES {
            self.digests(shard);
        }
    }

    /// The digests of a shard's partitions, with all changes.
    pub(crate) fn digests<'a>(&self, shard: &'a mut Shard) -> &'a Digests {
        let before = shard.digests.len() as u64;
        let Shard {
            digests,
            digest_changes,
            ..
        } = shard;
        digest_changes
            .drain(..)
            .for_each(|change| digests.apply(&change));
        // If there are fewer now, this wraps around, and the sum wraps back.
        let grown = (shard.digests.len() as u64).wrapping_sub(before);
        if grown != 0 {
            self.digest_bytes
                .fetch_add(grown.wrapping_mul(DIGEST_LEN), Ordering::Relaxed);
        }
        &shard.digests
    }

    /// Visits the digests of each shard, with all changes.
    pub(crate) fn each_digests(&self, mut visit: impl FnMut(&mut Digests)) {
        for number in 0..self.shards.len() {
            let mut shard = self.lock_shard(number);
            self.digests(&mut shard);
            visit(&mut shard.digests);
        }
    }

    /// Removes the digest of a discarded partition and keyspace. Returns the number of its keys.
    pub(crate) fn discard(&self, pair: &Prefix) -> u64 {
        let [p0, p1, ..] = *pair;
        let mut shard = self.lock(PartitionId(u16::from_be_bytes([p0, p1])));
        // Changes that wait must not bring the digest back.
        self.digests(&mut shard);
        let Some(summary) = shard.digests.remove(pair) else {
            return 0;
        };
        self.digest_bytes.fetch_sub(DIGEST_LEN, Ordering::Relaxed);
        summary.keys
    }

    /// Corrects a digest that was `claimed` when the index really had `actual`. Later changes stay.
    pub(crate) fn correct_digest(&self, pair: Prefix, claimed: Summary, actual: Summary) {
        let [p0, p1, ..] = pair;
        let mut shard = self.lock(PartitionId(u16::from_be_bytes([p0, p1])));
        self.digests(&mut shard);
        let present = shard.digests.remove(&pair);
        if present.is_some() {
            self.digest_bytes.fetch_sub(DIGEST_LEN, Ordering::Relaxed);
        }
        let corrected = present.unwrap_or_default().corrected(claimed, actual);
        if !corrected.is_empty() {
            shard.digests.insert(pair, corrected);
            self.digest_bytes.fetch_add(DIGEST_LEN, Ordering::Relaxed);
        }
    }

    /// Removes the cached entries of what was discarded, and all of the partitions that were given
    /// up as a whole. Tables may have lost those, and a recount would then miss their records. No
    /// lock is held for long.
    pub(crate) fn forget_cached(&self, discards: &Discards) {
        let shard_of =
            |[p0, p1, ..]: &Prefix| usize::from(u16::from_be_bytes([*p0, *p1])) % self.shards.len();
        let whole = discards
            .partitions
            .keys()
            .map(|it| usize::from(it.0) % self.shards.len());
        let is_whole = |key: &[u8]| {
            crate::key::split_key(key)
                .is_some_and(|it| discards.partitions.contains_key(&it.partition))
        };
        for number in BTreeSet::from_iter(discards.pairs.keys().map(shard_of).chain(whole)) {
            let mut from = Some(0);
            while let Some(tag) = from {
                let cache = &mut self.lock_shard(number).cache;
                from = cache.remove_some(tag, |key| discards.has_key(key) || is_whole(key));
            }
        }
    }

    /// Sets how many bytes the caches of all shards may take together, and by how many they
    /// may grow.
    pub(crate) fn limit_cache(&self, bytes: u64, growth: u64) {
        let shards = self.shards.len() as u64;
        for number in 0..self.shards.len() {
            let cache = &mut self.lock_shard(number).cache;
            let own = cache.bytes() as u64;
            let least = own.saturating_sub(MOST_FREED);
            cache.limit((bytes / shards).clamp(least, own.saturating_add(growth / shards)));
        }
    }

    /// Memory that the caches of all shards take.
    pub(crate) fn cache_bytes(&self) -> u64 {
        let of_shard = |number| self.lock_shard(number).cache.bytes() as u64;
        (0..self.shards.len()).map(of_shard).sum()
    }

    /// Whether anything is held of a partition that `is_wanted` names.
    pub(crate) fn holds(&self, is_wanted: impl Fn(PartitionId) -> bool) -> bool {
        self.lock_each().any(|mut shard| {
            let mut held = self.digests(&mut shard).iter();
            held.any(|([p0, p1, ..], _)| is_wanted(PartitionId(u16::from_be_bytes([p0, p1]))))
        })
    }

    /// Calls `call` while all shards are locked, so that no key changes.
    pub(crate) fn at_one_moment<T>(&self, call: impl FnOnce() -> T) -> T {
        let _shards = self.lock_all();
        call()
    }

    /// How much each keyspace holds in the partitions that `is_counted` names.
    pub(crate) fn sizes(
        &self,
        is_counted: &dyn Fn(PartitionId, KeyspaceId) -> bool,
    ) -> BTreeMap<KeyspaceId, Size> {
        let mut sizes = BTreeMap::new();
        for mut shard in self.lock_each() {
            self.digests(&mut shard).measure(is_counted, &mut sizes);
        }
        sizes
    }

    /// Returns the non-empty partitions that pass a test, in order.
    pub(crate) fn select(
        &self,
        is_wanted: &dyn Fn(KeyspaceId, &Summary) -> bool,
    ) -> Vec<(KeyspaceId, PartitionId)> {
        let mut found = Vec::new();
        for mut shard in self.lock_each() {
            for ([high, low, keyspace @ ..], summary) in self.digests(&mut shard).iter() {
                let keyspace = KeyspaceId(u32::from_be_bytes(keyspace));
                if is_wanted(keyspace, &summary) {
                    found.push((keyspace, PartitionId(u16::from_be_bytes([high, low]))));
                }
            }
        }
        found.sort_unstable();
        found
    }

    /// Locks the shard of a partition.
    pub(crate) fn lock(&self, partition: PartitionId) -> MutexGuard<'_, Shard> {
        self.lock_shard(self.shard_of(partition))
    }

    pub(crate) fn shard_of(&self, partition: PartitionId) -> usize {
        usize::from(partition.0) % self.shards.len()
    }

    pub(crate) fn lock_shard(&self, number: usize) -> MutexGuard<'_, Shard> {
        self.shards[number]
            .lock()
            .expect("no thread panics while it holds a shard")
    }

    /// Counts the entries that are markers of forgotten keys. It looks at all entries.
    pub(crate) fn forgotten(&self) -> u64 {
        let of_shard = |number| {
            let shard = self.lock_shard(number);
            let slots = 0..shard.slots.len() as u32;
            slots.filter(|slot| is_marker(shard.body(*slot))).count() as u64
        };
        (0..self.shards.len()).map(of_shard).sum()
    }

    /// How many lookups found their key in the cache, and how many fell through to frozen memtables
    /// and tables.
    pub(crate) fn hot_looks(&self) -> (u64, u64) {
        self.lock_each().fold((0, 0), |(hits, misses), shard| {
            (hits + shard.cache.hits, misses + shard.cache.misses)
        })
    }

    /// Replaces the body of a key, or adds the key. `slot` is what [`Shard::find`] has returned.
    pub(crate) fn put(
        &self,
        shard: &mut Shard,
        slot: Option<u32>,
        hash: u64,
        key: &[u8],
        body: &[u8],
        position: Position,
    ) {
        let grown = shard.put(slot, hash, key, body, position);
        if grown > 0 {
            self.bytes.fetch_add(grown as u64, Ordering::Relaxed);
        }
    }

    /// Freezes all entries at one moment, while all shards are locked. It first calls `moment` with
    /// the digests, and then `publish` with the frozen memtable.
    ///
    /// Returns `false` if there are no entries, unless `even_empty` is set.
    pub(crate) fn freeze(
        &self,
        even_empty: bool,
        moment: impl FnOnce(Captured) -> Moment,
        publish: impl FnOnce(Arc<Frozen>),
    ) -> bool {
        let mut shards = self.lock_all();
        if !even_empty && shards.iter().all(|shard| shard.slots.is_empty()) {
            return false;
        }
        let (mut pins, mut captured) = (Vec::new(), Captured::new());
        let taken = shards.iter_mut().map(|shard| {
            pins = std::mem::take(&mut shard.pins);
            captured.extend(self.digests(shard).iter());
            shard.take()
        });
        let taken = taken.collect();
        let frozen = Arc::new(Frozen::new(
            taken,
            self.bytes.swap(0, Ordering::Relaxed),
            moment(captured),
        ));
        pins.iter().for_each(|pin| pin.freeze(&frozen));
        publish(frozen);
        true
    }

    /// Adds a pin. `make` is called while all shards are locked.
    pub(crate) fn pin(&self, make: impl FnOnce() -> Arc<Pin>) -> Arc<Pin> {
        let mut shards = self.lock_all();
        let pin = make();
        shards
            .iter_mut()
            .for_each(|shard| shard.pins.push(pin.clone()));
        pin
    }

    pub(crate) fn unpin(&self, pin: &Arc<Pin>) {
        for mut shard in self.lock_each() {
            shard.pins.retain(|other| !Arc::ptr_eq(other, pin));
        }
    }

    /// Locks each shard when the iterator reaches it.
    fn lock_each(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        (0..self.shards.len()).map(|number| self.lock_shard(number))
    }

    fn lock_all(&self) -> Vec<MutexGuard<'_, Shard>> {
        self.lock_each().collect()
    }

    /// The canary: an acceptor that forgets its promises and accepts at a restart. The simulator
    /// must notice.
    pub(crate) fn forget_votes(&self) {
        for mut shard in self.lock_each() {
            for number in 0..shard.slots.len() as u32 {
                let mut body = Vec::new();
                if let Ok(mut indexed) = crate::index::indexed::Indexed::decode(shard.body(number))
                {
                    indexed.register.promised = dunlin_protocol::Ballot::ZERO;
                    (indexed.register.pending, indexed.pending) = (None, None);
                    indexed.encode(&mut body);
                }
                let position = shard.position(number);
                shard.put(Some(number), 0, &[], &body, position);
            }
        }
    }
}
