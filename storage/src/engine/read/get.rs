//! Reading single keys.

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::read::found::Found;
use crate::engine::read::visited::Visited;
use crate::entry::{Entry, Stored};
use crate::error::ReadError;
use crate::index::indexed::Indexed;
use crate::key::{FullKey, KeyRef};
use crate::table::marker::MARKER;

impl Engine {
    /// What the engine holds for a key.
    ///
    /// # Errors
    /// The key is no longer in memory and cannot be read.
    pub fn entry(&self, key: KeyRef<'_>) -> Result<Entry, ReadError> {
        self.entry_in(key, None, Wait::Allowed)
    }

    /// Like [`entry`](Self::entry), but never waits for the disk. `found` is what
    /// [`find`](Self::find) has returned on another thread.
    ///
    /// # Errors
    /// [`ReadError::WouldBlock`] means that another thread has to [`find`](Self::find) the key
    /// first.
    pub fn try_entry(&self, key: KeyRef<'_>, found: Option<&Found>) -> Result<Entry, ReadError> {
        self.entry_in(key, found, Wait::Never)
    }

    /// Like [`try_entry`](Self::try_entry), but lends the entry to `visit`, together with a record
    /// that is part of the index. `visit` may run under a lock, so it must not call the engine.
    /// `reads_record` counts the call as a read in the statistics.
    #[inline]
    pub fn try_visit<T>(
        &self,
        key: KeyRef<'_>,
        reads_record: bool,
        visit: impl FnOnce(Visited<'_>) -> T,
    ) -> Result<T, ReadError> {
        self.visit_key(key, None, Wait::Never, |visited| {
            let record = visited.entry.register.record.as_ref();
            if reads_record
                && record.is_some_and(|held| held.place.is_inline() && !held.head.tombstone)
            {
                self.counters.count_read(key.partition);
            }
            visit(visited)
        })
    }

    fn entry_in(
        &self,
        key: KeyRef<'_>,
        found: Option<&Found>,
        wait: Wait,
    ) -> Result<Entry, ReadError> {
        self.visit_key(key, found, wait, |visited| *visited.entry)
    }

    #[inline]
    fn visit_key<T>(
        &self,
        key: KeyRef<'_>,
        found: Option<&Found>,
        wait: Wait,
        visit: impl FnOnce(Visited<'_>) -> T,
    ) -> Result<T, ReadError> {
        self.with_body(key, &FullKey::new(key), found, wait, |body, position| {
            let decoded = Indexed::decode(body.unwrap_or(&MARKER));
            let indexed = decoded.as_ref().map_err(|bad| self.malformed(key, *bad))?;
            let mut entry = Entry {
                register: indexed.register,
                position,
            };
            entry.position = self.shown_position(&entry);
            Ok(visit(Visited::new(key, &entry, indexed.record)))
        })
    }

    /// Returns what the engine holds for a key, together with its record. Looks the key up once,
    /// unless the record is large.
    pub fn get(&self, key: KeyRef<'_>) -> Result<(Entry, Option<Stored>), ReadError> {
        self.counters.count_read(key.partition);
        loop {
            let (entry, stored) =
                self.visit_key(key, None, Wait::Allowed, |it| (*it.entry, it.record()))?;
            let Some(held) = entry.register.record.filter(|_| stored.is_none()) else {
                return Ok((entry, stored));
            };
            match self.load(key, &held) {
                // The key was overwritten between the two looks, so it is looked up again.
                Err(ReadError::Superseded) => {}
                loaded => return Ok((entry, Some(loaded?))),
            }
        }
    }
}
