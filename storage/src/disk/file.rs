//! `FileDisk`: a directory of the file system.

use std::fs::{File, Metadata, OpenOptions, Permissions, TryLockError};
use std::io;
#[cfg(target_os = "linux")]
use std::io::IoSliceMut;
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustix::fs::{Advice, FallocateFlags};
use rustix::io::Errno;

use super::syscalls::{fill, fill_or_fail, retry};
use super::{Disk, DiskFile};
use crate::error::OpenError;
use crate::place::{SEGMENTS_DIR, TABLES_DIR};

/// A multiple of every page size. The kernel evicts only whole pages.
pub(super) const PAGES: u64 = 2 << 20;

/// Bytes of a deleted file that are freed at once. With online discard (TRIM), freeing a whole
/// table can block the device for tens of milliseconds, and a compaction deletes many in a row.
const FREED_AT_ONCE: u64 = 2 << 20;

/// A directory of the file system. While this value exists, it holds a lock (`flock`) on the file
/// LOCK, unless it was opened only for reading.
#[derive(Debug)]
pub struct FileDisk {
    dir: PathBuf,
    /// The locked file, or `None` if the directory was opened only for reading.
    lock: Option<File>,
}

impl FileDisk {
    /// The name of the locked file. It exists as long as the directory does.
    pub const LOCK: &str = "LOCK";

    /// Opens a data directory, or makes a new one.
    ///
    /// # Errors
    /// [`OpenError::DataDirInUse`] if another `FileDisk`, in this process or another one, has it
    /// open.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, OpenError> {
        let dir = dir.as_ref().to_path_buf();
        let failed = |source| OpenError::DataDir {
            path: dir.clone(),
            source,
        };
        for sub in [SEGMENTS_DIR, TABLES_DIR] {
            let sub = dir.join(sub);
            make_private_dir(&sub).map_err(failed)?;
            // Earlier versions let all users read these files. The data directory itself may be
            // shared on purpose, and has no values.
            if std::fs::metadata(&sub)
                .map_err(failed)?
                .permissions()
                .mode()
                & 0o077
                != 0
            {
                std::fs::set_permissions(&sub, Permissions::from_mode(0o700)).map_err(failed)?;
            }
        }
        let mut options = private_options();
        let lock = options
            .truncate(false)
            .open(dir.join(Self::LOCK))
            .map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(OpenError::DataDirInUse { path: dir }),
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
        let disk = Self {
            dir: dir.clone(),
            lock: Some(lock),
        };
        disk.sync_dir("").map_err(failed)?;
        // The directory itself may be new, and its name is in its parent. A parent that this
        // process may not read is not ours to sync.
        if let Some(parent) = dir.canonicalize().map_err(failed)?.parent()
            && let Ok(parent) = File::open(parent)
        {
            parent.sync_all().map_err(failed)?;
        }
        Ok(disk)
    }

    /// Opens a data directory only for reading, even if another process uses it. Nothing is
    /// created or written, and every change fails with [`io::ErrorKind::ReadOnlyFilesystem`]. If
    /// the system supports it, reads do not push other data out of its cache.
    pub fn open_to_read(dir: impl AsRef<Path>) -> Self {
        Self {
            dir: dir.as_ref().to_path_buf(),
            lock: None,
        }
    }

    /// Returns the directory, or an error if it was opened only for reading.
    fn writable(&self) -> io::Result<&Path> {
        if self.lock.is_none() {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        Ok(&self.dir)
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

/// Truncates an unlinked file in steps, unless it has another name or a read-only disk has it open.
fn free_gradually(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 || file.try_lock().is_err() {
        return Ok(());
    }
    let steps = 0..metadata.len().div_ceil(FREED_AT_ONCE);
    steps
        .rev()
        .try_for_each(|step| file.set_len(step * FREED_AT_ONCE))
}

fn make_private_dir(dir: &Path) -> io::Result<()> {
    dunlin_durable::create_folders(dir, 0o700)
}

/// Options to open or create files that only their owner may read.
fn private_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).mode(0o600);
    options
}

impl Disk for FileDisk {
    #[expect(
        clippy::disallowed_methods,
        reason = "no event tells that a disk has recovered"
    )]
    fn back_off(&self, time: Duration) -> bool {
        std::thread::sleep(time);
        true
    }

    fn free_bytes(&self) -> Option<u64> {
        let counted = rustix::fs::statvfs(&self.dir).ok()?;
        // Some file systems report no size at all.
        (counted.f_blocks > 0).then(|| counted.f_bavail.saturating_mul(counted.f_frsize))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = retry(|| {
            private_options()
                .truncate(true)
                .open(self.writable()?.join(name))
        })?;
        Ok(Arc::new(OpenFile::new(file)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let is_writable = self.lock.is_some();
        let file = retry(|| {
            OpenOptions::new()
                .read(true)
                .write(is_writable)
                .open(self.dir.join(name))
        })?;
        if !is_writable {
            // This is a hint. Not every file system and kernel takes it.
            let _ = rustix::fs::fadvise(&file, 0, None, Advice::NoReuse);
            // This keeps the file whole if its owner deletes it.
            if name != Self::LOCK {
                let _ = file.try_lock_shared();
            }
        }
        Ok(Arc::new(OpenFile::new(file)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        retry(|| std::fs::rename(self.writable()?.join(from), self.dir.join(to)))
    }

    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::hard_link(self.writable()?.join(from), self.dir.join(to))
    }

    fn make_dir(&self, dir: &str) -> io::Result<()> {
        make_private_dir(&self.writable()?.join(dir))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.writable()?.join(name);
        // A snapshot has hard links to the files.
        let is_gradual = |it: Metadata| it.is_file() && it.nlink() == 1 && it.len() > FREED_AT_ONCE;
        let is_gradual = path.symlink_metadata().is_ok_and(is_gradual);
        let file = is_gradual.then(|| OpenOptions::new().write(true).open(&path));
        retry(|| std::fs::remove_file(&path))?;
        if let Some(Ok(file)) = file {
            // After an error, closing the file frees the rest.
            let _ = free_gradually(&file);
        }
        Ok(())
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in retry(|| std::fs::read_dir(self.dir.join(dir)))? {
            let entry = entry?;
            // Some file systems tell the type only on request, when the file may be gone.
            let is_file = match entry.file_type() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => false,
                kind => kind?.is_file(),
            };
            // The engine makes no names that are not UTF-8.
            if is_file && let Ok(name) = entry.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        retry(|| File::open(self.writable()?.join(dir)))?.sync_all()
    }
}

struct OpenFile {
    file: File,
    /// Set once `RWF_NOWAIT` was refused: whether the file system keeps all data in memory.
    is_in_memory: OnceLock<bool>,
}

impl OpenFile {
    fn new(file: File) -> Self {
        Self {
            file,
            is_in_memory: OnceLock::new(),
        }
    }

    /// Reads once without waiting for a device, or fails.
    #[cfg(target_os = "linux")]
    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        use rustix::io::{ReadWriteFlags, preadv2};
        const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
        if self.is_in_memory.get().is_none() {
            let slices = &mut [IoSliceMut::new(buffer)];
            match preadv2(&self.file, slices, offset, ReadWriteFlags::NOWAIT) {
                Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM) => {}
                read => return Ok(read?),
            }
        }
        // NFS, FUSE and ZFS may refuse the flag, too, and a read there can take seconds.
        let is_tmpfs = || rustix::fs::fstatfs(&self.file).is_ok_and(|it| it.f_type == TMPFS_MAGIC);
        if *self.is_in_memory.get_or_init(is_tmpfs) {
            self.file.read_at(buffer, offset)
        } else {
            Err(Errno::AGAIN.into())
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn read_cached(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
        Err(Errno::AGAIN.into())
    }
}

impl DiskFile for OpenFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let read = |at, rest: &mut [u8]| retry(|| self.file.read_at(rest, at));
        fill_or_fail(offset, buffer, read, || self.len())
    }

    fn try_read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let read = |at, rest: &mut [u8]| self.read_cached(at, rest);
        // A read that may wait finds out what an error means.
        Ok(fill(offset, buffer, read, || Ok(self.file.metadata()?.len())).unwrap_or(None))
    }

    fn evict(&self, offset: u64, len: u64) {
        let len = NonZeroU64::new((offset % PAGES + len).next_multiple_of(PAGES));
        // This is a hint. Pages with unsynced writes stay.
        let _ = rustix::fs::fadvise(&self.file, offset - offset % PAGES, len, Advice::DontNeed);
    }

    fn prefetch(&self, offset: u64, len: u64) {
        // This is a hint. The read itself reports an error.
        let _ = rustix::fs::fadvise(&self.file, offset, NonZeroU64::new(len), Advice::WillNeed);
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        retry(|| self.file.write_at(bytes, offset))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(retry(|| self.file.metadata())?.len())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        retry(|| self.file.set_len(len))
    }

    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let allocate = || rustix::fs::fallocate(&self.file, FallocateFlags::empty(), offset, len);
        retry(|| match allocate() {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Err(io::ErrorKind::Unsupported.into()),
            allocated => Ok(allocated?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_names() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = FileDisk::open(dir.path().join("data")).expect("opens");
        let file = disk.create("a.tmp").expect("creates");
        assert_eq!(file.write_at(0, b"hello").expect("writes"), 5);
        file.preallocate(5, 1000).expect("allocates");
        file.sync().expect("syncs");
        disk.rename("a.tmp", "a").expect("renames");
        disk.create("segments/x").expect("creates");
        disk.sync_dir("").expect("syncs");
        assert_eq!(disk.list("").expect("lists"), ["LOCK", "a"]);
        assert_eq!(disk.list("segments").expect("lists"), ["x"]);
        let file = disk.open("a").expect("opens");
        let mut buffer = [1; 8];
        assert_eq!(file.read_at(0, &mut buffer).expect("reads"), 8);
        assert_eq!(&buffer, b"hello\0\0\0");
        // What was just written is in memory, but not every file system can tell.
        let cached = file.try_read_at(0, &mut buffer[..5]).expect("reads");
        assert!(cached.is_none_or(|len| len == 5));
        file.truncate(3).expect("truncates");
        assert_eq!(
            file.try_read_at(0, &mut buffer).expect("reads"),
            cached.and(Some(3))
        );
        assert_eq!(
            file.try_read_at(9, &mut buffer).expect("reads"),
            cached.and(Some(0))
        );
        assert_eq!(file.read_at(0, &mut buffer).expect("reads"), 3);
        disk.remove("a").expect("removes");
        assert_eq!(file.read_at(0, &mut buffer).expect("reads what is open"), 3);
        assert_eq!(
            disk.open("a").err().map(|e| e.kind()),
            Some(io::ErrorKind::NotFound)
        );
    }

    #[test]
    fn a_large_file_is_truncated_only_if_nobody_else_needs_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let disk = FileDisk::open(dir.path()).expect("opens");
        let (names, len) = (["unused", "linked", "read"], 3 * FREED_AT_ONCE);
        let files = names.map(|name| disk.create(name).expect("creates"));
        files
            .iter()
            .for_each(|file| file.truncate(len).expect("grows"));
        disk.link("linked", "link").expect("links");
        std::os::unix::fs::symlink("link", dir.path().join("symlink")).expect("links");
        let _read = FileDisk::open_to_read(dir.path())
            .open("read")
            .expect("opens");
        for name in names.into_iter().chain(["symlink"]) {
            disk.remove(name).expect("removes");
        }
        assert_eq!(
            files.map(|file| file.len().expect("is open")),
            [0, len, len]
        );
    }

    #[test]
    fn a_file_system_without_nowait_is_not_taken_for_memory() {
        let file = OpenFile::new(File::open("/proc/self/cmdline").expect("opens"));
        assert_eq!(file.try_read_at(0, &mut [0]).expect("reads"), None);
        assert_eq!(file.read_at(0, &mut [0]).expect("reads"), 1);
    }

    #[test]
    fn a_directory_has_one_owner_at_a_time() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let first = FileDisk::open(dir.path()).expect("opens");
        assert!(matches!(
            FileDisk::open(dir.path()),
            Err(OpenError::DataDirInUse { .. })
        ));
        drop(first);
        assert!(FileDisk::open(dir.path()).is_ok());
    }

    #[test]
    fn a_read_only_disk_changes_nothing() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let looking = FileDisk::open_to_read(dir.path());
        assert_eq!(
            looking.open("a").err().map(|e| e.kind()),
            Some(io::ErrorKind::NotFound)
        );
        let disk = FileDisk::open(dir.path()).expect("opens");
        disk.create("a")
            .expect("creates")
            .write_at(0, b"hello")
            .expect("writes");
        let refused = [
            looking.create("b").map(|_| ()),
            looking.rename("a", "b"),
            looking.link("a", "b"),
            looking.make_dir("c"),
            looking.remove("a"),
            looking.sync_dir(""),
        ];
        for refused in refused {
            assert_eq!(
                refused.err().map(|e| e.kind()),
                Some(io::ErrorKind::ReadOnlyFilesystem)
            );
        }
        let file = looking.open("a").expect("opens");
        assert!(
            file.write_at(0, b"x").is_err()
                && file.truncate(0).is_err()
                && file.preallocate(0, 9).is_err()
        );
        disk.remove("a").expect("removes");
        let mut buffer = [0; 8];
        assert_eq!(file.read_at(0, &mut buffer).expect("what is open stays"), 5);
        assert_eq!(looking.list("").expect("lists"), ["LOCK"]);
    }

    #[test]
    fn a_directory_below_a_file_cannot_be_opened() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(dir.path().join("file"), b"").expect("writes");
        assert!(matches!(
            FileDisk::open(dir.path().join("file/below")),
            Err(OpenError::DataDir { .. })
        ));
    }
}
