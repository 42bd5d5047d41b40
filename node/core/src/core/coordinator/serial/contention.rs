//! [`Contention`]: the keys on which proposers of several regions have met lately
//! (docs/protocol.md 2.10).

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{Key, KeyspaceId, Tick};

/// How long the operations on a key go to its first replica, after a proposer here was outbid.
const LASTS: Duration = Duration::from_secs(10);
/// Maximum number of keys. Each has up to 4 KiB.
const MAX_KEYS: usize = 4096;

/// The keys that this node does not propose for itself, each with the time at which that ends, and
/// from which it may announce the key again.
#[derive(Default)]
pub(in crate::core::coordinator) struct Contention(BTreeMap<(KeyspaceId, Key), (Tick, Tick)>);

impl Contention {
    /// Notes that a proposer of this node was outbid. With too many keys, it keeps competing.
    pub(super) fn note(&mut self, keyspace: KeyspaceId, key: &Key, now: Tick) {
        if self.0.len() >= MAX_KEYS {
            self.0.retain(|_, (until, _)| now < *until);
        }
        if self.0.len() < MAX_KEYS {
            self.0.entry((keyspace, key.clone())).or_default().0 = now + LASTS;
        }
    }

    /// Notes a key. Returns whether it is time to tell its other replicas.
    pub(super) fn announce(&mut self, keyspace: KeyspaceId, key: &Key, now: Tick) -> bool {
        self.note(keyspace, key, now);
        let due = self
            .0
            .get_mut(&(keyspace, key.clone()))
            .filter(|(_, from)| *from <= now);
        due.map(|(_, from)| *from = now + LASTS / 2).is_some()
    }

    pub(super) fn has(&self, keyspace: KeyspaceId, key: &Key, now: Tick) -> bool {
        !self.0.is_empty()
            && self
                .0
                .get(&(keyspace, key.clone()))
                .is_some_and(|(until, _)| now < *until)
    }
}
