//! `Pinned`: all keys as they were at one moment.

use std::sync::Arc;

use dunlin_protocol::PartitionId;
use dunlin_protocol::register::Held;

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::read::range::ScanRange;
use crate::engine::read::scan::Scope;
use crate::engine::read::visited::Visited;
use crate::entry::{Entry, Stored};
use crate::error::ReadError;
use crate::index::pin::Pin;
use crate::key::KeyRef;
use crate::place::{Place, Position};

/// All keys as they were when [`Engine::pin`] was called, whatever was written, flushed, merged or
/// collected since. Dropping it frees everything that it keeps.
///
/// In memory it keeps the memtable of that moment and those that were being flushed, which it
/// shares with other pins. Until the next flush it also keeps a copy of each entry that was
/// replaced since, which is never more than that memtable again. On the disk, files that were
/// merged or collected since keep their space.
pub struct Pinned {
    pub(super) engine: Arc<Engine>,
    pub(super) pin: Arc<Pin>,
}

impl Pinned {
    /// The end of the log at the pinned moment. What is read here may be shown once
    /// [`Engine::durable_upto`] has reached it.
    pub fn position(&self) -> Position {
        self.pin.position
    }

    /// Like [`Engine::scan`], at the pinned moment. Keys that had been forgotten by then are not
    /// visited, whether that was durable or not.
    pub fn scan(
        &self,
        range: ScanRange<'_>,
        limit: usize,
        visit: &mut dyn FnMut(PartitionId, &[u8], &Entry) -> bool,
    ) -> Result<bool, ReadError> {
        self.scan_with(range, limit, &mut |visited| {
            visit(visited.partition, visited.key, visited.entry)
        })
    }

    /// Like [`scan`](Self::scan), but `visit` also gets the records that are small.
    pub fn scan_with(
        &self,
        range: ScanRange<'_>,
        limit: usize,
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        self.engine
            .scan_of(Scope::Pinned(&self.pin), range, limit, Wait::Allowed, visit)
    }

    /// Reads a record that the key's register held at the pinned moment, and verifies its checksum.
    ///
    /// # Errors
    /// [`ReadError::Superseded`] if the key held another record then.
    pub fn load(&self, key: KeyRef<'_>, held: &Held<Place>) -> Result<Stored, ReadError> {
        self.engine
            .load_of(Some(&self.pin), key, held, Wait::Allowed)
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        self.engine.remove_pin(&self.pin);
    }
}
