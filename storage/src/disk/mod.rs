//! Everything that the engine does to files, behind two traits: [`Disk`] and [`DiskFile`].
//!
//! [`FileDisk`] is a directory of the file system. [`MemoryDisk`] is one in memory, with crashes
//! and faults. This folder knows nothing of what the files contain.

mod access;
pub(crate) mod blob;
mod failed_read;
mod file;
mod memory;
mod open_files;
pub(crate) mod reserve;
mod syscalls;

use std::io;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use access::{
    WholeFile, evict, evict_ahead, grow, is_lost, open, read_all, read_at, read_into, read_twice,
    write_zeros,
};
pub use access::{read_past_damage, write_all};
pub use file::FileDisk;
pub use memory::MemoryDisk;
pub(crate) use open_files::OpenFiles;

/// A data directory. Names are relative to it. The directories `segments` and `tables` exist.
///
/// A new name, a rename and a removal are durable only after [`sync_dir`](Self::sync_dir). The
/// error for a full disk is [`io::ErrorKind::StorageFull`], and for a missing file
/// [`io::ErrorKind::NotFound`].
pub trait Disk: Send + Sync {
    /// Creates an empty file, or empties an existing one.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Opens an existing file, for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file. It replaces a file that has the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Gives a file a second name. Writes to it show under both.
    fn link(&self, from: &str, to: &str) -> io::Result<()>;
    /// Creates a directory and its parents, unless they exist.
    fn make_dir(&self, dir: &str) -> io::Result<()>;
    /// Removes a file. Its open handles on this disk may find it truncated.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Returns the names of the files in a directory, in order and without the directory's own
    /// name. The data directory itself has the empty name.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;
    /// Returns how many more bytes the disk takes, or `None` if that is not known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
    /// Waits before a failed call is retried. Returns `false` if waiting cannot help, as on a disk
    /// whose time is simulated.
    fn back_off(&self, _time: Duration) -> bool {
        false
    }
}

/// An open file. Writes are durable after [`sync`](Self::sync).
pub trait DiskFile: Send + Sync {
    /// Reads bytes. Returns fewer than `buffer` holds only at the end of the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Like [`read_at`](Self::read_at), but only from memory. Returns `None` if the read would have
    /// to wait for the disk. The buffer's contents mean nothing then.
    fn try_read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<Option<usize>>;
    /// Says that these bytes will be read soon, and does not wait for them. The disk can then fetch
    /// many at once.
    fn prefetch(&self, _offset: u64, _len: u64) {}
    /// Drops these bytes from the page cache, so that the next read asks the device.
    fn evict(&self, _offset: u64, _len: u64) {}
    /// Writes bytes, and lets the file grow if necessary. Returns fewer than `bytes` has if the
    /// write was short.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize>;
    /// Makes contents and length durable (`fdatasync`). After an error, nobody can say what is
    /// durable.
    fn sync(&self) -> io::Result<()>;
    /// The length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Cuts the file to a length, and frees the space after it.
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Allocates space, so that a write there cannot find the disk full. Until it is written, it
    /// reads as zeros. If the disk is full, a part may stay allocated. The error is
    /// [`io::ErrorKind::Unsupported`] if the file system cannot do this.
    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()>;
}

/// Whether a read may wait for the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// The read may wait.
    Allowed,
    /// The read fails with [`ReadError::WouldBlock`](crate::ReadError::WouldBlock) instead of
    /// waiting. For a thread that other work waits for.
    Never,
}
