//! The coordinator: carries out the operations and scans of clients.
//!
//! It checks an operation ([`admission`]) and gives it a state machine of `dunlin-quorum`
//! ([`launch`]), which it drives with the replies of the replicas ([`drive`]). Serial operations
//! go to the proposer of their key ([`serial`]). One of the replicas may be this node's own, which
//! the coordinator calls directly. It stores nothing.

mod admission;
mod copying;
mod drive;
mod fetch;
mod flight;
mod launch;
mod machine;
mod moving;
mod quotas;
mod reply;
mod requests;
mod scan;
mod serial;
mod steward;

pub use copying::LISTED_KEY_BYTES;
pub(crate) use flight::Requester;
pub(crate) use quotas::own_sizes;
pub(crate) use reply::Caller;
pub(crate) use steward::{Prospect, Waiter};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::message::{PeerReply, PeerReplyBody, PeerRequest, ReplicaPage};
use dunlin_protocol::{
    Answer, Extended, HybridClock, NodeId, Now, Outcome, PartitionId, SplitMix, Status, Tick, Times,
};

use crate::core::counters::Counters;
use crate::core::outbox::Outbox;
use crate::core::peers::Peers;
use crate::core::replica::{Answered, Asker, Replica};
use copying::Copies;
use fetch::Fetch;
use flight::Flight;
use quotas::Quotas;
use requests::Requests;
use scan::ScanFlight;
use serial::SerialKeys;
use steward::Steward;

/// Limits and durations of a coordinator. The defaults are for production.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct CoordinatorConfig {
    /// Maximum number of operations under way. More are refused with `OVERLOADED`.
    pub max_in_flight: usize,
    /// Maximum size of the keys and values in these operations and in the replies to them. Includes
    /// answered operations that still wait for late replies.
    pub max_in_flight_bytes: usize,
    /// How long an answered operation stays for late replies.
    pub straggle: Duration,
    /// How long a Paxos round waits for a quorum before the next one starts.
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
    /// Maximum number of bytes that the node copies in a second when it gets partitions from
    /// others.
    pub copy_rate: u64,
    /// Maximum size in bytes of the large values that are copied at the same time. A single larger
    /// one is let through.
    pub max_copy_bytes: u64,
}

impl Default for CoordinatorConfig {
    fn default() -> Self {
        Self {
            max_in_flight: 16_384,
            max_in_flight_bytes: 256 << 20,
            straggle: Duration::from_secs(1),
            round_timeout: Duration::from_millis(300),
            lineage: 64,
            max_queued: 4_096,
            max_queued_bytes: 16 << 20,
            remembered_bytes: 64 << 20,
            inline_value_bytes: 4096,
            max_value_bytes: 1 << 20,
            max_chunked_bytes: 2 << 30,
            copy_rate: 32_000_000,
            max_copy_bytes: 16 << 20,
        }
    }
}

/// What the coordinator uses while it handles one input: the time, the replica beneath it, and what
/// is known of the other nodes.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) placement: &'a Placement,
    pub(crate) clock: &'a mut HybridClock,
    pub(crate) replica: &'a mut Replica,
    pub(crate) peers: &'a mut Peers,
    pub(crate) counters: &'a mut Counters,
    pub(crate) out: &'a mut dyn Outbox,
}

/// All operations and scans under way at this node.
pub(crate) struct Coordinator {
    me: NodeId,
    config: CoordinatorConfig,
    times: Times,
    seeds: SplitMix,
    /// The number of the newest operation or scan. Never reused.
    newest: u64,
    /// Boxed, because the map moves its entries when others come and go.
    flights: BTreeMap<u64, Box<Flight>>,
    scans: BTreeMap<u64, ScanFlight>,
    /// Chunks on their way to this node's replica.
    fetches: BTreeMap<u64, Fetch>,
    /// How many of the flights are answered and only wait for late replies.
    finished: usize,
    /// Size of the keys and values in all flights and scans.
    in_flight_bytes: usize,
    serial: SerialKeys,
    copies: Copies,
    quotas: Quotas,
    steward: Steward,
    /// A topology that was decided, and that the node should adopt.
    decided: Option<Extended>,
    timers: BTreeSet<(Tick, u64)>,
    /// Answers that no machine has seen yet.
    inbox: VecDeque<(u64, Reply)>,
    /// Outcomes that the background work has not seen yet.
    outcomes: VecDeque<(Requester, Outcome)>,
}

/// Another node's reply to a request of the coordinator.
pub(crate) enum Reply {
    Answer(Answer),
    Page(ReplicaPage),
    Outcome(Box<Outcome>),
    Empty(Vec<PartitionId>),
}

/// The id of a request: the number of the operation (48 bits), the number of the replica (5 bits),
/// and a sequence number (11 bits) that tells the requests to one replica apart.
#[derive(Clone, Copy)]
struct RequestId(u64);

impl RequestId {
    fn new(number: u64, replica: usize, sequence: u16) -> Self {
        Self(number << 16 | (replica as u64) << 11 | u64::from(sequence & 0x7ff))
    }

    fn number(self) -> u64 {
        self.0 >> 16
    }

    fn replica(self) -> usize {
        (self.0 >> 11 & 31) as usize
    }
}

impl Coordinator {
    pub(crate) fn new(me: NodeId, config: CoordinatorConfig, times: Times, seed: u64) -> Self {
        Self {
            me,
            config,
            times,
            seeds: SplitMix::new(seed),
            newest: 0,
            flights: BTreeMap::new(),
            scans: BTreeMap::new(),
            fetches: BTreeMap::new(),
            finished: 0,
            in_flight_bytes: 0,
            serial: SerialKeys::default(),
            copies: Copies::default(),
            quotas: Quotas::default(),
            steward: Steward::default(),
            decided: None,
            timers: BTreeSet::new(),
            inbox: VecDeque::new(),
            outcomes: VecDeque::new(),
        }
    }

    /// Takes a topology that was decided, for the node to adopt.
    pub(crate) fn take_decided(&mut self) -> Option<Extended> {
        self.decided.take()
    }

    /// Number of operations and scans that are not answered yet.
    pub(crate) fn in_flight(&self) -> usize {
        self.flights.len() - self.finished + self.scans.len()
    }

    /// How many bytes a second it copies at most.
    pub(crate) fn copy_rate(&self) -> u64 {
        self.config.copy_rate
    }

    /// Number of operations and scans for clients and other nodes that are not answered yet.
    pub(crate) fn serving(&self) -> usize {
        let is_others = |flight: &Flight| {
            !flight.answered
                && matches!(flight.requester, Requester::Client(_) | Requester::Peer(_))
        };
        let flights = self.flights.values().filter(|flight| is_others(flight));
        flights.count() + self.scans.len()
    }

    /// Size of the keys and values in all operations and scans.
    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// When [`handle_timeout`](Self::handle_timeout) is next due.
    pub(crate) fn next_timeout(&self) -> Option<Tick> {
        self.timers.first().map(|(tick, _)| *tick)
    }

    /// Handles a peer's reply.
    pub(crate) fn handle_reply(
        &mut self,
        from: NodeId,
        request_id: u64,
        reply: PeerReply,
        cx: &mut Context<'_>,
    ) {
        let id = RequestId(request_id);
        let asked = match self.requests(self.serial.owner(id.number())) {
            Some(requests) => requests.asked(id.replica()),
            None if self.copies.has(id.number()) => self.copies.asked(request_id),
            None => {
                let scan = self.scans.get(&id.number());
                scan.and_then(|scan| scan.asked(id.replica()))
            }
        };
        if asked != Some(from) {
            // The operation is over, or this node was never asked.
            return;
        }
        self.inbox.push_back((request_id, reply_of(reply.body)));
        self.drain_inbox(cx);
    }

    /// Handles a reply of this node's own replica that had to wait for the disk.
    pub(crate) fn handle_local(
        &mut self,
        request_id: u64,
        body: PeerReplyBody,
        cx: &mut Context<'_>,
    ) {
        self.inbox.push_back((request_id, reply_of(body)));
        self.drain_inbox(cx);
    }

    /// Handles the loss of a connection: the peer's outstanding replies will never come.
    pub(crate) fn handle_lost(&mut self, node: NodeId, cx: &mut Context<'_>) {
        let flights = self.flights.values().map(|flight| &flight.requests);
        for requests in flights.chain(self.serial.iter().map(|(_, key)| &key.requests)) {
            self.inbox.extend(
                requests
                    .outstanding_at(node)
                    .map(|id| (id, Reply::Answer(Answer::Lost))),
            );
        }
        let copied = self.copies.outstanding_at(node);
        self.inbox
            .extend(copied.map(|id| (id, Reply::Answer(Answer::Lost))));
        for scan in self.scans.values() {
            self.inbox.extend(
                scan.outstanding_at(node)
                    .map(|id| (id, Reply::Answer(Answer::Lost))),
            );
        }
        self.drain_inbox(cx);
    }

    /// Handles every timer that is due.
    pub(crate) fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        while let Some((tick, number)) = self
            .timers
            .first()
            .copied()
            .filter(|(tick, _)| *tick <= cx.now.tick)
        {
            self.timers.remove(&(tick, number));
            if self.flights.contains_key(&number) {
                self.flight_timeout(number, cx);
            } else if self.serial.get(number).is_some() {
                self.serial_timeout(number, cx);
            } else if self.copies.has(number) {
                self.copy_timeout(number, cx);
            } else {
                self.scan_timeout(number, cx);
            }
            self.drain_inbox(cx);
        }
    }

    /// Gives waiting answers to their machines, one after another, so that machines never call each
    /// other recursively.
    pub(crate) fn drain_inbox(&mut self, cx: &mut Context<'_>) {
        self.drain_outcomes(cx);
        while let Some((request_id, reply)) = self.inbox.pop_front() {
            let id = RequestId(request_id);
            if self.requests(self.serial.owner(id.number())).is_some() {
                self.replica_reply(id, reply, cx);
            } else if self.copies.has(id.number()) {
                self.copy_reply(request_id, reply, cx);
            } else {
                self.scan_reply(id, reply, cx);
            }
            self.drain_outcomes(cx);
        }
    }

    /// Gives the background work the outcomes of its operations.
    fn drain_outcomes(&mut self, cx: &mut Context<'_>) {
        while let Some((requester, outcome)) = self.outcomes.pop_front() {
            match requester {
                Requester::Fetch { number, .. } => self.fetched(number, outcome, cx),
                Requester::Copy { number, row } => self.copy_settled(number, row, &outcome, cx),
                _ => self.take_topology(outcome, cx),
            }
        }
    }

    /// Returns the requests of an operation or of a proposer.
    fn requests(&self, number: u64) -> Option<&Requests> {
        match self.flights.get(&number) {
            Some(flight) => Some(&flight.requests),
            None => self.serial.get(number).map(|key| &key.requests),
        }
    }

    fn requests_mut(&mut self, number: u64) -> Option<&mut Requests> {
        match self.flights.get_mut(&number) {
            Some(flight) => Some(&mut flight.requests),
            None => self.serial.get_mut(number).map(|key| &mut key.requests),
        }
    }

    /// Returns whether this many more bytes fit. Anything fits if nothing else is held.
    fn has_room_for(&self, bytes: usize) -> bool {
        self.in_flight_bytes == 0 || self.in_flight_bytes + bytes <= self.config.max_in_flight_bytes
    }

    fn draw_number(&mut self) -> u64 {
        self.newest += 1;
        self.newest
    }

    /// Draws a seed for the random choices of one operation.
    fn draw_seed(&mut self) -> u64 {
        self.seeds.draw()
    }

    /// Sends a request to a replica: through the outbox to a peer, by a direct call to this node's
    /// own.
    fn send(
        inbox: &mut VecDeque<(u64, Reply)>,
        me: NodeId,
        to: NodeId,
        id: u64,
        request: &PeerRequest,
        cx: &mut Context<'_>,
    ) {
        if to != me {
            if !cx.out.request(to, id, request) {
                inbox.push_back((id, Reply::Answer(Answer::NotSent)));
            }
            return;
        }
        let asker = Asker::Coordinator(id);
        let answered: Option<Answered> = match request {
            PeerRequest::Register(call) => {
                cx.replica
                    .call(cx.now.wall, cx.placement, cx.clock, asker, call)
            }
            PeerRequest::Scan(scan) => cx.replica.scan(cx.now.wall, cx.placement, asker, scan),
            PeerRequest::FindEmpty(asked) => cx.replica.find_empty(cx.placement, asker, asked),
            PeerRequest::Topology { .. }
            | PeerRequest::Found { .. }
            | PeerRequest::Ping
            | PeerRequest::Change(_)
            | PeerRequest::Operate(_) => None,
        };
        if let Some((_, body)) = answered {
            inbox.push_back((id, reply_of(body)));
        }
    }
}

fn reply_of(body: PeerReplyBody) -> Reply {
    match body {
        PeerReplyBody::Register(reply) => Reply::Answer(Answer::Reply(reply)),
        PeerReplyBody::Page(page) => Reply::Page(page),
        PeerReplyBody::Outcome(outcome) => Reply::Outcome(Box::new(outcome)),
        PeerReplyBody::Empty(partitions) => Reply::Empty(partitions),
        PeerReplyBody::Refused { status, seen, .. } => {
            Reply::Answer(Answer::Refused { status, seen })
        }
        PeerReplyBody::Topology { .. } | PeerReplyBody::Pong => Reply::Answer(Answer::Refused {
            status: Status::BadFrame,
            seen: dunlin_protocol::Stamp::ZERO,
        }),
    }
}
