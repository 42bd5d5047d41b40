//! Writes files so that a crash leaves the old file or the new one, and the new one after success.
//!
//! A [`Draft`] is written beside its destination, synced, and renamed. [`write()`] does that for
//! bytes in memory. Every change of a name goes through [`change_name`], also on the engine's
//! simulated disk. All functions may block.

mod draft;
mod identity;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

pub use draft::{Draft, Kind};

/// Writes a whole file durably.
pub fn write(path: &Path, bytes: impl AsRef<[u8]>, kind: Kind) -> io::Result<()> {
    let draft = Draft::open(path, kind)?;
    draft.writer()?.write_all(bytes.as_ref())?;
    draft.commit()
}

/// Changes what a name refers to, and syncs its directory. `old` keeps the file that had the name
/// open until then.
///
/// Otherwise ext4 with `data=writeback` may trim or reuse that file's blocks before the change is
/// durable, and a power cut then brings the old file back full of zeros.
pub fn change_name<Old>(
    old: Old,
    change: impl FnOnce() -> io::Result<()>,
    sync_directory: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    change()?;
    sync_directory()?;
    drop(old);
    Ok(())
}

/// Keeps a file's blocks allocated, if there is such a file. It need not be readable.
pub fn hold(path: &Path) -> Option<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let held = rustix::fs::open(path, flags, Mode::empty());
    held.ok().map(File::from)
}

/// Renames a file or folder durably, within its folder.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    in_folder_of(to, || fs::rename(from, to))
}

/// Removes a file durably.
pub fn remove(path: &Path) -> io::Result<()> {
    in_folder_of(path, || fs::remove_file(path))
}

/// Creates a folder and its missing parents durably. The umask reduces `mode`.
pub fn create_folders(path: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |it: &&Path| !it.as_os_str().is_empty() && !it.is_dir();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    let create = |folder| DirBuilder::new().recursive(true).mode(mode).create(folder);
    let mut outermost_first = missing.into_iter().rev();
    outermost_first.try_for_each(|folder| in_folder_of(folder, || create(folder)))
}

/// Syncs an open file or folder, unless it cannot be synced, as pipes and most devices cannot.
pub fn sync(file: &File) -> io::Result<()> {
    match file.sync_all() {
        Err(e) if matches!(e.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Makes a change of the name `path` durable.
fn in_folder_of(path: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    // Opened first, so that a lack of descriptors shows before the change.
    let folder = match File::open(folder_of(path)) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
        opened => Some(opened?),
    };
    change_name(hold(path), change, || {
        if let Some(folder) = &folder {
            return sync(folder);
        }
        // A folder that may be written but not read is synced with its whole file system.
        match File::open(path) {
            Ok(file) => rustix::fs::syncfs(file)?,
            Err(_) => rustix::fs::sync(),
        }
        Ok(())
    })
}

fn folder_of(path: &Path) -> &Path {
    let folder = path.parent().filter(|it| !it.as_os_str().is_empty());
    folder.unwrap_or(Path::new("."))
}
