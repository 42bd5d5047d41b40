//! [`Job`]: background work of a node, which talks to peers and serves no client.

use std::ops::{Deref, DerefMut};

use dunlin_protocol::{NodeId, Outcome};

use crate::core::context::Context;
use crate::core::coordinator::{Coordinator, OwnOperation};
use crate::core::dispatch::{Reply, RequestId};
use crate::core::throttle::Throttle;

/// A state machine with requests and timers of its own. It allocates their numbers for its
/// [`JobKind`](crate::core::dispatch::JobKind).
pub(crate) trait Job {
    /// Returns the node that was asked with this request, if the job still waits for the reply.
    fn asked(&self, _id: RequestId) -> Option<NodeId> {
        None
    }

    /// Returns the requests that wait for a reply from this node.
    fn outstanding_at(&self, _node: NodeId) -> Vec<RequestId> {
        Vec::new()
    }

    /// Handles a reply, or the loss of the connection that it would have come on.
    fn handle_reply(&mut self, _id: RequestId, _reply: Reply, _cx: &mut JobContext<'_, '_>) {}

    fn handle_timeout(&mut self, _number: u64, _cx: &mut JobContext<'_, '_>) {}

    /// Handles the outcome of an operation that the job has [started](JobContext::start).
    fn handle_outcome(&mut self, id: RequestId, outcome: Outcome, cx: &mut JobContext<'_, '_>);

    /// What the job is doing.
    fn status(&self) -> JobStatus;
}

/// What a background job of a node is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobStatus {
    /// The job's name, such as `transfer`.
    pub name: &'static str,
    /// The number of its tasks that are in flight.
    pub running: usize,
    /// The number of its tasks that wait for their turn.
    pub waiting: usize,
}

/// The [`Context`] of a job. It also has the coordinator, and the throttle that all jobs share.
pub(crate) struct JobContext<'a, 'b> {
    pub(crate) context: &'a mut Context<'b>,
    pub(crate) coordinator: &'a mut Coordinator,
    pub(crate) throttle: &'a mut Throttle,
}

impl JobContext<'_, '_> {
    /// Has the coordinator carry out an operation. [`Job::handle_outcome`] follows, with this id.
    pub(crate) fn start(&mut self, id: RequestId, operation: OwnOperation) {
        self.coordinator.start(id, operation, self.context);
    }
}

impl<'b> Deref for JobContext<'_, 'b> {
    type Target = Context<'b>;

    fn deref(&self) -> &Self::Target {
        self.context
    }
}

impl DerefMut for JobContext<'_, '_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.context
    }
}
