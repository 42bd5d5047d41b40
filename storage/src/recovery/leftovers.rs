//! Files that the manifest does not list.
//!
//! If the directory is damaged, such a file may have what was lost. So it is renamed and stays for
//! the operator, who is told at every opening. Files that a manifest may have listed all stay. Of
//! the others only some do, because a damaged node that is restarted again and again would
//! otherwise fill its disk with them.

use super::files::is_own;
use crate::disk::Disk;
use crate::error::OpenError;

pub(super) const SUFFIX: &str = ".damaged";
/// A folder with this many renamed files gets no more of those that were never listed.
const MOST: usize = 32;

/// Removes files of a folder, or renames them if something is damaged (`is_whole` is `false`).
/// `true` beside a name says that the file may hold lost data. It is renamed in any case. Returns
/// the number of renamed files in the folder, including those of earlier openings.
pub(crate) fn take_out(
    disk: &dyn Disk,
    dir: &str,
    names: impl Iterator<Item = (String, bool)>,
    is_whole: bool,
) -> Result<usize, OpenError> {
    let before = disk.list(dir).map_err(OpenError::io(dir))?;
    let is_aside = |name: &&String| name.ends_with(SUFFIX) && is_own(dir, name);
    let mut aside = before.iter().filter(is_aside).count();
    for (name, may_hold_lost) in names {
        let puts_aside = may_hold_lost || !is_whole && aside < MOST;
        let taken_out = match puts_aside {
            true => disk.rename(&name, &format!("{name}{SUFFIX}")),
            false => disk.remove(&name),
        };
        match taken_out {
            Ok(()) => aside += usize::from(puts_aside),
            // A damaged file system may refuse this. Nothing refers to the file, so it may stay.
            Err(_) if may_hold_lost || !is_whole => {}
            Err(error) => return Err(OpenError::io(name)(error)),
        }
    }
    Ok(aside)
}
