//! Planned faults of a [`MemoryDisk`], and the quirks of file systems.

use std::io;
use std::ops::Range;

use super::change::Random;
use super::{MemoryDisk, State};

/// Faults that happen once. Each number counts down the operations of its kind.
#[derive(Clone, Copy, Default)]
pub(super) struct Faults {
    pub(super) stop_at: Option<u64>,
    pub(super) is_stopped: bool,
    pub(super) sync: Option<u64>,
    pub(super) rename: Option<u64>,
    pub(super) write: Option<u64>,
    pub(super) short_write: Option<u64>,
    pub(super) create: Option<u64>,
    pub(super) remove: Option<u64>,
    pub(super) link: Option<u64>,
    pub(super) resize: Option<u64>,
    pub(super) read: Option<u64>,
    pub(super) fill: Option<u64>,
}

/// What the file system does differently from others.
#[derive(Default)]
pub(super) struct Habits {
    /// Files cannot be preallocated.
    pub(super) refuses_allocation: bool,
    /// Written bytes get space on the disk only with the next sync.
    pub(super) delays_allocation: bool,
    /// Overwriting needs new space before the old space is free.
    pub(super) copies_on_write: bool,
    /// Maximum number of open files.
    pub(super) descriptors: Option<u64>,
    /// Ranges that cannot be read, each with its file's number.
    pub(super) unreadable: Vec<(u64, Range<u64>)>,
    /// Number of further reads that fail (EIO).
    pub(super) failing_reads: u64,
    /// Number of further reads that return wrong bytes.
    pub(super) garbled_reads: u64,
    /// Decides which reads are short, while some are.
    pub(super) short_reads: Option<Random>,
    /// Number of backoffs after which reads work and descriptors are available again.
    pub(super) recovers_after: Option<u64>,
}

pub(super) fn failed(what: &str) -> io::Error {
    io::Error::other(format!("{what} failed, as planned"))
}

pub(super) fn full() -> io::Error {
    io::Error::from(io::ErrorKind::StorageFull)
}

/// The error for a sector that cannot be read.
pub(super) fn unreadable() -> io::Error {
    rustix::io::Errno::IO.into()
}

impl MemoryDisk {
    /// Sets whether preallocating files fails, as on ext2 and some network and overlay file
    /// systems.
    pub fn refuse_allocation(&self, is_refused: bool) {
        self.lock().habits.refuses_allocation = is_refused;
    }

    /// Sets whether writes are only promised space, as on some network file systems and thin
    /// volumes. A full disk then shows at the next sync.
    pub fn delay_allocation(&self, is_delayed: bool) {
        self.lock().habits.delays_allocation = is_delayed;
    }

    /// Sets whether nothing is written in place, as on btrfs and ZFS. A full disk then refuses even
    /// writes to allocated space.
    pub fn copy_on_write(&self, is_copied: bool) {
        self.lock().habits.copies_on_write = is_copied;
    }

    /// Sets how many files may be open at a time; `None` sets no limit.
    pub fn set_descriptors(&self, most: Option<u64>) {
        self.lock().habits.descriptors = most;
    }

    /// Returns how many files are open.
    pub fn open_files(&self) -> u64 {
        self.lock().open_files
    }

    /// Makes a range of a file unreadable (EIO) until [`heal`](Self::heal). Does nothing if there
    /// is no such file.
    pub fn break_range(&self, name: &str, range: Range<u64>) {
        let state = &mut *self.lock();
        if let Some(file) = state.names.get(name) {
            state.habits.unreadable.push((*file, range));
        }
    }

    /// Makes everything readable again.
    pub fn heal(&self) {
        let habits = &mut self.lock().habits;
        habits.unreadable.clear();
        (habits.failing_reads, habits.garbled_reads) = (0, 0);
    }

    /// Makes the next `count` reads of any file fail (EIO), or all until [`heal`](Self::heal).
    pub fn fail_reads(&self, count: u64) {
        self.lock().habits.failing_reads = count;
    }

    /// Makes the next `count` reads return wrong bytes. No file changes.
    pub fn garble_reads(&self, count: u64) {
        self.lock().habits.garbled_reads = count;
    }

    /// Makes the system calls behind reads return too few bytes or an early 0, as the seed says.
    /// The code of a [`FileDisk`](crate::FileDisk) handles them. `None` ends this.
    pub fn shorten_reads(&self, seed: Option<u64>) {
        self.lock().habits.short_reads = seed.map(Random);
    }

    /// Ends the faults of reads and the limit on descriptors with the `n`th
    /// [backoff](crate::Disk::back_off) from now on.
    pub fn recover_after(&self, n: u64) {
        self.lock().habits.recovers_after = Some(n);
    }

    /// Makes the `n`th sync from now on fail, 1 being the next. No later sync makes durable what
    /// this one should have.
    pub fn fail_sync(&self, n: u64) {
        self.lock().faults.sync = Some(n);
    }

    /// Makes the `n`th rename from now on fail, without effect.
    pub fn fail_rename(&self, n: u64) {
        self.lock().faults.rename = Some(n);
    }

    /// Makes the `n`th write from now on fail, without effect.
    pub fn fail_write(&self, n: u64) {
        self.lock().faults.write = Some(n);
    }

    /// Makes the `n`th write from now on write only half of its bytes.
    pub fn short_write(&self, n: u64) {
        self.lock().faults.short_write = Some(n);
    }

    /// Makes the `n`th creation of a file from now on fail, without effect.
    pub fn fail_create(&self, n: u64) {
        self.lock().faults.create = Some(n);
    }

    /// Makes the `n`th removal from now on fail, without effect.
    pub fn fail_remove(&self, n: u64) {
        self.lock().faults.remove = Some(n);
    }

    /// Makes the `n`th link from now on fail, without effect.
    pub fn fail_link(&self, n: u64) {
        self.lock().faults.link = Some(n);
    }

    /// Makes the `n`th truncation or preallocation from now on fail, without effect.
    pub fn fail_resize(&self, n: u64) {
        self.lock().faults.resize = Some(n);
    }

    /// Makes the `n`th read from now on fail (EIO). The next read of the same bytes succeeds.
    pub fn fail_read(&self, n: u64) {
        self.lock().faults.read = Some(n);
    }

    /// Makes the disk full at the `n`th operation from now on that lets a file grow, as
    /// [`set_capacity`](Self::set_capacity) does.
    pub fn fill_at(&self, n: u64) {
        self.lock().faults.fill = Some(n);
    }

    /// Whether a planned fault has not happened yet.
    pub fn has_plan(&self) -> bool {
        let Faults {
            stop_at,
            is_stopped,
            sync,
            rename,
            write,
            short_write,
            create,
            remove,
            link,
            resize,
            read,
            fill,
        } = self.lock().faults;
        let plans = [
            sync,
            rename,
            write,
            short_write,
            create,
            remove,
            link,
            resize,
            read,
            fill,
        ];
        stop_at.is_some() && !is_stopped || plans.iter().any(Option::is_some)
    }
}

impl State {
    /// Whether a part of a file overlaps a range that cannot be read.
    pub(super) fn is_broken(&self, file: u64, part: &Range<u64>) -> bool {
        let is_hit = |range: &Range<u64>| range.start < part.end && part.start < range.end;
        self.habits
            .unreadable
            .iter()
            .any(|(broken, range)| *broken == file && is_hit(range))
    }
}

/// Counts down to a planned fault. Returns whether it is due.
pub(super) fn is_due(plan: &mut Option<u64>) -> bool {
    match plan {
        Some(1) => {
            *plan = None;
            true
        }
        Some(n) => {
            *n -= 1;
            false
        }
        None => false,
    }
}
