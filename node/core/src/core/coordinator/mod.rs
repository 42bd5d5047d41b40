//! The coordinator: carries out the operations and scans of clients.
//!
//! It checks an operation ([`admission`]) and gives it a state machine of `dunlin-quorum`
//! ([`launch`]), which it drives with the replies of the replicas ([`drive`]). Serial operations
//! go to the proposer of their key ([`serial`]). One of the replicas may be this node's own, which
//! the coordinator calls directly. It stores nothing. Background jobs have their operations carried
//! out here, too ([`own`]). Concurrent reads of one key share [`rounds`]. A [`batch`] takes many
//! plain operations in one flight. The calls of single ones leave in [`bundles`].

mod admission;
mod batch;
mod bundles;
mod cells;
mod decoding;
mod drive;
mod flight;
mod job_turns;
mod launch;
mod load;
mod machine;
mod moving;
mod ordering;
mod own;
mod quotas;
mod reply;
mod requests;
mod rounds;
mod scan;
mod selection;
mod serial;
mod spans;
mod transactions;
mod vouching;

pub(crate) use admission::check_name;
pub(crate) use decoding::Request;
pub(crate) use flight::Requester;
pub(crate) use own::{OwnOperation, Route};
pub(crate) use reply::{Caller, tell};

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{NodeId, SplitMix, Times};

use crate::core::context::Context;
use crate::core::dispatch::{Owner, Reply, RequestId};
use crate::core::hot::HotKeys;
use crate::core::numbered::Numbered;
use crate::core::shares::Shares;
use crate::core::shares::fits;
use batch::BatchFlight;
use flight::Flight;
use quotas::Quotas;
use requests::{Requests, replica_of};
use rounds::Rounds;
use scan::ScanFlight;
use serial::SerialKeys;

/// Debug builds recount after each input while there are at most so many flights and proposers.
const CHECKED_UPTO: usize = 32;

/// Limits and durations of a coordinator. The defaults are for production.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct CoordinatorConfig {
    /// Maximum number of operations in flight. More are refused with `OVERLOADED`.
    pub max_in_flight: usize,
    /// Maximum size of the keys and values in these operations and in the replies to them. Includes
    /// answered operations that still wait for late replies.
    pub max_in_flight_bytes: usize,
    /// Number of rounds that reads of one key may have in flight. Further reads wait for up to a
    /// millisecond, and share the next one.
    pub max_read_rounds: usize,
    /// How long an answered operation stays for late replies.
    pub straggle: Duration,
    /// How long a Paxos round waits for a quorum before the next one starts, at least.
    pub round_timeout: Duration,
    /// Minimum number of earlier operations that a serial record remembers.
    pub lineage: usize,
    /// Maximum number of serial operations on one key that wait at this node. More are refused with
    /// `OVERLOADED`.
    pub max_queued: usize,
    /// Maximum size in bytes of these operations. A single larger one is let through.
    pub max_queued_bytes: usize,
    /// Maximum size of what the node remembers of keys whose serial operations have ended.
    pub remembered_bytes: usize,
    /// Largest value in bytes that replicas send with a promise. A larger one is fetched if it is
    /// needed.
    pub inline_value_bytes: u32,
    /// Maximum size in bytes of a value that a record carries, and so of a chunk.
    pub max_value_bytes: usize,
    /// Maximum size in bytes of a value in chunks.
    pub max_chunked_bytes: u64,
    /// Maximum number of bytes in a second for transfers, catch-up and collection together.
    /// With 0, the rate follows the client load.
    pub copy_rate: u64,
    /// The bytes per second that background work gets even if it delays clients.
    pub min_background_rate: u64,
    /// Maximum size in bytes of the large values that are copied at the same time. A single larger
    /// one is let through.
    pub max_copy_bytes: u64,
}

impl Default for CoordinatorConfig {
    fn default() -> Self {
        Self {
            max_in_flight: 16_384,
            max_in_flight_bytes: 256 << 20,
            max_read_rounds: 4,
            straggle: Duration::from_secs(1),
            round_timeout: Duration::from_millis(300),
            lineage: 64,
            max_queued: 4_096,
            max_queued_bytes: 16 << 20,
            remembered_bytes: 64 << 20,
            inline_value_bytes: 4096,
            max_value_bytes: 1 << 20,
            max_chunked_bytes: 2 << 30,
            copy_rate: 0,
            min_background_rate: 4_000_000,
            max_copy_bytes: 16 << 20,
        }
    }
}

/// All operations and scans in flight at this node.
pub(crate) struct Coordinator {
    me: NodeId,
    config: CoordinatorConfig,
    times: Times,
    seeds: SplitMix,
    /// Boxed, because the map moves its entries when others come and go.
    flights: Numbered<Box<Flight>>,
    scans: BTreeMap<u64, ScanFlight>,
    batches: BTreeMap<u64, Box<BatchFlight>>,
    /// How many of the flights are answered and only wait for late replies.
    finished: usize,
    /// Size of the keys and values in all flights and scans.
    in_flight_bytes: usize,
    serial: SerialKeys,
    contention: serial::Contention,
    pub(crate) job_turns: job_turns::JobTurns,
    acceptors: serial::Acceptors,
    commits: serial::CommitBatches,
    bundles: bundles::Bundles,
    quotas: Quotas,
    transactions: transactions::Transactions,
    vouched: vouching::Vouched,
    rounds: Rounds,
    /// What keyspaces and keys hold of the capacity for operations and scans.
    shares: Shares,
    pub(crate) hot: HotKeys,
}

impl Coordinator {
    pub(crate) fn new(me: NodeId, config: CoordinatorConfig, times: Times, seed: u64) -> Self {
        Self {
            me,
            config,
            times,
            seeds: SplitMix::new(seed),
            flights: Numbered::default(),
            scans: BTreeMap::new(),
            batches: BTreeMap::new(),
            finished: 0,
            in_flight_bytes: 0,
            serial: SerialKeys::default(),
            contention: serial::Contention::default(),
            job_turns: job_turns::JobTurns::default(),
            acceptors: serial::Acceptors::default(),
            commits: serial::CommitBatches::default(),
            bundles: Default::default(),
            quotas: Quotas::default(),
            transactions: Default::default(),
            vouched: Default::default(),
            rounds: Rounds::default(),
            shares: Shares::new(config.max_in_flight, config.max_in_flight_bytes),
            hot: HotKeys::new(!seed),
        }
    }

    /// Number of operations and scans that are not answered yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.flights.len() - self.finished
            + self.scans.len()
            + self.batches.len()
            + self.transactions.len()
    }

    /// Number of operations and scans for clients and other nodes that are not answered yet.
    pub(crate) fn serving(&self) -> usize {
        let is_others = |flight: &Flight| {
            !flight.answered
                && matches!(flight.requester, Requester::Client(_) | Requester::Peer(_))
        };
        let flights = self.flights.values().filter(|flight| is_others(flight));
        flights.count()
            + self.scans.len()
            + self.batches.len()
            + self.quotas.overwrites.len()
            + self.transactions.serving()
    }

    /// Size of the keys and values in all operations and scans.
    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Returns the node that an operation or a proposer has asked with this request.
    pub(crate) fn asked_for_key(&self, id: RequestId) -> Option<NodeId> {
        let requests = self.requests(self.serial.owner(id.number()))?;
        requests.asked(replica_of(id))
    }

    /// Returns the node that a scan has asked with this request.
    pub(crate) fn asked_for_scan(&self, id: RequestId) -> Option<NodeId> {
        self.scans.get(&id.number())?.asked(id)
    }

    /// The requests of operations and proposers that wait for a reply from this node.
    pub(crate) fn outstanding_for_keys(&self, node: NodeId) -> impl Iterator<Item = RequestId> {
        let flights = self.flights.values().map(|flight| &flight.requests);
        let proposers = self.serial.iter().map(|(_, key)| &key.requests);
        let all = flights.chain(proposers);
        all.filter_map(move |requests| requests.outstanding_at(node))
    }

    /// The requests of scans that wait for a reply from this node.
    pub(crate) fn outstanding_for_scans(&self, node: NodeId) -> impl Iterator<Item = RequestId> {
        let scans = self.scans.values();
        scans.flat_map(move |scan| scan.outstanding_at(node))
    }

    /// Checks the counts against what they count, while that is cheap.
    pub(crate) fn check(&self) {
        if !cfg!(debug_assertions) || self.flights.len() + self.serial.len() > CHECKED_UPTO {
            return;
        }
        let flights = || self.flights.values();
        let answered = flights().filter(|flight| flight.answered).count();
        debug_assert_eq!(self.finished, answered, "answered flights are counted");
        let bytes = flights().map(|flight| flight.byte_len());
        let bytes = bytes
            .chain(self.serial.iter().map(|(_, key)| key.requests.byte_len()))
            .chain(self.batches.values().map(|batch| batch.bytes))
            .chain((self.quotas.overwrites.values()).map(|it| it.request.operation.byte_len()))
            .chain(self.transactions.sizes())
            .chain(self.scans.values().map(ScanFlight::byte_len));
        let bytes: usize = bytes.sum();
        debug_assert_eq!(self.in_flight_bytes, bytes, "all that is held is counted");
        let has_timer = flights().all(|flight| flight.timer.is_some());
        debug_assert!(has_timer, "every operation ends by its deadline");
        debug_assert!(self.counts_rounds(), "the rounds of reads are counted");
        let charges = flights().map(|flight| flight.charge);
        let charges = charges.chain(self.scans.values().map(|scan| scan.charge));
        let charges = charges.chain(self.batches.values().map(|batch| batch.charge));
        let is_balanced = self.shares.consists_of(charges.flatten());
        debug_assert!(is_balanced, "all that has ended has released its share");
    }

    /// Returns the requests of an operation or of a proposer.
    fn requests(&self, number: u64) -> Option<&Requests> {
        match Owner::of(number) {
            Owner::Proposer => self.serial.get(number).map(|key| &key.requests),
            _ => self.flights.get(&number).map(|flight| &flight.requests),
        }
    }

    #[inline(always)]
    fn requests_mut(&mut self, number: u64) -> Option<&mut Requests> {
        match Owner::of(number) {
            Owner::Proposer => self.serial.get_mut(number).map(|key| &mut key.requests),
            _ => self.flights.get_mut(&number).map(|it| &mut it.requests),
        }
    }

    fn has_capacity_for(&self, bytes: usize) -> bool {
        fits(self.in_flight_bytes, bytes, self.config.max_in_flight_bytes)
    }

    /// Generates a seed for the random choices of one operation.
    pub(crate) fn next_seed(&mut self) -> u64 {
        self.seeds.draw()
    }
}
