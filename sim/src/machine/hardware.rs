//! `Hardware`: the disk and the clock of a simulated node, which outlive the node's process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_storage::{Engine, MemoryDisk};

use super::clock::WallClock;
use crate::random::Random;

/// The newest segments of a disk are written to, or made ahead of use. Bits do not rot there.
const SEGMENTS_IN_USE: usize = 4;

/// The duration of a write with its sync, in measurements.
const STEADY_WRITE: Duration = Duration::from_millis(1);

/// What a node runs on: a disk that keeps its contents when the node ends, and a clock.
pub(crate) struct Hardware {
    /// The node's own volume.
    disk: MemoryDisk,
    /// The present faults that keep it unmounted.
    unmounters: BTreeSet<usize>,
    /// The disk that takes its place meanwhile.
    stand_in: Option<MemoryDisk>,
    /// The stand-in that the process runs on. The process ends a moment later than the fault.
    mounted: Option<MemoryDisk>,
    /// The present faults that shorten reads.
    shorteners: BTreeSet<usize>,
    copies_on_write: bool,
    pub(crate) clock: WallClock,
    /// Decides what the hardware does. It also gives each life of the node its seeds.
    pub(crate) random: Random,
    /// The usual duration of a write with its sync.
    write_time: Duration,
    /// Whether every write takes [`STEADY_WRITE`].
    is_steady: bool,
    /// By how much present faults slow each access. The slowest one counts.
    slowdowns: BTreeMap<usize, Duration>,
    /// The present faults that keep the disk full.
    fillers: BTreeSet<usize>,
    /// The present faults of reads, and whether each garbles them.
    bad_reads: BTreeMap<usize, bool>,
}

impl Hardware {
    /// Makes a clock and an empty disk. Call [`set_cold`](Self::set_cold) next.
    pub(crate) fn new(mut random: Random) -> Self {
        Self {
            disk: MemoryDisk::new(),
            unmounters: BTreeSet::new(),
            stand_in: None,
            mounted: None,
            shorteners: BTreeSet::new(),
            copies_on_write: false,
            clock: WallClock::new(&mut random),
            write_time: random.duration(Duration::from_micros(50), Duration::from_millis(4)),
            is_steady: false,
            slowdowns: BTreeMap::new(),
            fillers: BTreeSet::new(),
            bad_reads: BTreeMap::new(),
            random,
        }
    }

    /// Samples how much of what a node reads is not in the page cache: none, some or all of it.
    pub(crate) fn set_cold(&self, random: &mut Random) {
        let percent = random.weighted(&[(1, 0), (1, 10), (2, 50), (2, 100)]);
        self.disk.set_cold(percent, random.next());
    }

    /// Lets every write take the same time, and every read come from the page cache.
    pub(crate) fn make_steady(&mut self) {
        self.is_steady = true;
        self.disk.set_cold(0, 0);
    }

    /// Sets whether the file system copies on write.
    pub(crate) fn set_copying(&mut self, copies_on_write: bool) {
        self.copies_on_write = copies_on_write;
        self.disk.copy_on_write(copies_on_write);
    }

    pub(crate) fn disk(&self) -> &MemoryDisk {
        &self.disk
    }

    /// Chooses the disk for a process that starts.
    pub(super) fn mount(&mut self) {
        self.mounted.clone_from(&self.stand_in);
    }

    /// Returns the disk that the process runs on.
    pub(super) fn mounted(&self) -> &MemoryDisk {
        self.mounted.as_ref().unwrap_or(&self.disk)
    }

    pub(super) fn is_on_own_volume(&self) -> bool {
        self.stand_in.is_none() && self.mounted.is_none()
    }

    /// Samples the duration of one write.
    pub(crate) fn write_time(&mut self) -> Duration {
        let slowdown = self.slowdowns.values().max().copied().unwrap_or_default();
        if slowdown == Duration::MAX {
            slowdown
        } else if self.is_steady {
            STEADY_WRITE + slowdown
        } else {
            self.write_time.mul_f64(0.5 + self.random.fraction()) + slowdown
        }
    }

    // ---- faults

    /// Makes each access take longer by `slowdown`, until the fault is cleared.
    pub(crate) fn slow_disk(&mut self, fault: usize, slowdown: Duration) {
        self.slowdowns.insert(fault, slowdown);
    }

    /// Leaves space for no more than a few writes, until the fault is cleared.
    pub(crate) fn fill_disk(&mut self, fault: usize) {
        let left = if self.copies_on_write {
            // The same space would do for each write.
            0
        } else {
            self.random.below(16 << 10)
        };
        if self.fillers.is_empty() {
            self.disk.set_capacity(Some(self.disk.used() + left));
        }
        self.fillers.insert(fault);
    }

    /// Lets all reads fail or return wrong bytes, until the fault is cleared.
    pub(crate) fn break_reads(&mut self, fault: usize, is_garbled: bool) {
        self.bad_reads.insert(fault, is_garbled);
        self.apply_bad_reads();
    }

    /// Lets reads come back short, until the fault is cleared.
    pub(crate) fn shorten_reads(&mut self, fault: usize) {
        self.shorteners.insert(fault);
        self.disk.shorten_reads(Some(self.random.next()));
    }

    /// Begins or ends a fault that unmounts the volume. Returns whether the disk changes.
    pub(super) fn set_unmounted(&mut self, fault: usize, is_unmounted: bool) -> bool {
        if is_unmounted {
            self.unmounters.insert(fault)
        } else {
            self.unmounters.remove(&fault)
        };
        let changes = self.unmounters.is_empty() == self.stand_in.is_some();
        if changes {
            self.stand_in = is_unmounted.then(MemoryDisk::new);
        }
        changes
    }

    fn apply_bad_reads(&self) {
        let count = |is_garbled| {
            if self.bad_reads.values().any(|it| *it == is_garbled) {
                u64::MAX
            } else {
                0
            }
        };
        self.disk.fail_reads(count(false));
        self.disk.garble_reads(count(true));
    }

    /// Ends a fault of the disk or the clock. Others remain.
    pub(crate) fn clear_fault(&mut self, fault: usize) {
        self.clock.clear_fault(fault);
        self.slowdowns.remove(&fault);
        if self.shorteners.remove(&fault) && self.shorteners.is_empty() {
            self.disk.shorten_reads(None);
        }
        if self.bad_reads.remove(&fault).is_some() {
            self.apply_bad_reads();
        }
        if self.fillers.remove(&fault) && self.fillers.is_empty() {
            self.disk.set_capacity(None);
        }
    }

    /// Lets the next sync succeed, although a fault may have planned its failure.
    pub(crate) fn spare_sync(&mut self) {
        self.disk.fail_sync(u64::MAX);
    }

    /// Flips a bit of a file that is no longer written to: a table or an old segment. Returns
    /// `false` if there is no such file yet.
    pub(crate) fn rot(&mut self) -> bool {
        let names = self.disk.names();
        let of = |dir: &str| {
            names
                .iter()
                .filter(|name| name.starts_with(dir))
                .collect::<Vec<_>>()
        };
        let (mut sealed, tables) = (of("segments/"), of("tables/"));
        sealed.truncate(sealed.len().saturating_sub(SEGMENTS_IN_USE));
        let at_rest = if sealed.is_empty() || self.random.chance(0.5) {
            tables
        } else {
            sealed
        };
        if at_rest.is_empty() {
            return false;
        }
        let name = at_rest[self.random.index(at_rest.len())];
        let bits = self
            .disk
            .contents(name)
            .map_or(0, |bytes| 8 * bytes.len() as u64);
        if bits > 0 {
            self.disk.flip_bit(name, self.random.below(bits));
        }
        bits > 0
    }

    // ---- crashes

    /// Lets some crashes meet the log in the middle of a write: writes a part of the log's last
    /// batch and does not sync it.
    pub(crate) fn interrupt_write(&mut self, engine: &Engine) {
        if self.random.chance(0.5) {
            let disk = self.mounted().clone();
            disk.stop_at(disk.operations() + self.random.between(1, 3));
            // It fails, because the disk stops.
            let _ = engine.write_pending();
            disk.stop_at(u64::MAX);
        }
    }

    /// Ends whatever ran on this hardware. Mostly the power fails, and with it goes what was not
    /// synced. Sometimes only the process is killed. Returns whether the power failed while
    /// the node's own volume was mounted.
    pub(crate) fn crash(&mut self) -> bool {
        let loses_power = self.random.chance(0.8);
        let disk = self.mounted().clone();
        if loses_power {
            disk.crash(self.random.next())
        } else {
            disk.kill()
        }
        self.mounted.take().is_none() && loses_power
    }
}
