//! `Recovery`: what opening a data directory found.

use crate::error::Damage;
use crate::suspects::Suspects;

/// What opening a data directory found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recovery {
    /// Whether the directory had no log. A node that has an identity and no log has lost its log.
    pub is_new: bool,
    /// Segments that were opened.
    pub segments: u64,
    /// Frames that were replayed.
    pub frames: u64,
    /// The part of `frames` that may not have been durable. They were rewritten.
    pub rewritten_frames: u64,
    /// The position at which the log was found to end, before any frame was rewritten.
    pub found_end: u64,
    /// Bytes after the log's end that were cut off. They belong to a write that was in progress
    /// when the node stopped, and that was never acknowledged.
    pub torn_bytes: u64,
    /// Bit rot and missing files. At most 1,000 are listed. What is still damaged is found again at
    /// every opening.
    pub damaged: Vec<Damage>,
    /// The number of damaged places.
    pub damage_count: u64,
    /// Number of unlisted files that this opening or an earlier one kept because it found damage.
    /// Their names end in `.damaged`. Nothing needs them once the suspect partitions are rebuilt.
    pub files_aside: usize,
    /// All suspect partitions, including those of earlier openings.
    pub suspects: Suspects,
}
