//! [`ChunkCollector`]: removes the chunks that no key of this replica names any more
//! (docs/protocol.md 2.9).
//!
//! [`searches`] find unused uploads, which wait in [`unused`] for their grace period. Other threads
//! carry out the [`steps`], one at a time.

mod refusals;
mod searches;
mod steps;
mod unused;

pub(super) use refusals::Refusal;
pub(crate) use steps::{Collected, CollectorStep};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::register::{Change, Held, Register};
use dunlin_protocol::{Key, KeyspaceId, Now, Tick, Topology};
use dunlin_storage::Place;

use super::damage::ChunkAudit;
use super::uploads::{StoredUpload, Upload};
use refusals::Refusals;
use searches::Searches;
use steps::{Owners, Progress, Task};
use unused::{Kind, Unused, UnusedUploads};

/// Searches stop at this many unused uploads. Half of it counts as low disk space.
const MAX_UNUSED: usize = 131_072;
/// Beyond this, uploads without an owner are left to a later sweep, so that they stop no search.
const MAX_OWNERLESS: usize = MAX_UNUSED * 3 / 4;
/// Maximum number of uploads that one step removes.
const MAX_REMOVED: usize = 256;
/// Number of removals whose uploads are remembered.
const REMEMBERED_REMOVALS: usize = 32;
/// How long a download's heartbeat keeps the full grace period in force, and for how many uploads.
const LEASE: Duration = Duration::from_secs(20);
const MAX_LEASES: usize = 16_384;
/// Time between two steps while there is a backlog, and while there is none.
const STEP_PAUSE: Duration = Duration::from_millis(10);
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// The grace period of replaced values if space is low, or if they exceed their keyspace's quota.
const SHORT_GRACE: Duration = Duration::from_secs(30);
/// The grace period of unfinished uploads that exceed the quota.
const CROWDED_GRACE: Duration = Duration::from_secs(20);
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
    /// What the last step found of the disk.
    is_disk_short: bool,
    refusals: Refusals,
    review_at: Tick,
    searches: Searches,
    unused: UnusedUploads,
    /// The uploads that a key has named during the step in flight, whose findings may be older.
    named: BTreeSet<Upload>,
    leases: BTreeMap<Upload, Lease>,
    /// The uploads that another thread is removing, in order. No manifest may name them.
    removing: Vec<Upload>,
    /// The number of removals so far, and the uploads of the latest ones, the newest first.
    removals: u64,
    removed: VecDeque<Vec<Upload>>,
}

/// Says that a download is in progress.
#[derive(Default)]
struct Lease {
    until: Tick,
    /// The upload's kind before it became [`Kind::Leased`].
    kind: Option<Kind>,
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
        self.refusals.remove(&upload);
        self.searches.note_manifest(&upload);
        if self.next_at == Tick::NEVER {
            self.named.insert(upload);
        }
    }

    /// Releases a key's upload if a change may remove a manifest from its register.
    #[inline]
    pub(super) fn note_change(
        &mut self,
        unit: Unit,
        key: &Key,
        register: &Register<Place>,
        change: Option<Change>,
    ) {
        let is_manifest = |held: &Held<Place>| held.head.chunked_len.is_some();
        let in_record = register.record.as_ref().is_some_and(is_manifest);
        let in_pending = (register.pending.as_ref()).is_some_and(|(_, held)| is_manifest(held));
        let drops_manifest = match change {
            None | Some(Change::Promise { .. } | Change::Purge) => false,
            Some(Change::Accept { .. }) => in_pending,
            Some(Change::Commit { .. }) => in_record,
            Some(Change::Store { .. } | Change::Forget) => in_record || in_pending,
        };
        if drops_manifest {
            self.release(unit, key);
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
    pub(super) fn note_write(&mut self, upload: Upload, now: Tick) {
        self.touch(upload, now);
        self.searches.note_chunk(upload);
    }

    /// Notes a read without a value: the heartbeat of a download, or an upload that resumes.
    pub(super) fn note_probe(&mut self, upload: Upload, now: Tick) {
        if self
            .unused
            .get(&upload)
            .is_some_and(|it| !it.kind.has_owner())
        {
            self.touch(upload, now);
        } else if self.leases.len() < MAX_LEASES || self.leases.contains_key(&upload) {
            self.leases.entry(upload).or_default().until = now + LEASE;
        }
    }

    fn end_leases(&mut self, now: Tick) {
        self.leases.retain(|upload, lease| {
            if lease.until <= now
                && let Some(kind) = lease.kind
                && let Some(unused) = self.unused.get(upload).filter(|it| it.kind == Kind::Leased)
            {
                self.unused.insert(*upload, Unused { kind, ..unused });
            }
            now < lease.until
        });
    }

    /// Notes that a manifest was refused, because its upload lacks chunks.
    pub(super) fn note_refusal(&mut self, refusal: Refusal, now: Tick) {
        self.touch(refusal.upload, now);
        let until = now + self.config.unfinished_grace;
        self.refusals.insert(refusal, until);
    }

    /// Notes that the value of an upload has expired.
    pub(super) fn expire(&mut self, upload: Upload, since: Tick) {
        let (kind, bytes) = (Kind::Expired, 0);
        if self.unused.len() >= MAX_UNUSED {
            *self.searches.include(upload.unit()) = Owners::All;
        } else if (self.unused.get(&upload))
            .is_none_or(|it| ![kind, Kind::Leased].contains(&it.kind))
        {
            self.unused.insert(upload, Unused { kind, since, bytes });
        }
    }

    /// Returns the grace period of a keyspace's uploads of one kind, which have this total size.
    fn grace(&self, keyspace: KeyspaceId, kind: Kind, bytes: u64, topology: &Topology) -> Duration {
        let Some(quota) = topology.keyspace(keyspace).map(|it| it.max_bytes) else {
            return Duration::ZERO;
        };
        let exceeds_quota = quota > 0 && bytes > quota;
        let is_low = self.is_disk_short || self.unused.len() >= MAX_UNUSED / 2;
        let (replaced, unfinished) = (self.config.replaced_grace, self.config.unfinished_grace);
        match kind {
            Kind::Unfinished if exceeds_quota => unfinished.min(CROWDED_GRACE),
            Kind::Unfinished => unfinished,
            Kind::Replaced | Kind::Superseded if exceeds_quota || is_low => {
                replaced.min(SHORT_GRACE)
            }
            Kind::Replaced | Kind::Superseded | Kind::Leased => replaced,
            Kind::Expired if self.is_disk_short => replaced.min(SHORT_EXPIRED_GRACE),
            Kind::Expired => replaced.min(EXPIRED_GRACE),
        }
    }

    /// Returns the next step if one is due.
    pub(super) fn next_step(&mut self, now: Now, topology: &Topology) -> Option<CollectorStep> {
        if self.next_at > now.tick {
            return None;
        }
        self.end_leases(now.tick);
        self.postpone(now.tick);
        let task = self.next_task(now.tick, topology)?;
        self.next_at = Tick::NEVER;
        let wall = now.wall;
        Some(CollectorStep { task, wall })
    }

    fn next_task(&mut self, now: Tick, topology: &Topology) -> Option<Task> {
        let pause = self.config.pause;
        let grace = |keyspace, kind, bytes| self.grace(keyspace, kind, bytes, topology);
        let mut due = Vec::from_iter(self.unused.due(now, grace).take(MAX_REMOVED));
        if !due.is_empty() || self.searches.has_backlog() {
            self.next_at = now + pause.min(STEP_PAUSE);
        }
        due.retain(|upload| !self.spare(*upload, now, topology));
        if !due.is_empty() {
            due.sort_unstable();
            self.removing.clone_from(&due);
            return Some(Task::Remove(due));
        }
        if self.review_at <= now {
            self.review_at = now + pause.max(IDLE_PAUSE);
            let refusals = self.refusals.recent(now);
            // The step also measures the free space.
            if refusals.len() + self.unused.len() > 0 {
                return Some(Task::Review(refusals));
            }
        }
        if self.unused.len() >= MAX_UNUSED {
            return None;
        }
        self.searches.next(now, pause, self.is_disk_short, topology)
    }

    /// Requeues or forgets a due upload that is not to be removed. Returns whether it did.
    fn spare(&mut self, upload: Upload, now: Tick, topology: &Topology) -> bool {
        let exists = topology.keyspace(upload.keyspace).is_some();
        let Some(unused) = self.unused.get(&upload).filter(|_| exists) else {
            // A dropped keyspace is discarded as a whole.
            self.unused.remove(&upload);
            return true;
        };
        let replicas = topology.replicas(upload.keyspace, upload.partition);
        match (unused.kind, self.leases.get_mut(&upload)) {
            // A transfer copies the chunks before their manifests.
            (Kind::Unfinished, _) if replicas.is_some_and(|it| it.new.is_some()) => {
                self.touch(upload, now);
            }
            (Kind::Replaced | Kind::Expired, Some(lease)) => {
                lease.kind = Some(unused.kind);
                let kind = Kind::Leased;
                self.unused.insert(upload, Unused { kind, ..unused });
            }
            _ => return false,
        }
        true
    }

    /// Tries a step again later that could not begin.
    pub(super) fn postpone(&mut self, now: Tick) {
        self.next_at = now + self.config.pause.min(IDLE_PAUSE);
        self.removing.clear();
    }

    /// Takes the result of a step. Returns whether it was a removal.
    pub(super) fn resume(
        &mut self,
        now: Tick,
        collected: Collected,
        audit: &mut ChunkAudit,
    ) -> bool {
        let (pause, named) = (self.config.pause, std::mem::take(&mut self.named));
        self.is_disk_short = collected.is_disk_short;
        self.next_at = now + pause.min(STEP_PAUSE);
        match collected.progress {
            Progress::Superseded(uploads) => {
                for refusal in uploads.iter().filter_map(|it| self.refusals.remove(it)) {
                    audit.cancel_repair(&refusal.upload);
                    if self.unused.len() < MAX_OWNERLESS {
                        let (kind, since, bytes) = (Kind::Superseded, now, refusal.value_len);
                        self.unused
                            .insert(refusal.upload, Unused { kind, since, bytes });
                    }
                }
            }
            Progress::Listed(units) => self.searches.begin_sweep(now, pause, units),
            Progress::Searched { unused, cost, rest } => {
                self.searches.advance(now, pause, cost, rest);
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
        self.is_disk_short
    }

    fn take_unused(&mut self, stored: &StoredUpload, kind: Kind, now: Tick) {
        let (upload, bytes) = (stored.upload, stored.bytes);
        let is_unfinished = kind == Kind::Unfinished;
        let since = match self.unused.get(&upload) {
            Some(known) if known.kind == kind => known.since,
            Some(known) if known.kind.has_owner() == kind.has_owner() => return,
            None if is_unfinished && self.unused.len() >= MAX_OWNERLESS => return,
            _ => now,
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
