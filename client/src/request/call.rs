//! `Call`: takes one request to the keyspace that has its name.

use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::phrase::SUPERSEDED;
use dunlin_protocol::{Action, Key, KeyspaceId, OpId, Outcome, Stamp, Status, Topology};
use tokio::time::Instant;

use super::Draft;
use crate::attempts::{Attempts, expire_at};
use crate::core::{Ended, FirstAttempt, Start};
use crate::error::Error;

/// A request that is being sent.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) draft: &'a Draft,
    pub(super) key: &'a Key,
    pub(super) action: &'a Action,
    /// The id that the application chose, or zero.
    pub(super) op_id: OpId,
    pub(super) wants_current: bool,
    pub(super) deadline: Instant,
}

impl Call<'_> {
    /// Returns how the request ended, and in which keyspace.
    pub(super) async fn run(self) -> Result<(KeyspaceId, Ended), Error> {
        let (client, mut timeout) = (&self.draft.client, self.draft.timeout);
        let (mut first, mut is_in_doubt) = (self.draft.take_first(), false);
        let mut tried_in = None;
        if let Some(first) = first.take_if(|it| it.tried.is_some()) {
            let keyspace = first.keyspace;
            if self.draft.write_id.is_some() {
                (is_in_doubt, tried_in) = (true, Some(keyspace));
            } else if let Some(ended) = Box::pin(self.resume(first)).await {
                return Ok((keyspace, ended));
            }
            timeout = self.left();
        }
        loop {
            let binding = client.bind(timeout).await;
            let names = match &binding {
                Ok(binding) => binding.names.clone(),
                Err(_) => client.core.names(),
            };
            let mut instead = None;
            if names.former_holders(client.keyspace()).count() > 0 {
                let mut found = Box::pin(self.recall(&names, binding.is_ok())).await;
                if found.is_none() && binding.is_ok() {
                    found = Box::pin(self.former_lock(&names, &mut instead)).await;
                }
                if let Some((keyspace, ended)) = found {
                    drop(binding);
                    let is_applied = self.action.is_write() && ended.outcome.status == Status::Ok;
                    if is_applied || is_in_doubt {
                        Box::pin(client.fix_at(keyspace, self.left())).await;
                    }
                    return Ok((keyspace, ended));
                }
                timeout = self.left();
            }
            // A chosen id was left to `recall`, which cannot ask a keyspace with `serial` off.
            if let Some(keyspace) = tried_in.filter(|it| {
                names.topology.is_serial_off(*it)
                    && !binding.as_ref().is_ok_and(|now| now.keyspace == *it)
            }) {
                let why = "the write may have been applied before its keyspace was renamed";
                return Ok((keyspace, self.end(Status::OutcomeUnknown, why)));
            }
            let (binding, action) = (binding?, instead.as_ref().unwrap_or(self.action));
            let (keyspace, call) = (binding.keyspace, Call { action, ..self });
            let first = first
                .take()
                .filter(|it| it.keyspace == keyspace && it.topology.epoch == names.topology.epoch);
            let mut ended = call.send(keyspace, &names.topology, timeout, first).await;
            if is_in_doubt {
                ended = ended.after_doubt();
            }
            is_in_doubt |= ended.outcome.status.is_indefinite() && ended.refused_with.is_none();
            tried_in = tried_in.or(is_in_doubt.then_some(keyspace));
            if !ended.is_displaced {
                return Ok((binding.fix(), ended));
            }
            // Another keyspace may have the name now, or the same one again.
            if !Box::pin(self.learns_newer(&names.topology)).await {
                return Ok((keyspace, ended));
            }
            if ended.outcome.status != Status::UnknownKeyspace
                && let Some(ended) = Box::pin(call.settle_displaced(keyspace, ended)).await
            {
                return Ok((binding.fix(), ended));
            }
            timeout = self.left();
        }
    }

    /// Continues a write that a batch has tried, in the keyspace and with the settings of that
    /// attempt. Returns `None` if it never takes effect there, and can start again.
    async fn resume(self, first: Box<FirstAttempt>) -> Option<Ended> {
        let (keyspace, topology) = (first.keyspace, first.topology.clone());
        let ended = self
            .send(keyspace, &topology, self.left(), Some(first))
            .await;
        if !ended.is_displaced || !self.learns_newer(&topology).await {
            return Some(ended);
        }
        if ended.outcome.status == Status::UnknownKeyspace {
            return None;
        }
        self.settle_displaced(keyspace, ended).await
    }

    /// Sends the request to a keyspace, whatever name that has.
    pub(super) async fn send_by_id(self, keyspace: KeyspaceId) -> Ended {
        loop {
            let topology = self.draft.client.topology();
            let ended = Box::pin(self.send(keyspace, &topology, self.left(), None)).await;
            if !ended.is_displaced || !Box::pin(self.learns_newer(&topology)).await {
                // A write comes here only if it was applied.
                return ended.after_doubt();
            }
        }
    }

    async fn learns_newer(self, than: &Topology) -> bool {
        let core = &self.draft.client.core;
        core.catch_up(self.left()).await;
        // After a rollback, the newer topology may have a lower epoch.
        *core.topology() != *than
    }

    fn left(self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    async fn send(
        self,
        keyspace: KeyspaceId,
        topology: &Arc<Topology>,
        timeout: Duration,
        first: Option<Box<FirstAttempt>>,
    ) -> Ended {
        // All attempts must make the same record, even if the setting changes meanwhile. So this is
        // not left to the nodes.
        let has_default = self.draft.has_default_ttl && self.action.is_write();
        let known = has_default.then(|| topology.keyspace(keyspace)).flatten();
        let mut ttl = known.map_or(0, |it| it.ttl_millis);
        let (mut timeout, mut first) = (timeout, first);
        loop {
            let sending = self.send_with(ttl, keyspace, topology, timeout, first.take());
            let ended = sending.await;
            // Before version 5, a default TTL is not marked. The first attempt may have come from a
            // client that already marks it, and then matches the write without a TTL.
            if ttl == 0 || ended.outcome.status != Status::OpIdReused {
                self.draft.note_end(keyspace, topology, &ended);
                return ended;
            }
            (ttl, timeout) = (0, self.left());
        }
    }

    async fn send_with(
        self,
        default_ttl: u64,
        keyspace: KeyspaceId,
        topology: &Topology,
        timeout: Duration,
        first: Option<Box<FirstAttempt>>,
    ) -> Ended {
        let (draft, core) = (self.draft, &self.draft.client.core);
        let mut action = self.action.clone();
        if let Action::Write { mutation, .. } = &mut action {
            match default_ttl {
                0 => {}
                ttl if self.op_id.is_zero() => mutation.expire_new(ttl),
                ttl => mutation.expire_by_default(ttl, core.names().version()),
            }
        }
        if let Some(time) = draft.expires_at {
            let id = Some(self.op_id).filter(|it| !it.is_zero());
            expire_at(&mut action, time, id.unwrap_or_else(|| core.draw_op_id()));
        }
        let mut operation = Attempts::operation_on(keyspace, self.key.clone(), action);
        // A seen version alone decides the stamp. The id has only kept the delete from a rename.
        let op_id = draft.seen_version.map_or(self.op_id, |_| OpId::ZERO);
        operation.op_id = op_id;
        operation.epoch = topology.epoch;
        operation.wants_current = self.wants_current;
        operation.wants_receipt = draft.receipt.is_some();
        let options = draft.options(keyspace, self.key, &operation.action);
        if operation.action.is_write() {
            operation.seen = draft.client.history_for_write().floor((keyspace, self.key));
        }
        let mut least = Stamp::ZERO;
        if operation.action.is_write() && draft.seen_version.is_none() {
            least = (draft.client).least_winner((keyspace, self.key), options.consistency);
        }
        let floor = operation.seen.max(least);
        let start = match (first, draft.seen_version) {
            (Some(first), _) => Start::After(first),
            (_, Some(version)) => Start::Removing(version),
            _ if draft.write_id.is_some() => Start::Remote {
                is_plain: draft.is_plain,
            },
            _ if draft.has_evicted((keyspace, self.key), self.action, options) => Start::AtAll,
            _ if draft.may_batch => Start::InBatch,
            _ => Start::Singly,
        };
        let mut ended = core
            .operate(operation, options, timeout, draft.expires_at, start)
            .await;
        let may_have_lost = !op_id.is_zero() && op_id.hlc() <= floor.hlc();
        if may_have_lost && ended.outcome.status == Status::Ok {
            let checking = draft.check_order(
                keyspace,
                self.key,
                options.consistency,
                (floor, self.op_id),
                ended.outcome,
            );
            ended.outcome = Box::pin(checking).await;
        } else if ended.outcome.status == Status::Ok && ended.outcome.version < least {
            let why = format!(
                "{SUPERSEDED}: the session has seen a version from a clock that was ahead, and that one wins until its time has come"
            );
            ended.outcome = Outcome::because(Status::OutcomeUnknown, why);
        }
        ended
    }
}
