//! `Recent`: how a partition's root changed in its last seconds.

use crate::index::digest::Digest;

/// The number of seconds that are kept.
const SECONDS: u64 = 8;

/// The exclusive or of a root's changes, for each of the last [`SECONDS`] seconds up to the newest
/// one that has a change. Changes of earlier seconds are forgotten.
#[derive(Clone, Default)]
pub(crate) struct Recent {
    pub(super) newest: u64,
    /// A second's place is its remainder by [`SECONDS`].
    changes: [Digest; SECONDS as usize],
}

impl Recent {
    #[inline]
    pub(crate) fn note(&mut self, second: u64, by: Digest) {
        for begun in (self.newest + 1..=second).take(SECONDS as usize) {
            self.changes[place(begun)] = Digest::NONE;
        }
        self.newest = self.newest.max(second);
        if self.newest - second < SECONDS {
            self.changes[place(second)] ^= by;
        }
    }

    /// Returns the exclusive or of the changes that are kept of the seconds after this one.
    pub(crate) fn after(&self, second: u64) -> Digest {
        let later = self.newest.saturating_sub(second).min(SECONDS);
        (0..later).fold(Digest::NONE, |sum, back| {
            sum ^ self.changes[place(self.newest - back)]
        })
    }
}

fn place(second: u64) -> usize {
    (second % SECONDS) as usize
}
