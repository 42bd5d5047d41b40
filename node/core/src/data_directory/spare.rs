//! The file SPARE: disk space for the next topologies, which may bring the drop that frees a full
//! disk. The engine's reserve cannot serve: another program may take it while it is lent.

use std::io;

use dunlin_protocol::Status;
use dunlin_storage::{Disk, FileError};

use super::TOPOLOGY;

pub(super) const NAME: &str = "SPARE";
/// Number of topologies that can be stored while another program takes all space that is freed.
const SHARES: u64 = 4;
/// Space that a file system needs for a new file, beside its contents.
const OVERHEAD: u64 = 32 << 10;

/// Allocates the spare space, as far as the disk allows.
pub(crate) fn keep_spare(disk: &dyn Disk) {
    if let Err(error) = allocate(disk) {
        debug!(%error, "no space is kept for the next topology");
    }
}

/// Calls `store`, which writes a topology of `len` bytes. If the disk is full, frees spare space
/// and calls it again.
pub(crate) fn with_spare<T>(
    disk: &dyn Disk,
    len: usize,
    store: impl Fn() -> Result<T, FileError>,
) -> Result<T, FileError> {
    let free = || {
        let file = disk.open(NAME)?;
        file.truncate(file.len()?.saturating_sub(len as u64 + OVERHEAD))
    };
    let stored = match store() {
        Err(error) if error.status() == Status::DiskFull && free().is_ok() => store(),
        stored => stored,
    };
    keep_spare(disk);
    stored
}

fn allocate(disk: &dyn Disk) -> io::Result<()> {
    let wanted = SHARES * (disk.open(TOPOLOGY)?.len()? + OVERHEAD);
    let file = match disk.open(NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(NAME)?,
        opened => opened?,
    };
    for end in (file.len()?..wanted).step_by(OVERHEAD as usize) {
        match file.preallocate(end, OVERHEAD) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                file.write_at(end, &vec![0; OVERHEAD as usize])?;
            }
            allocated => allocated?,
        }
    }
    Ok(())
}
