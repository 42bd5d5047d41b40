//! Merging tables of one level into the next.
//!
//! Flushes add tables to level 0. As soon as there are four, or eight in a large and busy engine,
//! all of them are merged into level 1. Level 1 and each deeper level is one run of tables without
//! overlaps. A level that is longer than its target hands down the table that overlaps least with
//! the next level. The target of each level is ten times that of the level above, but a large
//! engine doubles level 1 along with level 0.
//!
//! If several levels are too long, the one that exceeds its target most goes first. If level 0
//! always went first, level 1 would grow without bound under load, and each compaction into it
//! would take longer than the one before. But a level may be too long because the memtable was
//! larger once. Such a level does not keep a level 0 of twelve tables waiting, or writes would be
//! refused until it is short.
//!
//! A level also hands tables down if more than a fifth of all entries are superseded. When idle, a
//! seventeenth is enough, or a hundredth if much was written since the tables were last tidy. When
//! idle, the markers of forgotten keys go down, too, until nothing is left of these keys. On a full
//! disk a few superseded entries are enough, and tables go down one by one, in pieces
//! ([`IncrementalCompaction`]).
//!
//! All compactions leave out discarded data. When no level is too long, the tables that still have
//! some are rewritten. A table that has nothing else is removed unread.

use std::sync::Arc;

use crate::disk::Wait;
use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::maintenance::compaction::handoff::Merge;
use crate::engine::maintenance::compaction::incremental::{Extent, IncrementalCompaction, Piece};
use crate::engine::maintenance::compaction::state::{Compaction, CompactionState};
use crate::engine::maintenance::job::{Job, JobError};
use crate::error::{ReadError, WriteError};
use crate::index::levels::{Levels, MAX_LEVELS};
use crate::index::merging::{Merging, Source};
use crate::index::view::View;
use crate::stopwatch::Stopwatch;
use crate::sync::atomic::Ordering;
use crate::table::{PassedOver, RunCursor, Table};

/// Level 0 is merged when it has this many tables.
pub(crate) const COMPACT_AT: usize = 4;
/// An engine is large if its levels below level 0 hold this many memtables.
const LARGE_FROM: u64 = 2;
/// The target length of a level, as a multiple of the level above.
const GROWTH: u64 = 10;
/// When idle, a few superseded entries are reason enough to merge all tables, if at least this
/// fraction of their length (1 / 8) was written since they were last tidy. So tidying writes at
/// most eight times as much as was written.
const REWRITTEN_FOR: u64 = 8;
/// What a level has had since the engine was opened counts as at most three times its target, so
/// level 0 goes first when it has three times [`COMPACT_AT`] tables.
const INHERITED_FULLNESS: u64 = 3;
/// Forgotten keys are worth rewriting all tables for if they are this fraction (1 / 256) of all
/// entries, or if the tables are shorter than half a memtable.
const ENTRIES_PER_FORGOTTEN: u64 = 256;
/// Expired values are worth that if they take this fraction (1 / 4) of the tables' length.
const EXPIRED_PART: u64 = 4;
/// So many superseded entries are never worth a compaction.
const FEW_ENTRIES: u64 = 64;

impl Engine {
    /// Does maintenance's next part of a compaction. Returns whether one is or was in progress.
    pub(crate) fn compaction_step(
        &self,
        compactions: &mut CompactionState,
        slice_bytes: u64,
    ) -> Result<bool, WriteError> {
        let mut step = || {
            if !self.handoff.is_begun() && !self.hand_off_next(compactions)? {
                return Ok(false);
            }
            if !self.delegates() {
                self.handoff.merge(&*self.disk, slice_bytes);
            }
            if self.handoff.has_ended()
                && let Some(merge) = self.handoff.take()
            {
                self.pace.set_merged(0);
                self.end_compaction(compactions, merge)?;
                // The compaction thread need not wait until the inputs are deleted.
                if self.may_defer_deletions() {
                    self.hand_off_next(compactions)?;
                }
            }
            Ok(true)
        };
        let stepped = step();
        compactions.has_failed = stepped.is_err();
        stepped
    }

    /// Returns `false` if no compaction is due.
    fn hand_off_next(&self, compactions: &mut CompactionState) -> Result<bool, WriteError> {
        let Some(mut compaction) = self.begin_next(compactions, &self.view())? else {
            return Ok(false);
        };
        compaction.job.is_urgent = self.pace.is_behind();
        let first = self.new_table_ids(compaction.job.most_tables.unwrap_or(0));
        self.handoff.begin(compaction, first);
        self.wake_compaction();
        Ok(true)
    }

    /// Installs the tables of a merge that has ended, or removes them if it has failed.
    fn end_compaction(
        &self,
        compactions: &mut CompactionState,
        merge: Merge,
    ) -> Result<(), WriteError> {
        let Merge {
            compaction, error, ..
        } = merge;
        let (files, piece) = (compaction.job.files(), compaction.piece.clone());
        if let Some(error) = error {
            match &error {
                JobError::Read(ReadError::Damaged(_)) => {
                    compactions.damaged.extend(&compaction.inputs)
                }
                JobError::Read(_) => {}
                JobError::Write(_) => compactions.handed_down = Default::default(),
            }
            drop(compaction);
            self.remove_tables(&files);
            return Err(self.job_failed(error));
        }
        let installed = self
            .mark_lost(&compaction.lost)
            .and_then(|()| self.install_compaction(compaction));
        installed.inspect_err(|_| self.remove_unlisted(&files))?;
        if let (Some(incremental), Some(piece)) = (&mut compactions.incremental, piece) {
            incremental.note(piece.upto);
        }
        Ok(())
    }

    /// Begins the most urgent compaction, if any is due.
    fn begin_next(
        &self,
        compactions: &mut CompactionState,
        view: &View,
    ) -> Result<Option<Compaction>, WriteError> {
        if let Some(compaction) = remove_void(view) {
            return Ok(Some(compaction));
        }
        if let Some(piece) = self.next_piece(compactions, view) {
            return self.begin_piece(compactions, view, piece).map(Some);
        }
        match self.next_compaction(view) {
            Some(level) => self.begin_compaction(compactions, view, level).map(Some),
            None => self.begin_cleaning(compactions, view),
        }
    }

    /// Whether tables have to be merged, or rewritten without discarded data.
    pub(crate) fn is_compaction_due(&self, view: &View) -> bool {
        let condemned = self.rot.condemned().clone();
        view.discards.is_pending()
            || !condemned.is_empty() && view.levels.tables().any(|it| condemned.contains(&it.id()))
            || self.next_compaction(view).is_some()
    }

    /// Whether a table has to be rewritten, without discarded data or without damage.
    fn is_unclean(&self, view: &View, table: &Table) -> bool {
        view.may_have_discarded(table) || self.rot.condemned().contains(&table.id())
    }

    /// The target length of a level below level 0.
    pub(crate) fn target_bytes(&self, levels: &Levels, level: usize) -> u64 {
        let is_doubled = level == 1 && self.has_much_data(levels);
        self.base_bytes(level) << u32::from(is_doubled)
    }

    /// The target without doubling, which must not let a level grow further under overload.
    fn base_bytes(&self, level: usize) -> u64 {
        self.options.memtable_bytes * COMPACT_AT as u64 * GROWTH.pow(level.saturating_sub(1) as u32)
    }

    fn has_much_data(&self, levels: &Levels) -> bool {
        let deep: u64 = (1..MAX_LEVELS).map(|level| levels.bytes(level)).sum();
        deep >= LARGE_FROM * self.options.memtable_bytes
    }

    /// The number of tables at which level 0 is merged. Larger batches cost reads a few more Bloom
    /// filters, and save rewrites in the next two levels.
    pub(crate) fn level0_trigger(&self, levels: &Levels) -> usize {
        if self.has_much_data(levels) && !self.log.is_idle() {
            2 * COMPACT_AT
        } else {
            COMPACT_AT
        }
    }

    /// A level's length as a multiple of its target. Level 0 is measured in tables, because a read
    /// has to look into each of them.
    fn fullness(&self, levels: &Levels, level: usize) -> f64 {
        if level == 0 {
            return levels.level(0).len() as f64 / COMPACT_AT as f64;
        }
        let inherited = self.backlog.shortest_levels[level].load(Ordering::Relaxed);
        let target = self.base_bytes(level).max(inherited / INHERITED_FULLNESS);
        levels.bytes(level) as f64 / target as f64
    }

    /// Whether a level is too long.
    pub(crate) fn is_due(&self, levels: &Levels, level: usize) -> bool {
        match level {
            0 => levels.level(0).len() >= self.level0_trigger(levels),
            _ => levels.bytes(level) > self.target_bytes(levels, level),
        }
    }

    /// Roughly the space that an incremental compaction needs: one table of the lower level, and
    /// all of the descending table, which stays until its last piece is merged.
    pub(crate) fn longest_piece(&self, levels: &Levels) -> [u64; 2] {
        let new = self.options.merged_table_bytes(levels.total_bytes());
        let len = |table: &Arc<Table>| table.meta().file_len;
        let lower = levels.0.iter().skip(1).flat_map(|tables| tables.iter());
        let lower = lower.map(len).max().map_or(0, |longest| longest.max(new));
        [lower, levels.level(0).iter().map(len).fold(new, u64::max)]
    }

    /// Returns the level whose tables have to be merged into the next one, if any.
    fn next_compaction(&self, view: &View) -> Option<usize> {
        let levels = &view.levels;
        let due = (0..MAX_LEVELS - 1)
            .rev()
            .filter(|level| self.is_due(levels, *level));
        // Among equals `max_by` returns the last one, the upper level.
        let fullest = due.max_by(|a, b| {
            self.fullness(levels, *a)
                .total_cmp(&self.fullness(levels, *b))
        });
        if fullest.is_some() {
            return fullest;
        }
        let mut unclean = (0..MAX_LEVELS).filter(|level| {
            let mut tables = levels.level(*level).iter();
            tables.any(|table| self.is_unclean(view, table))
        });
        if let Some(level) = unclean.next() {
            // Tables of deeper levels are rewritten where they are.
            return (level == 0).then_some(0);
        }
        let markers = levels.tables().map(|table| table.meta().markers).sum();
        if self.are_worth_dropping(markers, levels) && self.log.is_idle() {
            let has_markers = |level: &usize| levels.level(*level).iter().any(has_markers);
            if let Some(level) = (0..MAX_LEVELS - 1).find(has_markers) {
                return Some(level);
            }
        }
        let entries: u64 = levels.tables().map(|table| table.meta().entries).sum();
        let keys = self.key_count();
        // This may rewrite all tables. So a smaller share of superseded entries counts only when
        // idle, when nobody else needs the disk, and the smallest share only after much was
        // written.
        let flushed = self.counters.flushed_bytes.load(Ordering::Relaxed);
        let since = flushed.saturating_sub(self.backlog.flushed_when_tidy.load(Ordering::Relaxed));
        let expired = self.backlog.expired_in_tables.load(Ordering::Relaxed);
        let part = match self.log.is_idle() {
            // Deletes and stubs have only the reserve. It holds far less than any of these shares.
            _ if self.is_disk_full() => u64::MAX,
            _ if expired > levels.total_bytes() / EXPIRED_PART => u64::MAX,
            true if since * REWRITTEN_FOR >= levels.total_bytes() => 128,
            true => 16,
            false => 4,
        };
        if entries <= keys + keys / part + FEW_ENTRIES {
            return None;
        }
        let has = |level: usize| !levels.level(level).is_empty();
        let deepest = (0..MAX_LEVELS).rfind(|level| has(*level))?;
        let first = (0..deepest).find(|level| has(*level));
        first.or((deepest == 0 && levels.level(0).len() > 1).then_some(0))
    }

    /// Whether this many forgotten keys are worth the compactions that drop what is left of them.
    pub(crate) fn are_worth_dropping(&self, forgotten: u64, levels: &Levels) -> bool {
        let entries: u64 = levels.tables().map(|table| table.meta().entries).sum();
        forgotten > 0
            && (forgotten >= entries / ENTRIES_PER_FORGOTTEN
                || levels.total_bytes() <= self.options.memtable_bytes / 2)
    }

    fn begin_compaction(
        &self,
        compactions: &mut CompactionState,
        view: &View,
        level: usize,
    ) -> Result<Compaction, WriteError> {
        let (watch, levels) = (Stopwatch::start(), &view.levels);
        let upper: Vec<Arc<Table>> = match level {
            0 => levels.level(0).to_vec(),
            _ if self.is_due(levels, level) && !compactions.has_failed => {
                Vec::from_iter(levels.least_overlapping(level).cloned())
            }
            // Superseded entries and markers may be in any table, and a failing one must not block
            // the others.
            _ => {
                let next = next_to_hand_down(levels.level(level), &compactions.handed_down[level]);
                next.into_iter().cloned().collect()
            }
        };
        let smallest = upper
            .iter()
            .map(|table| &*table.meta().smallest)
            .min()
            .unwrap_or_default();
        let largest = upper
            .iter()
            .map(|table| &*table.meta().largest)
            .max()
            .unwrap_or_default();
        compactions.handed_down[level] = smallest.to_vec();
        let lower = levels.overlapping(level + 1, smallest, largest);
        let inputs: Vec<_> = upper.iter().chain(&lower).map(|table| table.id()).collect();
        let (job, lost) =
            self.compaction_job(compactions, view, level, &upper, lower, &Extent::default())?;
        Ok(Compaction {
            job,
            replaced: inputs.clone(),
            inputs,
            piece: None,
            level: level as u8 + 1,
            lost,
            watch,
        })
    }

    /// Begins to rewrite the next table that may have discarded data, if any.
    fn begin_cleaning(
        &self,
        compactions: &mut CompactionState,
        view: &View,
    ) -> Result<Option<Compaction>, WriteError> {
        let watch = Stopwatch::start();
        let mut deeper = view.levels.0.iter().enumerate().skip(1);
        let unclean = deeper.find_map(|(level, tables)| {
            let mut tables = tables.iter();
            let table = tables.find(|table| self.is_unclean(view, table))?;
            Some((level, table.clone()))
        });
        let Some((level, table)) = unclean else {
            return Ok(None);
        };
        let inputs = vec![table.id()];
        let (job, lost) = self.compaction_job(
            compactions,
            view,
            level - 1,
            &[],
            vec![table],
            &Extent::default(),
        )?;
        Ok(Some(Compaction {
            job,
            replaced: inputs.clone(),
            inputs,
            piece: None,
            level: level as u8,
            lost,
            watch,
        }))
    }

    /// Returns the next piece of an incremental compaction. It begins on a full disk, and ends even
    /// if there is space again.
    fn next_piece(&self, compactions: &mut CompactionState, view: &View) -> Option<Piece> {
        let levels = &view.levels;
        if let Some(piece) = compactions
            .incremental
            .as_ref()
            .and_then(|incremental| incremental.next(levels))
        {
            return Some(piece);
        }
        compactions.incremental = None;
        let level = self.next_compaction(view).filter(|_| self.is_disk_full())?;
        let tables = levels.level(level);
        let table = match level {
            0 => tables.last(),
            _ => next_to_hand_down(tables, &compactions.handed_down[level]),
        }?;
        compactions.handed_down[level] = table.meta().smallest.to_vec();
        compactions
            .incremental
            .insert(IncrementalCompaction::new(table.id(), level))
            .next(levels)
    }

    fn begin_piece(
        &self,
        compactions: &mut CompactionState,
        view: &View,
        piece: Piece,
    ) -> Result<Compaction, WriteError> {
        let watch = Stopwatch::start();
        let Piece {
            upper,
            lower,
            extent,
            is_last,
        } = piece;
        let lower: Vec<_> = lower.into_iter().collect();
        let level = compactions
            .incremental
            .as_ref()
            .map_or(0, |incremental| incremental.level);
        let inputs = lower
            .iter()
            .chain([&upper])
            .map(|table| table.id())
            .collect();
        let replaced = lower
            .iter()
            .chain(is_last.then_some(&upper))
            .map(|table| table.id())
            .collect();
        let (job, lost) =
            self.compaction_job(compactions, view, level, &[upper], lower, &extent)?;
        Ok(Compaction {
            job,
            inputs,
            replaced,
            piece: Some(extent),
            level: level as u8 + 1,
            lost,
            watch,
        })
    }

    /// Makes the job that merges tables of a level, the newest first, with consecutive tables of
    /// the next level.
    fn compaction_job(
        &self,
        compactions: &mut CompactionState,
        view: &View,
        level: usize,
        upper: &[Arc<Table>],
        lower: Vec<Arc<Table>>,
        extent: &Extent,
    ) -> Result<(Job, PassedOver), WriteError> {
        let levels = &view.levels;
        let all = || upper.iter().chain(&lower);
        let smallest = all()
            .map(|table| &*table.meta().smallest)
            .min()
            .unwrap_or_default()
            .max(&extent.from);
        let largest = all()
            .map(|table| &*table.meta().largest)
            .max()
            .unwrap_or_default();
        let largest = extent
            .upto
            .as_ref()
            .map_or(largest, |upto| largest.min(upto));
        let mut grandparents = levels.overlapping(level + 2, smallest, largest);
        if self.is_disk_full() {
            // Each further table takes space.
            grandparents.clear();
        }
        let nothing_below = (level + 2..levels.0.len())
            .all(|below| levels.overlapping(below, smallest, largest).is_empty());
        let lost = PassedOver::default();
        let run = |tables: Arc<[Arc<Table>]>| {
            let is_damaged = tables
                .iter()
                .any(|table| compactions.damaged.contains(&table.id()));
            let passes_over = is_damaged.then(|| lost.clone());
            Ok(Source::Run(
                RunCursor::seek(tables, &extent.from, passes_over, Wait::Allowed).map_err(
                    |error| {
                        self.note_read_error(&error);
                        WriteError::Read(error)
                    },
                )?,
            ))
        };
        let runs = upper.iter().map(|table| run([table.clone()].into()));
        let sources: Result<Vec<_>, WriteError> = runs.chain([run(lower.clone().into())]).collect();
        let sources = sources.inspect_err(|error| {
            if let WriteError::Read(ReadError::Damaged(_)) = error {
                compactions.damaged.extend(all().map(|table| table.id()));
            }
        })?;
        let position = all().map(|table| table.meta().position).max().unwrap_or(0);
        let job = Job::new(
            Merging::new(sources),
            nothing_below,
            position,
            self.options.merged_table_bytes(levels.total_bytes()),
        );
        // A full disk has no space for tables that grow.
        let must_compress = self.is_disk_full() && all().any(|table| table.meta().is_compressed);
        let job = job
            .aligned_with(&grandparents)
            .limited_for(all().map(|table| table.expanded_len()).sum())
            .compressing(self.compresses() || must_compress)
            .without_promises(self.backlog.promises_before())
            .without(view.discards.clone());
        Ok((job.upto(extent.upto.clone()), lost))
    }

    fn install_compaction(&self, compaction: Compaction) -> Result<(), WriteError> {
        let Compaction {
            job,
            replaced,
            piece,
            level,
            watch,
            ..
        } = compaction;
        self.sync_tables()?;
        let mut manifest = self.lock_manifest();
        let mut changed = manifest.clone();
        changed.tables.retain(|(id, _)| !replaced.contains(id));
        changed
            .tables
            .extend(job.outputs.iter().map(|table| (table.id(), level)));
        job.note_discards(&mut changed);
        let discards = Arc::new(changed.discards.clone());
        self.replace_manifest(&mut manifest, changed)?;
        drop(manifest);
        self.change_view(|view| {
            let levels = Arc::make_mut(&mut view.levels);
            replaced.iter().for_each(|id| levels.remove(*id));
            job.outputs
                .iter()
                .for_each(|table| levels.add(level.into(), table.clone()));
            view.discards = discards;
            let entries: u64 = levels.tables().map(|table| table.meta().entries).sum();
            let is_one_run = levels.0.iter().filter(|it| !it.is_empty()).count() <= 1;
            if is_one_run || entries <= self.key_count() + FEW_ENTRIES {
                self.backlog.expired_in_tables.store(0, Ordering::Relaxed);
            }
        });
        count(&self.counters.merges, 1);
        self.counters.merge_time.record(watch.nanos());
        count(&self.counters.merged_pieces, piece.is_some().into());
        count(&self.counters.merged_bytes, job.written_bytes());
        for id in replaced {
            // Reads that use the table now have it open.
            self.disk
                .remove(&id.file_name())
                .map_err(WriteError::io(id.file_name()))?;
        }
        Ok(())
    }
}

fn has_markers(table: &Arc<Table>) -> bool {
    table.meta().markers > 0
}

/// Returns a compaction of nothing that removes the tables whose data are all discarded, if any.
fn remove_void(view: &View) -> Option<Compaction> {
    let is_void = |table: &&Arc<Table>| {
        let meta = table.meta();
        view.discards.has_all(&meta.smallest, &meta.largest)
    };
    let void = view.levels.tables().filter(is_void);
    let replaced: Vec<_> = void.map(|table| table.id()).collect();
    (!replaced.is_empty()).then(|| Compaction {
        job: Job::new(Merging::new(Vec::new()), true, 0, 0),
        inputs: replaced.clone(),
        replaced,
        piece: None,
        level: 0,
        lost: PassedOver::default(),
        watch: Stopwatch::start(),
    })
}

/// Returns the table after the one that was handed down last. After the last table comes the first.
fn next_to_hand_down<'a>(tables: &'a [Arc<Table>], last: &[u8]) -> Option<&'a Arc<Table>> {
    tables
        .iter()
        .find(|table| *table.meta().smallest > *last)
        .or(tables.first())
}
