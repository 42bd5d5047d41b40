//! `BlockCache`: blocks that are read again and again.
//!
//! A block that is read for one key is not worth its space, because the key's entry is [cached
//! alone](crate::index::entry_cache). A block that is soon read again has more keys that are in
//! use. So a table remembers when each of its blocks was read from the disk, and a block is cached
//! if it is read again within as many reads as the cache can hold blocks (after 2Q, Johnson and
//! Shasha 1994).

use std::hash::{BuildHasherDefault, Hasher};

use bytes::Bytes;
use quick_cache::sync::DefaultLifecycle;

use super::{BLOCK_LEN, TableId};
use crate::sync::atomic::{AtomicU32, Ordering};

type Kept = quick_cache::sync::Cache<(u64, u32), Bytes, Weight, BuildHasherDefault<BlockHasher>>;

/// Blocks that were read more than once recently, by table and number.
pub(crate) struct BlockCache {
    kept: Kept,
    /// A block is cached if at most this many reads lie between two reads of it.
    space: u32,
    /// The number of the last read, counted from 1.
    read: AtomicU32,
    /// Whether the entries of a block are worth caching at its first read.
    is_eager: bool,
}

/// The number of the read in which a block was last read from the disk, or 0.
#[derive(Default)]
pub(super) struct LastRead(AtomicU32);

impl BlockCache {
    /// Makes a cache that takes at most this many bytes.
    pub(crate) fn new(bytes: u64) -> Self {
        let blocks = usize::try_from(bytes / BLOCK_LEN as u64).unwrap_or(usize::MAX);
        let (hasher, lifecycle) = (BuildHasherDefault::default(), DefaultLifecycle::default());
        let kept = Kept::with(blocks.max(16), bytes, Weight, hasher, lifecycle);
        Self {
            kept,
            space: u32::try_from(blocks).unwrap_or(u32::MAX),
            read: AtomicU32::new(0),
            is_eager: false,
        }
    }

    /// See [`Options::fills_cache`](crate::Options::fills_cache).
    pub(crate) fn eager(self, is_eager: bool) -> Self {
        Self { is_eager, ..self }
    }

    /// Makes a cache that keeps every block that is read.
    pub(crate) fn of_all(bytes: u64) -> Self {
        Self {
            space: u32::MAX,
            ..Self::new(bytes)
        }
    }

    pub(super) fn get(&self, table: TableId, number: usize) -> Option<Bytes> {
        self.kept.get(&(table.0, number as u32))
    }

    /// Notes that a block was read from the disk, and caches it if the read before that was recent.
    /// Returns whether all its entries are worth caching, as they are after an earlier read.
    pub(super) fn note(
        &self,
        table: TableId,
        number: usize,
        last: &LastRead,
        block: &Bytes,
    ) -> bool {
        let read = self.read.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        let last = last.0.swap(read, Ordering::Relaxed);
        if self.space == u32::MAX || last > 0 && read.wrapping_sub(last) <= self.space {
            self.kept.insert((table.0, number as u32), block.clone());
        }
        last > 0 || self.is_eager
    }

    pub(crate) fn hits(&self) -> u64 {
        self.kept.hits()
    }

    pub(crate) fn misses(&self) -> u64 {
        self.kept.misses()
    }
}

/// Hashes table and number of a block. No user can choose these, so a simple hash is enough.
#[derive(Default)]
struct BlockHasher(u64);

impl Hasher for BlockHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u32(&mut self, number: u32) {
        self.write_u64(number.into());
    }

    /// The finalizer of SplitMix64 (Steele, Lea, Flood 2014).
    fn write_u64(&mut self, number: u64) {
        let x = self.0.rotate_left(32) ^ number;
        let x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        self.0 = x ^ x >> 31;
    }
}

/// The memory that a cached block takes.
#[derive(Clone, Copy)]
struct Weight;

impl quick_cache::Weighter<(u64, u32), Bytes> for Weight {
    fn weight(&self, _: &(u64, u32), block: &Bytes) -> u64 {
        block.len() as u64 + 64
    }
}
