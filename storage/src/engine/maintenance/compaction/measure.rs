//! Measuring how far compactions are behind.

use crate::engine::Engine;
use crate::index::levels::{Levels, MAX_LEVELS};

impl Engine {
    /// Bytes that compactions have to write until no level is too long.
    pub(crate) fn compaction_debt(&self, levels: &Levels) -> u64 {
        let mut bytes = level_bytes(levels);
        if !self.is_due(levels, 0) {
            bytes[0] = 0;
        }
        self.compaction_work(levels, bytes)
    }

    /// Works out how far compactions are behind, after the set of tables has changed.
    pub(crate) fn pace_compactions(&self, levels: &Levels) {
        let bytes = level_bytes(levels);
        let deepest = bytes.iter().rposition(|bytes| *bytes > 0).unwrap_or(0);
        let full = std::array::from_fn(|level| match level {
            0 => self.options.memtable_bytes * self.level0_trigger(levels) as u64,
            _ if level < deepest => self.target_bytes(levels, level),
            _ => bytes[level].min(self.target_bytes(levels, level)),
        });
        self.set_compaction_work(
            self.compaction_work(levels, bytes),
            self.compaction_work(levels, full),
        );
    }

    /// Sets the bytes that compactions have to write, and those that one round of compactions
    /// writes.
    pub(crate) fn set_compaction_work(&self, work: u64, round: u64) {
        self.pace.set_work(work, round);
        if !self.pace.is_behind() {
            self.backpressure.set_paced_limit(u64::MAX);
        }
    }

    /// Bytes that compactions write until level 0 is empty and no other level is too long.
    ///
    /// What a level hands down makes the next one longer, and is merged with the part of it that
    /// lies in the same range.
    fn compaction_work(&self, levels: &Levels, level_bytes: [u64; MAX_LEVELS]) -> u64 {
        let (mut work, mut handed_down) = (0, 0);
        for level in 0..MAX_LEVELS - 1 {
            let bytes = level_bytes[level] + handed_down;
            handed_down = match level {
                0 => bytes,
                _ => bytes.saturating_sub(self.target_bytes(levels, level)),
            };
            if handed_down > 0 {
                let merged_with = u128::from(level_bytes[level + 1]) * u128::from(handed_down)
                    / u128::from(bytes);
                work += handed_down + merged_with as u64;
            }
        }
        work
    }
}

fn level_bytes(levels: &Levels) -> [u64; MAX_LEVELS] {
    std::array::from_fn(|level| levels.bytes(level))
}
