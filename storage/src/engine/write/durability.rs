//! `Durability`: how far the log is durable.

use crate::place::Position;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// What the writer thread publishes after each step.
pub(crate) struct Durability {
    upto: AtomicU64,
    is_unsynced: AtomicBool,
    is_mark_unsynced: AtomicBool,
}

impl Durability {
    pub(crate) fn new(upto: u64) -> Self {
        Self {
            upto: AtomicU64::new(upto),
            is_unsynced: AtomicBool::new(false),
            is_mark_unsynced: AtomicBool::new(false),
        }
    }

    pub(crate) fn upto(&self) -> Position {
        Position(self.upto.load(Ordering::Acquire))
    }

    pub(crate) fn set_upto(&self, position: Position) {
        self.upto.store(position.0, Ordering::Release);
    }

    /// Whether something was written that is not synced.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.is_unsynced.load(Ordering::Acquire)
    }

    /// Whether the mark of the synced position may not be on the disk yet.
    pub(crate) fn is_mark_unsynced(&self) -> bool {
        self.is_mark_unsynced.load(Ordering::Acquire)
    }

    pub(crate) fn set_mark_unsynced(&self, is_unsynced: bool) {
        self.is_mark_unsynced.store(is_unsynced, Ordering::Release);
    }

    pub(crate) fn set_unsynced(&self, is_unsynced: bool) {
        self.is_unsynced.store(is_unsynced, Ordering::Release);
    }
}
