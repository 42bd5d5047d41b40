//! [`OwnOperation`]: an operation that the node needs itself, for a job or a scan.

use std::time::Duration;

use dunlin_protocol::{
    Action, Key, KeyspaceId, Level, NodeId, OpId, Operation, Outcome, RequestOptions, Stamp,
    Status, Task,
};

use super::flight::Requester;
use super::{Context, Coordinator, Request};
use crate::core::dispatch::RequestId;

/// An operation that a job starts.
pub(crate) struct OwnOperation {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) key: Key,
    pub(crate) action: Action,
    /// Zero for a read whose id the coordinator generates.
    pub(crate) op_id: OpId,
    pub(crate) timeout: Duration,
    pub(crate) route: Route,
}

/// How the operation of a job is carried out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    /// At level `one`, by this replica alone.
    Only(NodeId),
    /// Serially, and never handed to another node.
    Serial,
    /// By a proposer that takes no shortcut, and so settles the key. Across regions, that is the
    /// key's usual proposer, which would otherwise outbid this node for as long as it is busy.
    Settle,
    /// By the proposer of its key, for a transaction that this node has admitted.
    Step,
}

impl Coordinator {
    /// Starts an operation of a job. Its outcome goes to the dispatch, under this id.
    pub(crate) fn start(&mut self, id: RequestId, own: OwnOperation, cx: &mut Context<'_>) {
        let requester = Requester::Job(id, own.route);
        let Some(timeout) = self.take_turn(id, &own, cx) else {
            let why = "earlier attempts have timed out, so the nodes take turns";
            return self.deliver(requester, Outcome::because(Status::NotReady, why), cx);
        };
        let (keyspace, key) = (own.keyspace, own.key);
        let options = RequestOptions::at(Level::Serial);
        let mut request = own_request(keyspace, key, options, own.op_id, own.action, timeout, cx);
        if own.route == Route::Settle {
            request.task = Task::Settle;
        }
        if let Route::Only(_) = own.route {
            request.options = RequestOptions::at(Level::One);
            return self.operate(requester, request, cx);
        }
        if own.op_id.is_zero() {
            match self.new_read_id(Stamp::ZERO, cx) {
                Ok(op_id) => request.operation.op_id = op_id,
                Err(refused) => return self.deliver(requester, refused, cx),
            }
        }
        self.launch(requester, request, cx.now.tick + timeout, cx);
    }

    /// Returns the time limit of an operation, or `None` if it is another node's turn.
    fn take_turn(
        &mut self,
        id: RequestId,
        own: &OwnOperation,
        cx: &Context<'_>,
    ) -> Option<Duration> {
        // A job writes only after a read has succeeded.
        if matches!(own.route, Route::Only(_)) || matches!(own.action, Action::Write { .. }) {
            return Some(own.timeout);
        }
        let partition = cx.placement.partition_of(own.keyspace, &own.key);
        let list = cx.placement.preference_list(own.keyspace, partition);
        let is_far = |node: &NodeId| !cx.placement.share_region(*node, cx.me);
        let Some(list) = list.filter(|it| it.nodes.iter().any(is_far)) else {
            return Some(own.timeout);
        };
        let rank = list.number_of(cx.me).map_or(cx.me.0, |it| it as u64);
        let (key, place) = (
            (own.keyspace, own.key.clone()),
            (rank, list.nodes.len() as u32),
        );
        self.job_turns.admit(id, key, place, own.timeout, cx.now)
    }
}

/// Creates an operation that the node needs itself.
pub(super) fn own_request(
    keyspace: KeyspaceId,
    key: Key,
    options: RequestOptions,
    op_id: OpId,
    action: Action,
    timeout: Duration,
    cx: &Context<'_>,
) -> Request {
    let operation = Operation {
        keyspace,
        key,
        level: None,
        op_id,
        tried: false,
        timeout_millis: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        seen: Stamp::ZERO,
        epoch: cx.placement.epoch(),
        action,
        is_foreign: false,
        wants_current: false,
        wants_receipt: false,
    };
    Request {
        operation,
        options,
        fresh: None,
        lacks_id: false,
        has_uuid: false,
        removes: None,
        task: Task::Key,
    }
}
