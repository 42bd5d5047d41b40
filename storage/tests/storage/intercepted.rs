//! `Intercepted`: a disk that lets a test observe or fail its operations.

use std::io;
use std::sync::Arc;

use dunlin_storage::{Disk, DiskFile, MemoryDisk};

/// An operation that changes the disk, or may wait for a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Create,
    Open,
    Rename,
    Link,
    Remove,
    SyncDir,
    Read,
    /// With the offset and the length.
    Evict(u64, u64),
    Write,
    Sync,
    Resize,
}

type Hook = Arc<dyn Fn(Call, &str) -> io::Result<()> + Send + Sync>;

/// A disk that calls a hook before each [`Call`], with the name of the file or directory. If the
/// hook fails, the operation fails without effect.
pub(crate) struct Intercepted {
    disk: MemoryDisk,
    hook: Hook,
}

struct InterceptedFile {
    file: Arc<dyn DiskFile>,
    /// The name under which it was created or opened.
    name: String,
    hook: Hook,
}

impl Intercepted {
    pub(crate) fn new(
        disk: MemoryDisk,
        hook: impl Fn(Call, &str) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let hook: Hook = Arc::new(hook);
        Self { disk, hook }
    }

    /// Returns a disk that fails to open the files for which `errno` returns an error number.
    pub(crate) fn refusing(
        disk: MemoryDisk,
        errno: impl Fn(&str) -> Option<i32> + Send + Sync + 'static,
    ) -> Self {
        Self::new(disk, move |call, name| {
            if call == Call::Open
                && let Some(errno) = errno(name)
            {
                return Err(io::Error::from_raw_os_error(errno));
            }
            Ok(())
        })
    }

    fn wrap(&self, name: &str, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(InterceptedFile {
            file,
            name: name.to_owned(),
            hook: self.hook.clone(),
        })
    }
}

impl Disk for Intercepted {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        (self.hook)(Call::Create, name)?;
        Ok(self.wrap(name, self.disk.create(name)?))
    }
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        (self.hook)(Call::Open, name)?;
        Ok(self.wrap(name, self.disk.open(name)?))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        (self.hook)(Call::Rename, from)?;
        self.disk.rename(from, to)
    }
    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        (self.hook)(Call::Link, from)?;
        self.disk.link(from, to)
    }
    fn make_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.make_dir(dir)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        (self.hook)(Call::Remove, name)?;
        self.disk.remove(name)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        (self.hook)(Call::SyncDir, dir)?;
        self.disk.sync_dir(dir)
    }
}

impl DiskFile for InterceptedFile {
    fn evict(&self, offset: u64, len: u64) {
        _ = (self.hook)(Call::Evict(offset, len), &self.name);
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        (self.hook)(Call::Read, &self.name)?;
        self.file.read_at(offset, buffer)
    }
    fn try_read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        self.file.try_read_at(offset, buffer)
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        (self.hook)(Call::Write, &self.name)?;
        self.file.write_at(offset, bytes)
    }
    fn sync(&self) -> io::Result<()> {
        (self.hook)(Call::Sync, &self.name)?;
        self.file.sync()
    }
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
    fn truncate(&self, len: u64) -> io::Result<()> {
        (self.hook)(Call::Resize, &self.name)?;
        self.file.truncate(len)
    }
    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()> {
        (self.hook)(Call::Resize, &self.name)?;
        self.file.preallocate(offset, len)
    }
}
