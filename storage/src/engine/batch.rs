//! Reading and storing many keys in one pass: one lock for each shard, and one append.
//!
//! A pass handles the keys whose entries are in memory, and leaves the others to the calls for
//! single keys.

use std::hint::black_box;

use dunlin_protocol::register::{Change, Held, Register};
use dunlin_protocol::{Ballot, Millis, Record};

use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::read::visited::Visited;
use crate::engine::write::incoming::demand;
use crate::entry::Entry;
use crate::error::WriteError;
use crate::index::indexed::Indexed;
use crate::index::shard::Shard;
use crate::index::view::{Probe, View};
use crate::key::{KeyRef, hash_key};
use crate::log::frame;
use crate::place::{Place, Position};
use crate::sync::MutexGuard;

const STORE: Change = Change::Store {
    ballot: Ballot::ZERO,
};

/// The keys of a pass, with their shards locked.
struct Pass<'a> {
    /// The encoded keys, one after another.
    bytes: Vec<u8>,
    keys: Vec<PassKey>,
    shards: Vec<MutexGuard<'a, Shard>>,
}

struct PassKey {
    hash: u64,
    bytes: std::ops::Range<usize>,
    /// Index into the locked shards.
    shard: usize,
}

impl Engine {
    /// Calls `visit` with the index and the entry of each key that needs no search of the tables.
    /// It returns whether it has read the record, for the statistics.
    ///
    /// `visit` runs under locks, so it must not call the engine.
    pub fn visit_many(
        &self,
        keys: &[KeyRef<'_>],
        visit: &mut dyn FnMut(usize, Visited<'_>) -> bool,
    ) {
        let (mut pass, view) = (self.begin_pass(keys), self.view());
        for (at, key) in keys.iter().enumerate() {
            let Some((indexed, position, _)) = pass.look(at, &view) else {
                continue;
            };
            let mut entry = Entry {
                register: indexed.register,
                position,
            };
            entry.position = self.shown_position(&entry);
            if visit(at, Visited::new(*key, &entry, indexed.record)) {
                self.counters.count_read(key.partition);
            }
        }
    }

    /// Stores the plain record of each key for which `rule` returns `true`. The rule gets the key's
    /// index and register. It runs under locks, so it must not call the engine.
    ///
    /// Returns for each key the position that its reply has to wait for. `None` means that the rule
    /// was not called, because the key needs a search of the tables, is serial, or is repeated. Use
    /// [`try_update`](Self::try_update) for such a key.
    ///
    /// # Panics
    /// If there are fewer records than keys.
    pub fn store_many(
        &self,
        keys: &[KeyRef<'_>],
        records: &[&Record],
        stored_at: Millis,
        rule: &mut dyn FnMut(usize, &Register<Place>) -> bool,
    ) -> Vec<Option<Result<Position, WriteError>>> {
        let mut results = Vec::from_iter(keys.iter().map(|_| None));
        let mut changes = Vec::with_capacity(keys.len());
        let mut frames = Vec::with_capacity(keys.len());
        let mut hashes = hashbrown::HashTable::with_capacity(keys.len());
        let (mut pass, view) = (self.begin_pass(keys), self.view());
        for (at, key) in keys.iter().copied().enumerate() {
            let hash = pass.keys[at].hash;
            if hashes.find(hash, |it| *it == hash).is_some() {
                continue;
            }
            hashes.insert_unique(hash, hash, |it| *it);
            let Some((Indexed { register, .. }, position, slot)) = pass.look(at, &view) else {
                continue;
            };
            if register.is_serial() {
                continue;
            }
            if !rule(at, &register) {
                results[at] = Some(Ok(position));
                continue;
            }
            match frame::encode(key, &STORE, Some(records[at]), stored_at) {
                Ok(frame) => {
                    let head = Some(records[at].head());
                    frames.push((
                        frame,
                        demand(key, &STORE, head, self.spares_reserve(&register)),
                    ));
                    changes.push((at, slot, register));
                }
                Err(error) => results[at] = Some(Err(error)),
            }
        }

        let (unflushed, mut wake) = (self.memtable.unflushed_bytes(), false);
        let appended = self
            .log
            .append_all(&mut frames, &self.backpressure, unflushed, &mut wake);
        count(
            &self.counters.writes,
            appended.iter().flatten().count() as u64,
        );

        let mut body = Vec::new();
        for (((at, slot, old), (frame, _)), appended) in changes.iter().zip(&frames).zip(appended) {
            results[*at] = Some(appended.map(|(place, position)| {
                let place = self.options.place_of(place, frame.body().bytes.len());
                let held = Held {
                    head: records[*at].head(),
                    place,
                };
                let mut indexed = Indexed::default();
                indexed.apply(
                    STORE,
                    Some(held),
                    stored_at,
                    place.is_inline().then(|| frame.body()),
                );
                body.clear();
                indexed.encode(&mut body);
                let key = &pass.keys[*at];
                let full = (key.hash, &pass.bytes[key.bytes.clone()]);
                let change = (old, &indexed.register);
                self.install(
                    &mut pass.shards[key.shard],
                    *slot,
                    full,
                    change,
                    &body,
                    position,
                );
                position
            }));
        }
        drop(pass);
        if wake {
            self.log.announce();
        }
        let refused = results.iter().flatten().filter(|it| it.is_err()).count();
        count(&self.counters.refused, refused as u64);
        results
    }

    /// Brings the entries of these keys into the processor's cache, as far as they are in memory.
    pub fn touch_many(&self, keys: &[KeyRef<'_>]) {
        drop(self.begin_pass(keys));
    }

    /// Locks the shards of these keys, and prefetches their entries.
    fn begin_pass(&self, keys: &[KeyRef<'_>]) -> Pass<'_> {
        let mut bytes =
            Vec::with_capacity(keys.iter().map(|it| it.prefix().len() + it.key.len()).sum());
        let mut places = vec![None; self.options.shards];
        let encode = |key: &KeyRef<'_>| {
            let (start, shard) = (bytes.len(), self.memtable.shard_of(key.partition));
            bytes.extend_from_slice(&key.prefix());
            bytes.extend_from_slice(key.key);
            places[shard] = Some(0);
            PassKey {
                hash: hash_key(&bytes[start..]),
                bytes: start..bytes.len(),
                shard,
            }
        };
        let mut keys = Vec::from_iter(keys.iter().map(encode));
        let mut shards = Vec::with_capacity(keys.len().min(places.len()));
        // Ascending, like every other holder of several shards.
        for (number, place) in places.iter_mut().enumerate() {
            if let Some(place) = place {
                *place = shards.len();
                shards.push(self.memtable.lock_shard(number));
            }
        }
        for key in &mut keys {
            key.shard = places[key.shard].expect("the shard is locked");
        }
        // Group prefetching (Chen et al., 2004): a lookup is a chain of cache misses. In loops this
        // short, the processor overlaps the misses of many keys.
        for depth in 0..Shard::LOOKUP_DEPTH {
            let touch = |sum, key: &PassKey| sum ^ shards[key.shard].touch(key.hash, depth);
            black_box(keys.iter().fold(0, touch));
        }
        Pass {
            bytes,
            keys,
            shards,
        }
    }
}

impl Pass<'_> {
    /// Returns a key's entry, its position, and its slot in the memtable. Returns `None` if the
    /// entry is not in memory, or is malformed. The view must be taken under the locks.
    #[inline]
    fn look<'a>(
        &'a mut self,
        at: usize,
        view: &'a View,
    ) -> Option<(Indexed<'a>, Position, Option<u32>)> {
        let key = &self.keys[at];
        let (shard, full) = (&mut *self.shards[key.shard], &self.bytes[key.bytes.clone()]);
        let slot = shard.find(key.hash, full);
        let (body, position) = if let Some(slot) = slot {
            (shard.body(slot), shard.position(slot))
        } else if let Some(cached) = shard.cache.find(key.hash, full) {
            (shard.cache.body(cached), Position::ZERO)
        } else {
            let probe = view.probe(full, key.hash);
            shard.cache.misses += u64::from(!matches!(probe, Probe::Unknown));
            match probe {
                Probe::Found(body, position) => (body, position),
                Probe::Absent => return Some((Indexed::default(), Position::ZERO, None)),
                Probe::Unknown => return None,
            }
        };
        Some((Indexed::decode(body).ok()?, position, slot))
    }
}
