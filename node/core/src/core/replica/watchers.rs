//! [`Watchers`]: where the replica has changed last, and who waits for a change.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dunlin_protocol::message::Unit;
use dunlin_protocol::{Key, KeyspaceId, PartitionId, PartitionSet};
use dunlin_storage::Position;

/// Spares the change feed a look at partitions in which nothing has happened.
#[derive(Default)]
pub(crate) struct Watchers {
    keyspaces: BTreeMap<KeyspaceId, Watched>,
    /// The watchers whose keys have changed, with the partitions of these.
    woken: BTreeMap<u64, PartitionSet>,
}

#[derive(Default)]
struct Watched {
    /// The position of the last change in this life of the node, and that for each partition.
    last: Position,
    changed: Vec<Position>,
    /// The watchers by the length of their prefix, by prefix, and by whether that is a whole key.
    waiting: BTreeMap<usize, BTreeMap<Bytes, BTreeSet<(bool, u64)>>>,
}

/// The keys that a watcher waits for.
pub(crate) struct Interest<'a> {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) prefix: &'a Bytes,
    pub(crate) is_exact: bool,
}

impl Watchers {
    /// Notes that a key has got another record.
    pub(super) fn note(&mut self, unit: Unit, key: &Key, position: Position) {
        self.note_change(unit, key.as_bytes(), position);
    }

    fn note_change(&mut self, unit: Unit, key: &[u8], position: Position) {
        let watched = self.keyspaces.entry(unit.keyspace).or_default();
        let at = usize::from(unit.partition.0);
        if watched.changed.len() <= at {
            watched.changed.resize(at + 1, Position::default());
        }
        watched.last = watched.last.max(position);
        watched.changed[at] = watched.last;
        for (len, prefixes) in watched.waiting.range(..=key.len()) {
            for (is_exact, id) in prefixes.get(&key[..*len]).into_iter().flatten() {
                if (!is_exact || *len == key.len()) && !Key::is_hidden(key, &key[..*len]) {
                    self.woken.entry(*id).or_default().insert(unit.partition);
                }
            }
        }
    }

    /// Notes that keys may have vanished while the log ended here. Readers then look at the
    /// partition again, and find that they have to reset.
    pub(crate) fn note_salvage(&mut self, unit: Unit, end: Position) {
        self.note_change(unit, &[], Position::new(end.get() + 1));
        let waiting = self.keyspaces[&unit.keyspace].waiting.values();
        for (_, id) in waiting.flat_map(BTreeMap::values).flatten() {
            self.woken.entry(*id).or_default().insert(unit.partition);
        }
    }

    /// Returns the given partitions that have changed after a position of this life.
    pub(super) fn changed(
        &self,
        keyspace: KeyspaceId,
        partitions: &PartitionSet,
        position: Position,
    ) -> PartitionSet {
        let watched = self.keyspaces.get(&keyspace);
        let Some(watched) = watched.filter(|it| it.last > position) else {
            return PartitionSet::default();
        };
        let last = |it: &PartitionId| watched.changed.get(usize::from(it.0));
        let has_changed = |it: &PartitionId| last(it).is_some_and(|last| *last > position);
        partitions.iter().filter(has_changed).collect()
    }

    /// Lets a watcher wait.
    pub(crate) fn add(&mut self, id: u64, interest: &Interest<'_>) {
        let watched = self.keyspaces.entry(interest.keyspace).or_default();
        let prefixes = watched.waiting.entry(interest.prefix.len()).or_default();
        let watchers = prefixes.entry(interest.prefix.clone()).or_default();
        watchers.insert((interest.is_exact, id));
    }

    /// Forgets a watcher.
    pub(crate) fn remove(&mut self, id: u64, interest: &Interest<'_>) {
        let len = interest.prefix.len();
        if let Some(watched) = self.keyspaces.get_mut(&interest.keyspace)
            && let Some(prefixes) = watched.waiting.get_mut(&len)
            && let Some(watchers) = prefixes.get_mut(interest.prefix)
        {
            watchers.remove(&(interest.is_exact, id));
            if watchers.is_empty() {
                prefixes.remove(interest.prefix);
            }
            if prefixes.is_empty() {
                watched.waiting.remove(&len);
            }
        }
    }

    /// Takes a watcher whose keys have changed.
    pub(crate) fn pop_woken(&mut self) -> Option<(u64, PartitionSet)> {
        self.woken.pop_first()
    }

    /// Forgets the keyspaces that are gone.
    pub(crate) fn retain(&mut self, exists: impl Fn(KeyspaceId) -> bool) {
        self.keyspaces.retain(|id, _| exists(*id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_salvage_wakes_the_watchers_of_any_key() {
        let (mut watchers, keyspace, partition) =
            (Watchers::default(), KeyspaceId::DEFAULT, PartitionId(3));
        watchers.add(
            7,
            &Interest {
                keyspace,
                prefix: &"a/".into(),
                is_exact: true,
            },
        );
        watchers.note_salvage(
            Unit {
                keyspace,
                partition,
            },
            Position::new(9),
        );
        assert_eq!(
            watchers.pop_woken(),
            Some((7, PartitionSet::from_iter([partition])))
        );
    }
}
