//! `ClockFile`: the marks that a node must not fall behind.

use std::io;
use std::sync::Arc;

use dunlin_protocol::{BootNumber, Millis};
use dunlin_storage::{
    Affected, Damage, DamageKind, Disk, DiskFile, FileError, is_disk_full, read_past_damage,
    write_all,
};

pub(super) const NAME: &str = "CLOCK";
const TEMPORARY: &str = "CLOCK.tmp";
/// Length of a slot in bytes. Each of the file's first two blocks begins with a slot, so no write
/// can tear both. All numbers are little-endian:
///
/// | bytes | field |
/// |---|---|
/// | 0..4 | CRC-32 of the slot's number (8 bytes) and of bytes 4..32 |
/// | 4..8 | version of the format |
/// | 8..16 | sequence number |
/// | 16..24 | reserve of the hybrid clock |
/// | 24..32 | boot number |
const SLOT_LEN: usize = 32;
const SLOT_STEP: u64 = 4096;
const VERSION: u32 = 1;
/// Sequence and boot numbers stay below this, so that adding 1 never overflows.
const LIMIT: u64 = 1 << 62;

/// The reserve of the hybrid clock and the boot number, durable ahead of their use
/// (docs/protocol.md 2.7).
///
/// The file CLOCK keeps them in two slots, which are written in turn. The slot with the higher
/// sequence number counts. If a crash tears a write, the other slot still has the marks that were
/// acknowledged last.
pub struct ClockFile {
    file: Arc<dyn DiskFile>,
    sequence: u64,
    reserve: Millis,
    boot: BootNumber,
    failed: bool,
    damaged: Option<Damage>,
}

#[derive(Clone, Copy)]
struct Slot {
    sequence: u64,
    reserve: Millis,
    boot: BootNumber,
}

impl ClockFile {
    /// Opens or creates the file, and durably raises the boot number.
    ///
    /// # Errors
    /// [`FileError::Damaged`] if both slots are damaged. The marks are then lost, and must not
    /// start again from 0.
    pub fn open(disk: &dyn Disk) -> Result<Self, FileError> {
        match disk.open(NAME) {
            Ok(file) => Self::reopen(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Self::create(disk).map_err(failed)
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// The mark below which stamps may be generated.
    pub fn reserved(&self) -> Millis {
        self.reserve
    }

    /// How often the directory has been opened, this time included.
    pub fn boot(&self) -> BootNumber {
        self.boot
    }

    /// The damaged slot that [`open`](Self::open) found, if there was one. Either a crash has torn
    /// a write, or the slot has rotted. After bit rot the marks may be one step older than those
    /// that were acknowledged last.
    pub fn damage(&self) -> Option<&Damage> {
        self.damaged.as_ref()
    }

    /// Makes a mark of the hybrid clock durable. Does nothing if a mark as high is durable already.
    ///
    /// # Errors
    /// Fails if the mark cannot be written. Unless the disk was only full, every later call fails,
    /// too, because nobody knows what the disk holds.
    pub fn reserve(&mut self, until: Millis) -> Result<(), FileError> {
        if until <= self.reserve {
            return Ok(());
        }
        self.write(until, self.boot).map_err(failed)
    }

    /// Returns whether the file can take no more marks until it is opened again.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Returns the damaged slots of the file. The node may write to the file meanwhile, so this
    /// reads it until two successive readings show the same damage.
    pub(crate) fn damaged(disk: &dyn Disk) -> Result<Vec<Damage>, FileError> {
        let file = match disk.open(NAME) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(failed(error)),
        };
        let look = || {
            let bytes = read(&*file)?;
            let slots = [Slot::read(&bytes, 0), Slot::read(&bytes, 1)];
            slots
                .into_iter()
                .filter_map(|slot| slot.err().map(SlotError::damage))
                .collect::<Result<Vec<_>, _>>()
        };
        let mut before = look()?;
        loop {
            let damaged = look()?;
            if damaged == before {
                return Ok(damaged);
            }
            before = damaged;
        }
    }

    fn create(disk: &dyn Disk) -> io::Result<Self> {
        let file = disk.create(TEMPORARY)?;
        let mut clock = Self::of(
            file,
            Slot {
                sequence: 0,
                reserve: Millis::NONE,
                boot: BootNumber(0),
            },
        );
        clock.write(Millis::NONE, BootNumber(1))?;
        clock.write(Millis::NONE, BootNumber(1))?;
        disk.rename(TEMPORARY, NAME)?;
        disk.sync_dir("")?;
        Ok(clock)
    }

    fn reopen(file: Arc<dyn DiskFile>) -> Result<Self, FileError> {
        let bytes = read(&*file)?;
        let (first, second) = (Slot::read(&bytes, 0), Slot::read(&bytes, 1));
        let (slot, damaged) = match (first, second) {
            (Ok(a), Ok(b)) => (if a.sequence > b.sequence { a } else { b }, None),
            (Ok(slot), Err(error)) | (Err(error), Ok(slot)) => (slot, Some(error.damage()?)),
            (Err(a), Err(b)) => {
                b.damage()?;
                return Err(FileError::Damaged(a.damage()?));
            }
        };
        let mut clock = Self {
            damaged,
            ..Self::of(file, slot)
        };
        // Write both slots. Peers are told this boot number, so damage to one slot must not lower
        // it.
        for _ in 0..2 {
            clock
                .write(slot.reserve, BootNumber(slot.boot.0 + 1))
                .map_err(failed)?;
        }
        Ok(clock)
    }

    fn of(file: Arc<dyn DiskFile>, slot: Slot) -> Self {
        let Slot {
            sequence,
            reserve,
            boot,
        } = slot;
        Self {
            file,
            sequence,
            reserve,
            boot,
            failed: false,
            damaged: None,
        }
    }

    fn write(&mut self, reserve: Millis, boot: BootNumber) -> io::Result<()> {
        if self.failed {
            return Err(io::Error::other("an earlier write failed"));
        }
        let slot = Slot {
            sequence: self.sequence + 1,
            reserve,
            boot,
        };
        // Never write a number that cannot be read again.
        if slot.sequence >= LIMIT || slot.boot.0 >= LIMIT {
            return Err(io::Error::other("its numbers are used up"));
        }
        let number = slot.sequence % 2;
        self.failed = true;
        write_all(&*self.file, number * SLOT_STEP, &slot.encode(number)).inspect_err(|error| {
            // If the disk is full, nothing was synced, and the next attempt writes the whole slot
            // again.
            self.failed = !is_disk_full(error);
        })?;
        self.file.sync()?;
        self.failed = false;
        (self.sequence, self.reserve, self.boot) = (slot.sequence, reserve, boot);
        Ok(())
    }
}

fn failed(source: io::Error) -> FileError {
    FileError::Io {
        file: NAME.to_owned(),
        source,
    }
}

/// The bytes of both slots, as far as the file has them.
fn read(file: &dyn DiskFile) -> Result<Vec<u8>, FileError> {
    let mut bytes = vec![0; SLOT_STEP as usize + SLOT_LEN];
    let len = read_past_damage(file, 0, &mut bytes).map_err(failed)?;
    bytes.truncate(len);
    Ok(bytes)
}

enum SlotError {
    Damaged(Damage),
    Version(u32),
}

impl SlotError {
    fn damage(self) -> Result<Damage, FileError> {
        match self {
            Self::Damaged(damage) => Ok(damage),
            Self::Version(found) => Err(FileError::Version {
                file: NAME.to_owned(),
                found,
                known: VERSION,
            }),
        }
    }
}

impl Slot {
    fn encode(&self, number: u64) -> [u8; SLOT_LEN] {
        let mut bytes = [0; SLOT_LEN];
        bytes[4..8].copy_from_slice(&VERSION.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.reserve.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.boot.0.to_le_bytes());
        let crc = Self::checksum(&bytes, number);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn read(file: &[u8], number: u64) -> Result<Self, SlotError> {
        let offset = number * SLOT_STEP;
        let mut bytes = [0; SLOT_LEN];
        // Bytes beyond the end of a truncated file count as zeros, which never match the checksum.
        for (to, from) in bytes.iter_mut().zip(file.iter().skip(offset as usize)) {
            *to = *from;
        }
        let word = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let long = |at: usize| u64::from(word(at)) | u64::from(word(at + 4)) << 32;
        let (expected, found) = (Self::checksum(&bytes, number), word(0));
        if expected != found {
            return Err(SlotError::Damaged(Damage {
                file: NAME.to_owned(),
                offset,
                kind: DamageKind::Checksum,
                expected: expected.into(),
                found: found.into(),
                affected: Affected::Nothing,
            }));
        }
        match word(4) {
            VERSION if long(8).max(long(24)) >= LIMIT => Err(SlotError::Damaged(Damage {
                file: NAME.to_owned(),
                offset,
                kind: DamageKind::Malformed,
                expected: LIMIT,
                found: long(8).max(long(24)),
                affected: Affected::Nothing,
            })),
            VERSION => Ok(Self {
                sequence: long(8),
                reserve: Millis(long(16)),
                boot: BootNumber(long(24)),
            }),
            found => Err(SlotError::Version(found)),
        }
    }

    fn checksum(bytes: &[u8; SLOT_LEN], number: u64) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&number.to_le_bytes());
        hasher.update(&bytes[4..]);
        hasher.finalize()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use dunlin_storage::MemoryDisk;

    #[test]
    fn marks_rise_across_boots() {
        let disk = MemoryDisk::new();
        for boot in 1..6 {
            let mut clock = ClockFile::open(&disk).expect("opens");
            assert_eq!(clock.boot(), BootNumber(boot));
            assert_eq!(clock.reserved(), Millis(1000 * (boot - 1)));
            assert!(clock.damage().is_none());
            clock.reserve(Millis(1000 * boot)).expect("reserves");
            clock.reserve(Millis(5)).expect("is below");
            assert_eq!(clock.reserved(), Millis(1000 * boot));
        }
    }

    #[test]
    fn a_damaged_slot_leaves_the_other_one_and_two_are_an_error() {
        for slot in 0..2 {
            for byte in 0..SLOT_LEN as u64 {
                let disk = MemoryDisk::new();
                ClockFile::open(&disk)
                    .expect("opens")
                    .reserve(Millis(77))
                    .expect("reserves");
                disk.flip_bit(NAME, (slot * SLOT_STEP + byte) * 8 + 3);
                let clock = ClockFile::open(&disk).expect("opens");
                assert!(clock.damage().is_some() && clock.boot() == BootNumber(2));
                // Opening has written both slots again, so the next case needs a new disk.
                drop(clock);
                let disk = MemoryDisk::new();
                ClockFile::open(&disk).expect("opens");
                for slot in 0..2 {
                    disk.flip_bit(NAME, (slot * SLOT_STEP + byte) * 8 + 3);
                }
                assert!(matches!(ClockFile::open(&disk), Err(FileError::Damaged(_))));
            }
        }
        let disk = MemoryDisk::new();
        disk.insert(NAME, b"");
        assert!(matches!(ClockFile::open(&disk), Err(FileError::Damaged(_))));
    }

    #[test]
    fn no_crash_lowers_a_mark() {
        for stop in 1..20 {
            for seed in 0..20 {
                let disk = MemoryDisk::new();
                disk.stop_at(stop);
                let (mut reserved, mut boot) = (Millis(0), BootNumber(0));
                if let Ok(mut clock) = ClockFile::open(&disk) {
                    boot = clock.boot();
                    for until in 1..5 {
                        if clock.reserve(Millis(until)).is_ok() {
                            reserved = Millis(until);
                        }
                    }
                }
                disk.crash(seed);
                let clock = ClockFile::open(&disk).expect("opens");
                assert!(
                    clock.reserved() >= reserved && clock.boot() > boot,
                    "stop {stop}, seed {seed}"
                );
            }
        }
    }

    #[test]
    fn a_failed_sync_is_final() {
        let disk = MemoryDisk::new();
        let mut clock = ClockFile::open(&disk).expect("opens");
        disk.fail_sync(1);
        assert!(clock.reserve(Millis(5)).is_err());
        assert!(clock.reserve(Millis(6)).is_err());
        assert_eq!(clock.reserved(), Millis::NONE);
    }

    /// Opens any bytes as a clock file, and then as two slots with checksums that fit.
    fn opens_or_says_why(bytes: &[u8]) {
        let disk = MemoryDisk::new();
        disk.insert(NAME, bytes);
        let _ = ClockFile::open(&disk);
        let mut file = vec![0; SLOT_STEP as usize + SLOT_LEN];
        for (number, slot) in bytes.as_chunks::<SLOT_LEN>().0.iter().take(2).enumerate() {
            let at = number * SLOT_STEP as usize;
            let to = &mut file[at..at + SLOT_LEN];
            to.copy_from_slice(slot);
            to[..4].copy_from_slice(&Slot::checksum(slot, number as u64).to_le_bytes());
        }
        disk.insert(NAME, &file);
        if let Ok(mut clock) = ClockFile::open(&disk) {
            let (boot, reserved) = (clock.boot(), clock.reserved());
            // This may fail if the numbers are nearly used up.
            let _ = clock.reserve(Millis(reserved.0.saturating_add(1)));
            match ClockFile::open(&disk) {
                Ok(clock) => assert!(clock.boot() >= boot && clock.reserved() >= reserved),
                Err(error) => assert!(matches!(error, FileError::Io { .. }), "{error}"),
            }
        }
    }

    /// Begins at the last sequence number that can be read. A write after it has to fail.
    #[test]
    fn numbers_are_used_up() {
        let mut slot = [0; SLOT_LEN];
        slot[4] = 1;
        slot[8..16].copy_from_slice(&(LIMIT - 1).to_le_bytes());
        opens_or_says_why(&slot);
    }

    proptest! {
        #[test]
        fn any_bytes_open_or_say_why(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            opens_or_says_why(&bytes);
        }
    }
}
