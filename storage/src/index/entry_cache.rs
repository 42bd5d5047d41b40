//! `EntryCache`: single entries of tables that were read recently.
//!
//! A cached block of 4 KiB would keep some thirty entries in memory for the one that is read. Here
//! that entry is kept alone, and is found with two or three cache misses of the processor. Only
//! while there is room, the other entries of a block that is read twice are cached, too. A key that
//! is in no table, though the filters let it pass, is cached as a forgotten one.
//!
//! Each shard of the [memtable](crate::index::memtable) has a cache of its own, under the shard's
//! lock, so nothing in it is ever stale. The invariant: **a key in the cache is in no memtable,
//! frozen ones included, and its body is the newest one in the tables.** It holds because
//!
//! - a key is only cached after a lookup below the memtable, in a view that was taken under the
//!   shard's lock, if the shard has frozen no memtable since and does not hold the key now
//!   ([`Shard::cache_entry`](crate::index::shard::Shard::cache_entry)). Every change goes through
//!   the memtable, and an entry leaves the memtable only by a freeze, so nothing has changed since
//!   that view;
//! - a key that enters the memtable is removed here under the same lock;
//! - flushes and compactions change where a key's newest body is, but not the body, as long as the
//!   key is not in the memtable. They leave out discarded keys, which nobody reads before they are
//!   removed here ([`Engine::discard`](crate::Engine::discard)).
//!
//! Entries are stored one after another in chunks. When all chunks are full, the oldest one is
//! reused, and up to half of it is filled with those of its entries that were read meanwhile (the
//! CLOCK algorithm). An index of buckets with [`WAYS`] slots finds entries by hash. It grows with
//! the number of entries.

/// Number of slots in a bucket.
const WAYS: usize = 16;
/// The index grows when buckets have more entries than this on average.
const MOST_PER_BUCKET: usize = 11;
const MAX_CHUNK_LEN: usize = 32 << 10;
const MIN_CHUNK_LEN: usize = 512;
/// Larger entries are not cached here. Their blocks may be.
const MAX_ENTRY_LEN: usize = 2 << 10;
/// The length of an entry's head: the low half of the hash (4), and the lengths of key and body (2
/// each).
const HEAD_LEN: usize = 8;
/// Set in a slot if the entry was read since it was cached, or since it was last moved.
const WAS_READ: u32 = 1 << 31;

#[derive(Clone, Copy)]
struct Slot {
    tag: u32,
    /// The entry's place, and [`WAS_READ`].
    at: u32,
}

impl Slot {
    const EMPTY: Self = Self {
        tag: 0,
        at: u32::MAX,
    };

    fn is_empty(self) -> bool {
        self.at == u32::MAX
    }

    fn start(self) -> u32 {
        self.at & !WAS_READ
    }

    fn was_read(self) -> bool {
        self.at & WAS_READ != 0
    }
}

/// The slots in which an entry with a certain hash may be. They take two adjacent cache lines,
/// which processors fetch together.
#[derive(Clone, Copy)]
#[repr(align(128))]
struct Bucket([Slot; WAYS]);

/// The place of a cached entry's body. It is valid until the cache changes.
#[derive(Clone, Copy)]
pub(crate) struct Cached {
    chunk: usize,
    at: usize,
    len: usize,
}

/// Entries of tables that were read recently, for one shard.
#[derive(Default)]
pub(crate) struct EntryCache {
    /// Maximum number of bytes that index and chunks may take.
    max_bytes: usize,
    /// The length of a chunk, as a power of two.
    chunk_bits: u32,
    /// The index. It is made for the first entry.
    buckets: Vec<Bucket>,
    /// Number of slots in use.
    entries: usize,
    /// A chunk without capacity was freed.
    chunks: Vec<Vec<u8>>,
    /// Number of chunks that are not freed.
    held: usize,
    /// The chunk that is being filled.
    filling: usize,
    /// The chunk that was reused last.
    emptied: usize,
    pub(crate) hits: u64,
    /// Lookups of keys that are neither here nor in the memtable. The caller counts them.
    pub(crate) misses: u64,
}

impl EntryCache {
    /// Makes a cache that takes at most this many bytes, index included. It caches nothing if that
    /// is less than two chunks.
    pub(crate) fn new(max_bytes: u64) -> Self {
        let max_bytes = usize::try_from(max_bytes)
            .unwrap_or(usize::MAX)
            .min(1 << 29);
        let chunk_bits = (max_bytes / 8).clamp(MIN_CHUNK_LEN, MAX_CHUNK_LEN).ilog2();
        if max_bytes < size_of::<Bucket>() + (2 << chunk_bits) {
            return Self::default();
        }
        Self {
            max_bytes,
            chunk_bits,
            ..Self::default()
        }
    }

    /// Finds a key.
    #[inline]
    pub(crate) fn find(&mut self, hash: u64, key: &[u8]) -> Option<Cached> {
        let (bucket, way) = self.slot(hash, key)?;
        self.hits += 1;
        let slot = &mut self.buckets[bucket].0[way];
        // It is usually set already, and then the cache line stays clean.
        if !slot.was_read() {
            slot.at |= WAS_READ;
        }
        let start = slot.start();
        let (chunk, at) = self.place(start);
        let (key_len, len) = lengths(&self.chunks[chunk][at..]);
        Some(Cached {
            chunk,
            at: at + HEAD_LEN + key_len,
            len,
        })
    }

    pub(crate) fn body(&self, cached: Cached) -> &[u8] {
        &self.chunks[cached.chunk][cached.at..cached.at + cached.len]
    }

    /// Whether there is room that was never used.
    pub(crate) fn has_room(&self) -> bool {
        self.held < self.max_chunks()
    }

    /// Caches an entry that is in tables, and in no memtable.
    pub(crate) fn insert(&mut self, hash: u64, key: &[u8], body: &[u8]) {
        let len = HEAD_LEN + key.len() + body.len();
        if len > MAX_ENTRY_LEN.min(self.chunk_len() / 2)
            || self.max_bytes == 0
            || self.slot(hash, key).is_some()
        {
            return;
        }
        if self
            .chunks
            .get(self.filling)
            .is_none_or(|chunk| chunk.len() + len > self.chunk_len())
        {
            self.begin_chunk();
        }
        let chunk = &mut self.chunks[self.filling];
        let at = (self.filling << self.chunk_bits | chunk.len()) as u32;
        chunk.extend_from_slice(&(hash as u32).to_le_bytes());
        chunk.extend_from_slice(&(key.len() as u16).to_le_bytes());
        chunk.extend_from_slice(&(body.len() as u16).to_le_bytes());
        chunk.extend_from_slice(key);
        chunk.extend_from_slice(body);
        if self.entries >= self.buckets.len() * MOST_PER_BUCKET {
            self.grow_index();
            self.free_chunks();
        }
        let bucket = self.bucket(hash as u32);
        let Bucket(slots) = &mut self.buckets[bucket];
        let free = slots.iter().position(|slot| slot.is_empty());
        self.entries += usize::from(free.is_some());
        let unread = || slots.iter().position(|slot| !slot.was_read());
        let way = free.or_else(unread).unwrap_or(at as usize % WAYS);
        slots[way] = Slot {
            tag: hash as u32,
            at,
        };
    }

    /// Removes a key that is about to change.
    #[inline]
    pub(crate) fn remove(&mut self, hash: u64, key: &[u8]) {
        if let Some((bucket, way)) = self.slot(hash, key) {
            self.buckets[bucket].0[way] = Slot::EMPTY;
            self.entries -= 1;
        }
    }

    /// Removes all keys that `is_gone` names.
    pub(crate) fn remove_all(&mut self, is_gone: impl Fn(&[u8]) -> bool) {
        for bucket in 0..self.buckets.len() {
            for way in 0..WAYS {
                let slot = self.buckets[bucket].0[way];
                if !slot.is_empty() && is_gone(self.key(slot.start())) {
                    self.buckets[bucket].0[way] = Slot::EMPTY;
                    self.entries -= 1;
                }
            }
        }
    }

    /// Frees the chunks for which a larger index leaves no room.
    fn free_chunks(&mut self) {
        while self.held > self.max_chunks() {
            let oldest = self.oldest();
            let chunk = std::mem::take(&mut self.chunks[oldest]);
            self.held -= 1;
            self.keep_read(oldest, &chunk, self.chunk_len());
        }
    }

    fn chunk_len(&self) -> usize {
        1 << self.chunk_bits
    }

    /// Maximum number of chunks beside the index.
    fn max_chunks(&self) -> usize {
        let index = self.buckets.len() * size_of::<Bucket>();
        self.max_bytes.saturating_sub(index) >> self.chunk_bits
    }

    /// Returns the chunk, and the offset in it, that a slot stands for.
    #[inline]
    fn place(&self, start: u32) -> (usize, usize) {
        let start = start as usize;
        (start >> self.chunk_bits, start & (self.chunk_len() - 1))
    }

    fn bucket(&self, tag: u32) -> usize {
        ((u64::from(tag) * self.buckets.len() as u64) >> 32) as usize
    }

    #[inline]
    fn slot(&self, hash: u64, key: &[u8]) -> Option<(usize, usize)> {
        let tag = hash as u32;
        let bucket = self.bucket(tag);
        let Bucket(slots) = self.buckets.get(bucket)?;
        let is_it =
            |slot: &Slot| slot.tag == tag && !slot.is_empty() && self.key(slot.start()) == key;
        Some((bucket, slots.iter().position(is_it)?))
    }

    fn key(&self, start: u32) -> &[u8] {
        let (chunk, at) = self.place(start);
        let entry = &self.chunks[chunk][at..];
        &entry[HEAD_LEN..HEAD_LEN + lengths(entry).0]
    }

    /// Continues in a new chunk, or reuses the oldest one. Entries of the latter that were read
    /// stay. They have to be read again to stay once more.
    fn begin_chunk(&mut self) {
        let new = Vec::with_capacity(self.chunk_len());
        if self.has_room() {
            self.held += 1;
            self.filling = match self.chunks.iter().position(|chunk| chunk.capacity() == 0) {
                Some(free) => free,
                None => {
                    self.chunks.push(Vec::new());
                    self.chunks.len() - 1
                }
            };
            self.chunks[self.filling] = new;
        } else {
            self.filling = self.oldest();
            let old = std::mem::replace(&mut self.chunks[self.filling], new);
            // Only half of it, so that there is room for new entries.
            self.keep_read(self.filling, &old, self.chunk_len() / 2);
        }
    }

    /// Returns the chunk to reuse next. There are at least two.
    fn oldest(&mut self) -> usize {
        loop {
            self.emptied = (self.emptied + 1) % self.chunks.len();
            if self.emptied != self.filling && self.chunks[self.emptied].capacity() > 0 {
                return self.emptied;
            }
        }
    }

    /// Removes the entries of a chunk from the index, except for those that were read. These move
    /// to the chunk that is being filled, up to `upto` bytes of it.
    fn keep_read(&mut self, number: usize, old: &[u8], upto: usize) {
        let mut from = 0;
        while from < old.len() {
            let entry = &old[from..];
            let (key_len, body_len) = lengths(entry);
            let entry = &entry[..HEAD_LEN + key_len + body_len];
            let bucket = self.bucket(u32::from_le_bytes([entry[0], entry[1], entry[2], entry[3]]));
            let start = (number << self.chunk_bits | from) as u32;
            let Bucket(slots) = &mut self.buckets[bucket];
            // Entries that were removed or displaced have no slot.
            if let Some(slot) = slots
                .iter_mut()
                .find(|slot| !slot.is_empty() && slot.start() == start)
            {
                let chunk = &mut self.chunks[self.filling];
                if slot.was_read() && chunk.len() + entry.len() <= upto {
                    slot.at = (self.filling << self.chunk_bits | chunk.len()) as u32;
                    chunk.extend_from_slice(entry);
                } else {
                    *slot = Slot::EMPTY;
                    self.entries -= 1;
                }
            }
            from += entry.len();
        }
    }

    /// Makes the index larger by a quarter, if that leaves room for two chunks.
    fn grow_index(&mut self) {
        let buckets = self.buckets.len() + self.buckets.len() / 4 + 1;
        if self.max_bytes.saturating_sub(buckets * size_of::<Bucket>()) >> self.chunk_bits < 2 {
            return;
        }
        let old = std::mem::replace(
            &mut self.buckets,
            vec![Bucket([Slot::EMPTY; WAYS]); buckets],
        );
        self.entries = 0;
        for slot in old
            .into_iter()
            .flat_map(|bucket| bucket.0)
            .filter(|slot| !slot.is_empty())
        {
            let bucket = self.bucket(slot.tag);
            if let Some(free) = self.buckets[bucket]
                .0
                .iter_mut()
                .find(|slot| slot.is_empty())
            {
                *free = slot;
                self.entries += 1;
            }
        }
    }

    #[cfg(test)]
    fn bytes(&self) -> usize {
        self.chunks.iter().map(Vec::capacity).sum::<usize>()
            + self.buckets.len() * size_of::<Bucket>()
    }
}

/// The lengths of an entry's key and body.
#[inline]
fn lengths(entry: &[u8]) -> (usize, usize) {
    let len = |at: usize| usize::from(u16::from_le_bytes([entry[at], entry[at + 1]]));
    (len(4), len(6))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::key::hash_key;

    fn look(cache: &mut EntryCache, key: &[u8]) -> Option<Vec<u8>> {
        let Some(found) = cache.find(hash_key(key), key) else {
            cache.misses += 1;
            return None;
        };
        Some(cache.body(found).to_vec())
    }

    #[test]
    fn entries_that_are_read_stay_cached() {
        let mut cache = EntryCache::new(64 << 10);
        let mut missed = 0;
        for n in 0..10_000u32 {
            // Two hundred keys are read again and again; what comes by once must not push them out.
            for n in [n, n % 200] {
                let (key, body) = (n.to_be_bytes(), [n as u8; 100]);
                match look(&mut cache, &key) {
                    Some(found) => assert_eq!(found, body),
                    None => {
                        missed += 1;
                        cache.insert(hash_key(&key), &key, &body);
                    }
                }
            }
        }
        assert!(missed < 10_800, "{missed}");
        let left = (200..10_000u32)
            .filter(|n| look(&mut cache, &n.to_be_bytes()).is_some())
            .count();
        assert!((100..600).contains(&left), "{left}");
        assert!(
            cache.bytes() <= 64 << 10 && cache.bytes() > 52 << 10,
            "{}",
            cache.bytes()
        );
        assert_eq!(
            (cache.hits + cache.misses, cache.misses),
            (20_000 + 9_800, missed + 9_800 - left as u64)
        );
    }

    #[test]
    fn without_room_nothing_is_cached() {
        for bytes in [0, 100, 1000] {
            let mut cache = EntryCache::new(bytes);
            cache.insert(1, b"a", b"b");
            assert!(
                look(&mut cache, b"a").is_none() && cache.bytes() == 0 && !cache.has_room(),
                "{bytes}"
            );
        }
        let mut cache = EntryCache::new(1 << 20);
        cache.insert(hash_key(b"a"), b"a", &[0; MAX_ENTRY_LEN]);
        assert!(look(&mut cache, b"a").is_none());
    }

    /// The index takes room from the chunks as it grows.
    #[test]
    fn the_memory_is_used_and_never_exceeded() {
        let mut cache = EntryCache::new(256 << 10);
        for key in (0..10_000u32).map(|n| n.to_be_bytes()) {
            cache.insert(hash_key(&key), &key, &[7; 100]);
            assert!(cache.bytes() <= 256 << 10, "{}", cache.bytes());
        }
        assert!(
            !cache.has_room() && cache.bytes() > 224 << 10,
            "{}",
            cache.bytes()
        );
    }

    proptest! {
        /// A key that is found has the body that it was last cached with.
        #[test]
        fn a_found_entry_is_the_one_that_was_inserted_last(
            max_bytes in 1200u64..8000,
            steps in prop::collection::vec((0u8..3, 0u16..60, 0usize..240), 0..600),
        ) {
            let mut cache = EntryCache::new(max_bytes);
            let mut model = BTreeMap::new();
            let mut version = 0u8;
            for (step, number, len) in steps {
                let key = vec![number as u8; usize::from(number)];
                // Few buckets have keys of one tag: they collide.
                let hash = u64::from(number % 16) << 60 | u64::from(number % 5) << 30;
                match step {
                    0 => {
                        version = version.wrapping_add(1);
                        let body = vec![version; len];
                        cache.remove(hash, &key);
                        cache.insert(hash, &key, &body);
                        model.insert(key, body);
                    }
                    1 => {
                        cache.remove(hash, &key);
                        model.remove(&key);
                    }
                    2 if len == 0 => {
                        cache.remove_all(|key| key.len() % 7 == 0);
                        model.retain(|key, _| key.len() % 7 != 0);
                    }
                    _ => {
                        if let Some(found) = cache.find(hash, &key) {
                            prop_assert_eq!(Some(cache.body(found)), model.get(&key).map(|body| &body[..]));
                        }
                    }
                }
                prop_assert!(cache.bytes() as u64 <= max_bytes);
                let slots = cache.buckets.iter().flat_map(|bucket| bucket.0);
                prop_assert_eq!(slots.filter(|slot| !slot.is_empty()).count(), cache.entries);
            }
        }
    }
}
