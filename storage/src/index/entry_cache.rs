//! `EntryCache`: single entries of tables that were read recently.
//!
//! A cached block of 4 KiB would keep some thirty entries in memory for the one that is read. Here
//! that entry is kept alone, and is found with two or three cache misses of the processor. Only
//! while there is space, the other entries of a block that is read twice are cached, too, or all
//! that [`Options::fills_cache`](crate::Options::fills_cache) names. A key that is in no table,
//! though the filters let it pass, is cached as a forgotten one.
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
//! - or it is cached after its flush, under the shard's lock, if no memtable has it then;
//! - a key that enters the memtable is removed here under the same lock;
//! - flushes and compactions change where a key's newest body is, but not the body, as long as the
//!   key is not in the memtable. They leave out discarded keys, which nobody reads before they are
//!   removed here ([`Engine::discard`](crate::Engine::discard)).
//!
//! Entries are stored one after another in chunks. When all chunks are full, the oldest one is
//! reused, and up to half of it is filled with those of its entries that were read meanwhile (the
//! CLOCK algorithm). But a chunk of which half was removed is reused first, and keeps all its
//! entries. So the cache takes at most twice the memory of what it holds, however often keys
//! change. An index of buckets with [`WAYS`] slots finds entries by hash. It grows with the number
//! of entries.

/// Number of slots in a bucket.
const WAYS: usize = 16;
/// The index grows when buckets have more entries than this on average. One entry in a thousand
/// then finds its bucket full, and displaces another.
const MOST_PER_BUCKET: usize = 8;
const MAX_CHUNK_LEN: usize = 32 << 10;
const MIN_CHUNK_LEN: usize = 512;
/// Larger entries are not cached here. Their blocks may be.
const MAX_ENTRY_LEN: usize = 2 << 10;
/// The length of an entry's head: the low half of the hash (4), and the lengths of key and body (2
/// each).
const HEAD_LEN: usize = 8;
/// Number of buckets that [`EntryCache::remove_some`] looks at.
const SWEPT_BUCKETS: u64 = if cfg!(test) { 2 } else { 256 };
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

/// Which entries of a chunk stay when it is reused.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keep {
    Read,
    All,
}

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
    /// For each chunk, the length of its entries that have no slot any more.
    dead: Vec<u32>,
    /// Chunks that were half dead when they were listed.
    sparse: Vec<usize>,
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
        let max_bytes = max_bytes.min(WAS_READ.into()) as usize;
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

    /// Sets how many bytes the cache may take, and frees what is beyond that. It keeps space for
    /// its index and two chunks.
    pub(crate) fn limit(&mut self, max_bytes: u64) {
        if self.max_bytes > 0 {
            let least = self.buckets.len().max(1) * size_of::<Bucket>() + 2 * self.chunk_len();
            self.max_bytes = (max_bytes.min(WAS_READ.into()) as usize).max(least);
            self.free_chunks();
        }
    }

    /// The memory that the cache takes.
    pub(crate) fn bytes(&self) -> usize {
        self.held * self.chunk_len() + self.buckets.len() * size_of::<Bucket>()
    }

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

    /// See [`Shard::touch`](crate::index::shard::Shard::touch).
    #[inline]
    pub(crate) fn touch(&self, hash: u64, depth: usize) -> u32 {
        match (self.buckets.get(self.bucket(hash as u32)), depth) {
            (Some(Bucket(slots)), 0) => slots[0].tag ^ slots[WAYS - 1].tag,
            (Some(Bucket(slots)), 1) => {
                let slot = slots
                    .iter()
                    .find(|it| it.tag == hash as u32 && !it.is_empty());
                let place = slot.map(|it| self.place(it.start()));
                place.map_or(0, |(chunk, at)| touch_lines(&self.chunks[chunk][at..]))
            }
            _ => 0,
        }
    }

    /// Whether there is space without evicting an entry.
    pub(crate) fn has_space(&self) -> bool {
        self.held < self.max_chunks() || !self.sparse.is_empty()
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
        let Bucket(slots) = &self.buckets[bucket];
        let free = slots.iter().position(|slot| slot.is_empty());
        let unread = || slots.iter().position(|slot| !slot.was_read());
        let way = free.or_else(unread).unwrap_or(at as usize % WAYS);
        if free.is_none() {
            self.vacate(bucket, way);
        }
        self.entries += 1;
        self.buckets[bucket].0[way] = Slot {
            tag: hash as u32,
            at,
        };
    }

    /// Removes a key that is about to change.
    #[inline]
    pub(crate) fn remove(&mut self, hash: u64, key: &[u8]) {
        if let Some((bucket, way)) = self.slot(hash, key) {
            self.vacate(bucket, way);
        }
    }

    /// Empties a slot that is in use.
    fn vacate(&mut self, bucket: usize, way: usize) {
        let slot = std::mem::replace(&mut self.buckets[bucket].0[way], Slot::EMPTY);
        self.entries -= 1;
        let (chunk, at) = self.place(slot.start());
        let (key_len, body_len) = lengths(&self.chunks[chunk][at..]);
        let was_sparse = self.is_sparse(chunk);
        self.dead[chunk] += (HEAD_LEN + key_len + body_len) as u32;
        if !was_sparse && self.is_sparse(chunk) {
            self.sparse.push(chunk);
        }
    }

    fn is_sparse(&self, chunk: usize) -> bool {
        self.dead[chunk] as usize >= self.chunk_len() / 2
    }

    /// Removes some of the keys that `is_gone` names, in little time. Begin with `from` 0, and
    /// continue with what this returns, until it returns `None`. The cache may change in between.
    pub(crate) fn remove_some(
        &mut self,
        from: u32,
        is_gone: impl Fn(&[u8]) -> bool,
    ) -> Option<u32> {
        // Buckets are in the order of their tags, however many there are.
        let tags = (SWEPT_BUCKETS << 32) / self.buckets.len().max(1) as u64;
        let next = u32::try_from(u64::from(from) + tags).ok();
        let end = next.map_or(self.buckets.len(), |next| self.bucket(next) + 1);
        for bucket in self.bucket(from)..end {
            for way in 0..WAYS {
                let slot = self.buckets[bucket].0[way];
                if !slot.is_empty() && is_gone(self.key(slot.start())) {
                    self.vacate(bucket, way);
                }
            }
        }
        next
    }

    /// Frees the chunks for which there is no space any more.
    fn free_chunks(&mut self) {
        while self.held > self.max_chunks() {
            let oldest = self.oldest();
            let chunk = std::mem::take(&mut self.chunks[oldest]);
            self.held -= 1;
            self.keep(oldest, &chunk, self.chunk_len(), Keep::Read);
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

    /// Continues in a sparse chunk or a new one, or else reuses the oldest one. Entries of the
    /// latter that were read stay. They have to be read again to stay once more.
    fn begin_chunk(&mut self) {
        let new = Vec::with_capacity(self.chunk_len());
        while let Some(chunk) = self.sparse.pop() {
            if self.is_sparse(chunk) {
                self.filling = chunk;
                let old = std::mem::replace(&mut self.chunks[chunk], new);
                return self.keep(chunk, &old, self.chunk_len() / 2, Keep::All);
            }
        }
        if self.has_space() {
            let find = || self.chunks.iter().position(|chunk| chunk.capacity() == 0);
            let free = (self.held < self.chunks.len()).then(find).flatten();
            self.held += 1;
            self.filling = match free {
                Some(free) => free,
                None => {
                    self.dead.push(0);
                    self.chunks.push(Vec::new());
                    self.chunks.len() - 1
                }
            };
            self.chunks[self.filling] = new;
        } else {
            self.filling = self.oldest();
            let old = std::mem::replace(&mut self.chunks[self.filling], new);
            // Only half of it, so that there is space for new entries.
            self.keep(self.filling, &old, self.chunk_len() / 2, Keep::Read);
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

    /// Removes the entries of a chunk from the index, except for those to `keep`. These move to
    /// the chunk that is being filled, up to `upto` bytes of it.
    fn keep(&mut self, number: usize, old: &[u8], upto: usize, keep: Keep) {
        self.dead[number] = 0;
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
                if (slot.was_read() || keep == Keep::All) && chunk.len() + entry.len() <= upto {
                    let was_read = if keep == Keep::All {
                        slot.at & WAS_READ
                    } else {
                        0
                    };
                    slot.at = (self.filling << self.chunk_bits | chunk.len()) as u32 | was_read;
                    chunk.extend_from_slice(entry);
                } else {
                    *slot = Slot::EMPTY;
                    self.entries -= 1;
                }
            }
            from += entry.len();
        }
    }

    /// Makes the index larger by a quarter, if that leaves space for two chunks.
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
}

/// Reads the cache lines that a typical entry at the start of these bytes takes.
#[inline]
pub(super) fn touch_lines(bytes: &[u8]) -> u32 {
    bytes
        .iter()
        .step_by(64)
        .take(4)
        .map(|it| u32::from(*it))
        .sum()
}

/// The lengths of an entry's key and body.
#[inline]
fn lengths(entry: &[u8]) -> (usize, usize) {
    let len = |at: usize| usize::from(u16::from_le_bytes([entry[at], entry[at + 1]]));
    (len(4), len(6))
}

#[cfg(test)]
mod tests;
