//! [`HotKeys`]: finds the keys and partitions for which a node answers the most operations.
//!
//! Each keyspace is counted exactly, and sampled separately, so a busy one hides no key of a quiet
//! one. The samples go into a [`Summary`] of keys and one of partitions. An operation that is no
//! sample costs a lookup among the keyspaces and a few additions. Nothing here has an effect on any
//! operation.

mod summary;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dunlin_membership::MAX_KEYSPACES;
use dunlin_protocol::message::{AskHot, HotReport, KeyName, Usage};
use dunlin_protocol::{KeyspaceId, PartitionId, SplitMix, Status, Tick};

use summary::Summary;

/// The length of a window in nanoseconds. A report covers the present one and the one before.
const WINDOW_NANOS: u64 = 5_000_000_000;
/// So many operations of a keyspace in a window are all samples. After `n` times as many, one in
/// `n + 1` is.
const EXACT: u64 = 1_024;
/// Maximum number of keys in a window, and of partitions. Both windows stay below 4 MiB with it.
const ENTRIES: usize = 4_096;
/// The same for one keyspace.
const ENTRIES_EACH: usize = 128;
/// An estimate from fewer samples is not reported. Under an even load, any key has one by chance.
const LEAST_SAMPLES: u32 = 4;

/// An operation that was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Served<'a> {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) key: &'a [u8],
    pub(crate) is_read: bool,
    pub(crate) status: Status,
    /// Size of the key and the values, in the request and in the reply.
    pub(crate) bytes: usize,
    pub(crate) since: Tick,
}

/// What a node has answered in the last 5 to 10 seconds.
#[derive(Debug)]
pub(crate) struct HotKeys {
    /// The number of the present window.
    window: u64,
    present: BTreeMap<KeyspaceId, Counted>,
    before: BTreeMap<KeyspaceId, Counted>,
    /// Picks the gaps between samples. Even gaps could miss a key that comes in a rhythm.
    gaps: SplitMix,
}

/// The operations of one keyspace in one window.
#[derive(Debug)]
struct Counted {
    all: Usage,
    /// How many operations there were at the last sample, and will be at the next one.
    sampled: u64,
    next: u64,
    keys: Summary<KeyName>,
    partitions: Summary<(KeyspaceId, PartitionId)>,
}

impl HotKeys {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            window: 0,
            present: BTreeMap::new(),
            before: BTreeMap::new(),
            gaps: SplitMix::new(seed),
        }
    }

    /// Counts an operation. Calls `partition` only for a sample. The chunks of a large value count
    /// for their keyspace and partition, and for no key.
    pub(crate) fn note(
        &mut self,
        now: Tick,
        served: Served<'_>,
        partition: impl FnOnce() -> PartitionId,
    ) {
        // Clients read such keys, which are never stored, to probe a slow node.
        let is_probe = served.key.starts_with(b"\0") && served.key.ends_with(b"\0probe");
        if is_probe && served.status == Status::NotFound {
            return;
        }
        self.advance(now);
        let keyspace = served.keyspace.owner();
        if !self.present.contains_key(&keyspace) && !self.enter(keyspace) {
            return;
        }
        let keyspaces = self.present.len();
        let Some(counted) = self.present.get_mut(&keyspace) else {
            return;
        };
        counted.all += served.usage(now, 1);
        let count = counted.all.requests();
        if count < counted.next {
            return;
        }
        let usage = served.usage(now, count - counted.sampled);
        counted.sampled = count;
        counted.next = count + 1 + self.gaps.draw() % (count / EXACT * 2 + 1);
        let (partition, capacity) = (partition(), capacity(keyspaces));
        counted
            .partitions
            .add((keyspace, partition), partition.0, usage, capacity);
        if !served.keyspace.is_chunks() {
            // Keys with a common prefix may share their partition.
            let end = served.key.last_chunk().copied().unwrap_or_default();
            let tag = partition.0 ^ u16::from_le_bytes(end);
            (counted.keys).add(served.name(partition), tag, usage, capacity);
        }
    }

    /// Reports the keyspaces that `is_shown`, with up to `limit` keys and as many partitions.
    pub(crate) fn report(
        &mut self,
        now: Tick,
        limit: u32,
        is_shown: impl Fn(KeyspaceId) -> bool,
    ) -> HotReport {
        self.advance(now);
        let both = self.before.iter().chain(&self.present);
        let shown: Vec<_> = both.filter(|(id, _)| is_shown(**id)).collect();
        let mut keyspaces = BTreeMap::<_, Usage>::new();
        for (id, counted) in &shown {
            *keyspaces.entry(**id).or_default() += counted.all;
        }
        let mut keyspaces = Vec::from_iter(keyspaces);
        keyspaces.sort_by_key(|(_, usage)| Reverse(usage.requests()));
        let start = Tick(self.window.saturating_sub(1) * WINDOW_NANOS);
        let window = now.since(start).max(Duration::from_millis(1));
        let limit = limit.min(AskHot::MAX_LIMIT) as usize;
        let mut keys = hottest(shown.iter().map(|(_, it)| &it.keys), limit);
        for (name, _) in &mut keys {
            if name.prefix.len() == name.len as usize {
                name.hash = hash(&name.prefix);
            }
        }
        HotReport {
            window_millis: u32::try_from(window.as_millis()).unwrap_or(u32::MAX),
            keyspaces,
            partitions: hottest(shown.iter().map(|(_, it)| &it.partitions), limit),
            keys,
        }
    }

    /// Begins a new window if its time has come.
    fn advance(&mut self, now: Tick) {
        let window = now.0 / WINDOW_NANOS;
        if window > self.window {
            self.before = std::mem::take(&mut self.present);
            if window > self.window + 1 {
                self.before.clear();
            }
            self.window = window;
        }
    }

    /// Begins to count a keyspace, at the expense of the others' entries. Returns `false` if there
    /// is no free id, because keyspaces were dropped and created within this window.
    #[cold]
    fn enter(&mut self, keyspace: KeyspaceId) -> bool {
        if self.present.len() >= MAX_KEYSPACES {
            return false;
        }
        let each = capacity(self.present.len() + 1);
        if each < capacity(self.present.len().max(1)) {
            for counted in self.present.values_mut() {
                counted.keys.shrink(each);
                counted.partitions.shrink(each);
            }
        }
        let counted = Counted {
            all: Usage::default(),
            sampled: 0,
            next: 1,
            keys: Summary::new(),
            partitions: Summary::new(),
        };
        self.present.insert(keyspace, counted);
        true
    }
}

impl Served<'_> {
    /// The counts of `weight` operations like this one.
    fn usage(&self, now: Tick, weight: u64) -> Usage {
        let is_refused = matches!(self.status, Status::Overloaded | Status::TooManyRequests);
        let micros = now.0.saturating_sub(self.since.0) / 1_000;
        Usage {
            reads: weight * u64::from(self.is_read),
            writes: weight * u64::from(!self.is_read),
            refused: weight * u64::from(is_refused),
            bytes: weight.saturating_mul(self.bytes as u64),
            micros: weight.saturating_mul(micros),
            max_micros: micros,
        }
    }

    /// A key that is kept whole gets its hash only when it is reported.
    fn name(&self, partition: PartitionId) -> KeyName {
        let kept = match self.key.get(..KeyName::MAX_PREFIX).map(str::from_utf8) {
            // A text that is cut stays a text.
            Some(Err(cut)) if cut.error_len().is_none() && self.key.len() > KeyName::MAX_PREFIX => {
                cut.valid_up_to()
            }
            _ => self.key.len().min(KeyName::MAX_PREFIX),
        };
        let is_whole = kept == self.key.len();
        KeyName {
            hash: if is_whole { 0 } else { hash(self.key) },
            keyspace: self.keyspace,
            partition,
            len: self.key.len() as u32,
            // A slice would keep the whole key in memory.
            prefix: Bytes::copy_from_slice(&self.key[..kept]),
        }
    }
}

fn hash(key: &[u8]) -> u64 {
    let first = blake3::hash(key).as_bytes().first_chunk().copied();
    first.map_or(0, u64::from_le_bytes)
}

/// The number of entries that each of so many keyspaces gets.
fn capacity(keyspaces: usize) -> usize {
    (ENTRIES / keyspaces).min(ENTRIES_EACH)
}

/// Adds summaries up, and returns the items with the most operations.
fn hottest<'a, T: Clone + Ord + 'a>(
    summaries: impl Iterator<Item = &'a Summary<T>>,
    limit: usize,
) -> Vec<(T, Usage)> {
    let mut sums = BTreeMap::<&T, (Usage, u32)>::new();
    for entry in summaries.flat_map(Summary::entries) {
        let (usage, samples) = sums.entry(&entry.item).or_default();
        *usage += entry.usage;
        *samples = samples.saturating_add(entry.samples);
    }
    sums.retain(|_, (usage, samples)| {
        *samples >= LEAST_SAMPLES || usage.requests() == u64::from(*samples)
    });
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, (usage, _))| Reverse(usage.requests()));
    let first = sums.into_iter().take(limit);
    first.map(|(item, it)| (item.clone(), it.0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: KeyspaceId = KeyspaceId(1);
    const QUIET: KeyspaceId = KeyspaceId(2);

    fn at(millis: u64) -> Tick {
        Tick(millis * 1_000_000)
    }

    /// Notes a read that took 2 ms. Its partition is the length of its key.
    fn read(hot: &mut HotKeys, millis: u64, keyspace: KeyspaceId, key: &[u8]) {
        let served = Served {
            keyspace,
            key,
            is_read: true,
            status: Status::Ok,
            bytes: key.len(),
            since: at(millis - 2),
        };
        hot.note(at(millis), served, || PartitionId(key.len() as u16));
    }

    fn keys(report: &HotReport) -> Vec<(&[u8], u64)> {
        let all = report.keys.iter();
        all.map(|(name, it)| (&*name.prefix, it.reads)).collect()
    }

    #[test]
    fn hot_keys_stand_out_of_many_cold_ones() {
        let mut hot = HotKeys::new(1);
        for i in 0..200_000_u64 {
            match i % 50 {
                0..10 => read(&mut hot, 10, BUSY, b"fifth"),
                10 => read(&mut hot, 10, BUSY, b"fiftieth"),
                _ => read(&mut hot, 10, BUSY, &i.to_le_bytes()),
            }
        }
        read(&mut hot, 10, QUIET, b"once");
        let report = hot.report(at(1_000), 10, |_| true);
        let [(b"fifth", first), (b"fiftieth", second), (b"once", 1)] = keys(&report)[..] else {
            panic!("{report:?}");
        };
        assert!((36_000..44_000).contains(&first), "{first}");
        assert!((2_500..5_500).contains(&second), "{second}");
        assert_eq!(report.keys[0].0.hash, hash(b"fifth"));
        let usage = report.keys[0].1;
        assert_eq!((usage.micros / first, usage.max_micros), (2_000, 2_000));
        assert_eq!(report.keyspaces[0].1.reads, 200_000);
        assert_eq!(report.partitions[0].0, (BUSY, PartitionId(8)));
        let entries = hot.present[&BUSY].partitions.entries().iter();
        let samples: u32 = entries.map(|it| it.samples).sum();
        assert!(samples < 7_000, "{samples}");
        let report = hot.report(at(1_000), 1, |keyspace| keyspace == QUIET);
        assert_eq!(keys(&report), [(&b"once"[..], 1)]);
    }

    #[test]
    fn probes_are_not_counted() {
        let mut hot = HotKeys::new(1);
        let served = Served {
            keyspace: KeyspaceId::DEFAULT,
            key: b"\x007\0probe",
            is_read: true,
            status: Status::NotFound,
            bytes: 8,
            since: at(0),
        };
        hot.note(at(0), served, || PartitionId(0));
        assert!(hot.present.is_empty());
    }

    #[test]
    fn operations_are_forgotten_after_two_windows() {
        let mut hot = HotKeys::new(1);
        read(&mut hot, 4_000, BUSY, b"a");
        read(&mut hot, 6_000, BUSY, b"a");
        for (millis, window, reads) in [(9_999, 9_999, 2), (12_000, 7_000, 1), (15_000, 5_000, 0)] {
            let report = hot.report(at(millis), 10, |_| true);
            let counted: u64 = keys(&report).iter().map(|it| it.1).sum();
            assert_eq!((report.window_millis, counted), (window, reads));
        }
        read(&mut hot, 15_000, BUSY, b"a");
        assert!(hot.report(at(25_000), 10, |_| true).keys.is_empty());
    }

    #[test]
    fn memory_is_bounded_with_long_keys_in_all_keyspaces() {
        let (mut hot, mut key) = (HotKeys::new(1), [b'k'; 4_096]);
        for keyspace in (1..MAX_KEYSPACES as u32 + 40).map(KeyspaceId) {
            for last in 0..if keyspace.0 < 40 { 130 } else { 3 } {
                key[4_095] = last;
                read(&mut hot, 10, keyspace, &key);
            }
        }
        let entries = || hot.present.values().flat_map(|it| it.keys.entries());
        assert_eq!(entries().count(), ENTRIES, "keys differ behind the prefix");
        let fixed = size_of::<summary::Entry<KeyName>>()
            + size_of::<summary::Entry<(KeyspaceId, PartitionId)>>();
        let bytes: usize = entries().map(|it| fixed + it.item.prefix.len()).sum();
        assert!(2 * bytes < 4 << 20, "{bytes}");
    }
}
