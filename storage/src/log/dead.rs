//! `DeadRecords`: which records of a segment the index has ceased to refer to.
//!
//! They are hints that spare collection a lookup. No file is deleted by them: if a marked record is
//! live after all, its segment still has live bytes, and a second pass looks up every record.

use std::ops::RangeInclusive;
use std::sync::OnceLock;

use crate::place::Place;
use crate::sync::atomic::{AtomicU64, Ordering};

/// Bytes of a segment for each bit.
const CELL: u64 = 512;
/// The lengths of the frames that are marked. No two of them begin in one cell. Reading a longer
/// one costs more than its lookup.
const MARKED: RangeInclusive<u64> = CELL..=64 << 10;

/// One bit for each cell, which is set if the frame that begins there is dead. They take memory
/// only once one is set, and are lost at a restart.
pub(crate) struct DeadRecords {
    capacity: u64,
    words: OnceLock<Box<[AtomicU64]>>,
}

impl DeadRecords {
    pub(crate) fn new(capacity: u64) -> Self {
        let words = OnceLock::new();
        Self { capacity, words }
    }

    pub(crate) fn mark(&self, place: &Place) {
        let Some((word, bit)) = locate(place) else {
            return;
        };
        let zeros = || {
            (0..self.capacity.div_ceil(64 * CELL))
                .map(|_| AtomicU64::new(0))
                .collect()
        };
        if let Some(word) = self.words.get_or_init(zeros).get(word) {
            word.fetch_or(bit, Ordering::Relaxed);
        }
    }

    pub(crate) fn has(&self, place: &Place) -> bool {
        locate(place).is_some_and(|(word, bit)| {
            let word = self.words.get().and_then(|it| it.get(word));
            word.is_some_and(|it| it.load(Ordering::Relaxed) & bit != 0)
        })
    }
}

fn locate(place: &Place) -> Option<(usize, u64)> {
    let cell = place.offset / CELL;
    (MARKED.contains(&place.len.into())).then(|| ((cell / 64) as usize, 1 << (cell % 64)))
}
