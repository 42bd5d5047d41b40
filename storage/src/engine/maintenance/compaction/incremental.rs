//! `IncrementalCompaction`: a compaction that needs little space, for a full disk.
//!
//! A compaction keeps its inputs until its outputs are listed, so it needs as much space as all of
//! its inputs take. On a full disk one table goes down to the next level instead, in pieces. Each
//! piece is merged with one table of that level, within that table's range, and replaces that table
//! alone.
//!
//! The descending table stays until its last piece is merged. Meanwhile some of its entries exist
//! twice. That is harmless: the copy below is the same, and nothing newer lies below, because the
//! table is the oldest of level 0 or comes from a deeper level.

use std::sync::Arc;

use crate::index::levels::Levels;
use crate::table::{Table, TableId};

/// A table on its way down to the next level.
pub(crate) struct IncrementalCompaction {
    pub(crate) table: TableId,
    pub(crate) level: usize,
    /// Entries up to this key are in the next level.
    done_upto: Option<Vec<u8>>,
}

/// The piece that is merged next.
pub(crate) struct Piece {
    pub(crate) upper: Arc<Table>,
    pub(crate) lower: Option<Arc<Table>>,
    pub(crate) extent: Extent,
    pub(crate) is_last: bool,
}

/// A part of the keys.
#[derive(Clone, Default)]
pub(crate) struct Extent {
    /// The smallest key that may be in it.
    pub(crate) from: Vec<u8>,
    /// The last key, or `None` if there is no end.
    pub(crate) upto: Option<Vec<u8>>,
}

impl IncrementalCompaction {
    pub(crate) fn new(table: TableId, level: usize) -> Self {
        Self {
            table,
            level,
            done_upto: None,
        }
    }

    /// Returns the next piece, or `None` if the table is gone.
    pub(crate) fn next(&self, levels: &Levels) -> Option<Piece> {
        let upper = levels
            .level(self.level)
            .iter()
            .find(|table| table.id() == self.table)?
            .clone();
        // The next key after another one is the same with a zero byte at its end.
        let from = self
            .done_upto
            .as_ref()
            .map_or_else(Vec::new, |done| [done, &[0][..]].concat());
        let smallest = from.as_slice().max(&upper.meta().smallest);
        let mut lower = levels
            .overlapping(self.level + 1, smallest, &upper.meta().largest)
            .into_iter();
        let (lower, is_last) = (lower.next(), lower.next().is_none());
        let upto = lower
            .as_ref()
            .filter(|_| !is_last)
            .map(|lower| lower.meta().largest.to_vec());
        Some(Piece {
            upper,
            lower,
            extent: Extent { from, upto },
            is_last,
        })
    }

    /// Notes that the piece up to this key is in the next level.
    pub(crate) fn note(&mut self, upto: Option<Vec<u8>>) {
        self.done_upto = upto;
    }
}
