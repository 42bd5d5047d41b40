//! `Tap`: listens to the answers that a client gets.

use std::sync::{Arc, Mutex, MutexGuard};

use dunlin_client::{Error, Observer, ScanRequest};
use dunlin_protocol::{Consistency, OpId, Operation, Outcome, Stamp, Status};

/// Keeps the version of a client's last operation. The client returns none for a deleted key.
#[derive(Debug)]
pub(super) struct Tap {
    witness: Arc<dyn Observer>,
    last: Mutex<Stamp>,
    /// The last id that was ruled out. After a rename, the library itself asks for outcomes.
    ruled_out: Mutex<OpId>,
}

/// Marks the number of an operation on a chunk.
const OF_CHUNK: u64 = 1 << 63;

impl Tap {
    pub(super) fn new(witness: Arc<dyn Observer>) -> Self {
        Self {
            witness,
            last: Mutex::default(),
            ruled_out: Mutex::default(),
        }
    }

    pub(super) fn ruled_out(&self) -> MutexGuard<'_, OpId> {
        self.ruled_out
            .lock()
            .expect("nobody panics while it holds this")
    }

    pub(super) fn last(&self) -> MutexGuard<'_, Stamp> {
        self.last.lock().expect("nobody panics while it holds this")
    }
}

fn marked(number: u64, operation: &Operation) -> u64 {
    number
        | if operation.keyspace.is_chunks() {
            OF_CHUNK
        } else {
            0
        }
}

impl Observer for Tap {
    fn began(&self, operation: &Operation) -> u64 {
        marked(self.witness.began(operation), operation)
    }

    fn began_at(&self, operation: &Operation, consistency: Consistency) -> u64 {
        marked(self.witness.began_at(operation, consistency), operation)
    }

    fn ended(&self, number: u64, op_id: OpId, outcome: &Outcome) {
        if number & OF_CHUNK == 0 {
            *self.last() = outcome.version;
        }
        if outcome.status == Status::NotApplied {
            *self.ruled_out() = op_id;
        }
        self.witness.ended(number & !OF_CHUNK, op_id, outcome);
    }

    fn page_began(&self, scan: &ScanRequest) -> u64 {
        self.witness.page_began(scan)
    }

    fn page_ended(&self, number: u64, keys: Result<usize, &Error>) {
        self.witness.page_ended(number, keys);
    }
}
