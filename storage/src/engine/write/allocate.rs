//! Allocating space ahead of the log, so that every admitted write fits on the disk.

use std::io;
use std::sync::Arc;

use crate::disk::{grow, write_all, write_zeros};
use crate::engine::Engine;
use crate::engine::write::writer::Writer;
use crate::error::{WriteError, is_disk_full};
use crate::log::listing::Listing;
use crate::log::segment::{SEGMENT_HEADER_LEN, Segment, SegmentHeader};
use crate::log::tail::SegmentTail;
use crate::manifest::Manifest;
use crate::place::{SEGMENTS_DIR, SegmentId};

/// Bytes of zeros that are written ahead at once, when less than a quarter of that is left.
const ZERO_STEP: u64 = 1 << 20;
/// While batches are larger on average, no zeros are written: they cost more than they save.
const ZEROS_PAY_BELOW: u64 = 16 << 10;

impl Engine {
    /// Allocates the space that the options ask for, ahead of the log and for maintenance's
    /// reserve, or as much as the disk has. Tells
    /// [`Backpressure`](crate::log::backpressure::Backpressure) whether the disk is full.
    pub(crate) fn allocate_space(&self, writer: &mut Writer) -> Result<(), WriteError> {
        let is_idle = self.log.is_idle();
        if !is_idle {
            self.backpressure.set_rested_limit(u64::MAX);
        }
        if writer.reserve.is_lent {
            // What is free now is meant for maintenance.
            return Ok(());
        }
        let space = if is_idle {
            self.options.idle_space()
        } else {
            self.options.space_target()
        };
        // On a disk that is nearly full, this is the order of importance.
        let is_full = !self.allocate_log(writer, self.options.disk_reserve_bytes)?
            || !self.keep_reserve(&mut writer.reserve)?
            || !self.allocate_log(writer, space)?;
        self.note_reserve(&writer.reserve, is_full);
        // A deferred batch comes before new writes, and maintenance only looks for one on a full
        // disk.
        self.backpressure
            .set_disk_full(is_full || writer.deferred.is_some());
        Ok(())
    }

    /// Allocates until there are `target` bytes ahead of the log. Returns `false` if the disk is
    /// full.
    fn allocate_log(&self, writer: &mut Writer, target: u64) -> Result<bool, WriteError> {
        loop {
            let space = self.log.space();
            if space.bytes >= target {
                return Ok(true);
            }
            let made = match space.extensible {
                Some((segment, reserved)) => self.extend(&segment, reserved),
                None => self.add_spare(writer),
            };
            match made {
                Err(WriteError::DiskFull) => return Ok(false),
                made => made?,
            }
        }
    }

    /// Gives the log's next segment all the space that writes need, so that none is refused if the
    /// log leaves its segment early.
    pub(crate) fn prepare_spare(&self) -> Result<(), WriteError> {
        let writer = &mut *self.lock_writer();
        let target = if self.log.is_idle() {
            0
        } else {
            self.options.space_target().min(self.options.segment_bytes)
        };
        loop {
            let made = match self.log.first_spare() {
                // What is free while the reserve is lent is meant for a flush or a compaction.
                _ if self.is_disk_full() => Err(WriteError::DiskFull),
                None => self.add_spare(writer),
                Some((spare, reserved)) if reserved < target => self.extend(&spare, reserved),
                Some(_) => return Ok(()),
            };
            made.map_err(|error| match error {
                WriteError::DiskFull => WriteError::DiskFull,
                error => self.poisoned_with(error),
            })?;
        }
    }

    fn extend(&self, segment: &Arc<Segment>, reserved: u64) -> Result<(), WriteError> {
        let step = self
            .options
            .allocation_step()
            .min(segment.capacity - reserved);
        grow(&*segment.file, reserved + step)
            .map_err(WriteError::io_or_full(segment.id.file_name()))?;
        self.log.extend(segment.id, reserved + step);
        Ok(())
    }

    /// Makes the log's next segment. It is durable, and the manifest lists it, before the log uses
    /// it.
    ///
    /// # Errors
    /// After [`WriteError::DiskFull`] nothing has changed. After any other error the caller has to
    /// poison the engine.
    pub(crate) fn add_spare(&self, writer: &mut Writer) -> Result<(), WriteError> {
        let header = SegmentHeader {
            id: self.segments.new_id(),
            base: writer.next_base,
            capacity: self.options.segment_bytes,
            cut: u64::MAX,
            synced_upto: writer.synced,
            is_cold: false,
        };
        let name = header.id.file_name();
        let step = self.options.allocation_step();
        let mut reserved = if self.is_disk_full() {
            step
        } else {
            self.options.first_allocation()
        };
        let mut create = || {
            let file = self.disk.create(&name)?;
            match grow(&*file, reserved) {
                Err(error) if is_disk_full(&error) && reserved > step => {
                    reserved = step;
                    grow(&*file, reserved)?;
                }
                allocated => allocated?,
            }
            write_all(&*file, 0, &header.encode())?;
            file.sync()?;
            self.disk.sync_dir(SEGMENTS_DIR)?;
            Ok(file)
        };
        let file = create()
            .map_err(WriteError::io_or_full(&name))
            .map_err(|error| self.remove_incomplete(header.id, error))?;
        let mut manifest = self.lock_manifest();
        let mut changed = manifest.clone();
        changed.segments.insert(
            header.id,
            Listing {
                least_len: reserved,
                ..Listing::from(&header)
            },
        );
        writer.note(&mut changed);
        changed.next_segment = self.segments.next_id();
        changed.write(&*self.disk).map_err(|error| {
            let error = if error.is_disk_full() {
                WriteError::DiskFull
            } else {
                error.into()
            };
            self.remove_incomplete(header.id, error)
        })?;
        Manifest::replace(&*self.disk)?;
        *manifest = changed;
        drop(manifest);
        writer.cut_left()?;
        writer.next_base += header.capacity;
        let offset = SEGMENT_HEADER_LEN as u64;
        let segment = Arc::new(Segment::new(
            header.id,
            &Listing::from(&header),
            file,
            offset,
        ));
        self.segments.insert(segment.clone());
        self.log.add_spare(SegmentTail {
            segment,
            offset,
            reserved,
        });
        Ok(())
    }

    /// Removes the file of a segment that did not fit on the disk. Returns the error to report.
    fn remove_incomplete(&self, segment: SegmentId, error: WriteError) -> WriteError {
        let WriteError::DiskFull = error else {
            return error;
        };
        match self.disk.remove(&segment.file_name()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                WriteError::io_or_full(segment.file_name())(error)
            }
            _ => WriteError::DiskFull,
        }
    }

    /// Writes zeros ahead of the log if that pays. A sync then has to store only data and no
    /// changes of the file's own blocks (60 us instead of 103 us on the reference machine).
    pub(crate) fn write_zeros(
        &self,
        writer: &mut Writer,
        segment: &Segment,
        end: u64,
        batch_len: u64,
    ) -> Result<(), WriteError> {
        writer.mean_batch = (15 * writer.mean_batch + batch_len) / 16;
        if writer.mean_batch > ZEROS_PAY_BELOW || writer.zeroed > end + ZERO_STEP / 4 {
            return Ok(());
        }
        let Some(reserved) = self.log.reserved_of_active(segment.id) else {
            return Ok(());
        };
        let from = writer.zeroed.max(end);
        let len = ZERO_STEP.min(reserved.saturating_sub(from));
        if len > 0 {
            match write_zeros(&*segment.file, from, len) {
                // Zeros only save time.
                Err(error) if is_disk_full(&error) => return Ok(()),
                written => written.map_err(WriteError::io(segment.id.file_name()))?,
            }
            writer.zeroed = from + len;
        }
        Ok(())
    }
}
