//! [`Slow`]: a disk whose syncs take longer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dunlin_storage::{Disk, DiskFile};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cli::dev::chaos::order::Kind;
use crate::cli::dev::chaos::rules::Rules;

/// How often a sync checks whether its fault has ended.
const POLL: Duration = Duration::from_millis(10);

/// A disk, or one of its files.
pub(super) struct Slow<T: ?Sized>(pub(super) Arc<T>, pub(super) watch::Receiver<Rules>);

impl Disk for Slow<dyn Disk> {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Slow(self.0.create(name)?, self.1.clone())))
    }
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Slow(self.0.open(name)?, self.1.clone())))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.link(from, to)
    }
    fn make_dir(&self, dir: &str) -> io::Result<()> {
        self.0.make_dir(dir)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0.sync_dir(dir)
    }
    fn free_bytes(&self) -> Option<u64> {
        self.0.free_bytes()
    }
    fn back_off(&self, time: Duration) -> bool {
        self.0.back_off(time)
    }
}

impl DiskFile for Slow<dyn DiskFile> {
    fn sync(&self) -> io::Result<()> {
        let began = Instant::now();
        let left = || {
            self.1
                .borrow()
                .delay(Kind::DiskSlow)
                .saturating_sub(began.elapsed())
        };
        while !left().is_zero() {
            #[expect(clippy::disallowed_methods, reason = "the wait is the fault")]
            std::thread::sleep(left().min(POLL));
        }
        self.0.sync()
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buffer)
    }
    fn try_read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        self.0.try_read_at(offset, buffer)
    }
    fn prefetch(&self, offset: u64, len: u64) {
        self.0.prefetch(offset, len);
    }
    fn evict(&self, offset: u64, len: u64) {
        self.0.evict(offset, len);
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_at(offset, bytes)
    }
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.truncate(len)
    }
    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()> {
        self.0.preallocate(offset, len)
    }
}
