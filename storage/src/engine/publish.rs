//! Publishing: replacing the manifest and the view.

use std::sync::Arc;

use crate::engine::Engine;
use crate::error::{FileError, WriteError};
use crate::index::view::View;
use crate::manifest::Manifest;
use crate::sync::MutexGuard;
use crate::sync::atomic::Ordering;

impl Engine {
    pub(super) fn lock_manifest(&self) -> MutexGuard<'_, Manifest> {
        self.manifest
            .lock()
            .expect("no thread panics while it holds the manifest")
    }

    /// Replaces the manifest durably.
    ///
    /// # Errors
    /// After [`WriteError::DiskFull`] the old manifest holds. After any other error nobody can say
    /// which one does, and the engine is poisoned.
    pub(super) fn replace_manifest(
        &self,
        manifest: &mut Manifest,
        changed: Manifest,
    ) -> Result<(), WriteError> {
        self.check_poison()?;
        changed.write(&*self.disk).map_err(|error| {
            if error.is_disk_full() {
                WriteError::DiskFull
            } else {
                self.poisoned_by(error)
            }
        })?;
        Manifest::replace(&*self.disk).map_err(|error: FileError| self.poisoned_by(error))?;
        *manifest = changed;
        Ok(())
    }

    pub(super) fn view(&self) -> Arc<View> {
        self.view
            .read()
            .expect("no thread panics while it holds the view")
            .clone()
    }

    /// Replaces the view. Also tells backpressure, pace and maintenance what the new tables mean
    /// for them: how many wait in level 0, how far compactions are behind, and whether there is
    /// work to do.
    pub(super) fn change_view(&self, change: impl FnOnce(&mut View)) {
        let mut view = self
            .view
            .write()
            .expect("no thread panics while it holds the view");
        let mut changed = (**view).clone();
        change(&mut changed);
        let levels = &changed.levels;
        self.memtable
            .set_frozen_bytes(changed.frozen.iter().map(|frozen| frozen.bytes()).sum());
        self.backpressure.set_level0_tables(levels.level(0).len());
        for (level, shortest) in self.backlog.shortest_levels.iter().enumerate() {
            shortest.fetch_min(levels.bytes(level), Ordering::Relaxed);
        }
        self.pace_compactions(levels);
        for (stored, bytes) in (self.backlog.piece_bytes.iter()).zip(self.longest_piece(levels)) {
            stored.store(bytes, Ordering::Relaxed);
        }
        let is_due = !changed.frozen.is_empty() || self.is_compaction_due(&changed);
        self.backlog.is_due.store(is_due, Ordering::Relaxed);
        self.backlog
            .has_frozen
            .store(!changed.frozen.is_empty(), Ordering::Relaxed);
        let old = std::mem::replace(&mut *view, Arc::new(changed));
        // Freeing tables takes time, so the lock is released first.
        drop(view);
        drop(old);
    }

    pub(super) fn key_count(&self) -> u64 {
        self.keys.load(Ordering::Relaxed)
    }
}
