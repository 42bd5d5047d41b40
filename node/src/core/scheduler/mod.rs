//! [`LoadPoll`]: tells the throttle whether the cluster is idle.
//!
//! A node cannot see that locally, because reads avoid a replica that lacks data. So while its
//! jobs have much to do, it asks all live members once a second. A missing answer counts as load.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::message::{PeerReplyBody, PeerRequest, RepairReply, RepairRequest};
use dunlin_protocol::{NodeId, Outcome, Version};

use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};

/// Maximum number of client operations per second on an idle node. Health checks stay below it.
const IDLE_OPERATIONS: u64 = 10;
/// Each wait of this length counts as one more operation. Otherwise a client that is far away, has
/// large requests, or is slowed down by the jobs, would go unnoticed.
const OPERATION_MILLIS: u64 = 10;
/// Minimum number of bytes per second that makes a poll worthwhile.
const POLL_FROM_BYTES: u64 = 256 << 10;

#[derive(Default)]
pub(crate) struct LoadPoll {
    /// The client operations that this node has coordinated: in all, and in the last round.
    total: u64,
    recent: u64,
    /// The entries that backups and watches have read. Each counts as an operation.
    pub(crate) feed_entries: u64,
    /// The members that have not reported in this round that they are idle.
    awaited: BTreeMap<RequestId, NodeId>,
}

impl LoadPoll {
    /// The answer to a peer's poll.
    pub(crate) fn answer(&self) -> PeerReplyBody {
        PeerReplyBody::Repair(RepairReply::Load(self.recent))
    }

    pub(crate) fn handle_round(&mut self, cx: &mut JobContext<'_, '_>) {
        let statuses = cx.counters.requests.iter().flat_map(|(_, it)| &it.statuses);
        let operations: u64 = statuses.map(|(_, count)| count).sum();
        let waited: Duration = cx
            .counters
            .requests
            .iter()
            .map(|(_, it)| it.durations.sum)
            .sum();
        let total = operations + self.feed_entries + waited.as_millis() as u64 / OPERATION_MILLIS;
        self.recent = total - std::mem::replace(&mut self.total, total);
        let polls = cx.throttle.take_spent() >= POLL_FROM_BYTES
            && self.recent <= IDLE_OPERATIONS
            && cx.has_version(Version::BLOCKS);
        cx.throttle.is_idle &= polls && self.awaited.is_empty();
        self.awaited.clear();
        if !polls {
            return;
        }
        let topology = cx.placement.topology().clone();
        for node in topology.members.iter().map(|member| member.id) {
            if node != cx.me && cx.peers.is_alive(node) {
                let id = RequestId::new(cx.dispatch.draw(Owner::Job(JobKind::Load)), 0);
                self.awaited.insert(id, node);
                cx.send(node, id, &PeerRequest::Repair(RepairRequest::Load));
            }
        }
    }
}

impl Job for LoadPoll {
    fn asked(&self, id: RequestId) -> Option<NodeId> {
        self.awaited.get(&id).copied()
    }

    fn handle_reply(&mut self, id: RequestId, reply: Reply, cx: &mut JobContext<'_, '_>) {
        if let Reply::Repair(RepairReply::Load(..=IDLE_OPERATIONS)) = reply {
            self.awaited.remove(&id);
            cx.throttle.is_idle |= self.awaited.is_empty();
        } else {
            cx.throttle.is_idle = false;
        }
    }

    fn handle_outcome(&mut self, _: RequestId, _: Outcome, _: &mut JobContext<'_, '_>) {}

    fn status(&self) -> JobStatus {
        JobStatus {
            name: "load",
            running: self.awaited.len(),
            waiting: 0,
        }
    }
}
