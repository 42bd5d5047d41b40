//! Finding a key's entry: in the memtable, in frozen memtables, and in tables.

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::read::found::Found;
use crate::entry::Entry;
use crate::error::{Affected, Damage, DamageKind, Malformed, ReadError};
use crate::index::pin::Pin;
use crate::index::view::{InTables, Probe, View};
use crate::key::{FullKey, KeyRef};
use crate::place::Position;
use crate::table::marker::MARKER;
use crate::table::{Block, TableId};

impl Engine {
    /// Finds a key on the disk, for a [`try_update`](Self::try_update) or
    /// [`try_entry`](Self::try_entry) that would have had to wait.
    pub fn find(&self, key: KeyRef<'_>) -> Result<Found, ReadError> {
        let full = FullKey::new(key);
        let shard = self.memtable.lock(key.partition);
        let (view, freezes) = (self.view(), shard.freezes);
        let fills = self.options.fills_cache && shard.cache.has_space();
        drop(shard);
        match view.probe(full.bytes(), full.hash) {
            Probe::Unknown => {
                let InTables { body, to_cache, .. } =
                    self.search_tables(&view, &full, Wait::Allowed)?;
                if let Some((table, block)) = to_cache.filter(|_| fills) {
                    self.cache_block(&view, freezes, table, block);
                }
                Ok(Found {
                    body,
                    hash: full.hash,
                    freezes: Some(view.freezes),
                })
            }
            Probe::Found(..) | Probe::Absent => Ok(Found {
                body: None,
                hash: full.hash,
                freezes: None,
            }),
        }
    }

    /// Finds a key in a view's tables.
    pub(crate) fn find_below(
        &self,
        view: &View,
        full: &FullKey,
        wait: Wait,
    ) -> Result<Found, ReadError> {
        Ok(Found {
            body: self.search_tables(view, full, wait)?.body,
            hash: full.hash,
            freezes: Some(view.freezes),
        })
    }

    fn search_tables(
        &self,
        view: &View,
        full: &FullKey,
        wait: Wait,
    ) -> Result<InTables, ReadError> {
        count(&self.counters.table_looks, 1);
        let found = view
            .find_in_tables(full.bytes(), full.hash, &self.blocks, wait)
            .inspect_err(|error| self.note_read_error(error))?;
        if found.false_positives > 0 {
            count(&self.counters.filter_misses, found.false_positives);
        }
        Ok(found)
    }

    /// Calls `call` with the body of a key's newest entry and its position. The body is `None` if
    /// the key is absent. `found` takes the place of a search of the tables, if it is still valid.
    pub(crate) fn with_body<T>(
        &self,
        key: KeyRef<'_>,
        full: &FullKey,
        found: Option<&Found>,
        wait: Wait,
        call: impl FnOnce(Option<&[u8]>, Position) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let mut shard = self.memtable.lock(key.partition);
        if let Some((body, position)) = shard.look(full.hash, full.bytes()) {
            return call(Some(body), position);
        }
        // The view is taken under the lock. So no freeze between the two searches can hide the key.
        let (view, freezes) = (self.view(), shard.freezes);
        drop(shard);
        let cache = |body: &[u8], to_cache: Option<(TableId, Block)>| {
            let mut shard = self.memtable.lock(key.partition);
            let has_space = shard.cache.has_space();
            shard.cache_entry(freezes, full.hash, full.bytes(), body);
            drop(shard);
            // While the cache has space, it also takes the other entries of the block.
            if let Some((table, block)) = to_cache.filter(|_| has_space) {
                self.cache_block(&view, freezes, table, block);
            }
        };
        self.with_body_below(&view, full, found, wait, cache, call)
    }

    /// Like [`with_body`](Self::with_body), for what lies below the memtable. If tables had to be
    /// searched, it first calls `cache` with what they hold, and with the block that holds it if
    /// its other entries are worth caching.
    fn with_body_below<T>(
        &self,
        view: &View,
        full: &FullKey,
        found: Option<&Found>,
        wait: Wait,
        cache: impl FnOnce(&[u8], Option<(TableId, Block)>),
        call: impl FnOnce(Option<&[u8]>, Position) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        match view.probe(full.bytes(), full.hash) {
            Probe::Found(body, position) => call(Some(body), position),
            Probe::Absent => call(None, Position::ZERO),
            Probe::Unknown => {
                let (body, to_cache) = match found.filter(|found| found.counts_in(view, full)) {
                    Some(found) => (found.body.clone(), None),
                    None => {
                        let InTables { body, to_cache, .. } =
                            self.search_tables(view, full, wait)?;
                        (body, to_cache)
                    }
                };
                // An absent key is cached, too: the filters would let it pass again.
                cache(body.as_deref().unwrap_or(&MARKER), to_cache);
                call(body.as_deref(), Position::ZERO)
            }
        }
    }

    /// Like [`with_body`](Self::with_body), at the moment of a pin.
    pub(super) fn with_pinned_body<T>(
        &self,
        pin: &Pin,
        key: KeyRef<'_>,
        full: &FullKey,
        call: impl FnOnce(Option<&[u8]>, Position) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        // Under the lock, what the pin has not saved is as it was.
        let shard = self.memtable.lock(key.partition);
        let saved = pin.saved(full.bytes());
        let found = match (&saved, pin.frozen()) {
            (Some(saved), _) => saved
                .body
                .as_ref()
                .map(|(body, position)| (&**body, *position)),
            (None, Some(frozen)) => frozen.get(full.hash, full.bytes()),
            (None, None) => {
                let slot = shard.find(full.hash, full.bytes());
                slot.map(|slot| (shard.body(slot), shard.position(slot)))
            }
        };
        if let Some((body, position)) = found {
            return call(Some(body), position);
        }
        drop(shard);
        self.with_body_below(&pin.view, full, None, Wait::Allowed, |_, _| {}, call)
    }

    /// The position that a reply about this entry has to wait for. An absent key whose removal is
    /// durable has nothing to wait for.
    pub(crate) fn shown_position(&self, entry: &Entry) -> Position {
        if entry.register.is_absent() && entry.position <= self.durable_upto() {
            Position::ZERO
        } else {
            entry.position
        }
    }

    /// The error for an entry that cannot be decoded. Its partition is suspect from now on.
    pub(crate) fn malformed(&self, key: KeyRef<'_>, Malformed: Malformed) -> ReadError {
        let error = ReadError::Damaged(Damage::new(
            String::new(),
            0,
            DamageKind::Malformed,
            Affected::Partition(key.partition),
        ));
        self.note_read_error(&error);
        error
    }
}
