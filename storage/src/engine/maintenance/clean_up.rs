//! Cleaning up: removing files that are no longer needed, or that were never listed.
//!
//! If a file cannot be removed, it stays until the engine is opened again, which removes everything
//! that the manifest does not list.

use std::io;

use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::maintenance::job::JobError;
use crate::error::WriteError;
use crate::index::digest_file::DigestsId;
use crate::log::segment::Segment;
use crate::manifest::Manifest;
use crate::place::{SegmentId, TABLES_DIR};
use crate::table::TableId;

impl Engine {
    pub(super) fn new_table_id(&self) -> TableId {
        self.new_table_ids(1)
    }

    /// Reserves consecutive ids, and returns the first.
    pub(super) fn new_table_ids(&self, count: u64) -> TableId {
        let mut manifest = self.lock_manifest();
        manifest.next_table += count;
        TableId(manifest.next_table - count)
    }

    /// Makes the names of new tables durable.
    pub(super) fn sync_tables(&self) -> Result<(), WriteError> {
        self.disk
            .sync_dir(TABLES_DIR)
            .map_err(WriteError::io(TABLES_DIR))
    }

    /// Removes from a manifest the segments that nothing needs any more, and returns them. They lie
    /// before the position from which the log is replayed, and neither tables nor the memtable
    /// refer to them.
    pub(super) fn take_dead(&self, manifest: &mut Manifest) -> Vec<SegmentId> {
        let position = manifest.position;
        // A segment is held until the index refers to it, so the hold is looked at first.
        let is_unused = |id: &SegmentId| {
            let segment = self.segments.get(*id);
            segment.is_some_and(|s| !s.is_held() && s.live() == 0 && s.is_named_before(position))
        };
        let dead = manifest.segments.extract_if(.., |id, listing| {
            listing.is_before(position) && listing.live == 0 && is_unused(id)
        });
        dead.map(|(id, _)| id).collect()
    }

    /// Removes segments that the manifest no longer lists.
    pub(super) fn remove_segments(&self, dead: &[SegmentId]) -> Result<(), WriteError> {
        for id in dead {
            debug_assert!(
                !self.lock_manifest().segments.contains_key(id),
                "a segment is deleted only when the durable manifest does not list it"
            );
            // Reads that use the segment now have it open. Others look the key up again.
            self.segments.remove(*id);
            self.disk
                .remove(&id.file_name())
                .map_err(WriteError::io(id.file_name()))?;
        }
        Ok(())
    }

    /// Removes tables that were never listed.
    pub(super) fn remove_tables(&self, files: &[TableId]) {
        files
            .iter()
            .for_each(|id| self.remove_file(&id.file_name()));
    }

    /// Removes new tables after a failed change of the manifest, unless the next opening may find
    /// the changed one.
    pub(super) fn remove_unlisted(&self, files: &[TableId]) {
        let manifest = self.lock_manifest();
        let is_listed = files
            .iter()
            .any(|id| manifest.tables.iter().any(|(listed, _)| listed == id));
        drop(manifest);
        if !self.is_poisoned() && !is_listed {
            self.remove_tables(files);
        }
    }

    /// Removes a file of digests that was never listed.
    pub(super) fn remove_digests(&self, id: DigestsId) {
        self.remove_file(&id.file_name());
    }

    /// Removes the file of a segment that was never listed. It may not have been made.
    pub(crate) fn remove_unused(&self, id: SegmentId) {
        match self.disk.remove(&id.file_name()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                count(&self.counters.unremoved, 1);
            }
            _ => {}
        }
    }

    /// Frees what a cold segment's file has after the part that is in use. If that fails, the next
    /// frames are written over it.
    pub(crate) fn cut_written(&self, segment: &Segment) {
        if segment.file.truncate(segment.written()).is_err() {
            count(&self.counters.unremoved, 1);
        }
    }

    pub(super) fn remove_file(&self, name: &str) {
        if self.disk.remove(name).is_err() {
            count(&self.counters.unremoved, 1);
        }
    }

    /// The error of a failed job. If it has met damage, that is noted.
    pub(super) fn job_failed(&self, error: JobError) -> WriteError {
        match error {
            JobError::Read(error) => {
                self.note_read_error(&error);
                WriteError::Read(error)
            }
            JobError::Write(error) => error,
        }
    }
}
