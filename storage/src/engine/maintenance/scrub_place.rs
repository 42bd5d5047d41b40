//! `ScrubPlace`: where the scrubber is, and what one of its steps did.

use crate::error::Damage;
use crate::place::SegmentId;

/// Where the scrubber is in its round. The [`Default`] is the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScrubPlace {
    /// The scrubber reads the tables first, and then the segments.
    pub(super) is_in_segments: bool,
    /// The table or segment to read next.
    pub(super) id: u64,
    /// The number of the table's next block, or the offset in the segment.
    pub(super) at: u64,
    /// The segment whose losses were looked for last. That reads all tables, so more damage in the
    /// same segment does not repeat it. Not encoded.
    pub(super) searched: Option<SegmentId>,
    /// The first table or segment that is too new for this round. So a round ends even if writes
    /// are faster than the scrubber. Not encoded.
    pub(super) until: Option<u64>,
}

impl ScrubPlace {
    /// The length of [`to_bytes`](Self::to_bytes).
    pub const LEN: usize = 17;

    /// Encodes the place, for the owner to keep: whether it is in the segments (1), the file (8),
    /// the place in it (8), little-endian.
    pub fn to_bytes(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        bytes[0] = self.is_in_segments.into();
        bytes[1..9].copy_from_slice(&self.id.to_le_bytes());
        bytes[9..].copy_from_slice(&self.at.to_le_bytes());
        bytes
    }

    /// Decodes what [`to_bytes`](Self::to_bytes) returned. Any bytes are a place. If it no longer
    /// exists, the scrubber continues at the next one that does.
    pub fn from_bytes(bytes: &[u8; Self::LEN]) -> Self {
        let long = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| bytes[at + i]));
        Self {
            is_in_segments: bytes[0] > 0,
            id: long(1),
            at: long(9),
            searched: None,
            until: None,
        }
    }
}

/// What a step of the scrubber did.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scrubbed {
    /// Bytes that were read.
    pub bytes: u64,
    /// Whether the round ended: everything was read since the last time this was `true`.
    pub ended: bool,
    /// Damage that was found. The affected partitions are suspect now, and durably after the next
    /// step of maintenance.
    pub damaged: Vec<Damage>,
}
