//! `Tap`: listens to the answers that a client gets.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use dunlin_client::{Error, Observer, ScanRequest};
use dunlin_protocol::{Consistency, Key, OpId, Operation, Outcome, Stamp, Status};

/// Keeps what the client library does not return of its latest operations.
#[derive(Debug)]
pub(super) struct Tap {
    witness: Arc<dyn Observer>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    begun: u64,
    /// The key of each operation in flight, whether it writes, and its number at the witness.
    in_flight: BTreeMap<u64, (Key, bool, u64)>,
    heard: BTreeMap<Key, Heard>,
    /// The operations that have ended, while they are being recorded.
    recorded: Option<Vec<Recorded>>,
}

/// An operation that the library has made on its own.
#[derive(Debug)]
pub(super) struct Recorded {
    pub(super) key: Key,
    pub(super) is_write: bool,
    pub(super) op_id: OpId,
    pub(super) outcome: Outcome,
}

/// What the answers about one key have said.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Heard {
    /// The version of the last operation. The client returns none for a deleted key.
    pub(super) version: Stamp,
    /// Its id. The client returns none for a failed condition.
    pub(super) op_id: OpId,
    /// The last id that was ruled out. After a rename, the library itself asks for outcomes.
    pub(super) ruled_out: OpId,
}

impl Tap {
    pub(super) fn new(witness: Arc<dyn Observer>) -> Self {
        Self {
            witness,
            state: Mutex::default(),
        }
    }

    /// Forgets the answers so far.
    pub(super) fn clear(&self) {
        self.state().heard.clear();
    }

    /// Starts to record every operation that ends.
    pub(super) fn record(&self) {
        self.state().recorded = Some(Vec::new());
    }

    /// Stops recording, and returns the operations.
    pub(super) fn take_recorded(&self) -> Vec<Recorded> {
        self.state().recorded.take().unwrap_or_default()
    }

    pub(super) fn heard(&self, key: &Key) -> Heard {
        self.state().heard.get(key).copied().unwrap_or_default()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("nobody panics while it holds this")
    }

    fn begin(&self, operation: &Operation, number: u64) -> u64 {
        let state = &mut *self.state();
        state.begun += 1;
        let noted = (operation.key.clone(), operation.action.is_write(), number);
        state.in_flight.insert(state.begun, noted);
        state.begun
    }
}

impl Observer for Tap {
    fn began(&self, operation: &Operation) -> u64 {
        self.begin(operation, self.witness.began(operation))
    }

    fn began_at(&self, operation: &Operation, consistency: Consistency) -> u64 {
        self.begin(operation, self.witness.began_at(operation, consistency))
    }

    fn ended(&self, number: u64, op_id: OpId, outcome: &Outcome) {
        let mut state = self.state();
        let (key, is_write, number) = state
            .in_flight
            .remove(&number)
            .expect("an operation ends once");
        if let Some(recorded) = &mut state.recorded {
            recorded.push(Recorded {
                key: key.clone(),
                is_write,
                op_id,
                outcome: outcome.clone(),
            });
        }
        let heard = state.heard.entry(key).or_default();
        (heard.version, heard.op_id) = (outcome.version, op_id);
        if outcome.status == Status::NotApplied {
            heard.ruled_out = op_id;
        }
        self.witness.ended(number, op_id, outcome);
    }

    fn page_began(&self, scan: &ScanRequest) -> u64 {
        self.witness.page_began(scan)
    }

    fn page_ended(&self, number: u64, keys: Result<usize, &Error>) {
        self.witness.page_ended(number, keys);
    }
}
