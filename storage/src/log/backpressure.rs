//! `Backpressure`: decides whether a write is admitted.
//!
//! It is the only place that decides. The writer thread and maintenance set limits here and never
//! refuse a write themselves. A write is refused
//!
//! - if an earlier failure has poisoned the engine,
//! - if its frame is larger than a segment,
//! - if memtables take more memory than flushes and compactions keep up with,
//! - if more bytes wait for the disk than the options allow,
//! - if the space that is allocated ahead of the log does not hold it.
//!
//! Some writes are **exempt**: promises, commits, deletes, and the cluster's own keys. They must
//! proceed while others wait, so they have higher limits and may use the reserve of a full disk.

use std::error::Error;
use std::sync::OnceLock;

use crate::error::WriteError;
use crate::log::frame::BATCH_LEN;
use crate::log::segment::SEGMENT_HEADER_LEN;
use crate::log::stall::Stall;
use crate::options::Options;
use crate::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// With this many tables in level 0, compactions cannot keep up with writes.
const MOST_LEVEL0_TABLES: usize = 24;

/// Decides whether a write is admitted.
pub(crate) struct Backpressure {
    memtable_bytes: u64,
    pending_limit_bytes: u64,
    disk_reserve_bytes: u64,
    max_frame_len: usize,
    is_poisoned: AtomicBool,
    first_failure: OnceLock<String>,
    is_disk_full: AtomicBool,
    pub(crate) feigns_full_disk: AtomicBool,
    level0_tables: AtomicUsize,
    has_too_much_garbage: AtomicBool,
    /// What memtables may take after idling, until the writer thread has allocated more space.
    rested_limit: AtomicU64,
    /// What memtables may take while the writer thread slows clients down.
    paced_limit: AtomicU64,
    stall: Stall,
}

/// What is in use when a frame is to be appended.
pub(crate) struct Load {
    /// Bytes that all memtables take, frozen ones included.
    pub(crate) unflushed: u64,
    /// Bytes of the log that wait for the disk.
    pub(crate) pending: u64,
    /// Bytes that the frame needs in its segment.
    pub(crate) needed: u64,
    /// Unused bytes that are allocated ahead of the log.
    pub(crate) space: u64,
    /// Whether the frame fits into the active segment or the next one.
    pub(crate) fits: bool,
}

/// Why a write is not admitted.
pub(crate) struct Refusal {
    pub(crate) error: WriteError,
    /// Whether the writer thread can help, by allocating space or by setting its limits anew.
    pub(crate) wants_space: bool,
}

impl Backpressure {
    pub(crate) fn new(options: &Options) -> Self {
        let overhead = SEGMENT_HEADER_LEN + BATCH_LEN;
        Self {
            memtable_bytes: options.memtable_bytes,
            pending_limit_bytes: options.pending_limit_bytes,
            disk_reserve_bytes: options.disk_reserve_bytes,
            max_frame_len: usize::try_from(options.segment_bytes)
                .unwrap_or(usize::MAX)
                .saturating_sub(overhead),
            is_poisoned: AtomicBool::new(false),
            first_failure: OnceLock::new(),
            is_disk_full: AtomicBool::new(false),
            feigns_full_disk: AtomicBool::new(false),
            level0_tables: AtomicUsize::new(0),
            has_too_much_garbage: AtomicBool::new(false),
            rested_limit: AtomicU64::new(u64::MAX),
            paced_limit: AtomicU64::new(u64::MAX),
            stall: Stall::new(),
        }
    }

    /// Decides about a frame of `len` bytes. Called under the log's lock.
    #[inline]
    pub(crate) fn admit(&self, len: usize, is_exempt: bool, load: &Load) -> Result<(), Refusal> {
        let decided = self.decide(len, is_exempt, load);
        match &decided {
            Ok(()) if !is_exempt => self.stall.end(),
            Err(Refusal {
                error: WriteError::Overloaded | WriteError::DiskFull,
                ..
            }) => self.stall.begin(),
            _ => {}
        }
        decided
    }

    #[inline]
    fn decide(&self, len: usize, is_exempt: bool, load: &Load) -> Result<(), Refusal> {
        self.check_memory(is_exempt, load.unflushed)?;
        if len > self.max_frame_len {
            return Err(Refusal {
                error: WriteError::TooLarge {
                    what: "the frame",
                    len,
                    max: self.max_frame_len,
                },
                wants_space: false,
            });
        }
        if load.pending > 0 && load.pending + len as u64 > self.pending_limit_bytes {
            return Err(self.refuse(WriteError::Overloaded));
        }
        // On a full disk only exempt writes may use the reserve. The disk may be full before the
        // engine knows it, so other writes always leave the reserve untouched.
        let keeps_reserve =
            !self.is_disk_full() && load.space >= load.needed + self.disk_reserve_bytes;
        if load.fits && (is_exempt || keeps_reserve) {
            return Ok(());
        }
        Err(Refusal {
            error: if self.is_disk_full() {
                WriteError::DiskFull
            } else {
                WriteError::Overloaded
            },
            wants_space: true,
        })
    }

    /// Decides about records that are written ahead of the log. They never use the reserve.
    pub(crate) fn admit_staging(&self, unflushed: u64) -> Result<(), Refusal> {
        self.check_memory(false, unflushed)?;
        if self.is_disk_full() {
            Err(Refusal {
                error: WriteError::DiskFull,
                wants_space: true,
            })
        } else {
            Ok(())
        }
    }

    /// Refuses what would not fit into memory, or what maintenance cannot keep up with.
    #[inline]
    fn check_memory(&self, is_exempt: bool, unflushed: u64) -> Result<(), Refusal> {
        if self.is_poisoned() {
            return Err(Refusal {
                error: WriteError::Poisoned,
                wants_space: false,
            });
        }
        let rested_limit = self.rested_limit.load(Ordering::Relaxed);
        let (is_behind, limit) = if is_exempt {
            // After idling, exempt writes may fill half of the log's reserve before maintenance
            // comes. The space that is kept for a flush covers that.
            (
                false,
                (4 * self.memtable_bytes)
                    .min(rested_limit.saturating_add(self.disk_reserve_bytes / 2)),
            )
        } else {
            (
                self.level0_tables.load(Ordering::Relaxed) >= MOST_LEVEL0_TABLES
                    || self.has_too_much_garbage(),
                (2 * self.memtable_bytes)
                    .min(rested_limit)
                    .min(self.paced_limit.load(Ordering::Relaxed)),
            )
        };
        if is_behind || unflushed >= limit {
            Err(self.refuse(WriteError::Overloaded))
        } else {
            Ok(())
        }
    }

    /// Refuses a write. If the writer thread has set a limit, it has to set that anew.
    #[cold]
    fn refuse(&self, error: WriteError) -> Refusal {
        let limit = self
            .rested_limit
            .load(Ordering::Relaxed)
            .min(self.paced_limit.load(Ordering::Relaxed));
        Refusal {
            error,
            wants_space: limit < u64::MAX,
        }
    }

    /// Whether a few more flushes without a compaction would stall writes.
    pub(crate) fn is_level0_nearly_full(&self) -> bool {
        self.level0_tables.load(Ordering::Relaxed) >= MOST_LEVEL0_TABLES - 2
    }

    /// Refuses all writes from now on. The first cause is kept for
    /// [`first_failure`](Self::first_failure).
    pub(crate) fn poison(&self, cause: &dyn Error) {
        self.first_failure.get_or_init(|| {
            let causes = std::iter::successors(Some(cause), |&error| error.source());
            causes
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(": ")
        });
        self.is_poisoned.store(true, Ordering::Release);
    }

    pub(crate) fn is_poisoned(&self) -> bool {
        self.is_poisoned.load(Ordering::Acquire)
    }

    pub(crate) fn first_failure(&self) -> Option<&str> {
        self.first_failure.get().map(String::as_str)
    }

    pub(crate) fn set_disk_full(&self, is_disk_full: bool) {
        self.is_disk_full.store(is_disk_full, Ordering::Relaxed);
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed) || self.feigns_full_disk.load(Ordering::Relaxed)
    }

    pub(crate) fn set_level0_tables(&self, tables: usize) {
        self.level0_tables.store(tables, Ordering::Relaxed);
    }

    pub(crate) fn set_too_much_garbage(&self, has_too_much: bool) {
        self.has_too_much_garbage
            .store(has_too_much, Ordering::Relaxed);
    }

    /// Whether garbage grows faster than it is collected.
    pub(crate) fn has_too_much_garbage(&self) -> bool {
        self.has_too_much_garbage.load(Ordering::Relaxed)
    }

    /// Sets what memtables may take after an idle period; `u64::MAX` lifts the limit.
    pub(crate) fn set_rested_limit(&self, bytes: u64) {
        self.rested_limit.store(bytes, Ordering::Relaxed);
    }

    /// Whether little space is allocated, because the engine was idle.
    pub(crate) fn has_rested_limit(&self) -> bool {
        self.rested_limit.load(Ordering::Relaxed) < u64::MAX
    }

    /// Sets what memtables may take until the writer thread's next step; `u64::MAX` lifts the
    /// limit.
    pub(crate) fn set_paced_limit(&self, bytes: u64) {
        self.paced_limit.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn stall(&self) -> &Stall {
        &self.stall
    }
}
