//! `OpenFiles`: a disk that keeps only some of its files open.
//!
//! A node has a segment or a table for every 64 MiB, and the system limits the number of open
//! files. So segments and tables are closed when others are needed, and opened again when they are
//! read. A file with unsynced writes stays open, because the system may forget a failed write when
//! the file is closed.
//!
//! Other code does not notice this, with one exception: a read that must not wait treats a closed
//! file as if it were not in memory.
//!
//! A file that is removed while other code holds it stays readable there. It is deleted in the next
//! step of maintenance after the last holder has dropped it, or when the engine is opened again.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::Canary;
use rustix::io::Errno;

use super::failed_read::FailedRead;
use super::{Disk, DiskFile};
use crate::place::{SEGMENTS_DIR, TABLES_DIR};
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::sync::{Mutex, MutexGuard, RwLock};

/// Backoff while there is no file descriptor.
const BACKOFF: Duration = Duration::from_millis(20);

/// A disk that keeps a limited number of its segments and tables open. Other files are few, and
/// stay open while they are held.
pub(crate) struct OpenFiles(Arc<Shared>);

struct Shared {
    disk: Arc<dyn Disk>,
    /// Maximum number of files that are kept open.
    most: usize,
    /// Whether the owner calls [`OpenFiles::retry_reads`]. Otherwise EIO is permanent at once.
    has_retries: AtomicBool,
    /// Number of reads that failed with EIO.
    read_errors: AtomicU64,
    /// Never held across I/O.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    held: BTreeMap<String, Held>,
    /// Open files. The first ones are closed first.
    open: VecDeque<Arc<File>>,
    /// Removed files that are no longer held, and wait to be deleted.
    gone: Vec<String>,
    /// Files that were not held when they were removed, and are being deleted.
    deleting: Vec<String>,
    /// Held files of which a read has failed.
    failed: BTreeMap<String, FailedRead>,
}

/// A file with at least one [`Holder`].
struct Held {
    file: Arc<File>,
    holders: usize,
    is_removed: bool,
}

struct File {
    name: String,
    handle: RwLock<Option<Arc<dyn DiskFile>>>,
    /// The file was used since it was last considered for closing.
    was_used: AtomicBool,
    /// Writes from this offset on are not synced. [`ALL_SYNCED`] if there are none.
    unsynced_from: AtomicU64,
}

const ALL_SYNCED: u64 = u64::MAX;

/// A handle to a file that may be closed and opened again.
struct Holder {
    shared: Arc<Shared>,
    file: Arc<File>,
}

impl OpenFiles {
    pub(crate) fn new(disk: Arc<dyn Disk>, most: usize) -> Self {
        Self(Arc::new(Shared {
            disk,
            most,
            has_retries: AtomicBool::new(false),
            read_errors: AtomicU64::new(0),
            state: Mutex::default(),
        }))
    }

    pub(crate) fn expect_retries(&self) {
        self.0.has_retries.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_retries(&self) -> bool {
        self.0.has_retries.load(Ordering::Relaxed)
    }

    pub(crate) fn read_errors(&self) -> u64 {
        self.0.read_errors.load(Ordering::Relaxed)
    }

    pub(crate) fn has_failed_reads(&self) -> bool {
        !self.0.lock().failed.is_empty()
    }

    /// Returns a file whose reads fail repeatedly, and that does not count as damaged.
    pub(crate) fn failing(&self) -> Option<String> {
        let state = self.0.lock();
        let mut failed = state.failed.iter();
        let found = failed.find(|(_, read)| read.is_repeated && !read.is_permanent());
        found.map(|(name, _)| name.clone())
    }

    /// Retries the failed reads. Returns the files whose error has just become permanent.
    pub(crate) fn retry_reads(&self, is_disk_readable: bool) -> Vec<String> {
        let (failed, mut permanent) = (self.0.lock().failed.clone(), Vec::new());
        for (name, read) in failed {
            let file = self.0.disk.open(&name);
            let retried = file.and_then(|file| file.read_at(read.offset, &mut vec![0; read.len]));
            let mut state = self.0.lock();
            if !retried.is_err_and(|error| is_eio(&error)) {
                state.failed.remove(&name);
            } else if let Some(read) = state.failed.get_mut(&name)
                && read.fail_again(is_disk_readable)
            {
                permanent.push(name);
            }
        }
        permanent
    }

    /// Deletes removed files that are no longer held, until `yields`. An error names the file that
    /// could not be deleted. It stays until the engine is opened again.
    pub(crate) fn remove_gone(&self, yields: impl Fn() -> bool) -> Result<(), (String, io::Error)> {
        while !yields() {
            let Some(name) = self.0.lock().gone.last().cloned() else {
                return Ok(());
            };
            let removed = self.0.disk.remove(&name);
            self.0.lock().gone.retain(|other| *other != name);
            removed.map_err(|error| (name, error))?;
        }
        Ok(())
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("no thread panics while it holds the open files")
    }

    /// Calls `act`, which needs a file descriptor. If the system has none left, this closes files
    /// and calls it again.
    fn with_descriptor<T>(&self, act: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match act() {
            Err(error) if is_out_of_descriptors(&error) => {
                self.close_all_but(self.most / 2);
                act()
            }
            done => done,
        }
    }

    /// Calls `act` until it gets a file descriptor. This is for changes, whose failure would poison
    /// the engine. Reads fail instead, and so does an opening.
    fn await_descriptor<T>(&self, act: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match act() {
                Err(error)
                    if is_out_of_descriptors(&error)
                        && self.has_retries.load(Ordering::Relaxed)
                        && self.disk.back_off(BACKOFF) =>
                {
                    self.close_all_but(0)
                }
                done => return done,
            }
        }
    }

    /// Closes files that were not used recently, until at most `most` are open. Files that are
    /// being opened or have unsynced writes stay open.
    fn close_all_but(&self, most: usize) {
        let mut closed = Vec::new();
        let mut state = self.lock();
        // Each file gets a second chance.
        for _ in 0..2 * state.open.len() {
            if state.open.len() <= most {
                break;
            }
            let Some(file) = state.open.pop_front() else {
                break;
            };
            match file.close() {
                Some(handle) => closed.push(handle),
                None => state.open.push_back(file),
            }
        }
        drop(state);
        // Closing files may take the system some time, so the lock is released first.
        drop(closed);
    }

    /// Holds a file before it is opened, so that it is not deleted while it is closed.
    fn hold(self: &Arc<Self>, name: &str) -> io::Result<Holder> {
        let mut state = self.lock();
        if state
            .gone
            .iter()
            .chain(&state.deleting)
            .any(|it| it == name)
        {
            return Err(io::ErrorKind::NotFound.into());
        }
        let held = state.held.entry(name.to_owned()).or_insert_with(|| Held {
            file: Arc::new(File {
                name: name.to_owned(),
                handle: RwLock::new(None),
                was_used: AtomicBool::new(true),
                unsynced_from: AtomicU64::new(ALL_SYNCED),
            }),
            holders: 0,
            is_removed: false,
        });
        held.holders += 1;
        Ok(Holder {
            shared: self.clone(),
            file: held.file.clone(),
        })
    }

    /// Opens or creates a file. Segments and tables are held.
    fn open(
        self: &Arc<Self>,
        name: &str,
        open: impl Fn(&dyn Disk) -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let is_one_of_many = matches!(name.split_once('/'), Some((SEGMENTS_DIR | TABLES_DIR, _)));
        let holder = if is_one_of_many {
            Some(self.hold(name)?)
        } else {
            None
        };
        let file = self.with_descriptor(|| open(&*self.disk))?;
        let Some(holder) = holder else {
            return Ok(file);
        };
        let mut handle = holder
            .file
            .handle
            .write()
            .expect("no thread panics while it opens a file");
        if handle.is_none() {
            *handle = Some(file);
            drop(handle);
            holder.note_open();
        } else {
            drop(handle);
        }
        Ok(Arc::new(holder))
    }
}

fn is_eio(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// Whether the process or the system has too many files open.
fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

impl File {
    /// Closes the file, unless it was used recently, has unsynced writes, or is being opened.
    fn close(&self) -> Option<Arc<dyn DiskFile>> {
        if self.was_used.swap(false, Ordering::Relaxed) {
            return None;
        }
        // A write lowers `unsynced_from` before it takes the handle, so this is checked under the
        // lock.
        let mut handle = self.handle.try_write().ok()?;
        if self.unsynced_from.load(Ordering::Acquire) < ALL_SYNCED {
            return None;
        }
        handle.take()
    }
}

impl Holder {
    /// Returns the open file, and opens it again if it was closed.
    fn open(&self) -> io::Result<Arc<dyn DiskFile>> {
        let File {
            name,
            handle,
            was_used,
            ..
        } = &*self.file;
        was_used.store(true, Ordering::Relaxed);
        if let Some(open) = &*handle
            .read()
            .expect("no thread panics while it opens a file")
        {
            return Ok(open.clone());
        }
        let mut handle = handle
            .write()
            .expect("no thread panics while it opens a file");
        if let Some(open) = &*handle {
            return Ok(open.clone());
        }
        let open = self
            .shared
            .with_descriptor(|| self.shared.disk.open(name))?;
        *handle = Some(open.clone());
        drop(handle);
        self.note_open();
        Ok(open)
    }

    fn open_to_change(&self) -> io::Result<Arc<dyn DiskFile>> {
        self.shared.await_descriptor(|| self.open())
    }

    /// Notes a failed read. Unless EIO is permanent, it is wrapped, and so not taken for damage.
    fn read_failed(&self, error: io::Error, read: FailedRead) -> io::Error {
        if !is_eio(&error) {
            return error;
        }
        self.shared.read_errors.fetch_add(1, Ordering::Relaxed);
        if !self.shared.has_retries.load(Ordering::Relaxed)
            || Canary::FailedReadIsDamage.is_planted()
        {
            return error;
        }
        let mut state = self.shared.lock();
        let first = state.failed.entry(self.file.name.clone()).or_insert(read);
        if first.is_permanent() {
            error
        } else {
            io::Error::other(error)
        }
    }

    /// Notes that the file was opened. Others may have to be closed.
    fn note_open(&self) {
        self.shared.lock().open.push_back(self.file.clone());
        self.shared.close_all_but(self.shared.most);
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        let name = &self.file.name;
        let Some(held) = state.held.get_mut(name) else {
            return;
        };
        held.holders -= 1;
        if held.holders > 0 {
            return;
        }
        if held.is_removed {
            // The thread that drops the last holder may hold a lock, so the file is deleted later.
            state.gone.push(name.clone());
        }
        state.held.remove(name);
        state.failed.remove(name);
        state.open.retain(|file| !Arc::ptr_eq(file, &self.file));
    }
}

impl Disk for OpenFiles {
    fn back_off(&self, time: Duration) -> bool {
        self.0.disk.back_off(time)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.0.disk.free_bytes()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.0
            .await_descriptor(|| self.0.open(name, |disk| disk.create(name)))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(name, |disk| disk.open(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.disk.rename(from, to)
    }

    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.disk.link(from, to)
    }

    fn make_dir(&self, dir: &str) -> io::Result<()> {
        self.0.disk.make_dir(dir)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.0.lock();
        if let Some(held) = state.held.get_mut(name) {
            held.is_removed = true;
            return Ok(());
        }
        state.deleting.push(name.to_owned());
        drop(state);
        let removed = self.0.disk.remove(name);
        self.0.lock().deleting.retain(|other| other != name);
        removed
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.with_descriptor(|| self.0.disk.list(dir))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0
            .await_descriptor(|| self.0.with_descriptor(|| self.0.disk.sync_dir(dir)))
    }
}

impl DiskFile for Holder {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.open().and_then(|file| file.read_at(offset, buffer));
        read.map_err(|error| self.read_failed(error, FailedRead::new(offset, buffer.len())))
    }

    fn evict(&self, offset: u64, len: u64) {
        if let Ok(file) = self.open() {
            file.evict(offset, len);
        }
    }

    fn try_read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        // If the lock is taken, another thread opens or closes the file.
        let Some(open) = self
            .file
            .handle
            .try_read()
            .ok()
            .and_then(|handle| handle.clone())
        else {
            return Ok(None);
        };
        self.file.was_used.store(true, Ordering::Relaxed);
        open.try_read_at(offset, buffer)
    }

    fn prefetch(&self, offset: u64, len: u64) {
        if let Ok(file) = self.open() {
            file.prefetch(offset, len);
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        self.file.unsynced_from.fetch_min(offset, Ordering::AcqRel);
        self.open_to_change()?.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        let file = self.open_to_change()?;
        let unsynced_from = self.file.unsynced_from.swap(ALL_SYNCED, Ordering::AcqRel);
        file.sync().inspect_err(|_| {
            self.file
                .unsynced_from
                .fetch_min(unsynced_from, Ordering::AcqRel);
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.open_to_change()?.len()
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.open_to_change()?.truncate(len)?;
        // Unsynced writes beyond the new end are gone.
        if self.file.unsynced_from.load(Ordering::Acquire) >= len {
            self.file.unsynced_from.store(ALL_SYNCED, Ordering::Release);
        }
        Ok(())
    }

    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()> {
        self.open_to_change()?.preallocate(offset, len)
    }
}
