//! `Names`: the name index, which keeps the keys of scanned keyspaces in order, in memory.
//!
//! The invariant: **every key of an indexed partition is in the pages, or in the list of changes.**
//! A forgotten key stays until its removal is durable. Extra names are harmless, because entries
//! come only from the memtables and tables. So an index can be dropped at any time.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::{Canary, Key, KeyspaceId, Millis, PartitionId, PartitionSet};

use crate::index::name_pages::NamePages;
use crate::key::split_key;
use crate::place::Position;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::sync::{Mutex, MutexGuard};

/// Maintenance applies the list of changes once it has so many keys.
const CHANGES_DUE: usize = 1024;

/// Some partitions of a keyspace, by the id under which they are stored.
pub(crate) type Stored = BTreeMap<KeyspaceId, PartitionSet>;

/// The indexes, by keyspace without its generation.
pub(crate) type Indexes = BTreeMap<KeyspaceId, Index>;

/// The name index of all keyspaces.
pub(crate) struct Names {
    /// Never held across I/O or the lock of a shard.
    indexes: Mutex<Indexes>,
    /// Locked last.
    changes: Mutex<Changes>,
    /// Whether there is any index.
    is_used: AtomicBool,
    /// Whether maintenance has something to do.
    pub(crate) is_due: AtomicBool,
    /// The memory that all indexes take, and that they may take.
    pub(crate) bytes: AtomicU64,
    pub(crate) limit: AtomicU64,
    /// The number of recently scanned keyspaces whose index is too large.
    pub(crate) overflows: AtomicU64,
    /// The owner's time, in milliseconds.
    pub(crate) now: AtomicU64,
}

/// The keys that were created or forgotten in some keyspaces, in that order.
#[derive(Default)]
struct Changes {
    keyspaces: BTreeSet<KeyspaceId>,
    /// The encoded keys, one after another.
    keys: Vec<u8>,
    /// Where each key ends, and the position of its removal.
    ends: Vec<(usize, Option<Position>)>,
}

/// The names of one keyspace.
#[derive(Default)]
pub(crate) struct Index {
    pub(crate) pages: NamePages,
    /// The partitions whose changes are applied. Each is here under one id.
    tracked: Stored,
    /// The tracked partitions whose keys have yet to be read.
    pub(crate) unread: Stored,
    /// The last key that was read of one of these.
    pub(crate) after: Option<(KeyspaceId, PartitionId, Vec<u8>)>,
    /// Forgotten keys whose removal was not durable yet.
    leaving: BTreeMap<Vec<u8>, Position>,
    /// The number of keys that were discarded, and whose names may be left.
    pub(crate) stale: u64,
    /// When it was last scanned.
    pub(crate) used_at: Millis,
    /// When it outgrew its memory, and how much it would need. It is empty then.
    pub(crate) refused: Option<(Millis, u64)>,
}

impl Names {
    pub(crate) fn new(limit: u64) -> Self {
        Self {
            indexes: Mutex::default(),
            changes: Mutex::default(),
            is_used: AtomicBool::new(false),
            is_due: AtomicBool::new(false),
            bytes: AtomicU64::new(0),
            limit: AtomicU64::new(limit),
            overflows: AtomicU64::new(0),
            now: AtomicU64::new(0),
        }
    }

    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Indexes> {
        (self.indexes.lock()).expect("no thread panics while it holds the names")
    }

    /// Returns the indexes if that needs no wait, and at most so many changes wait for them.
    pub(crate) fn try_lock(&self, changes: usize) -> Option<MutexGuard<'_, Indexes>> {
        let indexes = self.indexes.try_lock().ok()?;
        (self.changes().ends.len() <= changes).then_some(indexes)
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        (self.changes.lock()).expect("no thread panics while it holds the changes")
    }

    /// Notes that an encoded key was created, or forgotten at a position. Its shard is locked.
    pub(crate) fn note(&self, full: &[u8], forgotten_at: Option<Position>) {
        let is_indexed = |it: &crate::KeyRef<'_>| !it.key.starts_with(Key::INTERNAL);
        let Some(key) = split_key(full).filter(|it| self.is_used() && is_indexed(it)) else {
            return;
        };
        let changes = &mut *self.changes();
        if !(changes.keyspaces).contains(&key.keyspace.without_generation())
            || Canary::NamesOmitKey.is_planted() && key.partition.0.is_multiple_of(2)
        {
            return;
        }
        changes.keys.extend_from_slice(full);
        changes.ends.push((changes.keys.len(), forgotten_at));
        if changes.ends.len() >= CHANGES_DUE {
            self.is_due.store(true, Ordering::Relaxed);
        }
    }

    /// Applies the list of changes. The log is durable up to `durable`.
    pub(crate) fn catch_up(&self, indexes: &mut Indexes, durable: Position) {
        let (keys, ends) = {
            let changes = &mut *self.changes();
            let keys = std::mem::take(&mut changes.keys);
            (keys, std::mem::take(&mut changes.ends))
        };
        let (mut start, mut buffer) = (0, Vec::new());
        for (end, forgotten_at) in ends {
            let key = split_key(&keys[std::mem::replace(&mut start, end)..end]);
            let key = key.expect("it was split before");
            let index = indexes.get_mut(&key.keyspace.without_generation());
            let Some(index) = index.filter(|it| has(&it.tracked, key.keyspace, key.partition))
            else {
                continue;
            };
            index.leaving.remove(key.key);
            match forgotten_at {
                None => index.pages.insert(key.key, key.partition, &mut buffer),
                Some(at) if at <= durable => index.pages.remove(key.key),
                Some(at) => drop(index.leaving.insert(key.key.to_vec(), at)),
            }
        }
    }

    /// Lists the changes of exactly the keyspaces that have an index, from now on.
    pub(crate) fn follow(&self, indexes: &Indexes) {
        let followed = indexes.iter().filter(|(_, it)| it.refused.is_none());
        self.changes().keyspaces = followed.map(|(id, _)| *id).collect();
        self.is_used.store(!indexes.is_empty(), Ordering::Release);
    }
}

pub(crate) fn has(stored: &Stored, id: KeyspaceId, partition: PartitionId) -> bool {
    stored.get(&id).is_some_and(|it| it.contains(partition))
}

impl Index {
    /// The memory that it takes.
    pub(crate) fn bytes(&self) -> u64 {
        let sets = self.tracked.values().chain(self.unread.values());
        self.pages.bytes() + sets.map(|it| it.byte_len() as u64).sum::<u64>()
    }

    /// Estimates the memory that it takes once all its partitions are read.
    pub(crate) fn full_bytes(&self) -> u64 {
        let count = |it: &Stored| it.values().map(|it| it.len() as u64).sum::<u64>();
        let (all, unread) = (count(&self.tracked), count(&self.unread));
        self.bytes() * (all + 1) / (all + 1 - unread)
    }

    /// Returns whether it has all keys of these partitions. Otherwise it will be built for them.
    pub(crate) fn want(&mut self, partitions: &[(KeyspaceId, PartitionSet)]) -> bool {
        for (id, wanted) in partitions {
            let known = self.tracked.entry(*id).or_default();
            if !known.covers(wanted) {
                let mut new = wanted.clone();
                new.take(known);
                self.forget(None, &new);
                self.tracked.entry(*id).or_default().insert_all(&new);
                self.unread.entry(*id).or_default().insert_all(&new);
            }
        }
        let is_unread =
            |(id, wanted): &(_, _)| self.unread.get(id).is_some_and(|it| it.meets(wanted));
        !partitions.iter().any(is_unread)
    }

    /// Stops indexing some partitions, under one id or under any. Their names stay.
    pub(crate) fn forget(&mut self, id: Option<KeyspaceId>, partitions: &PartitionSet) {
        let is_meant = |it: &KeyspaceId| id.is_none_or(|id| id == *it);
        for stored in [&mut self.tracked, &mut self.unread] {
            let meant = stored.iter_mut().filter(|(id, _)| is_meant(id));
            meant.for_each(|(_, it)| drop(it.take(partitions)));
            stored.retain(|_, it| !it.is_empty());
        }
        (self.after).take_if(|(id, partition, _)| is_meant(id) && partitions.contains(*partition));
        // Another generation may hold these keys.
        self.stale += std::mem::take(&mut self.leaving).len() as u64;
    }

    /// Removes the names of forgotten keys, as far as the log is durable.
    pub(crate) fn remove_forgotten(&mut self, durable: Position) {
        for (key, _) in self.leaving.extract_if(.., |_, at| *at <= durable) {
            self.pages.remove(&key);
        }
    }
}
