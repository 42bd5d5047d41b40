//! The scrubber: reads all files that are no longer written to, a little at a time, and then begins
//! again.

use crate::check::checker::Checker;
use crate::disk::{Wait, evict_ahead};
use crate::engine::Engine;
use crate::engine::counters::count;
use crate::engine::maintenance::scrub_place::{ScrubPlace, Scrubbed};
use crate::error::{OpenError, ReadError};
use crate::log::frame::MAX_FRAME_LEN;
use crate::log::segment::SEGMENT_HEADER_LEN;
use crate::place::SegmentId;
use crate::table::BLOCK_LEN;

impl Engine {
    /// The scrubber's step: reads and checks the next part, about `slice_bytes` bytes, of the
    /// tables, the manifest and the segments. The owner chooses the rate, for example so that
    /// everything is read once a week.
    ///
    /// # Errors
    /// A file cannot be read. The next step continues with the next file.
    pub fn scrub(&self, slice_bytes: u64) -> Result<Scrubbed, OpenError> {
        let mut place = self.scrub.lock().expect("the scrubber does not panic");
        // An idle log may wait for its flush indefinitely, so it is read, too. The memtable has its
        // changes: as in any other segment, only the records that the index refers to are needed.
        let mut manifest = self.lock_manifest().clone();
        let covered = std::mem::replace(&mut manifest.position, u64::MAX);
        let mut check = Checker::new(&*self.disk, &manifest, covered);
        let mut ended = false;
        let mut scrub = || {
            while check.bytes < slice_bytes && !ended {
                ended = if place.is_in_segments {
                    self.scrub_segment(&mut check, &mut place, slice_bytes)?
                } else {
                    self.scrub_table(&mut check, &mut place)?
                };
            }
            Ok(())
        };
        let scrubbed = scrub();
        // Damage counts even if a later file could not be read.
        self.note_findings(&check.findings);
        count(&self.counters.scrubbed_bytes, check.bytes);
        count(&self.counters.scrub_findings, check.findings.count);
        scrubbed.map(|()| Scrubbed {
            bytes: check.bytes,
            ended,
            damaged: check.findings.damaged,
        })
    }

    /// Where the scrubber continues, for its owner to keep.
    pub fn scrub_place(&self) -> ScrubPlace {
        *self.scrub.lock().expect("the scrubber does not panic")
    }

    /// Lets the scrubber continue where it was when the engine was last open.
    pub fn set_scrub_place(&self, place: ScrubPlace) {
        *self.scrub.lock().expect("the scrubber does not panic") = place;
    }

    /// Checks the next block of a table, and with the last one, the rest of its file.
    fn scrub_table(
        &self,
        check: &mut Checker<'_>,
        place: &mut ScrubPlace,
    ) -> Result<bool, OpenError> {
        let view = self.view();
        let until = *place.until.get_or_insert(check.manifest.next_table);
        let Some(table) = view
            .levels
            .tables()
            .filter(|t| (place.id..until).contains(&t.id().0))
            .min_by_key(|t| t.id())
        else {
            *place = ScrubPlace {
                is_in_segments: true,
                ..ScrubPlace::default()
            };
            if let Some(damage) = self.check_manifest()? {
                check.findings.add(damage);
            }
            return Ok(false);
        };
        let number = if table.id().0 == place.id {
            usize::try_from(place.at).unwrap_or(usize::MAX)
        } else {
            0
        };
        *place = if number.saturating_add(1) < table.blocks() {
            ScrubPlace {
                id: table.id().0,
                at: number as u64 + 1,
                ..*place
            }
        } else {
            ScrubPlace {
                id: table.id().0 + 1,
                at: 0,
                ..*place
            }
        };
        if number >= table.blocks() {
            return Ok(false);
        }
        table.evict_ahead(number);
        match table.read_block(number, Wait::Allowed) {
            Ok(_) => check.bytes += table.stored_len(number),
            Err(ReadError::Damaged(damage)) => {
                check.bytes += BLOCK_LEN as u64;
                check.findings.add(damage);
            }
            Err(error) => return Err(error.into()),
        }
        if number + 1 == table.blocks()
            && let Some(damage) = self.check_table_end(table.id())?
        {
            check.findings.add(damage);
        }
        Ok(false)
    }

    /// Checks the next part of a segment. Returns `true` if there are no more segments.
    fn scrub_segment(
        &self,
        check: &mut Checker<'_>,
        place: &mut ScrubPlace,
        slice: u64,
    ) -> Result<bool, OpenError> {
        let until = *place.until.get_or_insert(self.segments.next_id());
        let next = check.manifest.segments.range(SegmentId(place.id)..).next();
        let Some((&id, _)) = next.filter(|(id, _)| id.0 < until) else {
            *place = ScrubPlace::default();
            return Ok(true);
        };
        let start = if id.0 == place.id {
            place.at.max(SEGMENT_HEADER_LEN as u64)
        } else {
            SEGMENT_HEADER_LEN as u64
        };
        // If this segment cannot be read, the next step continues with the next one.
        *place = ScrubPlace {
            id: id.0 + 1,
            at: 0,
            ..*place
        };
        // The segment may have been collected meanwhile.
        let Some(segment) = self.segments.get(id) else {
            return Ok(false);
        };
        let end = segment.written();
        let limit = start.saturating_add(slice);
        // The first slice follows the header, and a slice's last frame may pass its limit.
        let reach = limit.saturating_add(MAX_FRAME_LEN as u64).min(end);
        evict_ahead(&*segment.file, start - SEGMENT_HEADER_LEN as u64..reach);
        let mut first = Checker::new(&*self.disk, check.manifest, self.backlog.covered());
        let mut stopped = first.frames(&*segment.file, id, start..end, limit)?;
        let found = check.findings.count;
        if first.findings.count == 0 {
            check.bytes += first.bytes;
        } else {
            segment.file.evict(start, stopped.saturating_sub(start));
            stopped = check.frames(&*segment.file, id, start..end, limit)?;
        }
        if check.findings.count > found && place.searched != Some(id) {
            place.searched = Some(id);
            // The search also reads the records of later slices.
            segment.file.evict(0, end);
            for damage in self.find_losses(&segment)? {
                check.findings.add_once(damage);
            }
        }
        if stopped < end {
            *place = ScrubPlace {
                id: id.0,
                at: stopped,
                ..*place
            };
        }
        Ok(false)
    }
}
