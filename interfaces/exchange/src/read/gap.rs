//! [`Gap`]: limits the input between two good rows, so that endless input without rows is refused.

use super::MAX_ROW_LEN;

/// A spreadsheet may save all of its 1,048,576 rows, however few of them are filled.
const MAX_SKIPPED: u64 = 2_000_000;
/// Maximum number of bad rows before the first good one.
const MAX_BAD_AT_START: u64 = 100_000;
/// Average length that skipped rows may have at the limit.
const BYTES_PER_ROW: u64 = 64;

/// What has been read since the last good row.
#[derive(Default)]
pub(super) struct Gap {
    /// The user's limit on rows, which replaces both defaults.
    pub(super) limit: Option<u64>,
    /// Number of bytes, after decompression.
    pub(super) bytes: u64,
    /// Number of rows that were bad, and of those that had no data.
    pub(super) bad: u64,
    pub(super) empty: u64,
    has_had_row: bool,
}

impl Gap {
    /// Records a good row.
    pub(super) fn close(&mut self) {
        (self.bytes, self.bad, self.empty, self.has_had_row) = (0, 0, 0, true);
    }

    /// Fails if the gap exceeds its limit.
    pub(super) fn check(&self) -> Result<(), String> {
        let limit = self.limit.unwrap_or(MAX_SKIPPED);
        // The next row, and what was read ahead, have been counted too.
        let bytes = self.bytes.saturating_sub(MAX_ROW_LEN as u64 * 2);
        let most_bad = self.limit.unwrap_or(MAX_BAD_AT_START);
        let what = if !self.has_had_row && self.bad > most_bad {
            format!("the first {} rows are all bad", self.bad)
        } else if self.bad + self.empty > limit {
            format!("more than {limit} consecutive rows are empty or bad")
        } else if bytes / BYTES_PER_ROW > limit {
            format!("the last {} MiB have no good row", self.bytes >> 20)
        } else {
            return Ok(());
        };
        Err(format!(
            "{what}. Check the input and the options. If good rows follow, raise --max-skipped"
        ))
    }
}
