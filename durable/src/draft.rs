//! [`Draft`]: a file that gets its name when it is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FallocateFlags, OFlags, fallocate, linkat};
use rustix::io::Errno;
use tempfile::TempPath;

use crate::{folder_of, identity, in_folder_of, sync};

/// Maximum number of symbolic links in a row, as in Linux.
const MAX_LINKS: usize = 40;
const PRIVATE: u32 = 0o600;

/// What kind of file is written. Except with `New`, symbolic links are followed, devices and pipes
/// are written to, and an existing file keeps its owner if the process may set it. The umask
/// reduces the mode of a new file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Kind {
    /// A file that the user names, as for `cp`. An existing one must be writable, and keeps its
    /// mode, owner, extended attributes and hard links. If no rename can keep them, it is
    /// overwritten in place once the draft is complete, and a crash meanwhile can tear it.
    Output,
    /// One of Dunlin's own files, with the mode for a new one. An existing one keeps its mode.
    Own(u32),
    /// One of Dunlin's own files that only its owner may read, whatever its mode was.
    Secret,
    /// A file that must not exist yet, with its mode.
    New(u32),
}

/// A file that is being written. Dropping it leaves the destination as it was.
#[derive(Debug)]
pub struct Draft {
    file: File,
    /// `None` while the file is anonymous, so that a killed process leaves nothing behind.
    name: Option<TempPath>,
    ending: Ending,
}

#[derive(Debug)]
enum Ending {
    /// The file is a device or pipe, which gets the bytes as they come.
    Stream,
    Create(PathBuf),
    /// Has the old file if it may be overwritten instead.
    Replace(PathBuf, Option<File>),
    Overwrite(File),
}

impl Draft {
    /// Begins a file. A pipe opens only once it has a reader.
    pub fn open(path: &Path, kind: Kind) -> io::Result<Self> {
        let mode = match kind {
            Kind::New(mode) => return Self::beside(path, mode, Ending::Create(path.to_owned())),
            Kind::Output => 0o666,
            Kind::Own(mode) => mode,
            Kind::Secret => PRIVATE,
        };
        let links = links_from(path);
        let real = links.last().map_or(path, PathBuf::as_path);
        let replace = |mode, old| Self::beside(real, mode, Ending::Replace(real.to_owned(), old));
        let open = || OpenOptions::new().write(true).open(path);
        let found = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return replace(mode, None),
            found => found?,
        };
        if found.is_dir() {
            return Err(io::Error::other("a folder is in the way"));
        }
        if !found.is_file() {
            return Ok(Self::anonymous(open()?, Ending::Stream));
        }
        if kind != Kind::Output {
            let draft = replace(PRIVATE, None)?;
            // Only root can give a file away, and some file systems have no owners or modes.
            let owned = identity::copy_owner(&found, &draft.file);
            if found.uid() != 0 && draft.file.metadata()?.uid() == 0 {
                // The owner could not read a file that root keeps.
                owned?;
            }
            if kind != Kind::Secret {
                let _ = identity::copy_access(real, &found, &draft.file);
            }
            return Ok(draft);
        }
        let old = open()?;
        // A path such as /dev/fd/3 stands for an open file, which a rename would leave behind.
        let is_descriptor = links.iter().any(|link| {
            let folder = folder_of(link).canonicalize();
            folder.is_ok_and(|it| it.starts_with("/proc"))
        });
        let Ok(mut draft) = replace(PRIVATE, Some(old.try_clone()?)) else {
            // The file may be writable in a folder that is not.
            let staged = tempfile::tempfile()?;
            return Ok(Self::anonymous(staged, Ending::Overwrite(old)));
        };
        if found.nlink() != 1
            || is_descriptor
            || identity::copy_owner(&found, &draft.file).is_err()
            || identity::copy_access(real, &found, &draft.file).is_err()
        {
            draft.ending = Ending::Overwrite(old);
        }
        Ok(draft)
    }

    /// Returns the file to write the bytes to.
    pub fn writer(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// Whether the destination is a device or pipe, which keeps the bytes of a dropped draft.
    pub fn is_stream(&self) -> bool {
        matches!(self.ending, Ending::Stream)
    }

    /// Puts the bytes that were written into their place, durably.
    pub fn commit(self) -> io::Result<()> {
        let Self { file, name, ending } = self;
        let finish = |path| {
            let name = name.map_or_else(|| link_beside(&file, path), Ok)?;
            sync(&file).map(|()| name)
        };
        match &ending {
            Ending::Stream => sync(&file),
            Ending::Overwrite(old) => overwrite(&file, old),
            Ending::Create(path) => {
                let name = finish(path)?;
                in_folder_of(path, || Ok(name.persist_noclobber(path)?))
            }
            Ending::Replace(path, old) => {
                let name = finish(path)?;
                match (in_folder_of(path, || Ok(name.persist(path)?)), old) {
                    // The file is a mount point, as a container's single-file volume is.
                    (Err(error), Some(old)) if error.kind() == ErrorKind::ResourceBusy => {
                        overwrite(&file, old)
                    }
                    (replaced, _) => replaced,
                }
            }
        }
    }

    fn anonymous(file: File, ending: Ending) -> Self {
        let name = None;
        Self { file, name, ending }
    }

    /// Creates the file in the folder of `path`.
    fn beside(path: &Path, mode: u32, ending: Ending) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(mode);
        let flags = OFlags::TMPFILE.bits().cast_signed();
        if let Ok(file) = options.clone().custom_flags(flags).open(folder_of(path))
            && descriptor(&file).exists()
        {
            return Ok(Self::anonymous(file, ending));
        }
        let (file, name) = temporary(path, |name| options.create_new(true).open(name))?;
        let name = Some(name);
        Ok(Self { file, name, ending })
    }
}

/// Calls `make` with an unused name in the folder of `path`.
fn temporary<T>(
    path: &Path,
    make: impl FnMut(&Path) -> io::Result<T>,
) -> io::Result<(T, TempPath)> {
    let mut builder = tempfile::Builder::new();
    let made = builder.prefix(".dunlin-").make_in(folder_of(path), make)?;
    Ok(made.into_parts())
}

/// Gives an anonymous file a temporary name.
fn link_beside(file: &File, path: &Path) -> io::Result<TempPath> {
    let (from, follow) = (descriptor(file), AtFlags::SYMLINK_FOLLOW);
    Ok(temporary(path, |name| Ok(linkat(CWD, &from, CWD, name, follow)?))?.1)
}

fn descriptor(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn overwrite(mut staged: &File, mut file: &File) -> io::Result<()> {
    let len = staged.metadata()?.len();
    // A full disk shows before the first byte changes, where the file system can tell.
    if let Err(full @ (Errno::NOSPC | Errno::DQUOT)) =
        fallocate(file, FallocateFlags::KEEP_SIZE, 0, len)
    {
        return Err(full.into());
    }
    staged.rewind()?;
    io::copy(&mut staged, &mut file)?;
    file.set_len(len)?;
    sync(file)
}

/// Returns `path`, and where each symbolic link from there leads. The last one need not exist.
fn links_from(path: &Path) -> Vec<PathBuf> {
    let next = |path: &PathBuf| Some(folder_of(path).join(fs::read_link(path).ok()?));
    let chain = std::iter::successors(Some(path.to_owned()), next);
    chain.take(MAX_LINKS + 1).collect()
}
