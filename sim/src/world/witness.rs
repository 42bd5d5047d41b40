//! `Witness`: records the requests of all clients of a simulation, and their answers.

use std::sync::{Arc, Mutex, MutexGuard};

use dunlin_client::{Consistency, Error, Observer, OpId, Operation, Outcome, ScanRequest};
use dunlin_protocol::Tick;

use crate::clock::SimClock;

/// A request of a client, and how it ended.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    /// Number of the client, from 1.
    pub(crate) client: usize,
    pub(crate) asked: Asked,
    pub(crate) began: Tick,
    /// `None` while it is in flight, and if the client gave it up.
    pub(crate) ended: Option<(Tick, Response)>,
}

/// What a client asked for.
#[derive(Clone, Debug)]
pub(crate) enum Asked {
    /// An operation, with its level if it names one.
    Operation(Box<Operation>, Option<Consistency>),
    /// A page of a scan.
    Page(ScanRequest),
}

/// What a client was told.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    Outcome(Box<Outcome>),
    /// The number of keys in a page, or the error.
    Page(Result<usize, String>),
}

/// Maximum number of requests to keep. Later ones are left out.
const MOST: usize = 50_000;

/// Records the requests of all clients.
#[derive(Debug)]
pub(crate) struct Witness {
    clock: SimClock,
    seen: Mutex<Vec<Seen>>,
}

impl Witness {
    pub(crate) fn new(clock: SimClock) -> Self {
        Self {
            clock,
            seen: Mutex::default(),
        }
    }

    /// Returns an observer for the client with this number.
    pub(crate) fn of_client(self: &Arc<Self>, client: usize) -> Arc<dyn Observer> {
        Arc::new(ClientWitness {
            client,
            witness: self.clone(),
        })
    }

    /// Returns the recorded requests, in the order in which they began.
    pub(crate) fn seen(&self) -> Vec<Seen> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Seen>> {
        self.seen
            .lock()
            .expect("nobody panics while it holds the list")
    }
}

#[derive(Debug)]
struct ClientWitness {
    client: usize,
    witness: Arc<Witness>,
}

impl ClientWitness {
    fn begin(&self, asked: impl FnOnce() -> Asked) -> u64 {
        let mut seen = self.witness.lock();
        if seen.len() < MOST {
            seen.push(Seen {
                client: self.client,
                asked: asked(),
                began: self.witness.clock.now(),
                ended: None,
            });
            return seen.len() as u64;
        }
        0
    }

    fn end(&self, number: u64, told: impl FnOnce() -> Response) {
        let now = self.witness.clock.now();
        if let Some(place) = number.checked_sub(1) {
            self.witness.lock()[place as usize].ended = Some((now, told()));
        }
    }
}

impl Observer for ClientWitness {
    fn began(&self, operation: &Operation) -> u64 {
        let level = operation.level.map(Consistency::from);
        self.begin(|| Asked::Operation(Box::new(operation.clone()), level))
    }

    fn began_at(&self, operation: &Operation, consistency: Consistency) -> u64 {
        self.begin(|| Asked::Operation(Box::new(operation.clone()), Some(consistency)))
    }

    fn ended(&self, number: u64, _: OpId, outcome: &Outcome) {
        self.end(number, || Response::Outcome(Box::new(outcome.clone())));
    }

    fn page_began(&self, scan: &ScanRequest) -> u64 {
        self.begin(|| Asked::Page(scan.clone()))
    }

    fn page_ended(&self, number: u64, keys: Result<usize, &Error>) {
        self.end(number, || Response::Page(keys.map_err(Error::to_string)));
    }
}
