//! `FirstKeys`: the first keys of a range, among entries that arrive in any order.

use std::collections::BTreeMap;

use dunlin_protocol::{Key, PartitionId};

use crate::place::Position;

/// Memory that an entry takes besides key and body.
const ENTRY_OVERHEAD: usize = 64;

/// An entry that is among the first ones so far.
pub(crate) struct Kept {
    pub(crate) partition: PartitionId,
    pub(crate) body: Vec<u8>,
    pub(crate) position: Position,
}

/// The lowest or highest keys of a range, without partition and keyspace. Newer entries must be
/// offered before older ones.
///
/// The range shrinks whenever a key has to go. So an older entry of that key cannot take its place.
pub(crate) struct FirstKeys {
    is_reverse: bool,
    /// Whether internal keys are left out.
    pub(crate) hides_internal: bool,
    /// The lowest key of the range, and the key before which it ends.
    low: Vec<u8>,
    high: Vec<u8>,
    limit: usize,
    /// How many more bytes fit. Negative if a single entry exceeds the limit.
    space: isize,
    kept: BTreeMap<Vec<u8>, Kept>,
    /// Whether the range has shrunk.
    is_cut: bool,
}

impl FirstKeys {
    pub(crate) fn new(
        low: Vec<u8>,
        high: Vec<u8>,
        is_reverse: bool,
        limit: usize,
        limit_bytes: usize,
    ) -> Self {
        Self {
            is_reverse,
            hides_internal: false,
            low,
            high,
            limit,
            space: isize::try_from(limit_bytes).unwrap_or(isize::MAX),
            kept: BTreeMap::new(),
            is_cut: false,
        }
    }

    pub(crate) fn is_reverse(&self) -> bool {
        self.is_reverse
    }

    /// The bound at which the order begins. It never moves.
    pub(crate) fn origin(&self) -> &[u8] {
        if self.is_reverse {
            &self.high
        } else {
            &self.low
        }
    }

    /// Whether a key comes after all that are still wanted.
    #[inline]
    pub(crate) fn is_beyond(&self, key: &[u8]) -> bool {
        if self.is_reverse {
            *key < *self.low
        } else {
            *key >= *self.high
        }
    }

    #[inline]
    pub(crate) fn wants(&self, key: &[u8]) -> bool {
        *key < *self.high && *key >= *self.low
    }

    /// Keeps the entry of a key that is [wanted](Self::wants), unless a newer one was offered.
    pub(crate) fn offer(&mut self, partition: PartitionId, key: &[u8], body: &[u8], at: Position) {
        if self.hides_internal && key.starts_with(Key::INTERNAL) || self.kept.contains_key(key) {
            return;
        }
        self.space -= weight(key, body);
        let kept = Kept {
            partition,
            body: body.to_vec(),
            position: at,
        };
        self.kept.insert(key.to_vec(), kept);
        while self.kept.len() > 1 && (self.kept.len() > self.limit || self.space < 0) {
            let last = if self.is_reverse {
                self.kept.pop_first()
            } else {
                self.kept.pop_last()
            };
            let (mut key, kept) = last.expect("there are several");
            self.space += weight(&key, &kept.body);
            self.is_cut = true;
            if self.is_reverse {
                key.push(0);
                self.low = key;
            } else {
                self.high = key;
            }
        }
    }

    /// Returns the entries in order, and whether they are all that the range has.
    pub(crate) fn finish(self) -> (Vec<(Vec<u8>, Kept)>, bool) {
        let mut kept = Vec::from_iter(self.kept);
        if self.is_reverse {
            kept.reverse();
        }
        (kept, !self.is_cut)
    }
}

fn weight(key: &[u8], body: &[u8]) -> isize {
    (key.len() + body.len() + ENTRY_OVERHEAD) as isize
}
