//! [`Pendings`]: since when keys have waited for a Commit (docs/protocol.md 2.6).
//!
//! An acknowledged serial write may exist only as pending proposals, which catch-up does not copy.
//! So a cut vouches only for the time before the oldest of them.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::message::Unit;
use dunlin_protocol::register::Register;
use dunlin_protocol::{Ballot, Key, Tick};
use hashbrown::HashTable;
use twox_hash::XxHash3_64;

/// Maximum number of keys that are tracked. The engine is asked for the others later.
const MAX_TRACKED: usize = 16_384;

/// The keys of this replica that have a pending proposal.
#[derive(Default)]
pub(crate) struct Pendings {
    /// The hash has no random seed, so the order is the same in each run of a simulation.
    keys: HashTable<Tracked>,
    /// Units that may have other pending proposals, of any age, and how often that was noted.
    unknown: BTreeMap<Unit, u64>,
}

struct Tracked {
    hash: u64,
    place: (Unit, Key),
    waiting: Waiting,
}

fn hash_of(unit: Unit, key: &Key) -> u64 {
    XxHash3_64::oneshot(key.as_bytes()) ^ u64::from(unit.keyspace.0)
}

fn is_at(hash: u64, unit: Unit, key: &Key) -> impl Fn(&Tracked) -> bool {
    move |it| it.hash == hash && it.place.0 == unit && it.place.1 == *key
}

/// A key that waits for a record of some ballot, or of a higher one.
#[derive(Clone, Copy)]
struct Waiting {
    ballot: Ballot,
    /// When the pending proposal came. `None` if that is not known.
    since: Option<Tick>,
    /// When a pending proposal with a higher ballot first took its place.
    replaced_at: Option<Tick>,
    /// Whether the present pending proposal came from a fast round.
    is_fast: bool,
}

impl Pendings {
    /// Notes what a key holds after a call.
    pub(super) fn note<P>(&mut self, unit: Unit, key: &Key, register: &Register<P>, now: Tick) {
        let pending = register.pending.as_ref().map(|(ballot, _)| *ballot);
        if pending.is_none() && self.keys.is_empty() {
            return;
        }
        let hash = hash_of(unit, key);
        let Some(pending) = pending else {
            if let Ok(tracked) = self.keys.find_entry(hash, is_at(hash, unit, key)) {
                tracked.remove();
            }
            return;
        };
        let fresh = |since| Waiting {
            ballot: pending,
            since: Some(since),
            replaced_at: None,
            is_fast: pending.is_fast(),
        };
        let is_full = self.keys.len() >= MAX_TRACKED;
        let is_unknown = self.unknown.contains_key(&unit);
        let tracked = self.keys.find_mut(hash, is_at(hash, unit, key));
        match tracked.map(|it| &mut it.waiting) {
            // A busy key always has a pending proposal. Each record moves its time on.
            Some(it) if register.ballot >= it.ballot => *it = fresh(it.replaced_at.unwrap_or(now)),
            Some(it) if pending > it.ballot => {
                it.replaced_at.get_or_insert(now);
                it.is_fast = pending.is_fast();
            }
            Some(_) => {}
            None if is_full => self.doubt(unit),
            None => {
                let since = (!is_unknown).then_some(now);
                let waiting = Waiting {
                    since,
                    ..fresh(now)
                };
                // A clone would keep the memory of its whole bundle.
                let key = Key::new(key.as_bytes().to_vec()).expect("it is a key");
                self.insert(hash, (unit, key), waiting);
            }
        }
    }

    fn insert(&mut self, hash: u64, place: (Unit, Key), waiting: Waiting) {
        let tracked = Tracked {
            hash,
            place,
            waiting,
        };
        self.keys.insert_unique(hash, tracked, |it| it.hash);
    }

    /// Notes that a unit may have pending proposals that are not tracked.
    pub(crate) fn doubt(&mut self, unit: Unit) {
        *self.unknown.entry(unit).or_default() += 1;
    }

    /// Returns a unit to search for pending proposals, a mark for [`found`](Self::found), and how
    /// many more keys can be tracked.
    pub(crate) fn next_unknown(&self, after: Option<Unit>) -> Option<(Unit, u64, usize)> {
        let mut later = self.unknown.iter().filter(|(it, _)| Some(**it) > after);
        let (unit, mark) = later.next().or(self.unknown.first_key_value())?;
        let free = MAX_TRACKED.saturating_sub(self.keys.len());
        (free > 0).then_some((*unit, *mark, free))
    }

    /// Takes what a search has found. `is_all` says that the unit had no more.
    pub(crate) fn found(&mut self, unit: Unit, mark: u64, keys: Vec<(Key, Ballot)>, is_all: bool) {
        if !self.unknown.contains_key(&unit) {
            return;
        }
        for (key, ballot) in keys {
            let waiting = Waiting {
                ballot,
                since: None,
                is_fast: ballot.is_fast(),
                replaced_at: None,
            };
            if !self.has(unit, &key) {
                self.insert(hash_of(unit, &key), (unit, key), waiting);
            }
        }
        if is_all && self.unknown.get(&unit) == Some(&mark) {
            self.unknown.remove(&unit);
        }
    }

    /// Forgets all units but these.
    pub(super) fn retain(&mut self, stays: impl Fn(Unit) -> bool) {
        self.keys.retain(|it| stays(it.place.0));
        self.unknown.retain(|unit, _| stays(*unit));
    }

    /// Whether a key is known to have a pending proposal.
    pub(crate) fn has(&self, unit: Unit, key: &Key) -> bool {
        let hash = hash_of(unit, key);
        self.keys.find(hash, is_at(hash, unit, key)).is_some()
    }

    /// Whether some pending proposals may not be tracked.
    pub(crate) fn has_unknown(&self) -> bool {
        !self.unknown.is_empty()
    }

    /// Returns the keys after this one, in order.
    pub(crate) fn after(&self, last: Option<(Unit, Key)>) -> impl Iterator<Item = &(Unit, Key)> {
        let places = self.keys.iter().map(|it| &it.place);
        BTreeSet::from_iter(places.filter(|it| Some(*it) > last.as_ref())).into_iter()
    }

    /// Returns the units that may have a fast pending proposal.
    pub(crate) fn fast_units(&self) -> BTreeSet<Unit> {
        let fast = self.keys.iter().filter(|it| it.waiting.is_fast);
        fast.map(|it| &it.place.0)
            .chain(self.unknown.keys())
            .copied()
            .collect()
    }

    /// The keys, and since when each has waited, if that is known.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Unit, &Key, Option<Tick>)> {
        let keys = self.keys.iter();
        keys.map(|it| (it.place.0, &it.place.1, it.waiting.since))
    }

    /// Returns the units that may have a pending proposal from before `limit`, and when the oldest
    /// pending proposal of the others came.
    pub(crate) fn older_than(&self, limit: Tick) -> (BTreeSet<Unit>, Option<Tick>) {
        let (mut units, mut oldest) = (BTreeSet::from_iter(self.unknown.keys().copied()), None);
        for (unit, _, since) in self.iter() {
            match since.filter(|since| *since >= limit) {
                Some(since) => oldest = Some(oldest.map_or(since, |it: Tick| it.min(since))),
                None => drop(units.insert(unit)),
            }
        }
        (units, oldest)
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::register::Held;
    use dunlin_protocol::{KeyspaceId, PartitionId, RecordHead, Stamp};

    use super::*;

    const UNIT: Unit = Unit {
        keyspace: KeyspaceId(2),
        partition: PartitionId(0),
    };

    fn note(pendings: &mut Pendings, key: u32, (record, pending): (u64, u64), at: u64) {
        let ballot = |number| Stamp::from_hlc(number, 0);
        let head = RecordHead::ABSENT;
        let register = Register {
            ballot: ballot(record),
            pending: (pending > 0).then(|| (ballot(pending), Held { head, place: () })),
            ..Register::default()
        };
        let key = Key::new(key.to_be_bytes().to_vec()).expect("short");
        pendings.note(UNIT, &key, &register, Tick(at));
    }

    #[test]
    fn a_pending_counts_until_a_record_of_its_ballot_comes() {
        let mut pendings = Pendings::default();
        for (holds, at, oldest) in [
            ((0, 1), 10, Some(10)),
            // The first proposal may have been chosen, and this replica has no trace of it.
            ((0, 2), 20, Some(10)),
            ((0, 3), 30, Some(10)),
            ((1, 3), 40, Some(20)),
            ((2, 3), 50, Some(20)),
            ((3, 0), 60, None),
        ] {
            note(&mut pendings, 0, holds, at);
            let (units, since) = pendings.older_than(Tick(5));
            assert_eq!((units.len(), since), (0, oldest.map(Tick)), "at {at}");
        }
    }

    #[test]
    fn what_does_not_fit_is_not_forgotten() {
        let mut pendings = Pendings::default();
        (0..=MAX_TRACKED as u32).for_each(|key| note(&mut pendings, key, (0, 1), 10));
        assert_eq!(pendings.next_unknown(None), None);
        (0..MAX_TRACKED as u32).for_each(|key| note(&mut pendings, key, (1, 0), 20));
        assert!(pendings.older_than(Tick(0)).0.contains(&UNIT));
        let (unit, mark, _) = pendings.next_unknown(None).expect("there is room");
        pendings.doubt(unit);
        pendings.found(unit, mark, Vec::new(), true);
        assert!(pendings.older_than(Tick(0)).0.contains(&UNIT));
        pendings.found(unit, mark + 1, Vec::new(), true);
        assert!(pendings.older_than(Tick(0)).0.is_empty());
    }
}
