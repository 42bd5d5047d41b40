//! `Backlog`: what other threads need to know of maintenance's work.

use dunlin_protocol::Millis;

use crate::index::levels::MAX_LEVELS;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The work that waits for maintenance, as it was when maintenance or the writer thread last
/// looked.
pub(crate) struct Backlog {
    /// A memtable waits to be flushed, or tables to be merged.
    pub(crate) is_due: AtomicBool,
    /// A memtable waits to be flushed.
    pub(crate) has_frozen: AtomicBool,
    /// Maintenance has to look for garbage: the engine has become idle, or has begun a segment for
    /// large records. Neither the memtable nor the log tells how much was staged.
    pub(crate) is_inventory_stale: AtomicBool,
    /// The log position up to which tables cover all changes.
    pub(crate) covered: AtomicU64,
    /// Bytes that a compaction may take on a full disk, for its lower and its upper table.
    pub(crate) piece_bytes: [AtomicU64; 2],
    /// Bytes that the collection of one segment may copy before it frees any.
    pub(crate) victim_bytes: AtomicU64,
    /// The disk is full, and the reserve has little more than a flush and such a piece need.
    pub(crate) is_reserve_short: AtomicBool,
    /// Garbage is within its budget, so only cheap or urgent segments are collected.
    pub(crate) is_lazy: AtomicBool,
    /// The idle engine expects more writes, and keeps its budget of garbage.
    pub(crate) is_paused: AtomicBool,
    /// The disk has been full since the opening, perhaps by a quota that its free space hides.
    pub(crate) was_full: AtomicBool,
    /// The least length that each level has had since the engine was opened.
    pub(crate) shortest_levels: [AtomicU64; MAX_LEVELS],
    /// How many bytes had been flushed when the tables were last idle with few superseded entries.
    pub(crate) flushed_when_tidy: AtomicU64,
    /// New tables forget promises from before this time, in milliseconds.
    pub(crate) promises_before: AtomicU64,
    /// How often something had been discarded when the live bytes of segments were last counted
    /// anew.
    pub(crate) counted: AtomicU64,
    /// How often the owner has asked to reclaim space, and whether maintenance has yet to do that.
    pub(crate) reclaims: AtomicU64,
    pub(crate) is_reclaim_due: AtomicBool,
    /// Bytes of small values that stubs have replaced since the last freeze.
    pub(crate) expired_inline: AtomicU64,
    /// The same before that freeze, since the tables last had no superseded entries to speak of.
    pub(crate) expired_in_tables: AtomicU64,
    /// The number of keys that were forgotten since the last freeze.
    pub(crate) forgotten: AtomicU64,
    /// Whether any was forgotten since the last rest.
    pub(crate) has_forgotten: AtomicBool,
}

impl Backlog {
    pub(crate) fn new(covered: u64, counted: u64, forgotten: u64) -> Self {
        Self {
            is_due: AtomicBool::new(false),
            has_frozen: AtomicBool::new(false),
            is_inventory_stale: AtomicBool::new(false),
            covered: AtomicU64::new(covered),
            piece_bytes: Default::default(),
            victim_bytes: AtomicU64::new(0),
            is_reserve_short: AtomicBool::new(false),
            is_lazy: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
            was_full: AtomicBool::new(false),
            shortest_levels: [const { AtomicU64::new(u64::MAX) }; MAX_LEVELS],
            flushed_when_tidy: AtomicU64::new(0),
            promises_before: AtomicU64::new(0),
            counted: AtomicU64::new(counted),
            reclaims: AtomicU64::new(0),
            is_reclaim_due: AtomicBool::new(false),
            expired_inline: AtomicU64::new(0),
            expired_in_tables: AtomicU64::new(0),
            forgotten: AtomicU64::new(forgotten),
            has_forgotten: AtomicBool::new(false),
        }
    }

    pub(crate) fn promises_before(&self) -> Millis {
        Millis(self.promises_before.load(Ordering::Relaxed))
    }

    pub(crate) fn covered(&self) -> u64 {
        self.covered.load(Ordering::Relaxed)
    }
}
