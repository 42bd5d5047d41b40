//! `View`: what lies below the memtable at one moment.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use crate::discards::Discards;
use crate::disk::Wait;
use crate::error::ReadError;
use crate::index::frozen::{Frozen, FrozenCursor};
use crate::index::levels::Levels;
use crate::index::merging::{Merging, Source};
use crate::key::{KeyRef, Prefix, hash_key, split_key};
use crate::place::Position;
use crate::table::{Access, Block, BlockCache, BlockCursor, Located, PassedOver, Table, TableId};

/// Maximum number of filters that are prefetched for a key.
const TOUCHED_FILTERS: usize = 16;

/// Frozen memtables and tables at one moment. A view never changes, but the engine replaces it by
/// newer ones.
#[derive(Clone, Default)]
pub(crate) struct View {
    /// Frozen memtables, the newest first.
    pub(crate) frozen: Vec<Arc<Frozen>>,
    pub(crate) levels: Arc<Levels>,
    /// How many memtables were frozen so far. Two views with the same number have the same entries.
    pub(crate) freezes: u64,
    /// What was discarded, while tables may still have some of it.
    pub(crate) discards: Arc<Discards>,
}

/// What a search of memory alone finds out about a key.
pub(crate) enum Probe<'a> {
    /// The key's body and position.
    Found(&'a [u8], Position),
    /// The key is absent.
    Absent,
    /// A table may have the key.
    Unknown,
}

/// What the tables hold for a key.
pub(crate) struct InTables {
    pub(crate) body: Option<Bytes>,
    /// Number of blocks that were searched because of a filter's false positive.
    pub(crate) false_positives: u64,
    /// The block that has the entry, and its table, if its other entries are worth caching.
    pub(crate) to_cache: Option<(TableId, Block)>,
}

impl View {
    /// Whether a table may have something that was discarded.
    pub(crate) fn may_have_discarded(&self, table: &Table) -> bool {
        let meta = table.meta();
        let id = table.id().0;
        self.discards.may_be_in(id, &meta.smallest, &meta.largest)
    }

    /// Searches for a key without I/O.
    #[inline]
    pub(crate) fn probe(&self, key: &[u8], hash: u64) -> Probe<'_> {
        std::hint::black_box(self.touch(key, hash));
        for frozen in &self.frozen {
            if let Some((body, position)) = frozen.get(hash, key) {
                return Probe::Found(body, position);
            }
        }
        let is_possible = self.try_tables(key, hash, |_| ControlFlow::Break(()));
        if is_possible.is_break() {
            Probe::Unknown
        } else {
            Probe::Absent
        }
    }

    /// Calls `call` with each table that may have a key, the newest first.
    #[inline]
    fn try_tables<T>(
        &self,
        key: &[u8],
        hash: u64,
        mut call: impl FnMut(&Table) -> ControlFlow<T>,
    ) -> ControlFlow<T> {
        for tables in self.levels.ranges(key) {
            for table in tables.iter().filter(|table| table.may_contain(key, hash)) {
                call(table)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Reads the memory of filters that a search for the key will need, and returns something
    /// computed from it. A caller that will search for many keys does this first for all of them,
    /// so that the processor waits for their memory at the same time.
    pub(crate) fn touch(&self, key: &[u8], hash: u64) -> u32 {
        // Cache misses overlap only if few instructions lie between them.
        let (mut words, mut count) = ([&0; TOUCHED_FILTERS], 0);
        self.levels.ranges(key).flatten().for_each(|table| {
            words[count % TOUCHED_FILTERS] = table.filter_word(hash);
            count += 1;
        });
        words.iter().fold(0, |read, word| read ^ **word)
    }

    /// Prefetches the block that a search for the key will read first, if there is one.
    pub(crate) fn prefetch(&self, key: &[u8], hash: u64) {
        let _ = self.try_tables(key, hash, |table| {
            table.prefetch(table.block_of(key));
            ControlFlow::Break(())
        });
    }

    /// Searches the tables for a key, after [`probe`](Self::probe).
    pub(crate) fn find_in_tables(
        &self,
        key: &[u8],
        hash: u64,
        blocks: &BlockCache,
        wait: Wait,
    ) -> Result<InTables, ReadError> {
        let mut false_positives = 0;
        // What a table had of a partition that was discarded since is void, and so is its damage.
        let is_void = |table: &Table| {
            split_key(key)
                .is_some_and(|key| self.discards.is_void_in_table(key.partition, table.id().0))
        };
        let found = self.try_tables(key, hash, |table| match table.get(key, blocks, wait) {
            Err(ReadError::Damaged(_)) if is_void(table) => ControlFlow::Continue(()),
            Ok(None) => {
                false_positives += 1;
                ControlFlow::Continue(())
            }
            Ok(Some(Located { body, block })) => {
                ControlFlow::Break(Ok((body, block.map(|block| (table.id(), block)))))
            }
            Err(error) => ControlFlow::Break(Err(error)),
        });
        let (body, to_cache) = found.break_value().transpose()?.unzip();
        Ok(InTables {
            body,
            false_positives,
            to_cache: to_cache.flatten(),
        })
    }

    /// Calls `call` with the entries of a table's block that are the newest of their keys: with the
    /// key, its hash, the encoded key, and the body. It leaves out discarded ones, and may leave
    /// out others, because the filter of a newer table lets their keys pass.
    pub(crate) fn newest_of(
        &self,
        table: TableId,
        block: Block,
        mut call: impl FnMut(KeyRef<'_>, u64, &[u8], &[u8]),
    ) {
        let is_newest = |key: &[u8], hash: u64| {
            let mut newer = self
                .levels
                .ranges(key)
                .flatten()
                .take_while(|other| other.id() != table);
            !newer.any(|newer| newer.may_contain(key, hash))
                && self
                    .frozen
                    .iter()
                    .all(|frozen| frozen.get(hash, key).is_none())
        };
        let Ok(mut cursor) = BlockCursor::first(block) else {
            return;
        };
        while let Some(key) = cursor.key() {
            let hash = hash_key(key);
            if let Some(parts) = split_key(key)
                && !self.discards.has_key(key)
                && is_newest(key, hash)
            {
                call(parts, hash, key, cursor.body());
            }
            // A read of the malformed entry reports it.
            if cursor.advance().is_err() {
                break;
            }
        }
    }

    /// Finds a key in frozen memtables or tables.
    pub(crate) fn find(
        &self,
        key: &[u8],
        hash: u64,
        blocks: &BlockCache,
    ) -> Result<Option<(Bytes, Position)>, ReadError> {
        match self.probe(key, hash) {
            Probe::Found(body, position) => Ok(Some((Bytes::copy_from_slice(body), position))),
            Probe::Absent => Ok(None),
            Probe::Unknown => {
                let found = self.find_in_tables(key, hash, blocks, Wait::Allowed)?;
                Ok(found.body.map(|body| (body, Position::ZERO)))
            }
        }
    }

    /// Returns the part of the view that has the changes after `position` of the keys between two
    /// prefixes, both included. An entry that is the newest in that part is the newest of all.
    pub(crate) fn changed_after(&self, position: Position, first: &Prefix, last: &Prefix) -> Self {
        let levels = self.levels.changed_after(position.0, first, last);
        // A frozen memtable has a position at least as high as everything below it.
        let frozen = self.frozen.iter();
        let frozen = frozen.filter(|frozen| frozen.moment.position > position.0);
        Self {
            frozen: frozen.cloned().collect(),
            levels: Arc::new(levels),
            freezes: self.freezes,
            discards: self.discards.clone(),
        }
    }

    /// No entry of the view has changed after this position.
    pub(crate) fn position(&self) -> u64 {
        let frozen = self.frozen.iter().map(|frozen| frozen.moment.position);
        let tables = self.levels.tables().map(|table| table.meta().position);
        frozen.chain(tables).max().unwrap_or(0)
    }

    /// Divides the view into parts, the newest first: the frozen memtables, each table of level 0,
    /// and each deeper level.
    pub(crate) fn layers(&self) -> impl Iterator<Item = Self> {
        let layer = |frozen, levels| Self {
            frozen,
            levels: Arc::new(Levels(levels)),
            freezes: self.freezes,
            discards: self.discards.clone(),
        };
        let newest = self.levels.level(0).iter();
        let newest = newest.map(|table| Arc::from([table.clone()]));
        let runs = newest.chain(self.levels.0.iter().skip(1).cloned());
        let tables = runs.map(move |run| layer(Vec::new(), vec![Arc::default(), run]));
        std::iter::once(layer(self.frozen.clone(), Vec::new())).chain(tables)
    }

    /// Merges all entries from a key on. For `passes_over` see [`PassedOver`].
    pub(crate) fn sources(
        &self,
        key: &[u8],
        passes_over: Option<&PassedOver>,
        access: impl Into<Access>,
    ) -> Result<Merging, ReadError> {
        let frozen = self
            .frozen
            .iter()
            .map(|frozen| Source::Frozen(FrozenCursor::seek(frozen.clone(), key)));
        let mut sources: Vec<_> = frozen.collect();
        let only_void = || PassedOver::only_void(self.discards.clone());
        let has_void = !self.discards.partitions.is_empty();
        let passes_over = passes_over.cloned().or_else(|| has_void.then(only_void));
        sources.extend(self.levels.sources(key, passes_over.as_ref(), access)?);
        Ok(Merging::new(sources))
    }
}
