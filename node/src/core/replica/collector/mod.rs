//! [`ChunkCollector`]: removes the chunks that no key of this replica names any more
//! (docs/protocol.md 2.9).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::{KeyspaceId, Now, PartitionId, Tick};

use super::cold_read::Work;
use super::uploads::{Sweep, SweepPlace, Upload, Use};

/// Maximum number of unused uploads that the collector remembers. It notices others later.
const MAX_UNUSED: usize = 65_536;

/// Maximum number of expired uploads that one step removes.
const MAX_REMOVED: usize = 1_024;

/// How long unfinished uploads stay at most, while they have more bytes than their keyspace may.
const CROWDED_GRACE: Duration = Duration::from_secs(20);

/// When a replica removes chunks that no key names. The defaults are for production.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CollectorConfig {
    /// Pause between two steps, which look at a few uploads each.
    pub pause: Duration,
    /// How long the chunks of a replaced or deleted value stay after they were last read.
    pub replaced_grace: Duration,
    /// How long the chunks of an unfinished upload stay after the last one was stored.
    pub unfinished_grace: Duration,
}

impl Default for CollectorConfig {
    fn default() -> Self {
        Self {
            pause: Duration::from_secs(5),
            replaced_grace: Duration::from_secs(10 * 60),
            unfinished_grace: Duration::from_secs(60 * 60),
        }
    }
}

/// Goes through all uploads of the replica, a few at a time, and removes those that were unused for
/// a while. Other threads read and remove. This only remembers.
pub(super) struct ChunkCollector {
    config: CollectorConfig,
    place: SweepPlace,
    /// When the next step begins, or [`Tick::NEVER`] while one is under way.
    next_at: Tick,
    /// The quota of bytes that the keyspace of the present step has, or 0.
    max_bytes: u64,
    unused: BTreeMap<Upload, Unused>,
    /// The uploads of expired values, each with the time since which nobody has read it. As in
    /// [`Unused`], `None` lets that time begin at the next look.
    expired: BTreeMap<Upload, Option<Tick>>,
    /// When the next step was due before expired uploads were removed out of turn.
    resume_at: Option<Tick>,
    /// The uploads that another thread removes at this moment. No manifest may name them.
    removing: BTreeSet<Upload>,
    /// How often uploads were removed. What was found before the latest time may be gone.
    removals: u64,
}

/// An upload that was seen unused.
#[derive(Default)]
struct Unused {
    /// Since when. `None` after the upload was read or written: the time begins again when the
    /// collector next sees it.
    since: Option<Tick>,
    /// The bytes of its chunks if it is unfinished. No quota counts them.
    unfinished_bytes: u64,
}

impl ChunkCollector {
    pub(super) fn new(config: CollectorConfig) -> Self {
        Self {
            config,
            place: SweepPlace::default(),
            next_at: Tick(0),
            max_bytes: 0,
            unused: BTreeMap::new(),
            expired: BTreeMap::new(),
            resume_at: None,
            removing: BTreeSet::new(),
            removals: 0,
        }
    }

    pub(super) fn next_at(&self) -> Tick {
        self.next_at
    }

    pub(super) fn removals(&self) -> u64 {
        self.removals
    }

    pub(super) fn is_removing(&self, upload: &Upload) -> bool {
        self.removing.contains(upload)
    }

    /// Notes that a key names an upload now.
    pub(super) fn keep(&mut self, upload: &Upload) {
        self.unused.remove(upload);
        self.expired.remove(upload);
    }

    /// Notes that a chunk of an upload was read or stored.
    pub(super) fn touch(&mut self, upload: &Upload) {
        if let Some(unused) = self.unused.get_mut(upload) {
            unused.since = None;
        }
        if let Some(since) = self.expired.get_mut(upload) {
            *since = None;
        }
    }

    /// Notes that the value of an upload has expired.
    pub(super) fn expire(&mut self, upload: Upload) {
        if self.expired.len() < MAX_UNUSED {
            self.expired.entry(upload).or_default();
        }
    }

    /// Returns the work that removes the expired uploads which nobody has read for `grace`, unless
    /// a step is under way.
    pub(super) fn next_removal(&mut self, now: Now, grace: Duration) -> Option<Work> {
        if self.next_at == Tick::NEVER {
            return None;
        }
        let grace = grace.min(self.config.replaced_grace);
        for (upload, since) in &mut self.expired {
            if *since.get_or_insert(now.tick) + grace <= now.tick
                && self.removing.len() < MAX_REMOVED
            {
                self.removing.insert(*upload);
            }
        }
        if self.removing.is_empty() {
            return None;
        }
        self.resume_at = Some(std::mem::replace(&mut self.next_at, Tick::NEVER));
        Some(self.removal(now))
    }

    fn removal(&self, now: Now) -> Work {
        Work::Remove {
            uploads: self.removing.iter().copied().collect(),
            wall: now.wall,
        }
    }

    /// Returns the next step if its time has come.
    pub(super) fn next_step(&mut self, now: Now, placement: &Placement) -> Option<Work> {
        if self.next_at > now.tick {
            return None;
        }
        let topology = placement.topology();
        self.unused
            .retain(|upload, _| topology.keyspace(upload.keyspace).is_some());
        let keyspaces = topology.live_keyspaces().map(|keyspace| keyspace.id);
        let users = keyspaces.filter(|id| *id != KeyspaceId::SYSTEM);
        let Some(keyspace) = users.clone().find(|id| *id >= self.place.keyspace) else {
            // All keyspaces were seen.
            self.place = SweepPlace::default();
            self.next_at = now.tick + self.config.pause;
            return None;
        };
        if keyspace != self.place.keyspace {
            self.place = SweepPlace {
                keyspace,
                ..SweepPlace::default()
            };
        }
        self.next_at = Tick::NEVER;
        self.max_bytes = topology.keyspace(keyspace).map_or(0, |k| k.max_bytes);
        Some(Work::Sweep {
            place: self.place.clone(),
            last: PartitionId((topology.partitioning.count() - 1) as u16),
            wall: now.wall,
        })
    }

    /// Tries a step again later that could not begin.
    pub(super) fn postpone(&mut self, now: Tick) {
        self.next_at = now + self.config.pause;
        self.resume_at = None;
        self.removing.clear();
    }

    /// Takes the result of a step. Returns the work that removes what was unused for long enough.
    pub(super) fn take_sweep(&mut self, now: Now, sweep: Sweep) -> Option<Work> {
        let keyspace = self.place.keyspace;
        // Most keyspaces have no chunks in most partitions.
        let pause = if sweep.uploads.is_empty() {
            self.config.pause / 256
        } else {
            self.config.pause
        };
        self.place = sweep.next.unwrap_or(SweepPlace {
            keyspace: KeyspaceId(keyspace.0 + 1),
            ..SweepPlace::default()
        });
        let unfinished_grace = self.unfinished_grace(keyspace);
        for (upload, found) in sweep.uploads {
            let (grace, bytes) = match found {
                Use::Named => {
                    self.unused.remove(&upload);
                    continue;
                }
                Use::Expired => {
                    self.expire(upload);
                    continue;
                }
                Use::Replaced => (self.config.replaced_grace, 0),
                Use::Unfinished(bytes) => (unfinished_grace, bytes),
            };
            if self.unused.len() >= MAX_UNUSED && !self.unused.contains_key(&upload) {
                continue;
            }
            let unused = self.unused.entry(upload).or_default();
            unused.unfinished_bytes = bytes;
            let since = *unused.since.get_or_insert(now.tick);
            if since + grace <= now.tick {
                self.removing.insert(upload);
            }
        }
        if self.removing.is_empty() {
            self.next_at = now.tick + pause;
            return None;
        }
        Some(self.removal(now))
    }

    /// How long the unfinished uploads of the present step's keyspace stay.
    fn unfinished_grace(&self, keyspace: KeyspaceId) -> Duration {
        let own = self.unused.iter().filter(|(it, _)| it.keyspace == keyspace);
        let bytes = own.map(|(_, unused)| unused.unfinished_bytes);
        if self.max_bytes > 0 && bytes.sum::<u64>() > self.max_bytes {
            self.config.unfinished_grace.min(CROWDED_GRACE)
        } else {
            self.config.unfinished_grace
        }
    }

    /// Notes that the uploads are removed, except those that a key names again.
    pub(super) fn take_removed(&mut self, now: Tick) {
        self.removals += 1;
        for upload in std::mem::take(&mut self.removing) {
            self.unused.remove(&upload);
            self.expired.remove(&upload);
        }
        self.next_at = self.resume_at.take().unwrap_or(now + self.config.pause);
    }
}
