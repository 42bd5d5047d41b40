//! Staging: large records are written to segments of their own, ahead of the log.
//!
//! 1. [`Engine::stage`] appends a record's frame to the segment for large records and syncs it. No
//!    key holds the record yet.
//! 2. [`Engine::update_staged`] is an [`update`](Engine::update) whose frame in the log names that
//!    place instead of carrying the record.
//!
//! So small writes never wait behind megabytes in the log, and a large record is written only once.
//! A segment for large records is cold (see [`segment`](crate::log::segment)): its frames count
//! only if the index refers to them, and garbage in it is collected as usual. Its end in the
//! manifest rises with each flush. Replay raises it further for references that are newer. Records
//! that were staged and never used are garbage.

use std::sync::Arc;

use dunlin_protocol::register::Change;
use dunlin_protocol::{Ballot, Millis, Record};

use crate::disk::write_all;
use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::write::incoming::is_clusters_own;
use crate::engine::write::staged::{Stage, Staged};
use crate::error::WriteError;
use crate::key::{KeyRef, encode_key};
use crate::log::frame::{self, set_place};
use crate::log::listing::Listing;
use crate::log::segment::{Hold, SEGMENT_HEADER_LEN, Segment};
use crate::place::{Place, SEGMENTS_DIR};
use crate::sync::atomic::Ordering;

impl Engine {
    /// Whether a record is large enough to be [staged](Self::stage), as
    /// [`Options::stage_bytes`](crate::Options::stage_bytes) says. Staging it is optional.
    pub fn is_large(&self, record: &Record) -> bool {
        record
            .content
            .carried()
            .is_some_and(|value| value.len() >= self.options.stage_bytes)
    }

    /// Whether to [stage](Self::stage) a record. One that may not fit into a segment of the log
    /// has to be staged, so the options never limit which records an engine can store.
    pub fn should_stage(&self, key: KeyRef<'_>, record: &Record) -> bool {
        let needed = SEGMENT_HEADER_LEN + frame::BATCH_LEN + frame::max_len(key, record);
        // Only the log has a reserve.
        let needs_reserve = || is_clusters_own(key) && self.is_disk_full();
        needed as u64 > self.options.segment_bytes || self.is_large(record) && !needs_reserve()
    }

    /// Writes records to the segment for large ones and syncs once.
    ///
    /// This blocks for as long as the disk takes, so it belongs on a thread of its own. It holds no
    /// lock that reads, updates or the writer thread take.
    ///
    /// # Errors
    /// Nothing was staged. After [`WriteError::Io`] the engine is poisoned, as after any failed
    /// write or sync of a segment.
    pub fn stage(&self, records: &[(KeyRef<'_>, &Record)]) -> Result<Vec<Staged>, WriteError> {
        let unflushed = self.memtable.unflushed_bytes();
        if let Err(refusal) = self.backpressure.admit_staging(unflushed) {
            if refusal.wants_space {
                self.log.ask_for_space();
            }
            return Err(refusal.error);
        }
        let mut guard = self.stage.lock().expect("staging does not panic");
        let staged = self.append_staged(&mut guard, records);
        match &staged {
            Err(WriteError::DiskFull) => {
                // Incomplete frames must not take space that a flush needs.
                if let Some(stage) = &mut *guard {
                    self.cut_written(stage.hold.segment());
                    stage.end = stage.hold.segment().written();
                }
            }
            Err(error @ WriteError::Io { .. }) => self.backpressure.poison(error),
            _ => {}
        }
        staged
    }

    fn append_staged(
        &self,
        stage: &mut Option<Stage>,
        records: &[(KeyRef<'_>, &Record)],
    ) -> Result<Vec<Staged>, WriteError> {
        let mut staged = Vec::with_capacity(records.len());
        for (key, record) in records {
            let change = Change::Store {
                ballot: Ballot::ZERO,
            };
            let (mut item, value) = frame::encode_apart(*key, &change, record, Millis::NONE)?;
            let len = (item.len() + value.len()) as u64;
            let is_full = |stage: &mut Stage| {
                stage.end > SEGMENT_HEADER_LEN as u64
                    && stage.end + len > self.options.segment_bytes
            };
            if let Some(full) = stage.take_if(is_full) {
                sync(&full)?;
            }
            let current = match stage {
                Some(current) => current,
                None => stage.insert(self.new_stage()?),
            };
            let segment = current.hold.segment();
            let place = Place {
                segment: segment.id,
                offset: current.end,
                len: len as u32,
            };
            set_place(&mut item, place.segment, place.offset);
            write_all(&*segment.file, current.end, &item)
                .and_then(|()| write_all(&*segment.file, current.end + item.len() as u64, value))
                .map_err(WriteError::io_or_full(segment.id.file_name()))?;
            let hold = current.hold.clone();
            current.end += len;
            staged.push(Staged {
                head: record.head(),
                place,
                key: encode_key(*key),
                hold,
            });
        }
        // Nobody can say what the disk has after a failed sync, so the segment is put back only
        // after a successful one.
        if let Some(current) = stage.take() {
            sync(&current)?;
            *stage = Some(current);
        }
        count(&self.counters.staged, staged.len() as u64);
        let bytes = staged.iter().map(|staged| u64::from(staged.place.len));
        count(&self.counters.staged_bytes, bytes.sum());
        Ok(staged)
    }

    /// Makes a segment for large records. It is durable, and the manifest lists it, before anything
    /// refers to it.
    fn new_stage(&self) -> Result<Stage, WriteError> {
        let id = self.segments.new_id();
        let make = || {
            let segment = Segment::create_cold(&*self.disk, id, self.options.segment_bytes)?;
            segment.file.sync()?;
            self.disk.sync_dir(SEGMENTS_DIR)?;
            Ok(segment)
        };
        let segment: Arc<Segment> = make()
            .map_err(WriteError::io_or_full(id.file_name()))
            .inspect_err(|_| self.remove_unused(id))?;
        // The hold comes before the listing, or a flush could take the segment for unused.
        let hold = Hold::of(&segment);
        let mut manifest = self.lock_manifest();
        let mut changed = manifest.clone();
        changed.segments.insert(
            id,
            Listing {
                end: segment.written(),
                ..Listing::cold(segment.capacity)
            },
        );
        changed.next_segment = self.segments.next_id();
        self.segments.insert(segment.clone());
        self.replace_manifest(&mut manifest, changed)
            .inspect_err(|_| {
                self.segments.remove(id);
                // If the engine is poisoned, the next opening may find the new manifest.
                if !self.is_poisoned() {
                    self.remove_unused(id);
                }
            })?;
        drop(manifest);
        self.backlog
            .is_inventory_stale
            .store(true, Ordering::Relaxed);
        Ok(Stage {
            hold,
            end: segment.written(),
        })
    }
}

/// Syncs what was appended, so that it may be referred to.
fn sync(stage: &Stage) -> Result<(), WriteError> {
    let segment = stage.hold.segment();
    if segment.written() < stage.end {
        segment
            .file
            .sync()
            .map_err(WriteError::io_or_full(segment.id.file_name()))?;
        segment.set_written(stage.end);
    }
    Ok(())
}
