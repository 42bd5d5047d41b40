//! `Jitter`: random numbers, so that clients do not all retry at the same time.

use dunlin_protocol::SplitMix;

/// Random fractions that a seed decides.
#[derive(Debug)]
pub(crate) struct Jitter(pub(crate) SplitMix);

impl Jitter {
    /// Returns a number from 0 to below 1.
    pub(crate) fn next(&mut self) -> f64 {
        (self.0.draw() >> 11) as f64 / (1u64 << 53) as f64
    }
}
