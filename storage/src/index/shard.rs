//! `Shard`: the part of the memtable under one lock.
//!
//! A shard finds a key by its hash in one lookup. It sorts its keys only when a scan or a flush
//! asks for their order, and then only those that are new since the last time, if they are few.
//! Keys and bodies (see [`indexed`](crate::index::indexed)) are stored one after another in one
//! arena.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashTable;

use crate::index::digests::{DigestChange, Digests};
use crate::index::entry_cache::{EntryCache, touch_lines};
use crate::index::indexed::Indexed;
use crate::index::pin::{Pin, Saved};
use crate::key::Prefix;
use crate::place::Position;
use crate::table::{Expiries, second_of};

/// Memory that an entry takes besides key and body: its slot, and its place in the hash table and
/// in the order.
const ENTRY_OVERHEAD: usize = size_of::<Slot>() + 12;

/// New slots are sorted into their partitions in groups of this size. By then there are several for
/// each partition.
const ORDERED_TOGETHER: u32 = 512;

/// Maximum number of entries that are prefetched for a sort. They fit the processor's cache.
const TOUCHED_BEFORE_SORT: usize = 1024;

/// Slots are searched for expired values in groups of this size.
const EXPIRY_GROUP: usize = 64;

/// Where an entry's key and body are in the arena.
pub(crate) struct Slot {
    hash: u64,
    position: u64,
    key_at: u32,
    body_at: u32,
    body_len: u32,
    body_capacity: u32,
    key_len: u16,
}

/// An entry that was copied out of a memtable.
pub(crate) struct Copied {
    pub(crate) key: Bytes,
    pub(crate) body: Bytes,
    pub(crate) position: Position,
}

/// The slots of one partition and keyspace.
#[derive(Default)]
pub(crate) struct Order {
    sorted: Vec<u32>,
    /// Slots that were added since `sorted` was made.
    new: Vec<u32>,
}

/// The entries of some partitions, under one lock. Keys are [encoded](crate::key).
#[derive(Default)]
pub(crate) struct Shard {
    table: HashTable<u32>,
    pub(super) slots: Vec<Slot>,
    arena: Vec<u8>,
    orders: BTreeMap<Prefix, Order>,
    /// Slots from this number on are in no order yet.
    ordered: u32,
    /// The digests of everything that these partitions hold, in tables, too.
    pub(super) digests: Digests,
    /// Changes that `digests` lacks.
    pub(super) digest_changes: Vec<DigestChange>,
    /// When each [group](Self::group) of slots has to be searched for expired values.
    pub(crate) expiries: Expiries,
    /// Pins of this memtable.
    pub(super) pins: Vec<Arc<Pin>>,
    /// Entries of keys that are only in tables.
    pub(crate) cache: EntryCache,
    /// How often this shard was frozen.
    pub(crate) freezes: u64,
    /// Empty. An update encodes its entry here.
    pub(crate) buffer: Vec<u8>,
}

impl Shard {
    pub(super) fn new(cache: EntryCache) -> Self {
        Self {
            cache,
            ..Self::default()
        }
    }

    /// Finds a key in the cache or in the memtable. No key is in both, and most keys are only in
    /// tables, so the cache comes first.
    #[inline]
    pub(crate) fn look(&mut self, hash: u64, key: &[u8]) -> Option<(&[u8], Position)> {
        if let Some(cached) = self.cache.find(hash, key) {
            return Some((self.cache.body(cached), Position::ZERO));
        }
        if let Some(slot) = self.find(hash, key) {
            return Some((self.body(slot), self.position(slot)));
        }
        self.cache.misses += 1;
        None
    }

    /// Number of dependent cache misses in a lookup.
    pub(crate) const LOOKUP_DEPTH: usize = 3;

    /// Prefetches one step of a lookup by reading its memory. Returns bits of what it has read.
    #[inline]
    pub(crate) fn touch(&self, hash: u64, depth: usize) -> u32 {
        let Some(&number) = self.table.find(hash, |_| true) else {
            return self.cache.touch(hash, depth);
        };
        let slot = &self.slots[number as usize];
        match depth {
            0 => number,
            1 => slot.key_at ^ slot.hash as u32,
            _ => touch_lines(&self.arena[slot.key_at as usize..]),
        }
    }

    /// Returns the slot of a key in the memtable.
    #[inline]
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<u32> {
        let is_it = |&slot: &u32| {
            let found = &self.slots[slot as usize];
            found.hash == hash && self.key(slot) == key
        };
        self.table.find(hash, is_it).copied()
    }

    /// Caches an entry of a table that was the newest of its key in a view. That view was taken
    /// under this shard's lock when `freezes` memtables had been frozen. Nothing is cached if the
    /// key may have entered the memtable since: see [`entry_cache`](crate::index::entry_cache).
    pub(crate) fn cache_entry(&mut self, freezes: u64, hash: u64, key: &[u8], body: &[u8]) {
        if freezes == self.freezes && self.find(hash, key).is_none() {
            self.cache.insert(hash, key, body);
        }
    }

    /// Takes all entries out, to be frozen. Digests and the cache stay.
    pub(super) fn take(&mut self) -> Self {
        let (cache, freezes) = (std::mem::take(&mut self.cache), self.freezes + 1);
        let (digests, digest_changes) = (
            std::mem::take(&mut self.digests),
            std::mem::take(&mut self.digest_changes),
        );
        std::mem::replace(
            self,
            Self {
                cache,
                freezes,
                digests,
                digest_changes,
                ..Self::default()
            },
        )
    }

    /// Hash, key and body of all entries.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (u64, &[u8], &[u8])> {
        let entry = |(slot, number): (&Slot, u32)| (slot.hash, self.key(number), self.body(number));
        self.slots.iter().zip(0..).map(entry)
    }

    pub(crate) fn key(&self, slot: u32) -> &[u8] {
        let slot = &self.slots[slot as usize];
        &self.arena[slot.key_at as usize..][..slot.key_len.into()]
    }

    pub(crate) fn body(&self, slot: u32) -> &[u8] {
        let slot = &self.slots[slot as usize];
        &self.arena[slot.body_at as usize..][..slot.body_len as usize]
    }

    pub(crate) fn position(&self, slot: u32) -> Position {
        Position(self.slots[slot as usize].position)
    }

    pub(crate) fn slot_count(&self) -> u32 {
        self.slots.len() as u32
    }

    /// The slots of a group.
    pub(crate) fn group(&self, group: usize) -> Range<u32> {
        let start = group * EXPIRY_GROUP;
        start as u32..self.slots.len().min(start + EXPIRY_GROUP) as u32
    }

    /// Takes out the slots of each partition and keyspace.
    pub(crate) fn prefixes(&mut self) -> impl Iterator<Item = (Prefix, Vec<u32>)> {
        self.order();
        std::mem::take(&mut self.orders)
            .into_iter()
            .map(|(prefix, mut order)| {
                order.sorted.append(&mut order.new);
                (prefix, order.sorted)
            })
    }

    /// Adds each new slot to those of its partition and keyspace.
    fn order(&mut self) {
        let prefix = |number| self.key(number).first_chunk().copied().unwrap_or_default();
        let mut new: Vec<(Prefix, u32)> = (self.ordered..self.slots.len() as u32)
            .map(|number| (prefix(number), number))
            .collect();
        new.sort_unstable();
        for slots in new.chunk_by(|(a, _), (b, _)| a == b) {
            let order = self.orders.entry(slots[0].0).or_default();
            order.new.extend(slots.iter().map(|(_, number)| number));
        }
        self.ordered = self.slots.len() as u32;
    }

    /// Sorts slots by their keys.
    pub(crate) fn sort(&self, slots: &mut [u32]) {
        let Some((first, others)) = slots.split_first() else {
            return;
        };
        // The loops below branch on each key, so they would wait for one cache miss at a time.
        let key_at = |slot: &u32| self.slots[*slot as usize].key_at as usize;
        let touched = || slots.iter().take(TOUCHED_BEFORE_SORT).map(key_at);
        std::hint::black_box(touched().fold(0, |read, at| read ^ at));
        std::hint::black_box(touched().fold(0, |read, at| read ^ touch_lines(&self.arena[at..])));
        let first = self.key(*first);
        let shared = others.iter().fold(first.len(), |shared, slot| {
            let both = first[..shared].iter().zip(self.key(*slot));
            both.take_while(|(a, b)| a == b).count()
        });
        // Keys are scattered in memory. Eight bytes of each, after what all of them share, decide
        // most comparisons without a look there.
        let mut heads: Vec<(u64, u32)> = slots
            .iter()
            .map(|&slot| (head(&self.key(slot)[shared..]), slot))
            .collect();
        heads.sort_unstable_by(|(head_a, a), (head_b, b)| {
            let by_head = head_a.cmp(head_b);
            by_head.then_with(|| self.key(*a).cmp(self.key(*b)))
        });
        for (slot, (_, sorted)) in slots.iter_mut().zip(heads) {
            *slot = sorted;
        }
    }

    /// Inserts sorted slots into others that are sorted, too. A scan may find a few new keys among
    /// hundreds of thousands at each of its steps. So this only searches their places, and moves
    /// what lies between them as it is.
    fn insert(&self, new: &[u32], sorted: &mut Vec<u32>) {
        // One step of all binary searches after the other, so that the processor waits for the
        // memory of many of them at once.
        let mut places = vec![0; new.len()];
        let mut step = sorted.len().next_power_of_two();
        while step > 0 {
            for (place, slot) in places.iter_mut().zip(new) {
                let other = sorted.get(*place + step - 1);
                if other.is_some_and(|other| self.key(*other) < self.key(*slot)) {
                    *place += step;
                }
            }
            step /= 2;
        }
        let mut end = sorted.len();
        sorted.resize(end + new.len(), 0);
        for (before, (place, slot)) in places.into_iter().zip(new).enumerate().rev() {
            sorted.copy_within(place..end, place + before + 1);
            sorted[place + before] = *slot;
            end = place;
        }
    }

    /// Reserves space for `len` more bytes. The arena grows by quarters, because doubling could
    /// take twice the memory that is counted.
    fn reserve(&mut self, len: usize) {
        if self.arena.capacity() - self.arena.len() < len {
            self.arena.reserve_exact(len.max(self.arena.len() / 4));
        }
    }

    /// Replaces the body of a key, or adds the key. `slot` is what [`find`](Self::find) has
    /// returned. Returns by how many bytes the shard has grown.
    pub(super) fn put(
        &mut self,
        slot: Option<u32>,
        hash: u64,
        key: &[u8],
        body: &[u8],
        position: Position,
    ) -> usize {
        if !self.pins.is_empty() {
            self.save(slot, key);
        }
        if let Some(time) = Indexed::expiry(body) {
            let number = slot.map_or(self.slots.len(), |slot| slot as usize);
            self.expiries.note(number / EXPIRY_GROUP, second_of(time));
        }
        let before = self.arena.len();
        self.reserve(key.len() + body.len());
        match slot {
            Some(number) => {
                let slot = &mut self.slots[number as usize];
                slot.position = position.0;
                slot.body_len = body.len() as u32;
                if slot.body_capacity >= slot.body_len {
                    self.arena[slot.body_at as usize..][..body.len()].copy_from_slice(body);
                } else {
                    (slot.body_at, slot.body_capacity) = (self.arena.len() as u32, slot.body_len);
                    self.arena.extend_from_slice(body);
                }
                self.arena.len() - before
            }
            None => {
                self.cache.remove(hash, key);
                let number = self.slots.len() as u32;
                self.arena.extend_from_slice(key);
                self.arena.extend_from_slice(body);
                let (key_at, body_at, len) = (
                    before as u32,
                    (before + key.len()) as u32,
                    body.len() as u32,
                );
                let (position, key_len) = (position.0, key.len() as u16);
                let slot = Slot {
                    hash,
                    position,
                    key_at,
                    body_at,
                    body_len: len,
                    body_capacity: len,
                    key_len,
                };
                self.slots.push(slot);
                let slots = &self.slots;
                self.table
                    .insert_unique(hash, number, |&slot| slots[slot as usize].hash);
                if number - self.ordered >= ORDERED_TOGETHER {
                    self.order();
                }
                self.arena.len() - before + ENTRY_OVERHEAD
            }
        }
    }

    /// Saves a key's entry for the pins, before it changes.
    #[cold]
    fn save(&self, slot: Option<u32>, key: &[u8]) {
        let mut saved = None;
        let mut copy = || Saved::new(key, slot.map(|slot| (self.body(slot), self.position(slot))));
        for pin in &self.pins {
            pin.save(key, || saved.get_or_insert_with(&mut copy).clone());
        }
    }

    /// Copies up to `limit` entries of a partition and keyspace, in order. They begin at `start`,
    /// or after it if `inclusive` is not set. With `changed_after`, those up to that position are
    /// left out.
    pub(crate) fn copy(
        &mut self,
        prefix: &Prefix,
        start: &[u8],
        inclusive: bool,
        changed_after: Option<Position>,
        limit: usize,
    ) -> Vec<Copied> {
        self.order();
        let Some(mut order) = self.orders.get_mut(prefix).map(std::mem::take) else {
            return Vec::new();
        };
        if order.new.len() > order.sorted.len() / 8 {
            // Sorting all of them is faster.
            order.sorted.append(&mut order.new);
            self.sort(&mut order.sorted);
        } else if !order.new.is_empty() {
            self.sort(&mut order.new);
            self.insert(&order.new, &mut order.sorted);
            order.new.clear();
        }
        let copied = self.copy_of(&order.sorted, start, inclusive, changed_after, limit);
        self.orders.insert(*prefix, order);
        copied
    }

    /// Like [`copy`](Self::copy), from sorted slots.
    pub(crate) fn copy_of(
        &self,
        sorted: &[u32],
        start: &[u8],
        inclusive: bool,
        changed_after: Option<Position>,
        limit: usize,
    ) -> Vec<Copied> {
        let is_below = |slot: &u32| {
            if inclusive {
                self.key(*slot) < start
            } else {
                self.key(*slot) <= start
            }
        };
        let from = sorted.partition_point(is_below);
        // Slots and entries are scattered. In loops this short, the processor waits for the memory
        // of many of them at once.
        let slots: Vec<&Slot> = sorted[from..]
            .iter()
            .map(|&slot| &self.slots[slot as usize])
            .filter(|slot| changed_after.is_none_or(|after| slot.position > after.0))
            .take(limit)
            .collect();
        let mut bytes = Vec::with_capacity(
            slots
                .iter()
                .map(|slot| slot.key_len as usize + slot.body_len as usize)
                .sum(),
        );
        for slot in &slots {
            bytes.extend_from_slice(&self.arena[slot.key_at as usize..][..slot.key_len.into()]);
            bytes.extend_from_slice(&self.arena[slot.body_at as usize..][..slot.body_len as usize]);
        }
        let mut bytes = Bytes::from(bytes);
        let copied = slots.iter().map(|slot| Copied {
            key: bytes.split_to(slot.key_len.into()),
            body: bytes.split_to(slot.body_len as usize),
            position: Position(slot.position),
        });
        copied.collect()
    }
}

/// The first eight bytes as a number, in the same order. Missing ones count as zeros.
fn head(bytes: &[u8]) -> u64 {
    let mut head = [0; 8];
    let len = bytes.len().min(8);
    head[..len].copy_from_slice(&bytes[..len]);
    u64::from_be_bytes(head)
}
