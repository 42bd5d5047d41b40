//! Counts values, requests and replies towards the memory budget.
//!
//! Small amounts are free, because the limits on connections and on waves bound their sum.

use bytes::Bytes;
use dunlin_client::Error;
use dunlin_front::{Budget, Reserved};

/// Values up to this length have no reservation of their own.
pub(crate) const FREE_LEN: usize = 1 << 10;

/// Reserves the memory of a value until its last slice is dropped.
pub(crate) fn hold(budget: &Budget, value: Bytes) -> Result<Bytes, Error> {
    if value.len() <= FREE_LEN {
        return Ok(value);
    }
    Ok(budget.try_reserve(value.len())?.hold(value))
}

/// A reservation that grows.
#[derive(Default, Debug)]
pub(crate) struct Lease {
    used: usize,
    granted: usize,
    reserved: Vec<Reserved>,
}

impl Lease {
    /// Adds memory that is in use already, and so cannot wait.
    pub(crate) fn add(&mut self, budget: &Budget, bytes: usize) -> Result<(), Error> {
        if let Some(more) = self.shortfall(self.used + bytes) {
            self.reserved.push(budget.try_reserve(more)?);
            self.granted += more;
        }
        self.used += bytes;
        Ok(())
    }

    /// Grows to this size, for as long as a client takes. Waits briefly if memory is short.
    pub(crate) async fn grow_to(&mut self, budget: &Budget, bytes: usize) -> Result<(), Error> {
        if let Some(more) = self.shortfall(bytes) {
            self.reserved.push(budget.reserve_for_transfer(more).await?);
            self.granted += more;
        }
        self.used = bytes;
        Ok(())
    }

    pub(crate) fn absorb(&mut self, other: Self) {
        self.used += other.used;
        self.granted += other.granted;
        self.reserved.extend(other.reserved);
    }

    pub(crate) fn used(&self) -> usize {
        self.used
    }

    fn shortfall(&self, bytes: usize) -> Option<usize> {
        let missing = bytes.saturating_sub(self.granted + FREE_LEN);
        (missing > 0).then(|| missing.max(self.granted / 8).next_multiple_of(4 * FREE_LEN))
    }
}
