//! `Inserts`: the keys that the clients of a run add.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Numbers the inserts of a run from 1 on. Clients read only keys below the oldest unacknowledged
/// insert, so no read misses its key. YCSB's `AcknowledgedCounterGenerator` does the same.
#[derive(Debug, Default)]
pub(crate) struct Inserts(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    begun: u64,
    unacknowledged: BTreeSet<u64>,
}

impl Inserts {
    /// Returns the number of a new insert.
    pub(crate) fn begin(&self) -> u64 {
        let mut state = self.state();
        let number = state.begun + 1;
        state.begun = number;
        state.unacknowledged.insert(number);
        number
    }

    pub(crate) fn acknowledge(&self, number: u64) {
        self.state().unacknowledged.remove(&number);
    }

    /// Returns the highest number up to which all inserts are acknowledged.
    pub(crate) fn readable(&self) -> u64 {
        let state = self.state();
        let oldest = state.unacknowledged.first();
        oldest.map_or(state.begun, |oldest| oldest - 1)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
