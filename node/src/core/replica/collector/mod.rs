//! [`ChunkCollector`]: removes the chunks that no key of this replica names any more
//! (docs/protocol.md 2.9).
//!
//! [`searches`] find unused uploads, which wait in [`unused`] for their grace period. Other threads
//! carry out the [`steps`], one at a time.

mod searches;
mod steps;
mod unused;

pub(crate) use steps::{Collected, CollectorStep};

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::register::{Change, Held, Register};
use dunlin_protocol::{Key, KeyspaceId, Now, Tick, Topology};
use dunlin_storage::Place;

use super::uploads::{StoredUpload, Upload};
use searches::Searches;
use steps::{Owners, Progress, Space, Task};
use unused::{Kind, Unused, UnusedUploads};

/// Searches stop at this many unused uploads. That counts as a full disk, and half as low space.
const MAX_UNUSED: usize = 131_072;
/// Beyond this, uploads without an owner are left to a later sweep, so that they stop no search.
const MAX_OWNERLESS: usize = MAX_UNUSED * 3 / 4;
/// Maximum number of uploads that one step removes.
const MAX_REMOVED: usize = 256;
/// Number of removals whose uploads are remembered.
const REMEMBERED_REMOVALS: usize = 32;
/// Maximum number of uploads in a generation of recent reads.
const MAX_READ: usize = 32_768;
/// Time between two steps while there is a backlog, and while there is none.
const STEP_PAUSE: Duration = Duration::from_millis(10);
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// The grace period if space is low, or if unused uploads exceed their keyspace's quota.
const SHORT_GRACE: Duration = Duration::from_secs(20);
/// How long a download may stall if the disk is full.
const STALLED_DOWNLOAD: Duration = Duration::from_secs(30);
/// The grace period of an expired value, usually and if space is low.
const EXPIRED_GRACE: Duration = Duration::from_secs(15);
const SHORT_EXPIRED_GRACE: Duration = Duration::from_secs(2);

/// When a replica removes chunks that no key names. The defaults are for production.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CollectorConfig {
    /// Time between two searches for the uploads that writes have left unused.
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

/// Decides which uploads are removed, and when.
#[derive(Default)]
pub(super) struct ChunkCollector {
    config: CollectorConfig,
    /// When the next step is due, or [`Tick::NEVER`] while one is in flight.
    next_at: Tick,
    /// What the last step found of the disk, and when.
    space: Space,
    measured_at: Tick,
    searches: Searches,
    unused: UnusedUploads,
    /// The uploads that a key has named during the step in flight, whose findings may be older.
    named: BTreeSet<Upload>,
    /// The uploads that were read since `rotated_at`, and in the generation before.
    read: [BTreeSet<Upload>; 2],
    rotated_at: Tick,
    /// The uploads that another thread is removing, in order. No manifest may name them.
    removing: Vec<Upload>,
    /// The number of removals so far, and the uploads of the latest ones, the newest first.
    removals: u64,
    removed: VecDeque<Vec<Upload>>,
}

/// Whether a change may remove a manifest from a register.
#[inline]
pub(super) fn drops_manifest(register: &Register<Place>, change: Option<&Change>) -> bool {
    let is_manifest = |held: &Held<Place>| held.head.chunked_len.is_some();
    let in_record = register.record.as_ref().is_some_and(is_manifest);
    let in_pending = (register.pending.as_ref()).is_some_and(|(_, held)| is_manifest(held));
    match change {
        None | Some(Change::Promise { .. } | Change::Purge) => false,
        Some(Change::Accept { .. }) => in_pending,
        Some(Change::Commit { .. }) => in_record,
        Some(Change::Store { .. } | Change::Forget) => in_record || in_pending,
    }
}

impl ChunkCollector {
    pub(super) fn new(config: CollectorConfig) -> Self {
        Self {
            config,
            ..Self::default()
        }
    }

    pub(super) fn next_at(&self) -> Tick {
        self.next_at
    }

    pub(super) fn removals(&self) -> u64 {
        self.removals
    }

    pub(super) fn is_removing(&self, upload: &Upload) -> bool {
        self.removing.binary_search(upload).is_ok()
    }

    /// Whether an upload may have been removed since [`removals`](Self::removals) returned `count`.
    pub(super) fn may_have_removed(&self, upload: &Upload, count: u64) -> bool {
        let since = (self.removals - count) as usize;
        let mut removed = self.removed.iter().take(since);
        since > self.removed.len() || removed.any(|it| it.binary_search(upload).is_ok())
    }

    /// Notes that a key names an upload now.
    pub(super) fn keep(&mut self, upload: Upload) {
        self.unused.remove(&upload);
        self.searches.note_manifest(&upload);
        if self.next_at == Tick::NEVER {
            self.named.insert(upload);
        }
    }

    /// Notes that a key may own an upload that it does not name.
    pub(super) fn release(&mut self, unit: Unit, key: &Key) {
        self.searches.include(unit).insert(key.as_bytes());
    }

    /// Restarts the grace period of an upload, because a request concerns one of its chunks.
    pub(super) fn touch(&mut self, upload: Upload, since: Tick) {
        if let Some(unused) = self.unused.get(&upload) {
            self.unused.insert(upload, Unused { since, ..unused });
        }
    }

    /// Notes that a chunk is stored.
    pub(super) fn note_write(&mut self, upload: Upload) {
        self.searches.note_chunk(upload);
    }

    /// Notes that the bytes of a chunk are read.
    pub(super) fn note_read(&mut self, upload: Upload, now: Tick) {
        self.rotate_reads(now);
        self.read[0].insert(upload);
        if let Some(unused) = self.unused.get(&upload)
            && unused.kind == Kind::Replaced
        {
            let kind = Kind::Downloading;
            self.unused.insert(upload, Unused { kind, ..unused });
        }
    }

    fn rotate_reads(&mut self, now: Tick) {
        if self.read[0].len() >= MAX_READ || now.since(self.rotated_at) > self.config.replaced_grace
        {
            self.read[1] = std::mem::take(&mut self.read[0]);
            self.rotated_at = now;
        }
    }

    /// Notes that a client's manifest was refused, because its upload of this size lacks chunks.
    pub(super) fn note_overtaken(&mut self, upload: Upload, bytes: u64, since: Tick) {
        if self.unused.len() < MAX_OWNERLESS {
            let kind = Kind::Overtaken;
            self.unused.insert(upload, Unused { kind, since, bytes });
        }
    }

    /// Notes that the value of an upload has expired.
    pub(super) fn expire(&mut self, upload: Upload, since: Tick) {
        let (kind, bytes) = (Kind::Expired, 0);
        if self.unused.len() >= MAX_UNUSED {
            *self.searches.include(upload.unit()) = Owners::All;
        } else if self.unused.get(&upload).is_none_or(|it| it.kind != kind) {
            self.unused.insert(upload, Unused { kind, since, bytes });
        }
    }

    /// Returns the grace period of a keyspace's uploads of one kind, which have this total size.
    fn grace(&self, keyspace: KeyspaceId, kind: Kind, bytes: u64, topology: &Topology) -> Duration {
        let Some(quota) = topology.keyspace(keyspace).map(|it| it.max_bytes) else {
            return Duration::ZERO;
        };
        let exceeds_quota = quota > 0 && bytes > quota;
        let is_full = self.space == Space::Exhausted || self.unused.len() >= MAX_UNUSED;
        let is_low = self.space >= Space::Low || self.unused.len() >= MAX_UNUSED / 2;
        let (replaced, unfinished) = (self.config.replaced_grace, self.config.unfinished_grace);
        match kind {
            Kind::Unfinished if exceeds_quota => unfinished.min(SHORT_GRACE),
            Kind::Unfinished => unfinished,
            Kind::Replaced | Kind::Overtaken if exceeds_quota || is_low => {
                replaced.min(SHORT_GRACE)
            }
            Kind::Downloading if is_full => replaced.min(STALLED_DOWNLOAD),
            Kind::Replaced | Kind::Overtaken | Kind::Downloading => replaced,
            Kind::Expired if self.space >= Space::Low => replaced.min(SHORT_EXPIRED_GRACE),
            Kind::Expired => replaced.min(EXPIRED_GRACE),
        }
    }

    /// Returns the next step if one is due.
    pub(super) fn next_step(&mut self, now: Now, topology: &Topology) -> Option<CollectorStep> {
        if self.next_at > now.tick {
            return None;
        }
        self.rotate_reads(now.tick);
        self.postpone(now.tick);
        let task = self.next_task(now.tick, topology)?;
        self.next_at = Tick::NEVER;
        let wall = now.wall;
        Some(CollectorStep { task, wall })
    }

    fn next_task(&mut self, now: Tick, topology: &Topology) -> Option<Task> {
        let grace = |keyspace, kind, bytes| self.grace(keyspace, kind, bytes, topology);
        let mut due = Vec::from_iter(self.unused.due(now, grace).take(MAX_REMOVED));
        let is_unmeasured = self.unused.len() > 0 && self.measured_at + self.config.pause <= now;
        if due.is_empty() {
            let has_capacity = self.unused.len() < MAX_UNUSED;
            let search = has_capacity.then(|| self.searches.next(now, self.config.pause, topology));
            return search.flatten().or(is_unmeasured.then_some(Task::Measure));
        }
        // A dropped keyspace is discarded as a whole.
        for upload in due.extract_if(.., |it| topology.keyspace(it.keyspace).is_none()) {
            self.unused.remove(&upload);
        }
        due.sort_unstable();
        self.removing.clone_from(&due);
        Some(Task::Remove(due))
    }

    /// Tries a step again later that could not begin.
    pub(super) fn postpone(&mut self, now: Tick) {
        self.next_at = now + self.config.pause.min(IDLE_PAUSE);
        self.removing.clear();
    }

    /// Takes the result of a step. Returns whether it was a removal.
    pub(super) fn resume(&mut self, now: Tick, collected: Collected) -> bool {
        let (pause, named) = (self.config.pause, std::mem::take(&mut self.named));
        (self.space, self.measured_at) = (collected.space, now);
        self.next_at = now + pause.min(STEP_PAUSE);
        match collected.progress {
            Progress::Measured => {}
            Progress::Listed(units) => self.searches.begin_sweep(now, pause, units),
            Progress::Searched {
                unused,
                checked,
                rest,
            } => {
                self.searches.advance(now, pause, checked, rest);
                for (stored, kind) in unused.iter().filter(|it| !named.contains(&it.0.upload)) {
                    self.take_unused(stored, *kind, now);
                }
            }
            Progress::Removed(count) => {
                self.take_removed(count, now);
                return true;
            }
        }
        false
    }

    /// Whether the last step found the disk short of space.
    pub(super) fn is_disk_short(&self) -> bool {
        self.space >= Space::Low
    }

    fn take_unused(&mut self, stored: &StoredUpload, kind: Kind, now: Tick) {
        let (upload, bytes) = (stored.upload, stored.bytes);
        let is_unfinished = kind == Kind::Unfinished;
        let was_read = || self.read.iter().any(|it| it.contains(&upload));
        let (kind, since) = match self.unused.get(&upload) {
            Some(known) if known.kind == kind => (kind, known.since),
            Some(known) if known.kind.has_owner() == kind.has_owner() => return,
            None if is_unfinished && self.unused.len() >= MAX_OWNERLESS => return,
            // A download of one chunk ends with its first read.
            _ if kind == Kind::Replaced && stored.chunks > 1 && was_read() => {
                (Kind::Downloading, now)
            }
            _ => (kind, now),
        };
        self.unused.insert(upload, Unused { kind, since, bytes });
    }

    fn take_removed(&mut self, count: usize, now: Tick) {
        let uploads = std::mem::take(&mut self.removing);
        uploads[..count]
            .iter()
            .for_each(|it| self.unused.remove(it));
        if count < uploads.len() {
            self.postpone(now);
        }
        self.removals += 1;
        self.removed.push_front(uploads);
        self.removed.truncate(REMEMBERED_REMOVALS);
    }
}
