//! How much space is allocated on the disk ahead of the log.

use crate::log::frame::MAX_FRAME_LEN;
use crate::log::segment::SEGMENT_HEADER_LEN;
use crate::options::Options;

/// Files are allocated in steps of this length, or of a quarter of a segment if that is less.
pub(crate) const ALLOCATION_STEP: u64 = 1 << 20;
/// What may be written after an idle period before the writer thread allocates more space.
const AHEAD_WHEN_IDLE: u64 = 512 << 10;

impl Options {
    pub(crate) fn allocation_step(&self) -> u64 {
        ALLOCATION_STEP.min(self.segment_bytes / 4)
    }

    /// The length to which a new segment is allocated. The manifest notes it durably, so a file
    /// that is found shorter has lost something.
    pub(crate) fn first_allocation(&self) -> u64 {
        let len = self.idle_space() + SEGMENT_HEADER_LEN as u64;
        len.next_multiple_of(64 << 10).min(self.segment_bytes)
    }

    /// The space ahead of the log while something is written.
    ///
    /// Between two steps of the writer thread, at most `pending_limit_bytes` are appended. In
    /// addition, a frame that no longer fits leaves the end of its segment unused.
    pub(crate) fn space_target(&self) -> u64 {
        let unused = (MAX_FRAME_LEN as u64).min(self.segment_bytes) + SEGMENT_HEADER_LEN as u64;
        self.pending_limit_bytes + self.disk_reserve_bytes + unused
    }

    /// The space ahead of the log when idle. It does not cover the unused end of a segment, because
    /// the next segment has as much space again.
    pub(crate) fn idle_space(&self) -> u64 {
        self.disk_reserve_bytes + self.ahead_when_idle()
    }

    /// What may be written after an idle period before the writer thread allocates more space.
    pub(crate) fn ahead_when_idle(&self) -> u64 {
        self.pending_limit_bytes.min(AHEAD_WHEN_IDLE)
    }
}
