//! `Digests`: the root and the counts of every partition, in memory.

use std::collections::BTreeMap;

use dunlin_protocol::register::Register;
use dunlin_protocol::{Key, KeyspaceId, PartitionId, Size};
use hashbrown::HashTable;

use crate::index::digest::{Digest, contribution, is_unsettled, version};
use crate::index::recent::Recent;
use crate::key::{PREFIX_LEN, Prefix};
use crate::place::Place;

/// The root and the counts of what a partition holds of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) root: Digest,
    /// The number of registers that hold anything.
    pub(crate) keys: u64,
    /// The number of registers that contribute.
    pub(crate) records: u64,
    /// The number of those that hold a value, and no tombstone.
    pub(crate) values: u64,
    /// The number of those under internal keys, and of these the ones with bookkeeping.
    pub(crate) internal: u64,
    pub(crate) bookkeeping: u64,
    /// The length of the keys and values, as users see them, without bookkeeping.
    pub(crate) bytes: u64,
    /// The number of unsettled registers.
    pub(crate) unsettled: u64,
    /// The number of those that have a pending proposal. It may be too high if it came from a file
    /// of version 4, but it never exceeds `unsettled`.
    pub(crate) pendings: u64,
}

impl Summary {
    /// Returns this summary with `actual` in the place of its part `claimed`.
    pub(crate) fn corrected(self, claimed: Self, actual: Self) -> Self {
        let count = |of: fn(&Self) -> u64| (of(&self) + of(&actual)).saturating_sub(of(&claimed));
        Self {
            root: self.root ^ claimed.root ^ actual.root,
            keys: count(|it| it.keys),
            records: count(|it| it.records),
            values: count(|it| it.values),
            internal: count(|it| it.internal),
            bookkeeping: count(|it| it.bookkeeping),
            bytes: count(|it| it.bytes),
            unsettled: count(|it| it.unsettled),
            pendings: count(|it| it.pendings),
        }
    }

    pub(crate) fn size(&self) -> Size {
        Size {
            keys: self.values.saturating_sub(self.internal),
            bytes: self.bytes,
        }
    }

    /// Counts an internal key that a file of an earlier version has counted like any other. `key`
    /// is encoded.
    pub(crate) fn set_apart(&mut self, key: &[u8], register: &Register<Place>) {
        let values = Counts::of(register).values as u64;
        self.internal += values;
        if Key::is_bookkeeping(&key[PREFIX_LEN..]) {
            self.bookkeeping += values;
            self.bytes = self.bytes.saturating_sub(bytes_of(key, register));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys == 0 && self.root == Digest::NONE
    }
}

/// Roughly the memory that one digest takes.
pub(crate) const DIGEST_LEN: u64 = size_of::<(Prefix, Summary, Recent)>() as u64 * 3 / 2;

/// The digests of a shard's partitions, or of all partitions. Empty ones are removed.
#[derive(Clone, Default)]
pub(crate) struct Digests {
    all: HashTable<(Prefix, Summary, Recent)>,
    /// What has changed since it was last taken, if that is tracked.
    changed: Option<HashTable<Prefix>>,
}

/// What the change of a register does to its partition's digest.
pub(crate) struct DigestChange {
    by: Digest,
    prefix: Prefix,
    counts: Counts,
    is_internal: bool,
    is_bookkeeping: bool,
    /// What is added to the length of keys and values.
    bytes: i64,
    /// The second under which the change is noted for undoing, or 0 if it is not.
    pub(super) second: u64,
}

/// What a register adds to the counts of its partition: 0 or 1 each. The difference of two of them
/// is what a change adds.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Counts {
    keys: i8,
    records: i8,
    values: i8,
    unsettled: i8,
    pendings: i8,
}

impl Counts {
    #[inline]
    fn of(register: &Register<Place>) -> Self {
        Self {
            keys: (!register.is_absent()).into(),
            records: register.record.is_some().into(),
            values: register
                .record
                .is_some_and(|held| !held.head.tombstone)
                .into(),
            unsettled: is_unsettled(register).into(),
            pendings: register.pending.is_some().into(),
        }
    }
}

/// The length of a key and its value, or 0 if it has none. `key` is encoded.
fn bytes_of(key: &[u8], register: &Register<Place>) -> u64 {
    let value = register.record.filter(|held| !held.head.tombstone);
    value.map_or(0, |held| {
        let key_len = key.len().saturating_sub(PREFIX_LEN) as u64;
        held.head.full_len().saturating_add(key_len)
    })
}

impl DigestChange {
    /// Returns `None` if the change does not affect the digest. `key` is encoded.
    pub(crate) fn of(key: &[u8], old: &Register<Place>, new: &Register<Place>) -> Option<Self> {
        let (before, after) = (version(old), version(new));
        let (had, has) = (Counts::of(old), Counts::of(new));
        if before == after && had == has {
            return None;
        }
        let contributed = |version| contribution(key, version);
        let by = if before == after {
            Digest::NONE
        } else {
            before.map(contributed).unwrap_or_default() ^ after.map(contributed).unwrap_or_default()
        };
        let (prefix, name) = key.split_first_chunk()?;
        let is_internal = name.starts_with(Key::INTERNAL);
        Some(Self {
            by,
            is_internal,
            is_bookkeeping: is_internal && Key::is_bookkeeping(name),
            prefix: *prefix,
            counts: Counts {
                keys: has.keys - had.keys,
                records: has.records - had.records,
                values: has.values - had.values,
                unsettled: has.unsettled - had.unsettled,
                pendings: has.pendings - had.pendings,
            },
            bytes: bytes_of(key, new).wrapping_sub(bytes_of(key, old)) as i64,
            second: 0,
        })
    }

    /// Has the change noted for undoing, under the second of the new stamp or ballot. A change that
    /// leaves no record has neither, and is never undone.
    pub(crate) fn undoable(mut self, new: &Register<Place>) -> Self {
        if let Some((stamp, ballot)) = version(new).filter(|_| self.by != Digest::NONE) {
            self.second = stamp.max(ballot).wall().0 / 1000;
        }
        self
    }
}

/// All digests at one moment, in no order.
pub(crate) type Captured = Vec<(Prefix, Summary)>;

/// Hashes a partition and keyspace. Few of their bits differ, and each one must matter.
#[inline]
fn place_of(prefix: &Prefix) -> u64 {
    let [a, b, c, d, e, f] = *prefix;
    let mixed = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ mixed >> 32
}

impl Digests {
    /// Tracks changes from now on. All present digests count as changed.
    pub(crate) fn track(&mut self) {
        let changed = self
            .changed
            .insert(HashTable::with_capacity(self.all.len()));
        for (prefix, ..) in &self.all {
            changed.insert_unique(place_of(prefix), *prefix, place_of);
        }
    }

    #[inline]
    fn note_change(&mut self, prefix: &Prefix) {
        if let Some(changed) = &mut self.changed {
            let entry = changed.entry(place_of(prefix), |other| other == prefix, place_of);
            entry.or_insert(*prefix);
        }
    }

    /// Visits the digests that have changed since the last call, each with its latest second.
    pub(crate) fn take_changed(&mut self, mut visit: impl FnMut(Prefix, Summary, u64)) {
        for prefix in self
            .changed
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
        {
            match self.entry(&prefix) {
                Some((_, summary, recent)) => visit(prefix, *summary, recent.newest),
                None => visit(prefix, Summary::default(), 0),
            }
        }
    }

    fn entry(&self, prefix: &Prefix) -> Option<&(Prefix, Summary, Recent)> {
        self.all
            .find(place_of(prefix), |(other, ..)| other == prefix)
    }

    pub(crate) fn find(&self, prefix: &Prefix) -> Option<Summary> {
        self.entry(prefix).map(|(_, summary, _)| *summary)
    }

    /// Returns the root with the noted changes of later seconds undone, and the number of unsettled
    /// registers.
    pub(crate) fn root_as_of(&self, prefix: &Prefix, second: u64) -> (Digest, u64) {
        let Some((_, summary, recent)) = self.entry(prefix) else {
            return (Digest::NONE, 0);
        };
        (summary.root ^ recent.after(second), summary.unsettled)
    }

    pub(crate) fn remove(&mut self, prefix: &Prefix) -> Option<Summary> {
        let entry = self
            .all
            .find_entry(place_of(prefix), |(other, ..)| other == prefix);
        let ((_, summary, _), _) = entry.ok()?.remove();
        self.note_change(prefix);
        Some(summary)
    }

    /// The partitions and keyspaces that hold anything, in no order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Prefix, Summary)> {
        self.all
            .iter()
            .map(|(prefix, summary, _)| (*prefix, *summary))
    }

    /// The number of registers that hold anything.
    pub(crate) fn keys(&self) -> u64 {
        self.iter().map(|(_, summary)| summary.keys).sum()
    }

    /// Adds how much is stored, by keyspace.
    pub(crate) fn measure(
        &self,
        is_counted: &dyn Fn(PartitionId, KeyspaceId) -> bool,
        to: &mut BTreeMap<KeyspaceId, Size>,
    ) {
        for ([p0, p1, keyspace @ ..], summary) in self.iter() {
            let keyspace = KeyspaceId(u32::from_be_bytes(keyspace));
            if is_counted(PartitionId(u16::from_be_bytes([p0, p1])), keyspace) {
                *to.entry(keyspace).or_default() += summary.size();
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn insert(&mut self, prefix: Prefix, summary: Summary) {
        self.note_change(&prefix);
        let entry = (prefix, summary, Recent::default());
        self.all
            .insert_unique(place_of(&prefix), entry, |(prefix, ..)| place_of(prefix));
    }

    pub(crate) fn apply(&mut self, change: &DigestChange) {
        let prefix = &change.prefix;
        self.note_change(prefix);
        let entry = self.all.entry(
            place_of(prefix),
            |(other, ..)| other == prefix,
            |(prefix, ..)| place_of(prefix),
        );
        let mut entry = entry.or_insert_with(|| (*prefix, Summary::default(), Recent::default()));
        let (_, summary, recent) = entry.get_mut();
        summary.root ^= change.by;
        if change.second > 0 {
            recent.note(change.second, change.by);
        }
        // After damage, the counts may include keys that are no longer found.
        let add = |count: &mut u64, by: i64| *count = count.saturating_add_signed(by);
        let counts = &change.counts;
        add(&mut summary.keys, counts.keys.into());
        add(&mut summary.records, counts.records.into());
        add(&mut summary.values, counts.values.into());
        if change.is_internal {
            add(&mut summary.internal, counts.values.into());
        }
        if change.is_bookkeeping {
            add(&mut summary.bookkeeping, counts.values.into());
        } else {
            add(&mut summary.bytes, change.bytes);
        }
        add(&mut summary.unsettled, counts.unsettled.into());
        add(&mut summary.pendings, counts.pendings.into());
        summary.pendings = summary.pendings.min(summary.unsettled);
        if summary.is_empty() {
            entry.remove();
        }
    }
}
