//! `Maintenance`: what storage engines did in the background.

use std::iter::Sum;

use dunlin_storage::Engine;

/// Numbers of background steps, of one engine or of many.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Maintenance {
    pub(crate) flushes: u64,
    pub(crate) merges: u64,
    pub(crate) collected: u64,
}

impl Sum for Maintenance {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            flushes: sum.flushes + one.flushes,
            merges: sum.merges + one.merges,
            collected: sum.collected + one.collected,
        })
    }
}

impl Maintenance {
    /// Adds what `engine` did since it was opened.
    pub(crate) fn add(&mut self, engine: &Engine) {
        let stats = engine.stats();
        self.flushes += stats.flushes;
        self.merges += stats.merges;
        self.collected += stats.collected;
    }
}
