//! `Levels`: the tables of the index, in levels.

use std::sync::Arc;

use crate::error::ReadError;
use crate::index::merging::Source;
use crate::key::{Prefix, key_head};
use crate::table::{Access, PassedOver, RunCursor, Table, TableId};

/// The number of levels. More are never needed.
pub(crate) const MAX_LEVELS: usize = 7;

/// The tables in levels. The deeper the level, the older its entries.
///
/// Level 0 has the tables that flushes wrote, the newest first. Their ranges overlap. Each deeper
/// level is one run: tables without overlaps, in the order of their keys.
#[derive(Clone, Default)]
pub(crate) struct Levels(pub(crate) Vec<Arc<[Arc<Table>]>>);

impl Levels {
    /// Returns cursors over all tables, from a key on, the newest first.
    pub(crate) fn sources(
        &self,
        key: &[u8],
        passes_over: Option<&PassedOver>,
        access: impl Into<Access>,
    ) -> Result<Vec<Source>, ReadError> {
        let access = access.into();
        let run = |tables: Arc<[Arc<Table>]>| {
            Ok(Source::Run(RunCursor::seek(
                tables,
                key,
                passes_over.cloned(),
                access.clone(),
            )?))
        };
        let newest = self
            .level(0)
            .iter()
            .map(|table| run([table.clone()].into()));
        let deeper = self
            .0
            .iter()
            .skip(1)
            .filter(|tables| !tables.is_empty())
            .map(|tables| run(tables.clone()));
        newest.chain(deeper).collect()
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.0.iter().flat_map(|tables| tables.iter())
    }

    pub(crate) fn level(&self, level: usize) -> &[Arc<Table>] {
        self.0.get(level).map_or(&[], |tables| tables)
    }

    /// Adds a table. In level 0 it becomes the newest one.
    pub(crate) fn add(&mut self, level: usize, table: Arc<Table>) {
        while self.0.len() <= level {
            self.0.push(Arc::new([]));
        }
        let mut tables = self.0[level].to_vec();
        let at = match level {
            0 => 0,
            _ => tables.partition_point(|other| other.meta().smallest < table.meta().smallest),
        };
        tables.insert(at, table);
        self.0[level] = tables.into();
    }

    pub(crate) fn remove(&mut self, id: TableId) {
        for tables in &mut self.0 {
            if tables.iter().any(|table| table.id() == id) {
                *tables = tables
                    .iter()
                    .filter(|table| table.id() != id)
                    .cloned()
                    .collect();
            }
        }
    }

    /// Returns the tables of a level that overlap a range of keys, both ends included.
    pub(crate) fn overlapping(
        &self,
        level: usize,
        smallest: &[u8],
        largest: &[u8],
    ) -> Vec<Arc<Table>> {
        let overlaps =
            |t: &&Arc<Table>| *t.meta().smallest <= *largest && *smallest <= *t.meta().largest;
        self.level(level).iter().filter(overlaps).cloned().collect()
    }

    /// Returns the table of a level whose compaction rewrites the least of the next level per byte
    /// (RocksDB's `kMinOverlappingRatio`).
    pub(crate) fn least_overlapping(&self, level: usize) -> Option<&Arc<Table>> {
        let next = self.level(level + 1);
        self.level(level).iter().min_by_key(|table| {
            let meta = table.meta();
            let first = next.partition_point(|it| it.meta().largest < meta.smallest);
            let below = next[first..].iter().map(|it| it.meta());
            let overlap = below.take_while(|it| it.smallest <= meta.largest);
            overlap.map(|it| it.file_len).sum::<u64>() * 1024 / meta.file_len.max(1)
        })
    }

    /// Returns the tables of each level whose range may contain a key, the newest first.
    #[inline]
    pub(crate) fn ranges(&self, key: &[u8]) -> impl Iterator<Item = &[Arc<Table>]> {
        let head = key_head(key);
        self.0
            .iter()
            .enumerate()
            .map(move |(level, tables)| match level {
                0 => &tables[..],
                _ => {
                    let at = tables.partition_point(|table| table.ends_before(key, head));
                    &tables[at..tables.len().min(at + 1)]
                }
            })
    }

    /// Returns the tables that may have a change after `position` of a key between two prefixes,
    /// both included. Tables above those come with them, because they may hide their entries.
    pub(crate) fn changed_after(&self, position: u64, first: &Prefix, last: &Prefix) -> Self {
        let mut levels = vec![Arc::default(); self.0.len()];
        let mut below: Vec<&Arc<Table>> = Vec::new();
        for (level, tables) in self.0.iter().enumerate().rev() {
            let taken_before = below.len();
            // Older tables of level 0 lie below newer ones.
            for table in tables.iter().rev() {
                let meta = table.meta();
                let is_in_range = *meta.largest >= first[..]
                    && meta.smallest.first_chunk().is_none_or(|own| own <= last);
                let hides = |other: &&Arc<Table>| {
                    other.meta().smallest <= meta.largest && meta.smallest <= other.meta().largest
                };
                if is_in_range && (meta.position > position || below.iter().any(hides)) {
                    below.push(table);
                }
            }
            let taken = below[taken_before..].iter().rev();
            levels[level] = taken.map(|table| Arc::clone(table)).collect();
        }
        Self(levels)
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.tables().map(|table| table.meta().file_len).sum()
    }

    /// The length of a level in bytes.
    pub(crate) fn bytes(&self, level: usize) -> u64 {
        self.level(level)
            .iter()
            .map(|table| table.meta().file_len)
            .sum()
    }
}
