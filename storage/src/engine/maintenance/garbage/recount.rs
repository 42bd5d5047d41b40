//! `Recount`: the live bytes of segments are counted anew after something was discarded.
//!
//! Nobody counts what a discarded partition had in which segment. So this reads the index as it was
//! at one moment, and adds up what it refers to. What has changed since that moment is added at the
//! end. Until then the old counts are too high, or doubtful after damage, and no segment is removed
//! that may have something alive.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_protocol::register::Register;

use crate::discards::Discards;
use crate::disk::Wait;
use crate::engine::Engine;
use crate::error::{ReadError, WriteError};
use crate::index::indexed::Indexed;
use crate::index::merging::Merging;
use crate::index::view::View;
use crate::key::split_key;
use crate::log::segments;
use crate::place::SegmentId;
use crate::sync::atomic::Ordering;
use crate::table::TableId;

/// The count in progress, if there is one.
#[derive(Default)]
pub(crate) struct Recounts {
    current: Option<Recount>,
    /// The tables in which a count met damage. It is not tried again before they change. Only
    /// their ids are kept, because a table that is held cannot be deleted.
    damaged: Option<Vec<TableId>>,
}

/// A count of the live bytes of all segments.
struct Recount {
    /// The index at the moment when the count began.
    view: Arc<View>,
    merging: Merging,
    live: BTreeMap<SegmentId, u64>,
}

impl Engine {
    /// Does the next part of a count, if one is needed. Returns whether there is more to do.
    pub(in crate::engine::maintenance) fn recount_step(
        &self,
        recounts: &mut Recounts,
        slice_bytes: u64,
    ) -> Result<bool, WriteError> {
        let current = recounts.current.take();
        let view = self.view();
        let tables = || Some(view.levels.tables().map(|it| it.id()).collect());
        let has_begun = current.is_some();
        let counted = match current {
            Some(current) => self.count(current, slice_bytes),
            None if !self.is_miscounted() => return Ok(false),
            None if recounts.damaged == tables() => return Ok(false),
            None => self.begin_recount(),
        };
        match counted {
            Ok(current) => {
                recounts.current = current;
                Ok(has_begun || recounts.current.is_some())
            }
            Err(error @ ReadError::Damaged(_)) => {
                self.note_read_error(&error);
                recounts.damaged = tables();
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn note_counted(&self, discards: &Discards) {
        let counted = &self.backlog.counted;
        counted.store(discards.count, Ordering::Relaxed);
    }

    /// Begins a count. Returns `None` if there is nothing to count, or if it would not help now.
    fn begin_recount(&self) -> Result<Option<Recount>, ReadError> {
        if self
            .segments
            .all()
            .iter()
            .all(|segment| segment.live() == 0)
        {
            self.note_counted(&self.view().discards);
            return Ok(None);
        }
        // Until their discarding has ended, caches may show entries of a damaged block.
        if !self.view().discards.partitions.is_empty() {
            return Ok(None);
        }
        let suspects = self.suspect_partitions();
        // Entries that damage hides for now may come back, and need their records.
        if self
            .memtable
            .holds(|partition| suspects.contains(partition))
        {
            return Ok(None);
        }
        self.freeze_and(true, || self.segments.begin_count());
        // Only maintenance freezes, so this is the index of that moment.
        let view = self.view();
        let merging = view.sources(&[], None, Wait::Allowed)?;
        Ok(Some(Recount {
            view,
            merging,
            live: BTreeMap::new(),
        }))
    }

    /// Counts what the next entries refer to. Returns `None` after the last one.
    fn count(&self, mut recount: Recount, slice_bytes: u64) -> Result<Option<Recount>, ReadError> {
        let Recount {
            view,
            merging,
            live,
        } = &mut recount;
        let mut read = 0;
        while let Some(full) = merging.key() {
            if read >= slice_bytes {
                return Ok(Some(recount));
            }
            read += (full.len() + merging.body().len()) as u64 + 8;
            // What was discarded later has changed until then, so it counts until the next time.
            if let Some(key) = split_key(full)
                && !view.discards.has(key)
            {
                let indexed = Indexed::decode(merging.body());
                let indexed = indexed.map_err(|bad| self.malformed(key, bad))?;
                let absent = Register::default();
                segments::changes(&absent, &indexed.register, |place, _| {
                    *live.entry(place.segment).or_default() += u64::from(place.len);
                });
            }
            merging.advance()?;
        }
        self.memtable
            .at_one_moment(|| self.segments.end_count(live));
        self.note_counted(&view.discards);
        // The next flush makes the result durable.
        self.freeze_even_empty();
        Ok(None)
    }
}
