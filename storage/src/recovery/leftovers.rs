//! Files that the manifest does not list.
//!
//! If the directory is damaged, such a file may have what was lost. So it is renamed and stays for
//! the operator, who is told at every opening. Files that a manifest may have listed all stay. Of
//! the others only some do, because a damaged node that is restarted again and again would
//! otherwise fill its disk with them.

use super::files::is_own;
use crate::disk::Disk;
use crate::disk::blob::{load_once, store_blob};
use crate::error::{FileError, OpenError};

pub(super) const SUFFIX: &str = ".damaged";
/// Holds the ids of segments and tables below which listed files were once missing or unreadable.
pub(super) const LOST: &str = "LOST";
/// A folder with this many renamed files gets no more of those that were never listed.
const MOST: usize = 32;

pub(crate) struct Leftover {
    pub(crate) name: String,
    /// Whether the file may hold lost data, so that it is never removed.
    pub(crate) is_kept: bool,
}

/// Records that segments and tables below these ids are lost, and may come back.
pub(crate) fn store_lost(disk: &dyn Disk, ids: [u64; 2]) -> Result<(), FileError> {
    let before = load_lost(disk);
    let ids = [0, 1].map(|at| ids[at].max(before[at]).to_le_bytes());
    store_blob(disk, LOST, ids.as_flattened())
}

/// Returns the ids of segments and tables below which a file may be a lost one.
pub(super) fn load_lost(disk: &dyn Disk) -> [u64; 2] {
    match load_once(disk, LOST) {
        Ok(None) => [0; 2],
        Ok(Some(ref bytes)) if let ([segment, table], []) = bytes.as_chunks() => {
            [*segment, *table].map(u64::from_le_bytes)
        }
        _ => [u64::MAX; 2],
    }
}

/// Removes leftovers if the directory `is_intact`, and otherwise renames them. Returns the number
/// of renamed files in the folder, including those from earlier openings.
pub(crate) fn take_out(
    disk: &dyn Disk,
    dir: &str,
    files: impl Iterator<Item = Leftover>,
    is_intact: bool,
) -> Result<usize, OpenError> {
    let before = disk.list(dir).map_err(OpenError::io(dir))?;
    let is_aside = |name: &&String| name.ends_with(SUFFIX) && is_own(dir, name);
    let mut aside = before.iter().filter(is_aside).count();
    for Leftover { name, is_kept } in files {
        let puts_aside = is_kept || !is_intact && aside < MOST;
        let taken_out = if puts_aside {
            disk.rename(&name, &format!("{name}{SUFFIX}"))
        } else {
            disk.remove(&name)
        };
        match taken_out {
            Ok(()) => aside += usize::from(puts_aside),
            // A damaged file system may refuse this. Nothing refers to the file, so it may stay.
            Err(_) if is_kept || !is_intact => {}
            Err(error) => return Err(OpenError::io(name)(error)),
        }
    }
    Ok(aside)
}
