//! `MemoryDisk`: a data directory in memory that can lose what was not synced.

mod change;
mod faults;
mod file;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use self::change::{Change, NameChange, Random};
use self::faults::{Faults, Habits, failed, is_due};
use self::file::MemoryFile;
use super::{Disk, DiskFile};
use crate::sync::{Mutex, MutexGuard};

/// A data directory in memory, for tests and the simulator. It is deterministic. A clone is another
/// handle to the same disk.
///
/// It knows which bytes and names were synced, so that a [`crash`](Self::crash) can lose, keep or
/// tear the others. It counts [`operations`](Self::operations), so that a run can be
/// [stopped](Self::stop_at) at each of them.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<u64, Inode>,
    next_file: u64,
    names: BTreeMap<String, u64>,
    synced_names: BTreeMap<String, u64>,
    /// Changes since the directory was last synced.
    unsynced_names: Vec<(String, NameChange)>,
    /// Rises with each crash or kill. Older handles no longer work.
    generation: u64,
    faults: Faults,
    habits: Habits,
    /// Number of open handles.
    open_files: u64,
    /// Whether the last sync of a directory has failed. No blocks are freed until one succeeds, as
    /// after ext4 has aborted its journal.
    is_journal_stuck: bool,
    operations: u64,
    capacity: Option<u64>,
    /// The percentage of reads that would have to wait, of those that must not.
    cold: Option<(Random, u8)>,
    is_watched: bool,
    waits: u64,
    reads: u64,
    /// File, offset and length of what was prefetched while the disk was watched. To read it does
    /// not count as a wait.
    prefetched: BTreeSet<(u64, u64, u64)>,
}

#[derive(Default)]
struct Inode {
    bytes: Vec<u8>,
    /// How many of `bytes` fit on the disk.
    allocated: u64,
    synced: Vec<u8>,
    unsynced: Vec<Change>,
    /// Changes that a failed sync left behind. No later sync makes them durable, but a crash may
    /// keep them.
    stranded: Vec<Change>,
    /// Number of open handles.
    handles: u64,
    /// The file has neither a name nor a handle, so its blocks were freed.
    is_trimmed: bool,
}

impl MemoryDisk {
    /// Makes an empty data directory.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a loss of power. Each change that was not synced is lost, kept or torn, as the
    /// seed says. Changes of names that were not synced are lost either from some change on, or
    /// each at random. A replaced or removed file that so gets its name back may be all zeros,
    /// unless it was still open: ext4 with `data=writeback,discard` trims it at once. Older handles
    /// no longer work, planned faults are cancelled, and a stop is over.
    pub fn crash(&self, seed: u64) {
        let state = &mut *self.lock();
        let random = &mut Random(seed);
        for inode in state.files.values_mut() {
            let mut survived = std::mem::take(&mut inode.synced);
            for change in inode.stranded.drain(..).chain(inode.unsynced.drain(..)) {
                change.tear(&mut survived, random);
            }
            inode.bytes.clone_from(&survived);
            inode.allocated = survived.len() as u64;
            inode.synced = survived;
        }
        let kept = match random.below(2) {
            0 => random.below(state.unsynced_names.len() as u64 + 1),
            _ => u64::MAX,
        };
        for (i, (_, change)) in state.unsynced_names.drain(..).enumerate() {
            let is_kept = if kept == u64::MAX {
                random.below(2) == 0
            } else {
                (i as u64) < kept
            };
            if is_kept {
                change.apply(&mut state.synced_names);
            }
        }
        state.names.clone_from(&state.synced_names);
        state.remove_unnamed(|_| true);
        for inode in state.files.values_mut() {
            if std::mem::take(&mut inode.is_trimmed) && random.below(2) == 0 {
                inode.bytes.fill(0);
                inode.synced.fill(0);
            }
        }
        state.close_all();
        state.is_journal_stuck = false;
        state.faults = Faults::default();
    }

    /// Simulates a killed process on a machine that stays up. All changes are still there, and
    /// unsynced ones stay unsynced. Older handles no longer work, planned faults stay, and a stop
    /// that was reached is over.
    pub fn kill(&self) {
        let mut state = self.lock();
        state.close_all();
        if std::mem::take(&mut state.faults.is_stopped) {
            state.faults.stop_at = None;
        }
    }

    /// The number of operations so far. Reads, and opening existing files, do not count.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// Stops the disk at the operation with this number. That operation fails, though it may take
    /// effect, and so does everything after it until the next [`crash`](Self::crash) or
    /// [`kill`](Self::kill).
    pub fn stop_at(&self, operation: u64) {
        self.lock().faults.stop_at = Some(operation);
    }

    /// Whether the disk has reached its stop.
    pub fn is_stopped(&self) -> bool {
        self.lock().faults.is_stopped
    }

    /// Sets how many bytes all files together may have before the disk is full. `None` sets no
    /// limit. It may be less than they have now.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.lock().capacity = bytes;
    }

    /// Sets the percentage of [`DiskFile::try_read_at`] that would have to wait, as the seed says.
    /// It is zero at first, as if everything were in memory.
    pub fn set_cold(&self, percent: u8, seed: u64) {
        self.lock().cold = Some((Random(seed), percent));
    }

    /// Starts or ends counting the calls that may wait for the disk, for a test that wants to see
    /// none.
    pub fn watch(&self, is_watched: bool) {
        self.lock().is_watched = is_watched;
    }

    /// Returns how many calls might have waited while the disk was watched.
    pub fn waits(&self) -> u64 {
        self.lock().waits
    }

    /// Returns how many reads there were, whether they might have waited or not.
    pub fn reads(&self) -> u64 {
        self.lock().reads
    }

    /// The number of bytes of all files together.
    pub fn used(&self) -> u64 {
        self.lock().used()
    }

    /// Flips a bit of a file, durably. Does nothing if there is no such file or bit.
    pub fn flip_bit(&self, name: &str, bit: u64) {
        let state = &mut *self.lock();
        let Some(file) = state.names.get(name) else {
            return;
        };
        let inode = state.files.get_mut(file).expect("a name's file exists");
        for bytes in [&mut inode.bytes, &mut inode.synced] {
            if let Some(byte) = bytes.get_mut((bit / 8) as usize) {
                *byte ^= 1 << (bit % 8);
            }
        }
    }

    /// The bytes of a file as they are now.
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.lock();
        Some(state.files[state.names.get(name)?].bytes.clone())
    }

    /// The names of all files as they are now.
    pub fn names(&self) -> Vec<String> {
        self.lock().names.keys().cloned().collect()
    }

    /// Adds or replaces a file, durably.
    pub fn insert(&self, name: &str, bytes: &[u8]) {
        let state = &mut *self.lock();
        let file = state.add_file();
        let inode = state.files.get_mut(&file).expect("just added");
        (inode.bytes, inode.synced) = (bytes.to_vec(), bytes.to_vec());
        inode.allocated = bytes.len() as u64;
        state.names.insert(name.to_owned(), file);
        state.synced_names.insert(name.to_owned(), file);
    }

    /// Removes all files, durably. No crash brings one back, or repeats an earlier change of names.
    pub fn clear(&self) {
        let state = &mut *self.lock();
        state.names.clear();
        state.synced_names.clear();
        state.unsynced_names.clear();
    }

    /// Removes a file, durably.
    pub fn take(&self, name: &str) {
        let state = &mut *self.lock();
        state.names.remove(name);
        state.synced_names.remove(name);
        state
            .unsynced_names
            .retain(|(_, change)| !matches!(change, NameChange::Link(n, _) if n == name));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("no thread panics while it holds the disk")
    }

    fn handle(&self, state: &mut State, file: u64) -> Arc<dyn DiskFile> {
        state.open_files += 1;
        state.files.get_mut(&file).expect("it has a name").handles += 1;
        Arc::new(MemoryFile {
            disk: self.clone(),
            file,
            generation: state.generation,
        })
    }

    /// Changes a name, and counts that as an operation. If the disk stops there, the change is made
    /// and not synced.
    fn change_names(&self, state: &mut State, dir: String, change: NameChange) -> io::Result<()> {
        let stopped = state.operate();
        if let Err(error) = &stopped
            && !state.is_last_operation()
        {
            return Err(io::Error::other(error.to_string()));
        }
        let old = match &change {
            NameChange::Unlink(name) | NameChange::Rename(_, name, _) => state.names.get(name),
            NameChange::Link(..) => None,
        };
        let old = old.copied();
        change.apply(&mut state.names);
        state.unsynced_names.push((dir, change));
        if let Some(old) = old {
            state.trim_if_unused(old);
        }
        stopped
    }
}

impl State {
    fn add_file(&mut self) -> u64 {
        self.next_file += 1;
        self.files.insert(self.next_file, Inode::default());
        self.next_file
    }

    fn close_all(&mut self) {
        (self.generation, self.open_files) = (self.generation + 1, 0);
        self.files.values_mut().for_each(|inode| inode.handles = 0);
    }

    fn trim_if_unused(&mut self, file: u64) {
        if let Some(inode) = self.files.get_mut(&file)
            && inode.handles == 0
            && !self.is_journal_stuck
        {
            inode.is_trimmed = !self.names.values().any(|named| *named == file);
        }
    }

    /// Frees each candidate that has no name, and cannot get one back in a crash.
    fn remove_unnamed(&mut self, is_candidate: impl Fn(&Inode) -> bool) {
        let is_named = |file: &u64| {
            let mut named = self.names.values().chain(self.synced_names.values());
            named.any(|it| it == file)
                || self.unsynced_names.iter().any(|(_, change)| match change {
                    NameChange::Link(_, it) | NameChange::Rename(_, _, it) => it == file,
                    NameChange::Unlink(_) => false,
                })
        };
        self.files
            .retain(|file, inode| !is_candidate(inode) || is_named(file));
    }

    fn used(&self) -> u64 {
        // A file with several names counts once.
        let files: std::collections::BTreeSet<_> = self.names.values().collect();
        files
            .into_iter()
            .map(|file| self.files[file].allocated)
            .sum()
    }

    /// Counts an operation. Returns an error if the disk is stopped.
    fn operate(&mut self) -> io::Result<()> {
        self.check()?;
        self.operations += 1;
        if self.faults.stop_at.is_some_and(|at| self.operations >= at) {
            self.faults.is_stopped = true;
            return Err(failed("the disk stopped: everything"));
        }
        Ok(())
    }

    /// Whether the operation that was just counted is the one that the disk stopped at.
    fn is_last_operation(&self) -> bool {
        self.faults.stop_at == Some(self.operations)
    }

    fn check(&self) -> io::Result<()> {
        if self.faults.is_stopped {
            Err(failed("the disk has stopped: everything"))
        } else {
            Ok(())
        }
    }

    /// Returns the offset up to which a file can be allocated towards `end` before the disk is
    /// full.
    fn reach(&mut self, file: u64, end: u64) -> u64 {
        let (len, allocated) = self
            .files
            .get(&file)
            .map_or((0, 0), |f| (f.bytes.len() as u64, f.allocated));
        if end > len && is_due(&mut self.faults.fill) {
            self.capacity = Some(self.used());
        }
        end.min(allocated.saturating_add(self.free()))
    }

    fn free(&self) -> u64 {
        self.capacity
            .map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used()))
    }

    fn check_descriptors(&self) -> io::Result<()> {
        match self.habits.descriptors {
            Some(most) if self.open_files >= most => Err(rustix::io::Errno::MFILE.into()),
            _ => Ok(()),
        }
    }
}

fn dir_of(name: &str) -> String {
    name.rsplit_once('/')
        .map_or(String::new(), |(dir, _)| dir.to_owned())
}

impl Disk for MemoryDisk {
    fn back_off(&self, _: std::time::Duration) -> bool {
        let helps = self.lock().habits.recovers_after.is_some();
        if is_due(&mut self.lock().habits.recovers_after) {
            self.heal();
            self.set_descriptors(None);
        }
        helps
    }

    fn free_bytes(&self) -> Option<u64> {
        let state = self.lock();
        Some(state.capacity?.saturating_sub(state.used()))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let state = &mut *self.lock();
        state.check()?;
        state.check_descriptors()?;
        if is_due(&mut state.faults.create) {
            return Err(failed("a create"));
        }
        let file = state.add_file();
        self.change_names(state, dir_of(name), NameChange::Link(name.to_owned(), file))?;
        Ok(self.handle(state, file))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let state = &mut *self.lock();
        state.check()?;
        state.waits += u64::from(state.is_watched);
        let file = *state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        state.check_descriptors()?;
        Ok(self.handle(state, file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let state = &mut *self.lock();
        let file = *state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        if is_due(&mut state.faults.rename) {
            return Err(failed("a rename"));
        }
        self.change_names(
            state,
            dir_of(to),
            NameChange::Rename(from.to_owned(), to.to_owned(), file),
        )
    }

    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        let state = &mut *self.lock();
        let file = *state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        if is_due(&mut state.faults.link) {
            return Err(failed("a link"));
        }
        self.change_names(state, dir_of(to), NameChange::Link(to.to_owned(), file))
    }

    /// Does nothing, because directories are only parts of names.
    fn make_dir(&self, _: &str) -> io::Result<()> {
        self.lock().check()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let state = &mut *self.lock();
        if !state.names.contains_key(name) {
            return Err(io::ErrorKind::NotFound.into());
        }
        if is_due(&mut state.faults.remove) {
            return Err(failed("a removal"));
        }
        self.change_names(state, dir_of(name), NameChange::Unlink(name.to_owned()))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let state = self.lock();
        state.check()?;
        state.check_descriptors()?;
        let prefix = if dir.is_empty() {
            String::new()
        } else {
            format!("{dir}/")
        };
        let names = state
            .names
            .keys()
            .filter_map(|name| name.strip_prefix(&prefix));
        Ok(names
            .filter(|name| !name.contains('/'))
            .map(str::to_owned)
            .collect())
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let state = &mut *self.lock();
        state.is_journal_stuck = true;
        // Syncing a directory opens it.
        state.check_descriptors()?;
        state.operate()?;
        if is_due(&mut state.faults.sync) {
            return Err(failed("a sync"));
        }
        state.is_journal_stuck = false;
        let changes = std::mem::take(&mut state.unsynced_names);
        for (of, change) in changes {
            if of == dir {
                change.apply(&mut state.synced_names)
            } else {
                state.unsynced_names.push((of, change))
            }
        }
        // A crash draws random numbers for unsynced changes, so freeing those would change seeds.
        state.remove_unnamed(|it| it.is_trimmed && it.unsynced.len() + it.stranded.len() == 0);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
