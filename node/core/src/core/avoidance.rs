//! [`Avoidance`]: which nodes are slow or half dead, as replicas and as proposers (docs/protocol.md
//! 2.8).

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_protocol::message::{GatherTask, PeerReplyBody, PeerRequest};
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{
    HybridClock, NodeId, Now, Outliers, PartitionSet, RESERVE_STEP, Status, Tick, Traffic,
};

/// How much longer than usual a ping may take. A busy proposer is slow to answer it, and must keep
/// its keys.
const PING_ALLOWANCE: Duration = Duration::from_millis(40);
/// How long a replica may take to check the chunks of a manifest.
const MANIFEST_ALLOWANCE: Duration = Duration::from_secs(1);
/// How long a replica may take for each key of a batch.
const KEY_ALLOWANCE: Duration = Duration::from_micros(100);
/// How long a replica may take for each partition of a scan's round.
pub(crate) const PARTITION_ALLOWANCE: Duration = Duration::from_micros(50);

/// The disk hangs if the clock's reserve has been short for this long.
const RESERVE_TIMEOUT: Duration = Duration::from_millis(500);
/// By this time, an ejected proposer has ended the operations that it had.
const LAST_PROPOSAL: Duration = Duration::from_secs(5);

/// The verdicts of this node on all nodes, itself included.
///
/// A proposer needs its links and its thread, but hardly its disk. So it is judged apart, by pings,
/// and a slow sync does not move the proposer of any key.
#[derive(Debug)]
pub(crate) struct Avoidance {
    me: NodeId,
    pub(crate) replicas: Outliers,
    pub(crate) proposers: Outliers,
    /// Since when the clock's reserve has been about to end.
    short_since: Option<Tick>,
    steps_down: bool,
    /// Whether the clock is unconfirmed, or has had no reserve since it was confirmed.
    awaits_clock: bool,
    /// How often a node was ejected.
    ejections: u64,
}

impl Avoidance {
    pub(crate) fn new(me: NodeId) -> Self {
        let mut replicas = Outliers::default();
        replicas.note_distance(me, Duration::ZERO);
        Self {
            me,
            replicas,
            proposers: Outliers::default(),
            short_since: None,
            steps_down: false,
            awaits_clock: true,
            ejections: 0,
        }
    }

    /// Brings the verdicts up to date.
    pub(crate) fn review(&mut self, now: Now, clock: &HybridClock) {
        let reserve = clock.reserve();
        self.awaits_clock = !clock.is_confirmed() || self.awaits_clock && reserve <= now.wall;
        let replicas = self.replicas.review(now.tick).into_iter();
        let proposers = self.proposers.review(now.tick).into_iter();
        let changes = replicas.map(|change| ("replica", change));
        for (role, (node, is_ejected)) in changes.chain(proposers.map(|it| ("proposer", it))) {
            self.ejections += u64::from(is_ejected);
            if is_ejected {
                info!(%node, role, "is avoided: it is slow, or refuses requests")
            } else {
                info!(%node, role, "is no longer avoided")
            }
        }
        // The next reserve is ordered half a step ahead, and is overdue by then.
        let is_short = reserve < now.wall + RESERVE_STEP / 4;
        self.short_since = is_short.then(|| self.short_since.unwrap_or(now.tick));
        let hangs = (self.short_since).is_some_and(|it| now.tick.since(it) >= RESERVE_TIMEOUT);
        let is_slow = self.replicas.is_ejected(self.me);
        self.steps_down = if self.steps_down {
            is_short || is_slow
        } else {
            is_short && is_slow || hangs
        };
    }

    /// Whether this node leaves serial operations to the next replica. Its disk does not store the
    /// clock's reserve in time, without which it cannot generate a ballot.
    pub(crate) fn steps_down(&self) -> bool {
        self.steps_down
    }

    /// Whether this node cannot generate its first ballot yet. Its stand-in then keeps the keys.
    pub(crate) fn awaits_clock(&self) -> bool {
        self.awaits_clock
    }

    /// Whether a node should not be given serial operations.
    pub(crate) fn is_bad_proposer(&self, node: NodeId) -> bool {
        self.proposers.is_ejected(node) || node == self.me && self.steps_down
    }

    /// The nodes that are ejected in either role.
    pub(crate) fn ejected(&self) -> BTreeSet<NodeId> {
        self.replicas.ejected() | self.proposers.ejected()
    }

    pub(crate) fn ejections(&self) -> u64 {
        self.ejections
    }

    /// Notes a request of the coordinator. An operation that is handed over does not count: it
    /// takes as long as its key is busy.
    pub(crate) fn sent(&mut self, to: NodeId, id: u64, request: &PeerRequest, now: Tick) {
        if let PeerRequest::Ping = request {
            (self.proposers).sent(to, Traffic::Read, id, PING_ALLOWANCE, now);
        } else if let Some((traffic, allowance)) = shape_of(request) {
            self.replicas.sent(to, traffic, id, allowance, now);
        }
    }

    /// Notes a request of a peer. An ejected proposer that still has clients gets its keys back,
    /// however slow it is. A faster one beside it would outbid it for ever.
    pub(crate) fn asked_by(&mut self, from: NodeId, request: &PeerRequest, now: Tick) {
        use RegisterRequest::{Accept, Fast, Prepare};
        if self.proposers.is_ejected(from)
            && let PeerRequest::Register(call) = request
            && matches!(call.request, Prepare { .. } | Accept { .. } | Fast { .. })
        {
            self.proposers.tolerate(from, LAST_PROPOSAL, now);
        }
    }

    /// Whether this node's own disk is slow to read.
    pub(crate) fn reads_slowly(&self) -> bool {
        (self.replicas.ejections()).contains(&(self.me, Traffic::Read))
    }

    /// Takes back a request that could not be sent. The failure detector judges such a node.
    pub(crate) fn not_sent(&mut self, to: NodeId, id: u64, now: Tick) {
        self.replicas.abandoned(to, id, now);
        self.proposers.abandoned(to, id, now);
    }

    /// Notes the reply to any request.
    pub(crate) fn replied(&mut self, from: NodeId, id: u64, body: &PeerReplyBody, now: Tick) {
        let bytes = match body {
            PeerReplyBody::Pong => return self.proposers.answered(from, id, Duration::ZERO, now),
            PeerReplyBody::Refused {
                status: Status::Overloaded | Status::StorageFailed,
                ..
            } => return self.replicas.failed(from, id, now),
            PeerReplyBody::Register(RegisterReply::View(view) | RegisterReply::Promise(view)) => {
                view.byte_len()
            }
            PeerReplyBody::Page(page) => page.byte_len(),
            PeerReplyBody::Gathered(gathered) => gathered.byte_len(),
            PeerReplyBody::Batch(replies) => replies.byte_len(),
            _ => 0,
        };
        let excused = Outliers::transfer_time(bytes);
        self.replicas.answered(from, id, excused, now);
    }

    pub(crate) fn note_distance(&mut self, node: NodeId, round_trip: Duration) {
        self.replicas.note_distance(node, round_trip);
        self.proposers.note_distance(node, round_trip);
    }

    /// Forgets the requests to a node whose connection is lost.
    pub(crate) fn reset(&mut self, node: NodeId) {
        self.replicas.reset(node);
        self.proposers.reset(node);
    }

    /// Forgets all nodes that are no longer members.
    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.replicas.retain(&is_member);
        self.proposers.retain(&is_member);
    }
}

/// Returns the kind of a request to a replica, and how much longer than others it may take. Returns
/// `None` if its time says nothing about the replica.
pub(crate) fn shape_of(request: &PeerRequest) -> Option<(Traffic, Duration)> {
    let call = match request {
        PeerRequest::Register(call) if !call.keyspace.is_chunks() => call,
        PeerRequest::Batch(call) => {
            let traffic = if call.is_write() {
                Traffic::Write
            } else {
                Traffic::Read
            };
            let work = KEY_ALLOWANCE * call.keys.len() as u32;
            return Some((traffic, work + Outliers::transfer_time(call.byte_len())));
        }
        PeerRequest::Scan(_) => return Some((Traffic::Scan, Duration::ZERO)),
        PeerRequest::Gather(call) if matches!(call.task, GatherTask::Partitions { .. }) => {
            let partitions = PartitionSet::decode(&call.partitions)?.iter().count();
            return Some((Traffic::Scan, PARTITION_ALLOWANCE * partitions as u32));
        }
        _ => return None,
    };
    let allowance = match &call.request {
        RegisterRequest::Read { .. } => return Some((Traffic::Read, Duration::ZERO)),
        RegisterRequest::Prepare { .. } => Duration::ZERO,
        RegisterRequest::Write { record }
        | RegisterRequest::Accept { record, .. }
        | RegisterRequest::Fast { record, .. } => match record.content.manifest() {
            Some(_) => MANIFEST_ALLOWANCE,
            None => Outliers::transfer_time(record.content.byte_len()),
        },
        _ => return None,
    };
    Some((Traffic::Write, allowance))
}
