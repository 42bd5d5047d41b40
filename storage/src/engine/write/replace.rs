//! Replacing a key's entry, under the lock of its shard.

use dunlin_protocol::register::Register;

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::read::found::Found;
use crate::entry::Entry;
use crate::error::WriteError;
use crate::index::digests::DigestChange;
use crate::index::indexed::Indexed;
use crate::index::shard::Shard;
use crate::index::view::Probe;
use crate::key::{FullKey, KeyRef, split_key};
use crate::log::segment::subtract;
use crate::place::{Place, Position};
use crate::sync::atomic::Ordering;
use crate::table::marker::MARKER;

impl Engine {
    /// Finds a key's newest entry and calls `decide` with it while the key's shard is locked. To
    /// replace the entry, `decide` changes `entry` and encodes it into an empty buffer. That is in
    /// place before any other thread sees the key. Otherwise `entry` is left with what was found.
    ///
    /// Reads tables, if necessary, before the lock is taken. `found` is what another thread has
    /// read from them.
    #[inline]
    pub(crate) fn replace_entry(
        &self,
        key: KeyRef<'_>,
        mut found: Option<Found>,
        wait: Wait,
        entry: &mut Entry,
        decide: impl FnOnce(&Indexed<'_>, &mut Entry, &mut Vec<u8>) -> Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        let full = FullKey::new(key);
        loop {
            let mut guard = self.memtable.lock(key.partition);
            let shard = &mut *guard;
            std::hint::black_box(shard.cache.touch(full.hash, 0));
            let slot = shard.find(full.hash, full.bytes());
            let view;
            let mut new = std::mem::take(&mut shard.buffer);
            let (body, position) = if let Some(slot) = slot {
                (Some(shard.body(slot)), shard.position(slot))
            } else if let Some(cached) = shard.cache.find(full.hash, full.bytes()) {
                (Some(shard.cache.body(cached)), Position::ZERO)
            } else {
                shard.cache.misses += 1;
                view = self.view();
                match &found {
                    Some(found) if found.counts_in(&view, &full) => {
                        (found.body.as_deref(), Position::ZERO)
                    }
                    _ => match view.probe(full.bytes(), full.hash) {
                        Probe::Found(body, position) => (Some(body), position),
                        Probe::Absent => (None, Position::ZERO),
                        Probe::Unknown => {
                            // What is read without the lock counts only if no memtable was frozen
                            // meanwhile. Otherwise the key may have come into the memtable and left
                            // it again for a frozen one.
                            drop(guard);
                            found = Some(self.find_below(&view, &full, wait)?);
                            continue;
                        }
                    },
                }
            };
            let decoded = Indexed::decode(body.unwrap_or(&MARKER));
            let indexed = decoded.as_ref().map_err(|bad| self.malformed(key, *bad))?;
            entry.register = indexed.register;
            entry.position = position;
            decide(indexed, entry, &mut new)?;
            if !new.is_empty() {
                let old = indexed.register;
                let (full, change) = ((full.hash, full.bytes()), (&old, &entry.register));
                self.install(shard, slot, full, change, &new, entry.position);
                new.clear();
            }
            shard.buffer = new;
            return Ok(());
        }
    }

    /// Lets `edit` change where a key's records lie, or remove them, without a frame in the log.
    pub(crate) fn edit_entry(
        &self,
        key: KeyRef<'_>,
        edit: &dyn Fn(&mut Register<Place>),
    ) -> Result<(), WriteError> {
        self.replace_entry(
            key,
            None,
            Wait::Allowed,
            &mut Entry::default(),
            |indexed, entry, body| {
                edit(&mut entry.register);
                let register = entry.register;
                if register != indexed.register {
                    Indexed {
                        register,
                        ..*indexed
                    }
                    .encode(body);
                }
                Ok(())
            },
        )
    }

    /// Puts a new entry into its locked shard, and accounts for the change.
    #[inline]
    pub(crate) fn install(
        &self,
        shard: &mut Shard,
        slot: Option<u32>,
        (hash, full): (u64, &[u8]),
        (old, new): (&Register<Place>, &Register<Place>),
        body: &[u8],
        position: Position,
    ) {
        debug_assert!(
            slot.is_none_or(|slot| shard.position(slot) <= position),
            "the changes of a key are in the order of the log"
        );
        self.segments.account(old, new, || self.may_miscount());
        match (old.is_absent(), new.is_absent()) {
            (true, false) => {
                count(&self.keys, 1);
                self.names.note(full, None);
            }
            (false, true) => {
                self.names.note(full, Some(position));
                subtract(&self.keys, 1);
                count(&self.backlog.forgotten, 1);
                self.backlog.has_forgotten.store(true, Ordering::Relaxed);
            }
            _ => {}
        }
        if let Some(mut change) = DigestChange::of(full, old, new) {
            // Replicas never compare their chunks.
            if split_key(full).is_some_and(|key| !key.keyspace.is_chunks()) {
                change = change.undoable(new);
            }
            self.memtable.change_digest(shard, change);
        }
        self.memtable.put(shard, slot, hash, full, body, position);
    }
}
