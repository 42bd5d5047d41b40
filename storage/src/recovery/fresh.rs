//! `Fresh`: the segment in which the log continues after an opening.

use std::sync::Arc;

use crate::disk::{Disk, blob, grow, write_all};
use crate::error::{FileError, OpenError, is_disk_full};
use crate::log::frame::{BATCH_LEN, Batch};
use crate::log::listing::Listing;
use crate::log::segment::{SEGMENT_HEADER_LEN, Segment, SegmentHeader};
use crate::log::tail::SegmentTail;
use crate::manifest::{MANIFEST, Manifest};
use crate::options::Options;
use crate::place::{SEGMENTS_DIR, SegmentId};

/// The segment in which the log continues after an opening. It begins with the frames that may not
/// have been durable.
pub(super) struct Fresh {
    pub(super) id: SegmentId,
    pub(super) base: u64,
    /// Items of earlier segments at or beyond this position are void.
    pub(super) cut: u64,
    /// Frames with places in this segment.
    pub(super) items: Vec<u8>,
}

impl Fresh {
    /// Writes the segment durably. Returns it, and the position at which the log ends.
    pub(super) fn write(
        self,
        disk: &dyn Disk,
        options: &Options,
    ) -> Result<(SegmentTail, u64), OpenError> {
        let Self {
            id,
            base,
            cut,
            items,
        } = self;
        let len = SEGMENT_HEADER_LEN
            + if items.is_empty() {
                0
            } else {
                BATCH_LEN + items.len()
            };
        let end = if items.is_empty() {
            cut
        } else {
            base + len as u64
        };
        let capacity = options.segment_bytes.max(len as u64);
        let header = SegmentHeader {
            id,
            base,
            capacity,
            cut,
            synced_upto: end,
            is_cold: false,
        };
        let mut bytes = Vec::with_capacity(len);
        bytes.extend_from_slice(&header.encode());
        if !items.is_empty() {
            bytes.resize(SEGMENT_HEADER_LEN + BATCH_LEN, 0);
            let batch = Batch {
                synced_upto: cut,
                previous_end: cut,
            };
            batch.write(
                &mut bytes[SEGMENT_HEADER_LEN..],
                id,
                SEGMENT_HEADER_LEN as u64,
            );
            bytes.extend_from_slice(&items);
        }
        let name = id.file_name();
        let write = || {
            let file = disk.create(&name)?;
            write_all(&*file, 0, &bytes)?;
            let first = options.first_allocation().max(len as u64);
            let allocated = match grow(&*file, first) {
                Ok(()) => first,
                // The log may still have enough space, so this segment gets none ahead.
                Err(error) if is_disk_full(&error) => len as u64,
                Err(error) => return Err(error),
            };
            file.sync()?;
            disk.sync_dir(SEGMENTS_DIR)?;
            Ok((file, allocated))
        };
        let (file, reserved) = write().map_err(|error| {
            if is_disk_full(&error) {
                // An incomplete file would take the space of the next attempt. If it stays, nothing
                // refers to it.
                let _ = disk.remove(&name);
            }
            OpenError::io(&name)(error)
        })?;
        let offset = len as u64;
        let segment = Arc::new(Segment::new(id, &Listing::from(&header), file, offset));
        Ok((
            SegmentTail {
                segment,
                offset,
                reserved,
            },
            end,
        ))
    }
}

/// Stores the manifest that lists the fresh segment. If the disk is full, the space that was
/// allocated in that segment is freed first: only an open engine can free space on a full disk.
pub(super) fn store_manifest(
    disk: &dyn Disk,
    manifest: &mut Manifest,
    mut tail: SegmentTail,
) -> Result<SegmentTail, OpenError> {
    let (id, name) = (tail.segment.id, tail.segment.id.file_name());
    let mut written = manifest.write(disk);
    if written.as_ref().is_err_and(FileError::is_disk_full) && tail.reserved > tail.offset {
        let cut = tail
            .segment
            .file
            .truncate(tail.offset)
            .and_then(|()| tail.segment.file.sync());
        cut.map_err(OpenError::io(&name))?;
        tail.reserved = tail.offset;
        manifest
            .segments
            .entry(id)
            .and_modify(|listing| listing.least_len = tail.offset);
        written = manifest.write(disk);
    }
    if let Err(error) = written {
        // Both files would take the space of the next attempt. If they stay, nothing refers to
        // them. A segment that is open would only be removed later.
        drop(tail);
        for name in [name, blob::temporary(MANIFEST)] {
            let _ = disk.remove(&name);
        }
        return Err(error.into());
    }
    Manifest::replace(disk)?;
    Ok(tail)
}
