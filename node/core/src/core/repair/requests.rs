//! [`Requests`]: what a job has asked, and waits for.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::message::{PeerRequest, RegisterCall, Unit};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Answer, Epoch, Key, Millis, NodeId, Tick};

use crate::core::context::Context;
use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::replica::{JobWork, Work};

/// How long a peer has to answer. This node's own replica and its coordinator always answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A request that waits for its reply, with what the job needs then.
pub(super) struct InFlight<T> {
    pub(super) node: NodeId,
    pub(super) at: Tick,
    pub(super) purpose: T,
}

/// The requests of one job.
pub(super) struct Requests<T> {
    kind: JobKind,
    asked: BTreeMap<RequestId, InFlight<T>>,
}

impl<T> Requests<T> {
    pub(super) fn new(kind: JobKind) -> Self {
        let asked = BTreeMap::new();
        Self { kind, asked }
    }

    /// Notes a request, and returns its id.
    pub(super) fn note(&mut self, node: NodeId, purpose: T, cx: &mut Context<'_>) -> RequestId {
        let (number, at) = (cx.dispatch.allocate(Owner::Job(self.kind)), cx.now.tick);
        let id = RequestId::new(number, 0);
        self.asked.insert(id, InFlight { node, at, purpose });
        id
    }

    pub(super) fn send(
        &mut self,
        node: NodeId,
        request: &PeerRequest,
        purpose: T,
        cx: &mut Context<'_>,
    ) {
        let id = self.note(node, purpose, cx);
        cx.send(node, id, request);
    }

    /// Has another thread do some work. The reply is a [`Reply::Read`], or a refusal.
    pub(super) fn defer(&mut self, work: JobWork, purpose: T, cx: &mut Context<'_>) {
        let id = self.note(cx.me, purpose, cx);
        if let Err(refusal) = cx.replica.defer(Work::ForJob { id: id.0, work }) {
            cx.dispatch.push_reply(id, refusal.into());
        }
    }

    /// Takes the request that a reply belongs to, unless it was given up.
    pub(super) fn take(&mut self, id: RequestId) -> Option<InFlight<T>> {
        self.asked.remove(&id)
    }

    pub(super) fn asked(&self, id: RequestId) -> Option<NodeId> {
        self.asked.get(&id).map(|asked| asked.node)
    }

    pub(super) fn outstanding_at(&self, node: NodeId) -> Vec<RequestId> {
        let asked = self.asked.iter().filter(|(_, asked)| asked.node == node);
        asked.map(|(id, _)| *id).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.asked.len()
    }

    /// Lets the requests count as lost that peers have not answered in time.
    pub(super) fn expire(&self, cx: &mut Context<'_>) {
        for (id, asked) in &self.asked {
            if asked.node != cx.me && cx.now.tick.since(asked.at) >= REPLY_TIMEOUT {
                cx.dispatch.push_reply(*id, Reply::Answer(Answer::Lost));
            }
        }
    }
}

/// A request about one key of a unit.
pub(super) fn call(
    unit: Unit,
    number: Epoch,
    key: Key,
    deadline: Millis,
    request: RegisterRequest,
) -> PeerRequest {
    PeerRequest::Register(register_call(unit, number, key, deadline, request))
}

pub(super) fn register_call(
    unit: Unit,
    number: Epoch,
    key: Key,
    deadline: Millis,
    request: RegisterRequest,
) -> RegisterCall {
    RegisterCall {
        keyspace: unit.keyspace,
        partition: unit.partition,
        key,
        number,
        deadline,
        request,
        deletes: false,
    }
}
