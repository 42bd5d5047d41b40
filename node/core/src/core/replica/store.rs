//! [`Store`]: the storage engine as the replica sees it. It takes keys as the protocol names them,
//! and finds the [generation](Holdings) of their partition that this node holds.

use std::fmt;
use std::sync::Arc;

use dunlin_protocol::message::Unit;
use dunlin_protocol::register::{Change, Held, Register};
use dunlin_protocol::{ChunkKey, KeyspaceId, Millis, PartitionId, Record};
use dunlin_storage::{
    Engine, Entry, Found, KeyRef, Place, Prepared, ReadError, ScanRange, Staged, Stored, Updated,
    Visited, Wait, WriteError,
};

use super::dropped::Dropped;
use crate::core::holdings::Holdings;

/// Access to what this node holds. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) engine: Arc<Engine>,
    pub(crate) holdings: Arc<Holdings>,
    pub(crate) dropped: Arc<Dropped>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

impl Store {
    /// The key as the engine knows it.
    pub(crate) fn stored<'a>(&self, key: KeyRef<'a>) -> KeyRef<'a> {
        KeyRef {
            keyspace: self.holdings.stored(key.keyspace, key.partition),
            ..key
        }
    }

    /// Converts partitions of the engine into units, in order. Leaves out earlier generations.
    pub(super) fn units(&self, stored: Vec<(KeyspaceId, PartitionId)>) -> Vec<Unit> {
        let unit = |(stored, partition): (KeyspaceId, PartitionId)| {
            let id = stored.without_generation();
            (self.holdings.stored(id, partition) == stored).then(|| Unit {
                keyspace: id.owner(),
                partition,
            })
        };
        let mut units = Vec::from_iter(stored.into_iter().filter_map(unit));
        units.sort_unstable();
        units
    }

    /// Whether a key names a chunk whose stored bytes are damaged.
    pub(super) fn is_damaged(&self, key: KeyRef<'_>) -> bool {
        key.keyspace.is_chunks() && self.engine.is_damaged_chunk(self.stored(key))
    }

    /// The same for a chunk of a value in this keyspace.
    pub(crate) fn is_damaged_chunk(&self, keyspace: KeyspaceId, chunk: &ChunkKey) -> bool {
        self.engine.has_damaged_chunks()
            && self.is_damaged(KeyRef {
                partition: chunk.partition,
                keyspace: keyspace.chunks(),
                key: chunk.to_key().as_bytes(),
            })
    }

    /// Whether a replica may have lost records, so that the absence of one says nothing.
    pub(super) fn is_suspect(&self, keyspace: KeyspaceId, partition: PartitionId) -> bool {
        self.engine.suspect_partitions().contains(partition)
            || self.holdings.is_damaged(keyspace, partition)
    }

    pub(crate) fn should_stage(&self, key: KeyRef<'_>, record: &Record) -> bool {
        self.engine.should_stage(key, record)
    }

    pub(crate) fn find(&self, key: KeyRef<'_>) -> Result<Found, ReadError> {
        self.engine.find(self.stored(key))
    }

    pub(crate) fn entry(&self, key: KeyRef<'_>) -> Result<Entry, ReadError> {
        self.engine.entry(self.stored(key))
    }

    pub(crate) fn try_entry(
        &self,
        key: KeyRef<'_>,
        found: Option<&Found>,
    ) -> Result<Entry, ReadError> {
        self.engine.try_entry(self.stored(key), found)
    }

    pub(crate) fn load(&self, key: KeyRef<'_>, held: &Held<Place>) -> Result<Stored, ReadError> {
        self.engine.load(self.stored(key), held)
    }

    pub(crate) fn try_load(
        &self,
        key: KeyRef<'_>,
        held: &Held<Place>,
        wait: Wait,
    ) -> Result<Stored, ReadError> {
        self.engine.try_load(self.stored(key), held, wait)
    }

    pub(crate) fn stage(
        &self,
        records: &[(KeyRef<'_>, &Record)],
    ) -> Result<Vec<Staged>, WriteError> {
        let records = records
            .iter()
            .map(|(key, record)| (self.stored(*key), *record));
        self.engine.stage(&records.collect::<Vec<_>>())
    }

    pub(crate) fn update<R>(
        &self,
        key: KeyRef<'_>,
        record: Option<&Record>,
        stored_at: Millis,
        rule: impl FnOnce(&Register<Place>) -> (R, Option<Change>),
    ) -> Result<Updated<R>, WriteError> {
        self.engine
            .update(self.stored(key), record, stored_at, rule)
    }

    #[inline]
    pub(crate) fn try_update<R>(
        &self,
        key: KeyRef<'_>,
        prepared: Prepared,
        record: Option<&Record>,
        stored_at: Millis,
        rule: impl FnOnce(&Register<Place>) -> (R, Option<Change>),
    ) -> Result<Updated<R>, WriteError> {
        self.engine
            .try_update(self.stored(key), prepared, record, stored_at, rule)
    }

    /// Like [`Engine::try_scan`]. Partitions that follow each other are scanned together if the
    /// node holds the same generation of them.
    pub(crate) fn scan(
        &self,
        range: ScanRange<'_>,
        mut limit: usize,
        wait: Wait,
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let mut first = range.first;
        loop {
            let keyspace = self.holdings.stored(range.keyspace, first);
            let mut rest = (first.0..=range.last.0).map(PartitionId);
            let is_other = |p: &PartitionId| self.holdings.stored(range.keyspace, *p) != keyspace;
            let next = rest.find(is_other);
            let part = ScanRange {
                keyspace,
                first,
                last: next.map_or(range.last, |next| PartitionId(next.0 - 1)),
                after: range.after.filter(|_| first == range.first),
                ..range
            };
            let mut visits = 0;
            let visit = &mut |visited: &Visited<'_>| {
                visits += 1;
                visit(visited)
            };
            let is_done = self.engine.try_scan_with(part, limit, wait, visit)?;
            limit -= visits;
            match next {
                Some(next) if is_done && limit > 0 => first = next,
                Some(_) => return Ok(false),
                None => return Ok(is_done),
            }
        }
    }
}
