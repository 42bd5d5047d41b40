//! [`Queue`]: the requests of all transfers, which leave as fast as the throttle allows.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use dunlin_protocol::{Key, Tick};
use dunlin_quorum::CopyEffect;

use crate::core::throttle::{Lane, Throttle};

/// Outgoing requests of partition transfers, each with the number of its transfer.
#[derive(Default)]
pub(super) struct Queue {
    queue: VecDeque<(u64, CopyEffect)>,
    /// The length of each value that may be in memory, by copy and key.
    held: BTreeMap<(u64, Key), u64>,
}

/// The key that a request may bring into memory, and the length of its value.
fn value_of(effect: &CopyEffect) -> Option<(&Key, u64)> {
    match effect {
        CopyEffect::Fetch { key, len, .. } | CopyEffect::Settle { key, len } => {
            Some((key, u64::from(*len)))
        }
        CopyEffect::Page { .. } | CopyEffect::Blocks { .. } | CopyEffect::Install { .. } => None,
    }
}

impl Queue {
    /// Adds a request.
    pub(super) fn push(&mut self, number: u64, effect: CopyEffect) {
        let value = value_of(&effect);
        // The others may wait for the budget that this value takes.
        if value.is_some_and(|(key, _)| self.held.contains_key(&(number, key.clone()))) {
            self.queue.push_front((number, effect))
        } else {
            self.queue.push_back((number, effect))
        }
    }

    /// Takes the next request that may leave now.
    pub(super) fn pop(&mut self, now: Tick, throttle: &mut Throttle) -> Option<(u64, CopyEffect)> {
        if throttle.opens_at(Lane::Transfer, now).is_some() {
            return None;
        }
        let (number, effect) = self.queue.front()?;
        if let Some((key, len)) = value_of(effect)
            && let Entry::Vacant(place) = self.held.entry((*number, key.clone()))
        {
            if !throttle.hold(len) {
                return None;
            }
            place.insert(len);
        }
        throttle.pass(Lane::Transfer, now);
        self.queue.pop_front()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The budget that it has taken from the throttle.
    pub(super) fn held_bytes(&self) -> u64 {
        self.held.values().sum()
    }

    /// Notes that a key of a copy is done.
    pub(super) fn release(&mut self, number: u64, key: &Key, throttle: &mut Throttle) {
        let len = self.held.remove(&(number, key.clone()));
        throttle.release(len.unwrap_or_default());
    }

    /// Forgets a copy that is over.
    pub(super) fn forget(&mut self, number: u64, throttle: &mut Throttle) {
        self.queue.retain(|(other, _)| *other != number);
        let held = self.held.extract_if(.., |(other, _), _| *other == number);
        throttle.release(held.map(|(_, len)| len).sum());
    }
}
