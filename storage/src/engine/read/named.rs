//! Sorted scans through the [name index](crate::index::names): a seek, and a lookup for each key.

use dunlin_protocol::{Key, KeyspaceId, Mark, Millis, PartitionId, PartitionSet};

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::read::sorted::{KEPT_BYTES, SortedRange};
use crate::engine::read::visited::Visited;
use crate::entry::Entry;
use crate::error::ReadError;
use crate::index::indexed::Indexed;
use crate::key::{FullKey, KeyRef};
use crate::sync::atomic::Ordering;
use crate::table::marker::MARKER;

/// Passing over so many names takes as long as finding a range in one partition of the tables.
const SKIPS_PER_PARTITION: usize = 512;
/// A scan that must not wait visits at most so many keys, passes over so many names, and applies so
/// many changes.
const QUICK_KEYS: usize = 128;
const QUICK_SKIPS: usize = 8_192;
const QUICK_CHANGES: usize = 128;
/// So many lookups wait for their memory together.
const TOUCHED_TOGETHER: usize = 32;

/// The keys that [`Engine::scan_named`] visits.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct NamedRange<'a> {
    partitions: &'a [(KeyspaceId, PartitionSet)],
    range: SortedRange<'a>,
}

impl<'a> NamedRange<'a> {
    /// Creates a range with these partitions in place of its own. They are listed by the id under
    /// which they are stored, which must be a generation of the range's keyspace.
    pub fn new(range: SortedRange<'a>, partitions: &'a [(KeyspaceId, PartitionSet)]) -> Self {
        Self { partitions, range }
    }

    fn stored(&self, partition: PartitionId) -> Option<KeyspaceId> {
        let mut sets = self.partitions.iter();
        sets.find(|it| it.1.contains(partition)).map(|it| it.0)
    }
}

/// The first names of a range.
#[derive(Default)]
struct FirstNames {
    keys: Vec<u8>,
    /// Where each key ends, and where it is stored.
    places: Vec<(usize, PartitionId, KeyspaceId)>,
    /// Whether the range has no others.
    is_whole: bool,
}

impl FirstNames {
    fn iter(&self) -> impl Iterator<Item = KeyRef<'_>> {
        (self.places.iter()).scan(0, |start, &(end, partition, keyspace)| {
            Some(KeyRef {
                partition,
                keyspace,
                key: &self.keys[std::mem::replace(start, end)..end],
            })
        })
    }
}

impl Engine {
    /// Like [`scan_sorted`](Self::scan_sorted), but its cost does not grow with the partitions once
    /// [maintenance](Self::maintain) has indexed their names. The first call orders that.
    ///
    /// # Errors
    /// With [`Wait::Never`], it returns [`ReadError::WouldBlock`] if it needs the disk, has no
    /// index or would take long, perhaps after some visits.
    pub fn scan_named(
        &self,
        range: NamedRange<'_>,
        limit: usize,
        wait: Wait,
        visit: &mut dyn FnMut(&Visited<'_>) -> bool,
    ) -> Result<Option<Vec<u8>>, ReadError> {
        let most = match wait {
            Wait::Allowed => limit.max(1),
            Wait::Never => limit.clamp(1, QUICK_KEYS),
        };
        let names = self.first_names(&range, most, wait);
        let Some(names) = names.filter(|it| it.is_whole || limit <= most) else {
            if wait == Wait::Never {
                return Err(ReadError::WouldBlock);
            }
            let sets = range.partitions.iter();
            let pairs = sets.flat_map(|(id, set)| set.iter().map(|it| (it, *id)));
            let mut partitions = Vec::from_iter(pairs);
            partitions.sort_unstable();
            let range = SortedRange {
                partitions: &partitions,
                ..range.range
            };
            return self.scan_sorted(range, limit, visit);
        };
        Mark::PageFromNames.meet();
        let (keys, mut passed) = (Vec::from_iter(names.iter()), None);
        let (mut body, mut now) = (Vec::new(), Wait::Never);
        for (at, &key) in keys.iter().enumerate() {
            if at % TOUCHED_TOGETHER == 0 {
                self.touch_many(&keys[at..keys.len().min(at + TOUCHED_TOGETHER)]);
            }
            let full = FullKey::new(key);
            let mut copy = |wait| {
                self.with_body(key, &full, None, wait, |found, position| {
                    found.unwrap_or(&MARKER).clone_into(&mut body);
                    Ok(position)
                })
            };
            let position = match copy(now) {
                Err(ReadError::WouldBlock) if wait == Wait::Allowed => {
                    // The tables are not in memory, so the disk is asked for all blocks at once.
                    let view = self.view();
                    for later in keys[at..].iter().copied().map(FullKey::new) {
                        view.prefetch(later.bytes(), later.hash);
                    }
                    now = wait;
                    copy(wait)
                }
                Err(ReadError::Damaged(_)) if wait != now => copy(wait),
                copied => copied,
            }?;
            let indexed = Indexed::decode(&body).map_err(|bad| self.malformed(key, bad))?;
            let register = indexed.register;
            let entry = Entry { register, position };
            // A forgotten key is visited until its removal is durable, as in any scan.
            let is_shown = !register.is_absent() || position > self.durable_upto();
            if is_shown && !visit(&Visited::new(key, &entry, indexed.record)) {
                return Ok(Some(passed.unwrap_or(key.key).to_vec()));
            }
            passed = Some(key.key);
        }
        Ok(passed.filter(|_| !names.is_whole).map(<[u8]>::to_vec))
    }

    /// Returns the only partitions that may have keys in a range, if the name index shows that
    /// there are at most `limit` keys.
    pub fn partitions_with(&self, range: NamedRange<'_>, limit: usize) -> Option<PartitionSet> {
        let names = self.first_names(&range, limit, Wait::Allowed)?;
        (names.is_whole).then(|| names.places.iter().map(|it| it.1).collect())
    }

    /// Returns `None` if the tables are the better way, or the only one.
    fn first_names(&self, named: &NamedRange<'_>, limit: usize, wait: Wait) -> Option<FirstNames> {
        let range = &named.range;
        let partitions: usize = named.partitions.iter().map(|it| it.1.len()).sum();
        if partitions < 2 || !Key::is_hidden(Key::INTERNAL, range.prefix) {
            return None;
        }
        let (mut indexes, mut skips) = match wait {
            Wait::Allowed => (self.names.lock(), SKIPS_PER_PARTITION * partitions),
            Wait::Never => (self.names.try_lock(QUICK_CHANGES)?, QUICK_SKIPS),
        };
        let (keyspace, durable) = (range.keyspace.without_generation(), self.durable_upto());
        self.names.catch_up(&mut indexes, durable);
        if let std::collections::btree_map::Entry::Vacant(place) = indexes.entry(keyspace) {
            place.insert(Default::default());
            self.names.follow(&indexes);
        }
        let index = indexes.get_mut(&keyspace)?;
        index.used_at = Millis(self.names.now.load(Ordering::Relaxed));
        if index.refused.is_some() {
            return None;
        }
        if !index.want(named.partitions) {
            self.names.is_due.store(true, Ordering::Relaxed);
            drop(indexes);
            self.log.wake();
            return None;
        }
        index.remove_forgotten(durable);
        let ((low, high), mut first) = (range.bounds(), FirstNames::default());
        let take = |key: &[u8], partition| {
            let Some(stored) = named.stored(partition) else {
                skips -= 1;
                return skips > 0;
            };
            let fits = first.places.len() < limit && first.keys.len() < KEPT_BYTES;
            if fits {
                first.keys.extend_from_slice(key);
                first.places.push((first.keys.len(), partition, stored));
            }
            fits
        };
        first.is_whole = low >= high || index.pages.walk((&low, &high), range.is_reverse, take);
        (skips > 0).then_some(first)
    }
}
