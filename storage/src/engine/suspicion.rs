//! `Suspicion`: the suspect partitions, in memory.

use std::sync::Arc;

use dunlin_protocol::PartitionId;

use crate::suspects::Suspects;
use crate::sync::RwLock;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The suspect partitions, and whether the manifest lacks some of them.
pub(crate) struct Suspicion {
    suspects: RwLock<Arc<Suspects>>,
    is_unmarked: AtomicBool,
    /// Number of rounds of retries on a readable disk since the last new suspect or block.
    pub(crate) rounds: AtomicU64,
}

impl Suspicion {
    pub(crate) fn new(suspects: Suspects) -> Self {
        Self {
            suspects: RwLock::new(Arc::new(suspects)),
            is_unmarked: AtomicBool::new(false),
            rounds: AtomicU64::new(0),
        }
    }

    pub(crate) fn suspects(&self) -> Arc<Suspects> {
        self.suspects
            .read()
            .expect("no thread panics while it holds the suspects")
            .clone()
    }

    /// Adds suspects under one lock, so that nothing is lost that other threads add. Returns
    /// whether there are new ones.
    pub(crate) fn add(&self, add: impl FnOnce(&mut Suspects) -> bool) -> bool {
        let mut suspects = self
            .suspects
            .write()
            .expect("no thread panics while it holds the suspects");
        let mut changed = (**suspects).clone();
        let is_new = add(&mut changed);
        if is_new {
            self.rounds.store(0, Ordering::Relaxed);
            *suspects = Arc::new(changed);
        }
        is_new
    }

    /// Removes partitions that were discarded, or found intact.
    pub(crate) fn remove(&self, partitions: &[PartitionId]) {
        let mut suspects = self
            .suspects
            .write()
            .expect("no thread panics while it holds the suspects");
        let mut changed = (**suspects).clone();
        partitions
            .iter()
            .for_each(|partition| changed.remove(*partition));
        *suspects = Arc::new(changed);
    }

    /// Notes that the manifest lacks some suspects. Maintenance adds them in its next step.
    pub(crate) fn set_unmarked(&self) {
        self.is_unmarked.store(true, Ordering::Release);
    }

    pub(crate) fn is_unmarked(&self) -> bool {
        self.is_unmarked.load(Ordering::Relaxed)
    }

    /// Clears the note that the manifest lacks some suspects. The caller then compares the two. The
    /// swap also reads the flag, so that the caller sees the suspects for which it was set.
    pub(crate) fn clear_unmarked(&self) {
        self.is_unmarked.swap(false, Ordering::AcqRel);
    }
}
