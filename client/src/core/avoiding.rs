//! `Avoidance`: puts slow and half-dead nodes last, and probes them (docs/protocol.md 2.8).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_protocol::message::{ClientReply, EntryView, ReplyBody};
use dunlin_protocol::{
    Action, Content, Key, KeyspaceId, Level, NodeId, Operation, Outliers, Status, Tick, Topology,
    Traffic,
};

use crate::attempts::Attempts;
use crate::net::pool::Pool;
use crate::task::boxed;
use crate::time::ticks::Ticks;

/// How long a node has for a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a healthy coordinator may wait for a slow proposer before it takes over.
const TAKEOVER: Duration = Duration::from_millis(300);
/// Maximum number of keys among which a probe looks for one that its node holds.
const PROBE_KEYS: usize = 256;

/// What a client knows of the speed of the nodes. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Avoidance {
    state: Arc<Mutex<State>>,
    ticks: Ticks,
}

#[derive(Debug, Default)]
struct State {
    outliers: Outliers,
    /// The shortest round trip to a quorum that each node has reported.
    quorums: BTreeMap<NodeId, Duration>,
    newest_id: u64,
}

/// What decides how long a request may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    traffic: Traffic,
    bytes: usize,
    needs_peers: bool,
    /// Whether a healthy node may hold it for long: in the queue of a busy key, or to pass over
    /// many keys.
    may_wait: bool,
    /// Whether a coordinator may hand it to a proposer, whose choice depends on its region.
    has_proposer: bool,
}

impl Shape {
    pub(super) const PAGE: Self = Self {
        traffic: Traffic::Scan,
        bytes: 0,
        needs_peers: true,
        may_wait: true,
        has_proposer: false,
    };

    pub(super) fn with_bytes(self, bytes: usize) -> Self {
        Self { bytes, ..self }
    }

    /// Returns `None` if the time of the operation says nothing about its coordinator.
    pub(super) fn of(operation: &Operation, topology: &Topology) -> Option<Self> {
        let level = operation.level_in(topology.keyspace(operation.keyspace)?);
        let is_read = matches!(operation.action, Action::Read { .. });
        let may_wait = level == Level::Serial || operation.is_foreign;
        (level != Level::All).then(|| Self {
            traffic: if is_read {
                Traffic::Read
            } else {
                Traffic::Write
            },
            bytes: operation.byte_len(),
            needs_peers: level != Level::One,
            may_wait,
            has_proposer: may_wait && !is_read,
        })
    }
}

/// A request that is being timed. Dropping it abandons the request.
#[derive(Debug)]
pub(super) struct Timing {
    avoidance: Avoidance,
    node: NodeId,
    id: u64,
    sent: Tick,
    may_wait: bool,
}

impl Avoidance {
    pub(super) fn new(ticks: Ticks) -> Self {
        let state = Arc::default();
        Self { state, ticks }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the state with verdicts that are up to date.
    fn reviewed(&self) -> MutexGuard<'_, State> {
        let mut state = self.state();
        for (node, is_avoided) in state.outliers.review(self.ticks.now()) {
            tracing::debug!(%node, is_avoided, "a node's requests have changed its place");
        }
        state
    }

    /// Puts the avoided nodes last.
    pub(super) fn arrange(&self, nodes: &mut [NodeId]) {
        let state = self.reviewed();
        nodes.sort_by_key(|node| state.outliers.is_avoided(*node));
    }

    pub(super) fn stalled(&self) -> Vec<NodeId> {
        self.reviewed().outliers.stalled().collect()
    }

    pub(super) fn ejected(&self) -> Vec<NodeId> {
        self.reviewed().outliers.ejected().iter().copied().collect()
    }

    /// Returns the time after which a page from this node is late.
    pub(super) fn page_late_after(&self, node: NodeId) -> Duration {
        let state = self.state();
        state.outliers.late_after(node, Traffic::Scan) + state.quorum_time(node)
    }

    /// Notes a request that was sent. Returns `None` if it is not timed.
    pub(super) fn time(&self, node: NodeId, shape: Shape) -> Option<Timing> {
        let mut state = self.state();
        let mut allowance = Outliers::transfer_time(shape.bytes);
        if shape.needs_peers {
            allowance += state.quorum_time(node);
        }
        if shape.has_proposer && state.outliers.ejected().iter().any(|it| *it != node) {
            allowance += TAKEOVER;
        }
        state.newest_id += 1;
        let (id, now) = (state.newest_id, self.ticks.now());
        let is_timed = state.outliers.sent(node, shape.traffic, id, allowance, now);
        is_timed.then(|| Timing {
            avoidance: self.clone(),
            node,
            id,
            sent: now,
            may_wait: shape.may_wait,
        })
    }

    /// Sends a probe to each ejected node for which one is due. No request of the application waits
    /// for it.
    pub(super) fn probe(&self, pool: &Pool, topology: &Topology, keyspace: KeyspaceId) {
        let due = {
            let (outliers, now) = (&mut self.state().outliers, self.ticks.now());
            // Earlier releases count probes towards a quota.
            let has_quota = topology
                .keyspace(keyspace)
                .is_some_and(|it| it.max_requests > 0);
            let gap = Outliers::PROBE_GAP * if has_quota { 5 } else { 1 };
            let mut due = outliers.ejections();
            due.retain(|(node, kind)| outliers.take_probe(*node, *kind, gap, now));
            due
        };
        for (node, traffic) in due {
            let shape = Shape {
                traffic,
                may_wait: false,
                ..Shape::PAGE
            };
            if let Some(connection) = pool.live(node)
                && let Some(probe) = probe_of(node, topology, keyspace)
                && let Some(timing) = self.time(node, shape)
            {
                let pending = connection.operate(&probe, None, usize::MAX);
                tokio::spawn(boxed(async move {
                    let reply = async { pending.ok()?.await.ok() };
                    let reply = tokio::time::timeout(PROBE_TIMEOUT, reply).await;
                    timing.end(reply.ok().flatten().as_ref());
                }));
            }
        }
    }

    /// Forgets all nodes that are no longer members.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        let mut state = self.state();
        state.outliers.retain(&is_member);
        state.quorums.retain(|node, _| is_member(*node));
    }
}

impl State {
    /// The time that a node needs for its peers when all is well: two round trips.
    fn quorum_time(&self, node: NodeId) -> Duration {
        self.quorums.get(&node).copied().unwrap_or_default() * 2
    }
}

impl Timing {
    /// Ends the request with its reply, or as lost.
    pub(super) fn end(self, reply: Option<&ClientReply>) {
        if let Some(ReplyBody::Outcome(outcome)) = reply.map(|it| &it.body)
            && outcome.status == Status::TooManyRequests
        {
            // Even a slow node says that at once.
            return;
        }
        let (mut state, now) = (self.avoidance.state(), self.avoidance.ticks.now());
        let Some(reply) = reply.filter(|reply| !is_failure(&reply.body)) else {
            return state.outliers.failed(self.node, self.id, now);
        };
        let quorum = Duration::from_micros(reply.quorum_micros.into());
        if !quorum.is_zero() {
            let shortest = state.quorums.entry(self.node).or_insert(quorum);
            *shortest = quorum.min(*shortest);
        }
        let held = Duration::from_micros(reply.held_micros.into());
        let round_trip = now.since(self.sent).saturating_sub(held);
        // A far node may be as far from its peers.
        let distance = round_trip + quorum.min(round_trip);
        state.outliers.note_distance(self.node, distance);
        let mut excused = Outliers::transfer_time(byte_len(&reply.body));
        if self.may_wait {
            // A node that is slow to reach its peers has no excuse for that.
            excused += held.saturating_sub(quorum * 2);
        }
        state.outliers.answered(self.node, self.id, excused, now);
    }
}

impl Drop for Timing {
    fn drop(&mut self) {
        let (mut state, now) = (self.avoidance.state(), self.avoidance.ticks.now());
        state.outliers.abandoned(self.node, self.id, now);
    }
}

/// Returns a quorum read of a key that the node holds, and that nobody writes. It tries the link to
/// the node, its admission and the links to its peers.
fn probe_of(node: NodeId, topology: &Topology, keyspace: KeyspaceId) -> Option<Operation> {
    let key_of = |number| format!("\0{number}{}", Key::PROBE);
    let is_held = |key: &String| {
        let holders = topology.holders(keyspace, topology.partition_of(keyspace, key.as_bytes()));
        holders.into_iter().flatten().any(|it| it.id == node)
    };
    let key = (0..PROBE_KEYS).map(key_of).find(is_held);
    let key = Key::new(key.unwrap_or_else(|| key_of(0)).into_bytes()).ok()?;
    Some(Operation {
        level: Some(Level::Quorum),
        epoch: topology.epoch,
        timeout_millis: PROBE_TIMEOUT.as_millis() as u32,
        ..Attempts::operation_on(keyspace, key, Action::Read { value: false })
    })
}

/// Whether another node might have done better.
fn is_failure(body: &ReplyBody) -> bool {
    let ReplyBody::Outcome(outcome) = body else {
        return false;
    };
    matches!(
        outcome.status,
        Status::Overloaded
            | Status::StorageFailed
            | Status::NotReady
            | Status::Unavailable
            | Status::Timeout
            | Status::ReadTimeout
    )
}

/// The size of the keys and values in a reply.
fn byte_len(body: &ReplyBody) -> usize {
    let of = |content: &Option<Content>| content.as_ref().map_or(0, Content::byte_len);
    let of_entry = |entry: &EntryView| entry.key.as_bytes().len() + of(&entry.content);
    match body {
        ReplyBody::Outcome(outcome) => of(&outcome.content),
        ReplyBody::Batch(batch) => batch.byte_len(),
        ReplyBody::Page(page) => page.entries.iter().map(of_entry).sum(),
        _ => 0,
    }
}
