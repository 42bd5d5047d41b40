//! `Job`: writing new tables from merged entries, slice by slice.

use std::sync::Arc;

use dunlin_protocol::Millis;

use crate::discards::Discards;
use crate::disk::Disk;
use crate::error::{ReadError, WriteError};
use crate::index::indexed::Indexed;
use crate::index::merging::Merging;
use crate::manifest::Manifest;
use crate::table::marker::is_marker;
use crate::table::{Table, TableId, TableWriter};

/// A table ends at a boundary if it has at least this fraction (1 / 4) of its full length.
const SHORTEST_PART: u64 = 4;

/// Writes tables, a slice at a time. Until the manifest lists them, nothing refers to them.
pub(crate) struct Job {
    merging: Merging,
    /// The last key to write, or `None` for all.
    upto: Option<Vec<u8>>,
    writer: Option<TableWriter>,
    /// A table that could not be finished.
    unfinished: Option<TableId>,
    pub(crate) outputs: Vec<Arc<Table>>,
    /// Nothing older lies below, so markers of forgotten keys have nothing to hide and are dropped.
    is_lowest: bool,
    /// Bytes that were moved so far.
    moved: u64,
    /// Bytes that compression has saved in finished tables.
    saved: u64,
    /// The log position that the tables cover.
    position: u64,
    table_bytes: u64,
    /// Keys after which tables should end, the highest first.
    boundaries: Vec<Vec<u8>>,
    /// Maximum number of tables. The last one takes all remaining entries.
    pub(crate) most_tables: Option<u64>,
    compresses: bool,
    /// Whether writes are being throttled for it.
    pub(crate) is_urgent: bool,
    /// Promises from before this time are left out where nothing needs them.
    promises_before: Millis,
    /// What was discarded before the job began. It is left out.
    pub(crate) discards: Arc<Discards>,
}

/// Why a job cannot continue.
#[derive(Debug)]
pub(crate) enum JobError {
    Read(ReadError),
    Write(WriteError),
}

impl Job {
    pub(crate) fn new(merging: Merging, is_lowest: bool, position: u64, table_bytes: u64) -> Self {
        Self {
            merging,
            upto: None,
            writer: None,
            unfinished: None,
            outputs: Vec::new(),
            is_lowest,
            moved: 0,
            saved: 0,
            position,
            table_bytes,
            boundaries: Vec::new(),
            most_tables: None,
            compresses: false,
            is_urgent: false,
            promises_before: Millis(0),
            discards: Arc::default(),
        }
    }

    /// Sets whether blocks are compressed where that pays.
    pub(crate) fn compressing(self, compresses: bool) -> Self {
        Self { compresses, ..self }
    }

    /// Ends tables at the next level's table boundaries. Otherwise a table there would be
    /// rewritten for both tables that overlap it.
    pub(crate) fn aligned_with(mut self, below: &[Arc<Table>]) -> Self {
        self.boundaries = below
            .iter()
            .rev()
            .map(|it| it.meta().largest.clone())
            .collect();
        self
    }

    /// Limits the number of tables to plenty for this input, so that their ids can be reserved.
    pub(crate) fn limited_for(mut self, input_bytes: u64) -> Self {
        self.most_tables = Some(input_bytes * SHORTEST_PART / self.table_bytes + 1);
        self
    }

    /// Leaves out discarded data.
    pub(crate) fn without(mut self, discards: Arc<Discards>) -> Self {
        self.discards = discards;
        self
    }

    /// Leaves out promises from before this time.
    pub(crate) fn without_promises(mut self, before: Millis) -> Self {
        self.promises_before = before;
        self
    }

    /// Makes the job end at this key.
    pub(crate) fn upto(mut self, last: Option<Vec<u8>>) -> Self {
        self.upto = last;
        self
    }

    /// Moves about `slice_bytes` bytes. Returns whether the job is finished.
    pub(crate) fn run(
        &mut self,
        disk: &dyn Disk,
        slice_bytes: u64,
        mut new_id: impl FnMut() -> TableId,
    ) -> Result<bool, JobError> {
        let slice_end = self.moved.saturating_add(slice_bytes);
        while let Some(key) = self.merging.key() {
            if self.upto.as_ref().is_some_and(|last| key > last.as_slice()) {
                break;
            }
            if self.moved >= slice_end {
                return Ok(false);
            }
            if self
                .boundaries
                .pop_if(|last| key > last.as_slice())
                .is_some()
            {
                self.split_from(self.table_bytes / SHORTEST_PART)?;
                continue;
            }
            let body = self.merging.body();
            self.moved += (key.len() + body.len()) as u64 + 8;
            let is_void = self.is_lowest && is_marker(body) || self.discards.has_key(key);
            if !is_void {
                let writer = match &mut self.writer {
                    Some(writer) => writer,
                    None => {
                        let id = new_id();
                        let created = TableWriter::create(disk, id, self.is_lowest);
                        let mut created = created.map_err(failed(id))?;
                        created.is_urgent = self.is_urgent;
                        self.writer.insert(created.compressing(self.compresses))
                    }
                };
                let purged = Indexed::purged(body, self.promises_before);
                let body = purged.as_deref().unwrap_or(body);
                writer.add(key, body).map_err(failed(writer.id()))?;
                if let Some(time) = Indexed::expiry(body) {
                    writer.note_expiry(time);
                }
                if let Some(since) = Indexed::aging_since(body) {
                    writer.note_age(since);
                }
                self.split_from(self.table_bytes)?;
            }
            self.merging.advance().map_err(JobError::Read)?;
        }
        self.finish_table()?;
        Ok(true)
    }

    /// Finishes the current table if it has this length, and if another one may follow.
    #[inline]
    fn split_from(&mut self, len: u64) -> Result<(), JobError> {
        if self.writer.as_ref().is_some_and(|it| it.len() >= len)
            && self
                .most_tables
                .is_none_or(|most| self.outputs.len() as u64 + 1 < most)
        {
            self.finish_table()?;
        }
        Ok(())
    }

    fn finish_table(&mut self) -> Result<(), JobError> {
        let Some(writer) = self.writer.take() else {
            return Ok(());
        };
        let id = writer.id();
        self.saved += writer.saved();
        let table = writer.finish(self.position).map_err(|error| {
            self.unfinished = Some(id);
            failed(id)(error)
        })?;
        self.outputs.push(Arc::new(table));
        Ok(())
    }

    /// Notes in the manifest that lists the new tables what they may have of data that were
    /// discarded since the job began.
    pub(crate) fn note_discards(&self, manifest: &mut Manifest) {
        if !self.outputs.is_empty() {
            let next_table = manifest.next_table;
            manifest.discards.outlast(&self.discards, next_table);
        }
    }

    /// All files that were made, including incomplete ones.
    pub(crate) fn files(&self) -> Vec<TableId> {
        let begun = self
            .writer
            .iter()
            .map(TableWriter::id)
            .chain(self.unfinished);
        self.outputs
            .iter()
            .map(|table| table.id())
            .chain(begun)
            .collect()
    }

    /// Bytes that were moved so far, as they are stored.
    pub(crate) fn moved_bytes(&self) -> u64 {
        let saved = self.saved + self.writer.as_ref().map_or(0, TableWriter::saved);
        self.moved.saturating_sub(saved)
    }

    /// The length of all finished tables.
    pub(crate) fn written_bytes(&self) -> u64 {
        let outputs = self.outputs.iter();
        outputs.map(|table| table.meta().file_len).sum()
    }
}

fn failed(id: TableId) -> impl FnOnce(std::io::Error) -> JobError {
    move |error| JobError::Write(WriteError::io_or_full(id.file_name())(error))
}
