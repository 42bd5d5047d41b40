//! Segments: files of the log, and cold files with large records.
//!
//! A segment begins with a header of [`SEGMENT_HEADER_LEN`] bytes. After it come the items that
//! [`frame`](crate::log::frame) describes. Numbers are little-endian:
//!
//! | bytes | field |
//! |---|---|
//! | 0..8 | `DUNLSEG` and a line feed |
//! | 8..12 | format version, 1 |
//! | 12..16 | CRC-32 of bytes 0..12 and 16..64 |
//! | 16..24 | id |
//! | 24..32 | base: the position of the file's first byte |
//! | 32..40 | capacity in bytes, header included |
//! | 40..48 | cut: earlier segments are void from this position on, and this segment repeats what was valid there; the maximum value if no opening made this segment |
//! | 48..56 | synced_upto: the log was durable up to here when the segment was made |
//! | 56..64 | 1 if the segment is cold, otherwise 0 |
//!
//! A **cold** segment is no part of the log. It has frames without batches: large records that were
//! staged, or that garbage collection moved. A frame in it counts only if the index refers to it.
//!
//! A segment of the log is allocated in steps, and filled with zeros ahead if batches are small. It
//! is synced and cut to its length when the writer thread continues in the next one. That one was
//! made, synced and listed in the manifest before anything was appended to it.

use std::sync::Arc;
use std::{fmt, io};

use crate::disk::{Disk, DiskFile, read_past_damage, write_all};
use crate::log::dead::DeadRecords;
use crate::log::frame::{HEAD_LEN, MAX_FRAME_LEN, check};
use crate::log::listing::Listing;
use crate::place::{Position, SegmentId};
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub(crate) const SEGMENT_HEADER_LEN: usize = 64;
pub(crate) const SEGMENT_VERSION: u32 = 1;
const MAGIC: &[u8; 8] = b"DUNLSEG\n";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    pub(crate) id: SegmentId,
    pub(crate) base: u64,
    pub(crate) capacity: u64,
    pub(crate) cut: u64,
    pub(crate) synced_upto: u64,
    pub(crate) is_cold: bool,
}

/// Why bytes are no header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BadHeader {
    Checksum { expected: u32, found: u32 },
    Version(u32),
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_LEN] {
        let mut bytes = [0; SEGMENT_HEADER_LEN];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&SEGMENT_VERSION.to_le_bytes());
        let fields = [
            self.id.0,
            self.base,
            self.capacity,
            self.cut,
            self.synced_upto,
            self.is_cold.into(),
        ];
        for (to, field) in bytes[16..].as_chunks_mut().0.iter_mut().zip(fields) {
            *to = field.to_le_bytes();
        }
        let crc = checksum(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(file: &[u8]) -> Result<Self, BadHeader> {
        let Some(bytes) = file.first_chunk::<SEGMENT_HEADER_LEN>() else {
            return Err(BadHeader::Checksum {
                expected: 0,
                found: 0,
            });
        };
        let word = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let long = |at: usize| u64::from(word(at)) | u64::from(word(at + 4)) << 32;
        let (expected, found) = (checksum(bytes), word(12));
        if expected != found || &bytes[..8] != MAGIC {
            return Err(BadHeader::Checksum { expected, found });
        }
        if word(8) != SEGMENT_VERSION {
            return Err(BadHeader::Version(word(8)));
        }
        Ok(Self {
            id: SegmentId(long(16)),
            base: long(24),
            capacity: long(32),
            cut: long(40),
            synced_upto: long(48),
            is_cold: long(56) > 0,
        })
    }
}

pub(crate) fn checksum(header: &[u8; SEGMENT_HEADER_LEN]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&header[..12]);
    hasher.update(&header[16..]);
    hasher.finalize()
}

/// Whether a file of this length ends with a seal. An opening that was interrupted has then cut the
/// file, and nothing is missing.
pub(crate) fn ends_with_seal(file: &dyn DiskFile, id: SegmentId, len: u64) -> io::Result<bool> {
    let Some(offset) = len.checked_sub(HEAD_LEN as u64) else {
        return Ok(false);
    };
    let mut item = [0; HEAD_LEN];
    let len = read_past_damage(file, offset, &mut item)?;
    Ok(check(&item[..len], id, offset).is_ok_and(|head| head.is_seal()))
}

/// An open segment.
pub(crate) struct Segment {
    pub(crate) id: SegmentId,
    pub(crate) base: u64,
    pub(crate) capacity: u64,
    pub(crate) is_cold: bool,
    pub(crate) file: Arc<dyn DiskFile>,
    /// The file has everything below this offset. What lies above is still in memory.
    written: AtomicU64,
    /// Bytes of frames that the index refers to.
    live: AtomicU64,
    /// What was added to `live`, less what was subtracted, since a count began. It wraps around.
    changed: AtomicU64,
    /// Number of [`Hold`]s.
    holds: AtomicU64,
    /// The position after the last frame of the log that names a place in this segment.
    named_upto: AtomicU64,
    /// The round of reclaiming in which its first value expired, or 0.
    expiring_since: AtomicU64,
    /// Whether damage was found in it. It is then collected, however little of it is dead.
    pub(crate) is_rotten: AtomicBool,
    pub(crate) dead_records: DeadRecords,
}

/// Keeps a segment from being removed, whatever the index refers to. The segment is being appended
/// to, or the index will refer to something in it.
pub(crate) struct Hold(Arc<Segment>);

impl Hold {
    pub(crate) fn of(segment: &Arc<Segment>) -> Self {
        segment.holds.fetch_add(1, Ordering::AcqRel);
        Self(segment.clone())
    }

    pub(crate) fn segment(&self) -> &Arc<Segment> {
        &self.0
    }
}

impl fmt::Debug for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Hold").field(&self.0.id).finish()
    }
}

impl Clone for Hold {
    fn clone(&self) -> Self {
        Self::of(&self.0)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.holds.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Segment {
    pub(crate) fn new(
        id: SegmentId,
        listing: &Listing,
        file: Arc<dyn DiskFile>,
        written: u64,
    ) -> Self {
        let Listing {
            base,
            capacity,
            live,
            is_cold,
            ..
        } = *listing;
        let (written, live) = (AtomicU64::new(written), AtomicU64::new(live));
        Self {
            id,
            base,
            capacity,
            is_cold,
            file,
            written,
            live,
            changed: AtomicU64::new(0),
            holds: AtomicU64::new(0),
            named_upto: AtomicU64::new(0),
            expiring_since: AtomicU64::new(0),
            is_rotten: AtomicBool::new(false),
            dead_records: DeadRecords::new(capacity),
        }
    }

    /// Makes the file of a cold segment.
    pub(crate) fn create_cold(
        disk: &dyn Disk,
        id: SegmentId,
        segment_bytes: u64,
    ) -> io::Result<Arc<Self>> {
        let capacity = segment_bytes + 2 * MAX_FRAME_LEN as u64;
        let header = SegmentHeader {
            id,
            base: 0,
            capacity,
            cut: u64::MAX,
            synced_upto: 0,
            is_cold: true,
        };
        let file = disk.create(&id.file_name())?;
        write_all(&*file, 0, &header.encode())?;
        let written = SEGMENT_HEADER_LEN as u64;
        Ok(Arc::new(Self::new(
            id,
            &Listing::cold(capacity),
            file,
            written,
        )))
    }

    pub(crate) fn is_held(&self) -> bool {
        self.holds.load(Ordering::Acquire) > 0
    }

    /// Notes that a frame of the log, which ends at `position`, names a place in this segment.
    pub(crate) fn name_at(&self, position: Position) {
        self.named_upto.fetch_max(position.0, Ordering::AcqRel);
    }

    /// Whether no frame of the log after `position` names a place in this segment.
    pub(crate) fn is_named_before(&self, position: u64) -> bool {
        self.named_upto.load(Ordering::Acquire) <= position
    }

    /// Notes that a value has expired in this round of reclaiming, which is 0 before the first.
    pub(crate) fn note_expiry(&self, round: u64) {
        if self.expiring_since().is_none() {
            self.expiring_since.store(round, Ordering::Relaxed);
        }
    }

    pub(crate) fn expiring_since(&self) -> Option<u64> {
        Some(self.expiring_since.load(Ordering::Relaxed)).filter(|round| *round > 0)
    }

    /// Bytes of frames that the index refers to.
    pub(crate) fn live(&self) -> u64 {
        self.live.load(Ordering::Relaxed)
    }

    /// Written bytes that the index does not refer to.
    pub(crate) fn dead(&self) -> u64 {
        self.written().saturating_sub(self.live())
    }

    pub(crate) fn set_live(&self, bytes: u64) {
        self.live.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn add_live(&self, bytes: u32) {
        self.live.fetch_add(bytes.into(), Ordering::Relaxed);
        self.changed.fetch_add(bytes.into(), Ordering::Relaxed);
    }

    /// Begins to count the live bytes anew. All shards of the memtable are locked.
    pub(crate) fn begin_count(&self) {
        self.changed.store(0, Ordering::Relaxed);
    }

    /// Sets the live bytes. `counted` is what the index referred to when the count began. All
    /// shards of the memtable are locked.
    pub(crate) fn end_count(&self, counted: u64) {
        let live = counted.wrapping_add(self.changed.load(Ordering::Relaxed));
        // Less than nothing is a sign of damage, and collection has to look.
        let is_valid = live < u64::MAX / 2;
        self.set_live(if is_valid { live } else { PERHAPS_DEAD });
    }

    /// Subtracts live bytes, as [`live_without`] does.
    pub(crate) fn remove_live(&self, bytes: u32, may_be_wrong: impl Fn() -> bool) {
        let subtracted = |live| Some(live_without(live, bytes, &may_be_wrong));
        // The closure always returns a value. A thread that sees a count that another thread has
        // changed also sees the suspects that the other thread saw.
        let _ = self
            .live
            .try_update(Ordering::AcqRel, Ordering::Acquire, subtracted);
        self.changed.fetch_sub(bytes.into(), Ordering::Relaxed);
    }

    /// The offset up to which the file has everything.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    pub(crate) fn set_written(&self, offset: u64) {
        self.written.store(offset, Ordering::Release);
    }

    pub(crate) fn position(&self, offset: u64) -> Position {
        Position(self.base + offset)
    }
}

/// The live bytes of a segment in which perhaps nothing is live. No frame is this short.
pub(crate) const PERHAPS_DEAD: u64 = 1;

/// Subtracts `bytes` from the live bytes of a segment. `may_be_wrong` tells whether a partition is
/// suspect, or was until it was discarded, and the bytes were not counted anew since.
///
/// Then no count falls to zero. If damage has destroyed the newest entry of a key, an
/// older one is visible again, and its bytes are subtracted a second time. The segment could then
/// seem dead while it holds live records of other partitions. So it counts as [`PERHAPS_DEAD`]
/// until garbage collection has looked up all its frames.
pub(crate) fn live_without(live: u64, bytes: u32, may_be_wrong: impl Fn() -> bool) -> u64 {
    match live.saturating_sub(bytes.into()) {
        0 if live > 0 && may_be_wrong() => PERHAPS_DEAD,
        rest => rest,
    }
}

/// Subtracts from a counter, which stops at zero. Counts that come from damaged files may not add
/// up.
pub(crate) fn subtract(count: &AtomicU64, by: u64) {
    let subtracted = |count: u64| Some(count.saturating_sub(by));
    // The closure always returns a value.
    let _ = count.try_update(Ordering::Relaxed, Ordering::Relaxed, subtracted);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_survive_and_any_flipped_bit_is_seen() {
        let header = SegmentHeader {
            id: SegmentId(3),
            base: 1 << 40,
            capacity: 4096,
            cut: u64::MAX,
            synced_upto: 77,
            is_cold: true,
        };
        let mut bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Ok(header));
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(
                matches!(
                    SegmentHeader::decode(&bytes),
                    Err(BadHeader::Checksum { .. })
                ),
                "bit {bit}"
            );
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        assert!(SegmentHeader::decode(&bytes[..63]).is_err());
    }

    #[test]
    fn a_newer_version_is_told_from_damage() {
        let header = SegmentHeader {
            id: SegmentId(3),
            base: 0,
            capacity: 4096,
            cut: u64::MAX,
            synced_upto: 0,
            is_cold: false,
        };
        let mut bytes = header.encode();
        bytes[8] = 2;
        let crc = checksum(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&bytes), Err(BadHeader::Version(2)));
    }
}
