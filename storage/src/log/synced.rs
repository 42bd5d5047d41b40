//! `SyncedMark`: the file that says how far the log is synced.
//!
//! Each batch says how far the log was synced before it, so nothing in the log vouches for the last
//! one. Without this file, rot there would look like a torn write. It is overwritten after each
//! sync of the log, before any reply leaves, and so outlives a kill of the process. It is synced
//! only when the log is idle.
//!
//! | bytes | field |
//! |---|---|
//! | 0..8 | the position, little-endian |
//! | 8..12 | CRC-32 of bytes 0..8 |
//!
//! The file never says more than is true. It may be missing, empty, torn or out of date, so
//! a wrong checksum in it is no damage.

use std::io;
use std::sync::Arc;

use crate::disk::{Disk, DiskFile, open, read_past_damage, write_all};
use crate::error::is_disk_full;

/// The name of the file.
pub(crate) const SYNCED: &str = "SYNCED";
const LEN: usize = 12;

/// The open file. There is none if the disk had no space for it.
#[derive(Default)]
pub(crate) struct SyncedMark(Option<Arc<dyn DiskFile>>);

impl SyncedMark {
    /// Returns the position that the file has, or 0 if it has none.
    pub(crate) fn load(disk: &dyn Disk) -> io::Result<u64> {
        let file = match open(disk, SYNCED) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            file => file?,
        };
        let mut bytes = [0; LEN];
        read_past_damage(&*file, 0, &mut bytes)?;
        let position = u64::from_le_bytes(*bytes.first_chunk().expect("it has more than 8"));
        Ok(if bytes == encode(position) {
            position
        } else {
            0
        })
    }

    /// Overwrites the position, without a sync.
    pub(crate) fn write(&self, position: u64) -> io::Result<()> {
        let file = self.0.as_deref();
        unless_full(file.map_or(Ok(()), |file| write_all(file, 0, &encode(position))))
    }

    /// Empties the file, because the manifest has the position.
    pub(crate) fn clear(&self) -> io::Result<()> {
        unless_full(self.0.as_deref().map_or(Ok(()), |file| file.truncate(0)))
    }

    /// Stores the position durably, if the disk has space. Creates the file if it is not open.
    pub(crate) fn store(&mut self, disk: &dyn Disk, position: u64) -> io::Result<()> {
        let mut store = || {
            let file = self.0.clone().map_or_else(|| disk.create(SYNCED), Ok)?;
            write_all(&*file, 0, &encode(position))?;
            file.sync()?;
            if self.0.is_none() {
                disk.sync_dir("")?;
            }
            self.0 = Some(file);
            Ok(())
        };
        unless_full(store())
    }
}

fn encode(position: u64) -> [u8; LEN] {
    let (mut bytes, position) = ([0; LEN], position.to_le_bytes());
    bytes[..8].copy_from_slice(&position);
    bytes[8..].copy_from_slice(&crc32fast::hash(&position).to_le_bytes());
    bytes
}

/// A full disk must stop neither deletes nor an opening.
fn unless_full(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_disk_full(&error) => Ok(()),
        result => result,
    }
}
