//! [`Scheduler`]: sets the rate of all background work by the delay of clients
//! (docs/decisions/clients-first.md).
//!
//! A node cannot see that delay locally: its jobs burden its peers, and reads avoid a replica that
//! lacks data. So while it has much background work, it polls all live members once a second.

mod rate;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_protocol::message::{Load, PeerReplyBody, PeerRequest, RepairReply, RepairRequest};
use dunlin_protocol::{NodeId, Outcome, Version};

use self::rate::Rate;
use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};

/// Maximum number of client operations per second on an idle node. Health checks stay below it.
const IDLE_OPERATIONS: u64 = 10;
/// Each wait of this length counts as one more operation. Otherwise a client that is far away, has
/// large requests, or is slowed down by the jobs, would go unnoticed.
const OPERATION_MILLIS: u64 = 10;
/// Minimum number of bytes per second that makes a poll worthwhile.
const POLL_FROM_BYTES: u64 = 256 << 10;
/// Maximum number of clients among which the rate is divided.
const MAX_BULK_CLIENTS: usize = 64;

#[derive(Default)]
pub(crate) struct Scheduler {
    rate: Rate,
    /// The client operations that this node has coordinated since its start.
    operations: u64,
    /// The entries that backups and watches have read. Each counts as an operation.
    pub(crate) feed_entries: u64,
    /// This node's load in the last round.
    own: Load,
    poll: Option<Poll>,
    /// Whether any member had interactive clients at the last poll.
    has_clients: bool,
    /// The streams of the clients that have reported bulk work in this round, and its bytes.
    bulk_clients: BTreeSet<u64>,
    bulk_bytes: u64,
    /// The number of those clients in the last round.
    sharers: usize,
}

/// A poll that some members have not answered yet.
struct Poll {
    awaited: BTreeMap<RequestId, NodeId>,
    /// The answers, including this node's. Only those from members with clients count.
    requests: u64,
    late: u64,
    is_idle: bool,
    /// The background work of the round before the poll.
    spent_bytes: u64,
}

impl Poll {
    fn add(&mut self, load: Load) {
        self.is_idle &= load.operations <= IDLE_OPERATIONS;
        if load.requests > IDLE_OPERATIONS {
            self.requests += load.requests;
            self.late += load.late;
        }
    }
}

impl Scheduler {
    /// Creates a scheduler that allows at least `floor` bytes per second.
    pub(crate) fn new(floor: u64) -> Self {
        Self {
            rate: Rate::new(floor),
            ..Self::default()
        }
    }

    /// The answer to a peer's poll.
    pub(crate) fn answer(&self) -> PeerReplyBody {
        PeerReplyBody::Repair(RepairReply::Load(self.own))
    }

    /// The bytes per second that background work gets under client load.
    pub(crate) fn rate(&self) -> u64 {
        self.rate.get()
    }

    /// Notes a client's bulk work. Returns its rate, or `None` if nobody else needs the cluster.
    pub(crate) fn grant(&mut self, stream: u64, spent_bytes: u64) -> Option<u64> {
        self.bulk_bytes = self.bulk_bytes.saturating_add(spent_bytes);
        if self.bulk_clients.len() < MAX_BULK_CLIENTS {
            self.bulk_clients.insert(stream);
        }
        let sharers = self.sharers.max(self.bulk_clients.len()) as u64;
        (self.has_clients || self.own.requests > IDLE_OPERATIONS).then(|| self.rate() / sharers)
    }

    pub(crate) fn handle_round(&mut self, cx: &mut JobContext<'_, '_>) {
        self.conclude(cx);
        self.measure(cx);
        self.sharers = std::mem::take(&mut self.bulk_clients).len();
        let bulk_bytes = std::mem::take(&mut self.bulk_bytes);
        let spent_bytes = bulk_bytes.saturating_add(cx.throttle.take_spent());
        if !cx.has_version(Version::SCHEDULER) {
            return;
        }
        if spent_bytes >= POLL_FROM_BYTES.min(self.rate() / 2) || self.sharers > 0 {
            return self.begin_poll(spent_bytes, cx);
        }
        self.has_clients &= !self.rate.rest();
        cx.throttle.is_idle = false;
        cx.throttle.allow(Some(self.rate()));
    }

    fn measure(&mut self, cx: &mut JobContext<'_, '_>) {
        let counts = cx.counters.requests.iter().map(|(_, counts)| counts);
        let answers: u64 = counts
            .clone()
            .flat_map(|it| &it.statuses)
            .map(|it| it.1)
            .sum();
        let waited: Duration = counts.map(|it| it.durations.sum).sum();
        let total = answers + self.feed_entries + waited.as_millis() as u64 / OPERATION_MILLIS;
        self.own = cx.delays.end_round();
        self.own.operations = total - std::mem::replace(&mut self.operations, total);
    }

    fn begin_poll(&mut self, spent_bytes: u64, cx: &mut JobContext<'_, '_>) {
        let mut poll = Poll {
            awaited: BTreeMap::new(),
            requests: 0,
            late: 0,
            is_idle: true,
            spent_bytes,
        };
        poll.add(self.own);
        cx.throttle.is_idle &= poll.is_idle;
        let disturbs = self.rate.disturbs(spent_bytes);
        if disturbs {
            cx.delays.freeze_baseline();
        }
        let topology = cx.placement.topology().clone();
        for node in topology.members.iter().map(|member| member.id) {
            if node != cx.me && cx.peers.is_alive(node) {
                let id = RequestId::new(cx.dispatch.allocate(Owner::Job(JobKind::Load)), 0);
                poll.awaited.insert(id, node);
                cx.send(
                    node,
                    id,
                    &PeerRequest::Repair(RepairRequest::Load(disturbs)),
                );
            }
        }
        if self.poll.insert(poll).awaited.is_empty() {
            self.conclude(cx);
        }
    }

    /// Ends the poll, if there is one. A member that has not answered is not idle.
    fn conclude(&mut self, cx: &mut JobContext<'_, '_>) {
        let Some(poll) = self.poll.take() else {
            return;
        };
        self.has_clients = poll.requests > 0;
        self.rate.adjust(poll.requests, poll.late, poll.spent_bytes);
        debug!(
            poll.requests,
            poll.late,
            poll.spent_bytes,
            rate = self.rate(),
            "scheduled"
        );
        cx.throttle.is_idle = poll.is_idle && poll.awaited.is_empty();
        // Without interactive requests, nothing shows how much the other clients suffer.
        cx.throttle.allow(self.has_clients.then(|| self.rate()));
    }
}

impl Job for Scheduler {
    fn asked(&self, id: RequestId) -> Option<NodeId> {
        self.poll.as_ref()?.awaited.get(&id).copied()
    }

    fn handle_reply(&mut self, id: RequestId, reply: Reply, cx: &mut JobContext<'_, '_>) {
        if let (Some(poll), Reply::Repair(RepairReply::Load(load))) = (&mut self.poll, reply)
            && poll.awaited.remove(&id).is_some()
        {
            poll.add(load);
            if poll.awaited.is_empty() {
                self.conclude(cx);
            }
        }
    }

    fn handle_outcome(&mut self, _: RequestId, _: Outcome, _: &mut JobContext<'_, '_>) {}

    fn status(&self) -> JobStatus {
        JobStatus {
            name: "load",
            running: self.poll.as_ref().map_or(0, |it| it.awaited.len()),
            waiting: 0,
        }
    }
}
