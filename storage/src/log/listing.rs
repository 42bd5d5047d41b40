//! `Listing`: what the manifest says of a segment.

use crate::log::segment::SegmentHeader;
use crate::place::LIMIT;

/// What the manifest says of a segment. It repeats everything that the segment's header says, so a
/// damaged header loses nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) base: u64,
    pub(crate) capacity: u64,
    pub(crate) cut: u64,
    /// As in the header, or higher if the engine was closed.
    pub(crate) synced_upto: u64,
    /// Where the file was cut after its last item, or zero if it was not. A cold segment is synced
    /// up to here.
    pub(crate) end: u64,
    /// The file is never shorter than this, until `end` is known.
    pub(crate) least_len: u64,
    /// Bytes of frames that tables refer to.
    pub(crate) live: u64,
    pub(crate) is_cold: bool,
}

impl From<&SegmentHeader> for Listing {
    fn from(header: &SegmentHeader) -> Self {
        let SegmentHeader {
            base,
            capacity,
            cut,
            synced_upto,
            is_cold,
            ..
        } = *header;
        Self {
            base,
            capacity,
            cut,
            synced_upto,
            end: 0,
            least_len: 0,
            live: 0,
            is_cold,
        }
    }
}

impl Listing {
    /// The listing of a new cold segment.
    pub(crate) fn cold(capacity: u64) -> Self {
        Self {
            capacity,
            cut: u64::MAX,
            is_cold: true,
            ..Self::default()
        }
    }

    /// Whether its numbers are small enough to calculate with.
    pub(crate) fn is_valid(&self) -> bool {
        let lengths = [self.capacity, self.live, self.end];
        self.base < LIMIT
            && (self.cut < LIMIT || self.cut == u64::MAX)
            && lengths.iter().all(|it| *it < 1 << 40)
    }

    /// Whether a file of this length has lost something. One loss goes unnoticed, because it looks
    /// like a torn write: that of frames beyond the first allocation which no later batch reports
    /// as synced.
    pub(crate) fn is_cut_short(&self, len: u64) -> bool {
        len < if self.end > 0 {
            self.end
        } else {
            self.least_len
        }
    }

    /// Whether all its frames lie before a position of the log. Those of a cold segment always do.
    pub(crate) fn is_before(&self, position: u64) -> bool {
        let end = if self.end > 0 {
            self.end
        } else {
            self.capacity
        };
        self.is_cold || self.base + end <= position
    }
}
