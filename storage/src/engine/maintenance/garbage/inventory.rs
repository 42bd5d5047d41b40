//! `Inventory`: what maintenance found when it last looked at all segments.
//!
//! There may be thousands of segments, and maintenance makes a step for every quarter of a megabyte
//! that it moves. So it looks at the segments again only if enough has changed, or if there is
//! nothing else to do and anything has changed.

use std::sync::Arc;

use crate::log::segment::Segment;

/// What maintenance found when it last looked at all segments.
#[derive(Default)]
pub(crate) struct Inventory {
    /// How much had changed by then, or `None` if maintenance has to look again in any case.
    pub(crate) at: Option<Changes>,
    /// Garbage exceeds half of its limit, so collecting it takes turns with compactions.
    pub(crate) is_behind: bool,
    /// The live bytes, and how much of their budget the garbage needs that is left waiting.
    pub(crate) live: u64,
    pub(crate) waiting: u64,
    /// There is nothing to collect, and nothing that a flush would remove.
    pub(crate) is_tidy: bool,
    /// Segments that could not be collected or removed, because they were held.
    pub(crate) held: Vec<Arc<Segment>>,
}

/// How much has changed since the engine was opened.
#[derive(Clone, Copy)]
pub(crate) struct Changes {
    /// [`Segments::changed_bytes`](crate::log::segments::Segments::changed_bytes).
    pub(crate) bytes: u64,
    /// A flush moves the position from which the log is replayed.
    pub(crate) flushes: u64,
}

impl Inventory {
    /// Makes the next step look at all segments again.
    pub(crate) fn forget(&mut self) {
        self.at = None;
    }
}
