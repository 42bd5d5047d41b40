//! `Options`: how the engine behaves.

use std::time::Duration;

use crate::error::OpenError;
use crate::place::Place;

/// A merged table is this fraction (1 / 128) of all tables, between [`LEAST_TABLE_BYTES`] and
/// [`Options::table_bytes`].
const TABLES_IN_ALL: u64 = 128;
const LEAST_TABLE_BYTES: u64 = 1 << 20;
const MOST_BLOCK_CACHE_BYTES: u64 = 16 << 20;

/// When a written batch is synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Sync {
    /// Always, before it counts as durable.
    #[default]
    Always,
    /// At once if it has a promise or an accept, otherwise within this time of the write. More
    /// writes gather for the same sync meanwhile.
    ///
    /// "Durable" then means that the operating system has the write. If the machine loses power,
    /// plain writes of this much time are lost. The engine reads no clock. Its owner calls
    /// [`Engine::sync_written`](crate::Engine::sync_written) in time, as
    /// [`Engine::sync_within`](crate::Engine::sync_within) tells it.
    Interval(Duration),
    /// Only if it has a promise or an accept, or when its segment is full.
    ///
    /// "Durable" then means that the operating system has the write. If the machine loses power,
    /// acknowledged plain writes are lost.
    Never,
}

/// How the engine behaves. [`Options::default`] suits a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// Maximum length of a segment, and so of a frame. 4 KiB to 1 GiB. Default: 64 MiB.
    pub segment_bytes: u64,
    /// When batches are synced.
    pub sync: Sync,
    /// Maximum number of bytes that may wait for the disk. More writes are refused as overload. The
    /// same amount, plus the reserve, is kept allocated on the disk ahead of the log, so that every
    /// admitted write fits. At most `segment_bytes`. Default: 16 MiB.
    pub pending_limit_bytes: u64,
    /// The part of the space ahead of the log that a full disk keeps for writes that must proceed:
    /// promises, commits, deletes, and the cluster's own keys. At most `segment_bytes`. Default: 4
    /// MiB.
    pub disk_reserve_bytes: u64,
    /// Number of shards of the memtable. Each has its own lock. 1 to 4,096. Default: 32.
    pub shards: usize,
    /// Records with up to this many bytes of lineage, attributes and value are part of the index.
    /// Larger ones stay in segments. At most 1,024. Default: 512.
    pub inline_bytes: usize,
    /// Records whose values have at least this many bytes are large. They are worth
    /// [staging](crate::Engine::stage), so that other writes do not wait for them. Default: 64 KiB.
    pub stage_bytes: usize,
    /// Memory that changes may take before they are flushed. They may take as much again during the
    /// flush, and then writes are refused as overload. 1 KiB to 1 GiB. Default: 32 MiB, with which
    /// the engine stays within 256 MiB during a bulk load. A larger memtable saves CPU time.
    pub memtable_bytes: u64,
    /// Maximum length of a table. Merged tables are shorter while there is little data: a 128th of
    /// all tables, at least 1 MiB. 1 KiB to 1 GiB. Default: 64 MiB.
    pub table_bytes: u64,
    /// Memory for entries and blocks of tables that were read recently. Default: 96 MiB.
    pub cache_bytes: u64,
    /// Whether space in the cache that was never used also takes entries that nobody has asked for:
    /// those that are flushed, and all of a block that is read for one. Default: `false`.
    pub fills_cache: bool,
    /// Whether compactions compress the blocks that shrink by a quarter, once the owner
    /// [allows](crate::Engine::allow_compression) it. Default: `false`.
    pub compresses: bool,
    /// A segment is collected when more than this percentage of its bytes is dead. 1 to 100.
    /// Default: 20.
    pub garbage_percent: u8,
    /// Whether collection waits, under load, until all garbage exceeds a budget. More has died by
    /// then, so less is copied. Default: `true`.
    pub lazy_collection: bool,
    /// Maximum number of segments and tables that are kept open. Others are opened when they are
    /// read. That costs little compared with the read, but a read that must not wait is then handed
    /// to another thread. At least 8. Default: 512.
    pub open_files: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            sync: Sync::Always,
            pending_limit_bytes: 16 << 20,
            disk_reserve_bytes: 4 << 20,
            shards: 32,
            inline_bytes: 512,
            stage_bytes: 64 << 10,
            memtable_bytes: 32 << 20,
            table_bytes: 64 << 20,
            cache_bytes: 96 << 20,
            fills_cache: false,
            compresses: false,
            garbage_percent: 20,
            lazy_collection: true,
            open_files: 512,
        }
    }
}

impl Options {
    /// Minimum of [`segment_bytes`](Self::segment_bytes).
    pub const MIN_SEGMENT_BYTES: u64 = 4 << 10;
    /// Maximum of [`segment_bytes`](Self::segment_bytes). Recovery reads one segment at a time into
    /// memory.
    pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;
    /// Maximum of [`inline_bytes`](Self::inline_bytes).
    pub const MAX_INLINE_BYTES: usize = 1024;
    /// Minimum of [`memtable_bytes`](Self::memtable_bytes).
    pub const MIN_MEMTABLE_BYTES: u64 = 1 << 10;
    /// Maximum of [`memtable_bytes`](Self::memtable_bytes).
    pub const MAX_MEMTABLE_BYTES: u64 = 1 << 30;
    /// Minimum of [`open_files`](Self::open_files).
    pub const MIN_OPEN_FILES: usize = 8;

    /// Checks the ranges. Lowers `pending_limit_bytes` and `disk_reserve_bytes` to the length of a
    /// segment if they exceed it.
    pub(crate) fn check(mut self) -> Result<Self, OpenError> {
        let invalid = |option, why| Err(OpenError::InvalidOption { option, why });
        if !(Self::MIN_SEGMENT_BYTES..=Self::MAX_SEGMENT_BYTES).contains(&self.segment_bytes) {
            return invalid("segment_bytes", "use 4 KiB to 1 GiB");
        }
        if !(1..=4096).contains(&self.shards) {
            return invalid("shards", "use 1 to 4,096");
        }
        if self.inline_bytes > Self::MAX_INLINE_BYTES {
            return invalid("inline_bytes", "use at most 1,024");
        }
        if !(Self::MIN_MEMTABLE_BYTES..=Self::MAX_MEMTABLE_BYTES).contains(&self.memtable_bytes) {
            return invalid("memtable_bytes", "use 1 KiB to 1 GiB");
        }
        if !(1 << 10..=1 << 30).contains(&self.table_bytes) {
            return invalid("table_bytes", "use 1 KiB to 1 GiB");
        }
        if !(1..=100).contains(&self.garbage_percent) {
            return invalid("garbage_percent", "use 1 to 100");
        }
        if self.open_files < Self::MIN_OPEN_FILES {
            return invalid("open_files", "use at least 8");
        }
        self.pending_limit_bytes = self.pending_limit_bytes.min(self.segment_bytes);
        self.disk_reserve_bytes = self.disk_reserve_bytes.min(self.segment_bytes);
        Ok(self)
    }

    /// The part of the cache that keeps single entries. The rest keeps blocks.
    ///
    /// A point read finds a cached entry with less work, and thirty entries take the space of one
    /// block. Blocks only help reads that go from key to key.
    pub(crate) fn entry_cache_bytes(&self) -> u64 {
        let blocks = (self.cache_bytes / 32 + (8 << 10)).min(self.cache_bytes / 8);
        self.cache_bytes - blocks.min(MOST_BLOCK_CACHE_BYTES)
    }

    /// Returns the place of a record with a body of `body_len` bytes: in the index if the body is
    /// small enough, and otherwise in its frame, which is at `frame`.
    pub(crate) fn place_of(&self, frame: Place, body_len: usize) -> Place {
        if body_len <= self.inline_bytes {
            Place::inline(body_len)
        } else {
            frame
        }
    }

    /// The length of merged tables, if all tables have `all_bytes` bytes. It is a fraction of that,
    /// so that a full disk needs little space to merge them.
    pub(crate) fn merged_table_bytes(&self, all_bytes: u64) -> u64 {
        (all_bytes / TABLES_IN_ALL)
            .max(LEAST_TABLE_BYTES)
            .min(self.table_bytes)
    }

    /// A flush is due when a recovery would have to replay this many bytes of the log.
    pub(crate) fn log_limit(&self) -> u64 {
        2 * self.memtable_bytes + 2 * self.segment_bytes
    }
}
