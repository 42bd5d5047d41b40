//! [`Replaced`]: what a replica remembers of the plain records that it no longer holds, so that a
//! late copy of a write can be told from a first one (docs/protocol.md 1.4).

use std::collections::BTreeSet;

use dunlin_protocol::register::{Change, Register};
use dunlin_protocol::{Millis, PartitionId, Stamp};
use dunlin_storage::Place;

/// Number of groups of partitions that each have one bound.
const GROUPS: usize = 256;
/// Maximum number of stamps that are remembered one by one.
const MAX_STAMPS: usize = 65_536;

pub(crate) struct Replaced {
    /// For each group, the highest stamp of a plain record that a serial one has replaced.
    by_serial: Vec<Stamp>,
    /// The latest overwritten times that may come from an idempotency key.
    chosen: BTreeSet<u64>,
    /// The highest time that has left `chosen`.
    evicted: u64,
}

impl Replaced {
    /// Creates the memory of a node whose last life has stored nothing after `mark`.
    pub(super) fn new(mark: Millis) -> Self {
        Self {
            by_serial: vec![Stamp::new(mark, 0, 0); GROUPS],
            chosen: BTreeSet::new(),
            evicted: 0,
        }
    }

    /// Notes that the node may have taken over from replicas that confirmed writes until `now`.
    pub(super) fn take_over(&mut self, now: Millis) {
        let bound = Stamp::new(now, 0, 0);
        (self.by_serial.iter_mut()).for_each(|it| *it = bound.max(*it));
    }

    /// Notes a change of a register, before it is made. No write so far has an id after `latest`.
    #[inline]
    pub(super) fn note(
        &mut self,
        partition: PartitionId,
        register: &Register<Place>,
        change: Option<Change>,
        latest: Millis,
    ) {
        let (Some(Change::Store { ballot } | Change::Commit { ballot }), Some(held)) = (
            change,
            register.record.filter(|_| register.ballot.is_zero()),
        ) else {
            return;
        };
        let stamp = held.head.stamp;
        if !ballot.is_zero() {
            let bound = &mut self.by_serial[usize::from(partition.0) % GROUPS];
            *bound = stamp.min(Stamp::new(latest, 0, 0)).max(*bound);
        } else if stamp.counter() >> 12 == 7 {
            // The stamp of such a write keeps only the upper half of its UUID.
            self.chosen.insert(stamp.hlc());
            if self.chosen.len() > MAX_STAMPS {
                self.evicted = self.evicted.max(self.chosen.pop_first().unwrap_or(0));
            }
        }
    }

    /// Returns the highest stamp of a plain write that the replica can have confirmed for a key.
    pub(super) fn highest_confirmed(
        &self,
        partition: PartitionId,
        register: &Register<Place>,
    ) -> Stamp {
        if register.ballot.is_zero() {
            register.head().stamp
        } else {
            self.by_serial[usize::from(partition.0) % GROUPS]
        }
    }

    /// Whether the replica may have held the record of an idempotency key since it started. The
    /// origin of its stamp changes with the default TTL, and so does not count.
    pub(crate) fn may_have_held(&self, stamp: Stamp) -> bool {
        stamp.hlc() <= self.evicted || self.chosen.contains(&stamp.hlc())
    }
}
