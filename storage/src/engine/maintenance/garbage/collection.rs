//! `GarbageCollection`: the segment that is being collected, and what later steps need to know.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::engine::damage::locate::References;
use crate::engine::maintenance::garbage::inventory::Inventory;
use crate::log::segment::{Hold, Segment};
use crate::place::{Place, SegmentId};

/// The segment that is being collected, and what later steps need to know.
#[derive(Default)]
pub(crate) struct GarbageCollection {
    pub(crate) inventory: Inventory,
    pub(crate) victim: Option<Victim>,
    /// The segment that live frames are moved to.
    pub(crate) cold: Option<Cold>,
    /// Segments that were emptied, or that cannot be read.
    pub(crate) done: BTreeSet<SegmentId>,
    /// Those of them that damage keeps from being emptied.
    damaged: BTreeSet<SegmentId>,
    /// Segments that were ever postponed.
    pub(crate) postponed: BTreeSet<SegmentId>,
    /// Segments that still had live bytes after their large records were moved. They were written
    /// when [`inline_bytes`](crate::Options::inline_bytes) was smaller, or a record that was marked
    /// as dead is in use again. So all their records are looked up.
    pub(crate) with_small: BTreeSet<SegmentId>,
}

/// A segment that is being collected.
pub(crate) struct Victim {
    pub(crate) segment: Arc<Segment>,
    /// Where its live frames go. The hold keeps a flush from removing that segment, even if
    /// everything else in it is dead.
    pub(crate) cold: Hold,
    /// Frames before this offset were looked at.
    pub(crate) at: u64,
    /// The offset in the cold segment after the last frame that was copied.
    pub(crate) cold_end: u64,
    /// The copies are synced up to this offset.
    pub(crate) synced: u64,
    /// Records up to this length are not looked up, because they are part of the index. Neither are
    /// those that are marked as dead. With `None`, all are.
    pub(crate) skipped_len: Option<usize>,
    pub(crate) moved: Vec<Moved>,
    /// The live records by offset, once a damaged frame has hidden where the next one begins.
    pub(crate) references: Option<References>,
    /// Whether a record stays behind that may be live.
    pub(crate) is_incomplete: bool,
    /// Whether it was postponed before. Its damage then makes nothing suspect again, because the
    /// owner may have ended that suspicion while it keeps the damaged record.
    pub(crate) is_retry: bool,
}

/// A frame that was copied to a cold segment.
pub(crate) struct Moved {
    pub(crate) key: Vec<u8>,
    pub(crate) from: Place,
    pub(crate) to: Place,
}

/// A cold segment, and whether the manifest lists it.
pub(crate) struct Cold {
    pub(crate) segment: Arc<Segment>,
    pub(crate) is_listed: bool,
}

impl GarbageCollection {
    /// Leaves a segment alone until some damage is found or repaired.
    pub(crate) fn postpone(&mut self, id: SegmentId) {
        self.done.insert(id);
        self.damaged.insert(id);
        self.postponed.insert(id);
    }

    /// Looks at all segments again, also at postponed ones.
    pub(crate) fn reconsider(&mut self) {
        for id in std::mem::take(&mut self.damaged) {
            self.done.remove(&id);
        }
        self.inventory.forget();
    }

    pub(crate) fn is_at_work(&self) -> bool {
        self.victim.is_some()
    }
}
