//! [`ChunkAudit`]: finds the chunks that this replica's values lack, and asks for them until they
//! are there.
//!
//! It compares all manifests with the index at the start and then every hour. In between it looks
//! at the uploads in which a read, the scrubber or a collection has met a bad chunk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_protocol::{Canary, ChunkKey, KeyspaceId, Now, Tick, Topology};
use dunlin_storage::Engine;

use super::Inspection;
use super::auditing::{AuditStep, Audited, Progress, in_turn};
use crate::core::replica::uploads::{SweepPlace, Upload};
use crate::core::replica::{DiskQueue, Store, Work};

/// Time between the beginnings of two passes.
const PERIOD: Duration = Duration::from_secs(60 * 60);
/// Maximum number of uploads that are remembered. The next pass finds the others.
const MAX_UPLOADS: usize = 65_536;
/// Maximum number of them that one step looks at again.
const REVISITS: usize = 64;
/// Maximum number of missing chunks that a replica remembers. It asks for the others when it is
/// next sent their manifest.
const MAX_MISSING: usize = 8192;

/// The state of the audit. Other threads read.
#[derive(Default)]
pub(crate) struct ChunkAudit {
    /// How many chunks each upload lacks, or 0 if that is not known yet.
    uploads: BTreeMap<Upload, u64>,
    progress: Progress,
    /// When the next pass is due, or `None` if the counts mean nothing without one.
    pass_at: Option<Tick>,
    has_counted: bool,
    /// Whether damage has made the audit start over.
    has_started_over: bool,
    is_running: bool,
    /// Missing chunks that no job is fetching yet: urgent ones, and ones that Installs need.
    fetch_queue: BTreeSet<(KeyspaceId, ChunkKey)>,
    repair_queue: BTreeSet<(KeyspaceId, ChunkKey)>,
}

impl ChunkAudit {
    /// Notes that an upload may lack a chunk.
    pub(in crate::core::replica) fn doubt(&mut self, upload: Upload) {
        if self.uploads.len() < MAX_UPLOADS {
            self.uploads.entry(upload).or_default();
        }
    }

    /// Notes that any upload may lack chunks.
    pub(crate) fn start_over(&mut self) {
        (self.pass_at, self.has_counted) = (None, false);
        self.has_started_over = true;
    }

    /// Whether [`missing`](Self::missing) may be incomplete, because the first pass is not over
    /// or damage is new.
    pub(crate) fn is_counting(&self, engine: &Engine) -> bool {
        !self.has_counted || self.has_new_damage(engine)
    }

    /// Whether the engine knows of a damaged chunk that no step has looked at.
    pub(crate) fn has_new_damage(&self, engine: &Engine) -> bool {
        let seen = self.progress.marks.as_deref().unwrap_or_default();
        engine
            .damaged_chunks()
            .iter()
            .any(|it| seen.binary_search(it).is_err())
    }

    /// Whether the pass after [`start_over`](Self::start_over) is not over.
    pub(crate) fn is_recounting(&self) -> bool {
        self.has_started_over && !self.has_counted
    }

    /// The number of damaged and missing chunks in each keyspace that has any.
    pub(crate) fn missing(&self) -> BTreeMap<KeyspaceId, u64> {
        let mut counts = BTreeMap::new();
        for (upload, count) in self.uploads.iter().filter(|(_, count)| **count > 0) {
            *counts.entry(upload.keyspace).or_default() += count;
        }
        counts
    }

    /// Notes that the replica lacks a chunk of a stored value or of a client's write.
    pub(crate) fn miss(&mut self, keyspace: KeyspaceId, chunk: ChunkKey) {
        if self.fetch_queue.len() < MAX_MISSING {
            self.fetch_queue.insert((keyspace, chunk));
            self.repair_queue.remove(&(keyspace, chunk));
        }
    }

    /// Notes that the replica lacks a chunk that only an Install needs. Its fetch is throttled.
    pub(crate) fn miss_for_repair(&mut self, keyspace: KeyspaceId, chunk: ChunkKey) {
        if self.repair_queue.len() < MAX_MISSING && !self.fetch_queue.contains(&(keyspace, chunk)) {
            self.repair_queue.insert((keyspace, chunk));
        }
    }

    /// Stops fetching such chunks of an upload.
    pub(in crate::core::replica) fn cancel_repair(&mut self, upload: &Upload) {
        let last = ChunkKey::owner(upload.partition, upload.id);
        let chunks = (upload.keyspace, ChunkKey { index: 0, ..last })..(upload.keyspace, last);
        while let Some(&chunk) = self.repair_queue.range(chunks.clone()).next() {
            self.repair_queue.remove(&chunk);
        }
    }

    /// Takes the next such chunk.
    pub(crate) fn next_for_repair(&mut self) -> Option<(KeyspaceId, ChunkKey)> {
        self.repair_queue.pop_first()
    }

    /// Whether chunks are missing that nobody fetches yet.
    pub(crate) fn lacks_chunks(&self) -> bool {
        !self.fetch_queue.is_empty() || !self.repair_queue.is_empty()
    }

    /// Takes the next urgent chunk, and the keyspace of its value.
    pub(crate) fn next_missing(&mut self) -> Option<(KeyspaceId, ChunkKey)> {
        self.fetch_queue.pop_first()
    }

    /// Begins the next step of the audit, if there is something to look at. Call it every round.
    pub(crate) fn advance(
        &mut self,
        now: Now,
        topology: &Topology,
        store: &Store,
        reads: &mut DiskQueue,
    ) {
        let engine = &store.engine;
        if engine.is_disk_full() {
            self.repair_queue.clear();
        }
        if self.is_running {
            return;
        }
        let progress = &mut self.progress;
        if self
            .pass_at
            .is_none_or(|at| at <= now.tick && progress.places.is_empty())
        {
            self.pass_at = Some(now.tick + PERIOD);
            let units = store.units(engine.chunk_partitions());
            let start = |unit| SweepPlace { unit, after: None };
            progress.places = units.into_iter().map(start).collect();
        }
        progress
            .places
            .retain(|it| topology.keyspace(it.unit.keyspace).is_some());
        self.uploads
            .retain(|it, _| topology.keyspace(it.keyspace).is_some());
        self.has_counted |= progress.places.is_empty();
        let had_marks = progress
            .marks
            .as_ref()
            .map_or(progress.steps > 0, |it| !it.is_empty());
        let has_marks = had_marks || progress.is_unstored || engine.has_damaged_chunks();
        if has_marks || !progress.places.is_empty() || !self.uploads.is_empty() {
            let step = AuditStep {
                uploads: in_turn(self.uploads.keys().copied(), REVISITS, progress.steps).collect(),
                progress: progress.clone(),
                wall: now.wall,
            };
            let work = Box::new(Work::Inspect(Inspection::Audit(step)));
            self.is_running = reads.defer(work, store, now.tick).is_ok();
        }
    }

    /// Takes the result of a step, and has the missing chunks fetched.
    pub(crate) fn resume(&mut self, found: Audited, engine: &Engine) {
        (self.progress, self.is_running) = (found.progress, false);
        let has_space = !engine.is_disk_full() && !engine.is_poisoned();
        for (upload, lack) in found.uploads {
            self.doubt(upload);
            let Ok((key, mut missing)) = lack else {
                continue;
            };
            if Canary::ChunksStayRotten.is_planted() {
                missing.clear();
            }
            let count = missing.len() as u64;
            if count == 0 {
                self.uploads.remove(&upload);
            } else if let Some(known) = self.uploads.get_mut(&upload)
                && std::mem::replace(known, count) == 0
            {
                let (keyspace, key) = (upload.keyspace.0, key.escape_ascii());
                warn!(keyspace, %key, count, "chunks are damaged or missing; fetching them");
            }
            for chunk in missing.into_iter().filter(|_| has_space) {
                self.miss(upload.keyspace, chunk);
            }
        }
    }
}
