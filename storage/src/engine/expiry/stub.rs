//! Replacing an expired value by its stub.

use dunlin_protocol::register::{Change, Register};
use dunlin_protocol::{Ballot, Millis};

use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::expiry::expired::Expired;
use crate::error::WriteError;
use crate::place::Place;
use crate::sync::atomic::Ordering;

impl Engine {
    /// Replaces an expired value by its stub, if the key still holds it and
    /// [`Register::decide_stub`] allows that. Returns whether it did. It may wait for the disk.
    ///
    /// The key keeps its `stored_at` and what it contributes to the digest. Like a delete, this
    /// proceeds when the disk is full. [`reclaim`](Self::reclaim) frees the space.
    ///
    /// # Errors
    /// As for [`update`](Self::update).
    pub fn store_stub(&self, expired: &Expired, before: Millis) -> Result<bool, WriteError> {
        let (key, found) = (expired.at(), &expired.register);
        let Some(stub) = found.decide_stub(before) else {
            return Ok(false);
        };
        let rule = |register: &Register<Place>| {
            // The key's lock orders this before the flush that ends a discarding.
            let is_due = !self.view().discards.has(key)
                && (register.head(), register.stored_at) == (found.head(), found.stored_at)
                && register.decide_stub(before).is_some();
            let ballot = Ballot::ZERO;
            let replaced = register.record.filter(|_| is_due);
            (replaced, is_due.then_some(Change::Store { ballot }))
        };
        let Some(replaced) = self.update(key, Some(&stub), found.stored_at, rule)?.reply else {
            return Ok(false);
        };
        match replaced.place.segment() {
            None => count(&self.backlog.expired_inline, replaced.place.len.into()),
            Some(id) => {
                let round = self.backlog.reclaims.load(Ordering::Relaxed);
                if let Some(segment) = self.segments.get(id) {
                    segment.note_expiry(round);
                }
            }
        }
        Ok(true)
    }
}
