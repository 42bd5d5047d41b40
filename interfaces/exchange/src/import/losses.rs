//! [`Losses`]: notices when valid rows are mostly wasted, as with the wrong column for the key.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};

use dunlin_protocol::{Cell, CollectionKind};

use super::Event;
use crate::read::Remark;
use crate::row::Row;

/// Number of rows from one check to the next.
const PERIOD: u64 = 100;
/// Fewer rows show no pattern.
const MIN_ROWS: u64 = 3;
/// Maximum number of hashes that are kept.
const MAX_HASHES: usize = 1 << 16;

#[derive(Default)]
pub(super) struct Losses {
    rows: u64,
    empty: u64,
    expired: u64,
    /// The keys' hashes that end in `shift` zero bits. They give the number of distinct keys in
    /// bounded memory (Wegman's adaptive sampling), and exactly while `shift` is 0.
    hashes: BTreeSet<u64>,
    shift: u32,
    /// Which of the notes have been told.
    told: [bool; 3],
}

impl Losses {
    pub(super) fn see(&mut self, row: &Row, is_expired: bool, tell: &mut dyn FnMut(Event)) {
        self.rows += 1;
        let is_member =
            || Cell::parse(row.key.as_bytes()).is_some_and(|it| it.kind == CollectionKind::Set);
        self.empty += u64::from(row.value_len == 0 && !is_member());
        self.expired += u64::from(is_expired);
        let mut hasher = DefaultHasher::new();
        hasher.write(row.key.as_bytes());
        let hash = hasher.finish();
        if hash.trailing_zeros() >= self.shift {
            self.hashes.insert(hash);
        }
        if self.hashes.len() > MAX_HASHES {
            self.shift += 1;
            self.hashes.retain(|it| it.trailing_zeros() >= self.shift);
        }
        if self.rows.is_multiple_of(PERIOD) {
            self.check(tell);
        }
    }

    /// Tells each loss that affects at least half of the rows so far, once.
    pub(super) fn check(&mut self, tell: &mut dyn FnMut(Event)) {
        let rows = self.rows;
        let keys = (self.hashes.len() as u64) << self.shift;
        let losses = [
            (
                if self.shift > 0 { "about " } else { "" },
                rows.saturating_sub(keys),
                "repeat the key of an earlier row, and replace its value. To keep every row, \
                 choose a unique column with --key, or combine columns with --key-template",
            ),
            (
                "",
                self.empty,
                "have an empty value. If that is not intended, choose another column with --value",
            ),
            (
                "",
                self.expired,
                "have expired, and are left out. To store them, remove `expires_at_millis`",
            ),
        ];
        for ((about, count, what), is_told) in losses.into_iter().zip(&mut self.told) {
            if rows >= MIN_ROWS && 2 * count >= rows && !std::mem::replace(is_told, true) {
                let text = format!("{about}{count} of the first {rows} rows {what}");
                tell(Event::Note(Remark::new(0, text)));
            }
        }
    }
}
