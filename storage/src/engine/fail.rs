//! Failing: what the engine does after an error of the log or the manifest, and how it says so.

use crate::engine::Engine;
use crate::error::{FileError, WriteError};
use crate::sync::atomic::Ordering;

impl Engine {
    /// Whether a write or a sync failed. The engine then takes no more writes, and what is not
    /// durable yet never will be.
    pub fn is_poisoned(&self) -> bool {
        self.backpressure.is_poisoned()
    }

    /// The error that poisoned the engine, as text. Later writes only report that storage failed
    /// earlier.
    pub fn first_failure(&self) -> Option<&str> {
        self.backpressure.first_failure()
    }

    /// Refuses writes from now on, because the owner knows that they would not last.
    pub fn give_up(&self, cause: &dyn std::error::Error) {
        self.backpressure.poison(cause);
    }

    /// Whether the disk was full when the engine last allocated space. Cheap.
    pub fn is_disk_full(&self) -> bool {
        self.backpressure.is_disk_full()
    }

    /// Makes the engine act as on a full disk, for chaos tests. A [`Disk`](crate::Disk) that
    /// refuses space would have no effect until the preallocated log is used up.
    #[doc(hidden)]
    pub fn feign_full_disk(&self, is_full: bool) {
        (self.backpressure.feigns_full_disk).store(is_full, Ordering::Relaxed);
    }

    /// Returns [`WriteError::Poisoned`] if an earlier failure has poisoned the engine.
    pub(super) fn check_poison(&self) -> Result<(), WriteError> {
        if self.backpressure.is_poisoned() {
            Err(WriteError::Poisoned)
        } else {
            Ok(())
        }
    }

    /// Poisons the engine and returns the error.
    pub(super) fn poisoned_with(&self, error: WriteError) -> WriteError {
        self.backpressure.poison(&error);
        error
    }

    /// Poisons the engine after a failed change of the manifest.
    pub(super) fn poisoned_by(&self, error: FileError) -> WriteError {
        self.backpressure.poison(&error);
        error.into()
    }
}
