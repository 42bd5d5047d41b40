//! `MemoryFile`: an open file of a [`MemoryDisk`].

use std::io;

use super::change::Change;
use super::faults::{failed, full, is_due, unreadable};
use super::{MemoryDisk, State};
use crate::disk::DiskFile;
use crate::disk::syscalls::{fill, fill_or_fail};
use crate::sync::MutexGuard;

pub(super) struct MemoryFile {
    pub(super) disk: MemoryDisk,
    pub(super) file: u64,
    pub(super) generation: u64,
}

impl MemoryFile {
    fn lock(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.lock();
        if state.generation != self.generation {
            return Err(failed("the process is gone: everything"));
        }
        Ok(state)
    }

    fn len_in(&self, state: &State) -> io::Result<u64> {
        let inode = state.files.get(&self.file).ok_or(io::ErrorKind::NotFound)?;
        Ok(inode.bytes.len() as u64)
    }

    fn read(&self, state: &mut State, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        state.check()?;
        state.reads += 1;
        if state.habits.failing_reads > 0 {
            state.habits.failing_reads -= 1;
            return Err(unreadable());
        }
        if is_due(&mut state.faults.read)
            || state.is_broken(self.file, &(offset..offset + buffer.len() as u64))
        {
            return Err(unreadable());
        }
        let inode = state.files.get(&self.file).ok_or(io::ErrorKind::NotFound)?;
        let rest = inode.bytes.get(offset as usize..).unwrap_or_default();
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        if state.habits.garbled_reads > 0 {
            state.habits.garbled_reads -= 1;
            buffer[..len].iter_mut().for_each(|byte| *byte ^= 0x55);
        }
        Ok(len)
    }

    /// Returns the file's length, and a read that may be short. It returns an early 0 at most
    /// twice, so that retries succeed.
    fn short_read(
        &self,
        state: &mut State,
    ) -> (u64, impl FnMut(u64, &mut [u8]) -> io::Result<usize>) {
        let file_len = state.files.get(&self.file).map_or(0, |it| it.bytes.len());
        let mut zeros = 0;
        let read = move |offset, buffer: &mut [u8]| {
            let len = match state.habits.short_reads.as_mut().map(|it| it.below(3)) {
                Some(0) if zeros < 2 => 0,
                Some(1) => buffer.len().div_ceil(3),
                _ => buffer.len(),
            };
            zeros += u8::from(len == 0);
            self.read(state, offset, &mut buffer[..len])
        };
        (file_len as u64, read)
    }

    /// Changes the file, and counts that as an operation. If the disk stops there, the change is
    /// made and not synced. `has_space` tells whether the new part of the file has space on the
    /// disk, or is only promised it.
    fn change(&self, state: &mut State, change: Change, has_space: bool) -> io::Result<()> {
        let stopped = state.operate();
        if stopped.is_err() && !state.is_last_operation() {
            return stopped;
        }
        let inode = state
            .files
            .get_mut(&self.file)
            .ok_or(io::ErrorKind::NotFound)?;
        change.apply(&mut inode.bytes);
        let len = inode.bytes.len() as u64;
        inode.allocated = if has_space {
            len
        } else {
            inode.allocated.min(len)
        };
        inode.unsynced.push(change);
        stopped
    }
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        let state = &mut *self.disk.lock();
        // Handles of a killed process are closed already.
        if state.generation == self.generation {
            state.open_files -= 1;
            if let Some(inode) = state.files.get_mut(&self.file) {
                inode.handles -= 1;
            }
            // A disk that has stopped takes no trim either.
            if !state.faults.is_stopped {
                state.trim_if_unused(self.file);
            }
        }
    }
}

impl DiskFile for MemoryFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let state = &mut *self.lock()?;
        let place = (self.file, offset, buffer.len() as u64);
        state.waits += u64::from(state.is_watched && !state.prefetched.contains(&place));
        if state.habits.short_reads.is_some() {
            let (len, read) = self.short_read(state);
            return fill_or_fail(offset, buffer, read, || Ok(len));
        }
        self.read(state, offset, buffer)
    }

    fn prefetch(&self, offset: u64, len: u64) {
        let state = &mut *self.disk.lock();
        if state.is_watched {
            state.prefetched.insert((self.file, offset, len));
        }
    }

    fn try_read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let state = &mut *self.lock()?;
        if let Some((random, percent)) = &mut state.cold
            && random.below(100) < u64::from(*percent)
        {
            return Ok(None);
        }
        if state.habits.short_reads.is_some() {
            let (len, read) = self.short_read(state);
            return fill(offset, buffer, read, || Ok(len));
        }
        self.read(state, offset, buffer).map(Some)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        let state = &mut *self.lock()?;
        if is_due(&mut state.faults.write) {
            return Err(failed("a write"));
        }
        let reach = state.reach(self.file, offset + bytes.len() as u64);
        let is_promised = state.habits.delays_allocation;
        // A disk that fills up takes what fits. Only the next write fails.
        let mut fits = if is_promised {
            bytes.len()
        } else {
            reach.saturating_sub(offset) as usize
        };
        if state.habits.copies_on_write {
            fits = fits.min(state.free() as usize);
        }
        if fits == 0 && !bytes.is_empty() {
            return Err(full());
        }
        let len = if is_due(&mut state.faults.short_write) {
            fits.div_ceil(2)
        } else {
            fits
        };
        self.change(
            state,
            Change::Write {
                offset,
                bytes: bytes[..len].to_vec(),
            },
            !is_promised,
        )?;
        Ok(len)
    }

    fn sync(&self) -> io::Result<()> {
        let state = &mut *self.lock()?;
        state.operate()?;
        let len = self.len_in(state)?;
        let has_space = state.reach(self.file, len) == len;
        let fails = is_due(&mut state.faults.sync);
        let inode = state
            .files
            .get_mut(&self.file)
            .ok_or(io::ErrorKind::NotFound)?;
        let changes = std::mem::take(&mut inode.unsynced);
        if fails || !has_space {
            inode.stranded.extend(changes);
            return Err(if fails { failed("a sync") } else { full() });
        }
        inode.allocated = len;
        for change in changes {
            // This replaces what an earlier failed sync left in the same place.
            inode.stranded = inode
                .stranded
                .drain(..)
                .flat_map(|stranded| stranded.without(&change))
                .collect();
            change.apply(&mut inode.synced);
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let state = self.lock()?;
        state.check()?;
        self.len_in(&state)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let state = &mut *self.lock()?;
        if is_due(&mut state.faults.resize) {
            return Err(failed("a resize"));
        }
        if state.reach(self.file, len) < len {
            return Err(full());
        }
        self.change(state, Change::Resize(len), !state.habits.delays_allocation)
    }

    fn preallocate(&self, offset: u64, len: u64) -> io::Result<()> {
        let state = &mut *self.lock()?;
        if state.habits.refuses_allocation {
            return Err(io::ErrorKind::Unsupported.into());
        }
        if is_due(&mut state.faults.resize) {
            return Err(failed("a resize"));
        }
        let end = offset + len;
        let reach = state.reach(self.file, end);
        let present = self.len_in(state)?;
        // The part that fits stays allocated, even if the rest does not fit.
        self.change(state, Change::Resize(reach.max(present)), true)?;
        if reach < end { Err(full()) } else { Ok(()) }
    }
}
