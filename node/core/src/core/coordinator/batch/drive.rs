//! The steps of a batch in flight: calls, replies, timeouts, and its end.

use dunlin_protocol::message::{
    BatchAction, BatchCall, BatchReply, BatchResult, KeyCall, KeyReply, KeyRequest, PeerRequest,
    ReplyBody,
};
use dunlin_protocol::{Mark, NodeId, Status, Version};
use dunlin_quorum::{KeyTally, Verdict};

use super::{BatchFlight, Call, KeyFlight, Stage};
use crate::core::coordinator::drive::SOONEST;
use crate::core::coordinator::ordering::reports;
use crate::core::coordinator::{Context, Coordinator, Reply, RequestId, reply};
use crate::core::counters::RequestKind;
use crate::core::hot::Served;
use crate::core::tracer::{Cause, SlowRequest, Subject};

impl Coordinator {
    /// Returns the node that a batch has asked with this request.
    pub(crate) fn asked_for_batch(&self, id: RequestId) -> Option<NodeId> {
        self.batches.get(&id.number())?.asked(id)
    }

    /// The requests of batches that wait for a reply from this node.
    pub(crate) fn outstanding_for_batches(&self, node: NodeId) -> impl Iterator<Item = RequestId> {
        self.batches
            .iter()
            .flat_map(move |(number, it)| it.outstanding_at(*number, node))
    }

    pub(crate) fn batch_reply(&mut self, id: RequestId, reply: Reply, cx: &mut Context<'_>) {
        let (number, now) = (id.number(), cx.now.tick);
        let bytes = match (&reply, self.batches.get(&number)) {
            (Reply::Batch(replies), Some(flight)) if !flight.is_write => replies.byte_len(),
            _ => 0,
        };
        let has_capacity = bytes == 0 || self.may_grow(number, bytes);
        let Some(flight) = self.batches.get_mut(&number) else {
            return;
        };
        let Some(call) = flight
            .calls
            .get_mut(usize::from(id.slot()))
            .and_then(Option::take)
        else {
            return;
        };
        cx.tracer
            .slow
            .replied(number, call.node, &reply, call.sent..now);
        let replies = match reply {
            Reply::Batch(_) if !has_capacity => vec![KeyReply::Declined; call.keys.len()],
            Reply::Batch(replies) if replies.keys.len() == call.keys.len() => {
                flight.bytes += bytes;
                self.in_flight_bytes += bytes;
                replies.keys
            }
            Reply::Answer(failure) => vec![KeyTally::reply_of(&failure); call.keys.len()],
            _ => vec![KeyReply::InDoubt; call.keys.len()],
        };
        flight.tally(number, &call, replies, cx);
        self.advance_batch(number, cx);
    }

    pub(crate) fn batch_timeout(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(flight) = self.batches.get_mut(&number) else {
            return;
        };
        flight.timer = None;
        match flight.stage {
            _ if flight.deadline <= cx.now.tick => flight.give_up_where(&|_, _| true),
            // Unchecked, a write could lose to an earlier one. Singly, each key gets its own wait.
            Stage::Checking { .. } => flight.give_up_where(&|_, _| true),
            _ if flight.is_write => {
                // The remaining replicas may hang, and a proposer needs no more than a quorum.
                flight.give_up_where(&|_, key| key.tally.is_exception());
                flight.stage = Stage::Asking { hedge_at: None };
            }
            _ => flight.hedge(number, cx),
        }
        self.advance_batch(number, cx);
    }

    /// Gives up the keys whose replicas are others in the present topology (docs/protocol.md 1.9).
    pub(in crate::core::coordinator) fn move_batches(&mut self, cx: &mut Context<'_>) {
        for flight in self.batches.values_mut() {
            flight.give_up_where(&|flight, key| {
                let list = cx
                    .placement
                    .preference_list(flight.batch.keyspace, key.partition);
                list.map(|it| it.number) != key.plan.map(|it| flight.plans[it].list.number)
            });
        }
        for number in Vec::from_iter(self.batches.keys().copied()) {
            self.advance_batch(number, cx);
        }
    }

    /// Sets the batch's timer, or answers the client if all keys have results.
    pub(super) fn advance_batch(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(flight) = self.batches.get_mut(&number) else {
            return;
        };
        let due = match flight.stage {
            Stage::Checking { until: due }
            | Stage::Asking {
                hedge_at: Some(due),
            } => due.min(flight.deadline),
            _ => flight.deadline,
        };
        let wanted = (flight.open > 0).then(|| due.max(cx.now.tick + SOONEST));
        if flight.timer != wanted {
            if let Some(old) = std::mem::replace(&mut flight.timer, wanted) {
                cx.dispatch.cancel_timer(old, number);
            }
            if let Some(wanted) = wanted {
                cx.dispatch.set_timer(wanted, number);
            }
        }
        if wanted.is_some() {
            self.recharge(number);
        } else if let Some(flight) = self.batches.remove(&number) {
            self.shares.release(flight.charge);
            self.in_flight_bytes -= flight.bytes;
            if cx.tracer.slow.is_due(flight.caller.since, cx.now.tick) {
                flight.log_slow(number, cx);
            }
            self.answer_batch(*flight, cx);
        }
    }

    /// Replies, and counts each key that has ended like a single operation.
    fn answer_batch(&mut self, flight: BatchFlight, cx: &mut Context<'_>) {
        let (caller, batch) = (flight.caller, &flight.batch);
        let (mut reply, mut unused) = (BatchReply::default(), 0);
        reply.seen = flight.op_id;
        reply.results.reserve(batch.items.len());
        let mut counts = [
            ("get", Status::Ok, 0),
            ("get", Status::NotFound, 0),
            ("put", Status::Ok, 0),
            ("delete", Status::Ok, 0),
        ];
        for (at, (state, (key, action))) in flight.keys.into_iter().zip(&batch.items).enumerate() {
            let result = state.result.expect("no key is open");
            let [found, missing, put, deleted] = &mut counts;
            let counted = match (&result, action) {
                (BatchResult::Read { version, value, .. }, _) => {
                    reply.seen = reply.seen.max(*version);
                    Some(if value.is_some() { found } else { missing })
                }
                (
                    BatchResult::Written | BatchResult::Superseded,
                    BatchAction::Write { value, .. },
                ) => {
                    reply.seen = reply.seen.max(batch.stamp_at(at));
                    Some(if value.is_some() { put } else { deleted })
                }
                _ => None,
            };
            if let Some((_, status, count)) = counted {
                *count += 1;
                let served = Served {
                    keyspace: batch.keyspace,
                    key: key.as_bytes(),
                    is_read: !flight.is_write,
                    status: *status,
                    bytes: key.as_bytes().len() + action.byte_len() + result.byte_len(),
                    since: caller.since,
                };
                self.hot.note(cx.now.tick, served, || state.partition);
            } else if result == BatchResult::Skipped {
                Mark::BatchSkipsKey.meet();
                unused += u32::from(state.plan.is_some());
            }
            reply.results.push(result);
        }
        // The single operations of these keys count for the quota instead.
        self.refund_requests(batch.keyspace, unused, cx);
        let held = cx.now.tick.since(caller.since);
        for (operation, status, count) in counts.into_iter().filter(|it| it.2 > 0) {
            cx.counters.batched(
                RequestKind {
                    operation,
                    ..caller.kind
                },
                status,
                held,
                count,
            );
        }
        reply::send_body(caller, ReplyBody::Batch(reply), cx);
    }
}

impl BatchFlight {
    /// Asks the replicas that the plans name.
    pub(super) fn ask_first(&mut self, number: u64, cx: &mut Context<'_>) {
        let hedge_at = (!self.is_write).then(|| cx.now.tick + self.replica_timeout());
        self.stage = Stage::Asking { hedge_at };
        self.ask(number, cx);
    }

    /// Asks the spare replicas for the values of the open keys, unless that was done.
    fn hedge(&mut self, number: u64, cx: &mut Context<'_>) {
        if std::mem::replace(&mut self.stage, Stage::Hedged) != Stage::Hedged {
            Mark::BatchHedged.meet();
            self.ask(number, cx);
        }
    }

    /// Sends each node one call with all its open keys.
    fn ask(&mut self, number: u64, cx: &mut Context<'_>) {
        let mut calls = Vec::<(Call, Vec<KeyCall>)>::new();
        for (at, (state, (key, action))) in self.keys.iter_mut().zip(&self.batch.items).enumerate()
        {
            let (Some(plan), None) = (state.plan.map(|it| &self.plans[it]), &state.result) else {
                continue;
            };
            let spares = (self.stage == Stage::Hedged)
                .then(|| Vec::from_iter(state.tally.spares(&plan.target).iter()));
            for (rank, &replica) in spares.as_ref().unwrap_or(&plan.first).iter().enumerate() {
                let request = match action.clone() {
                    BatchAction::Write { value, ttl_millis } => KeyRequest::Write {
                        op_id: self.batch.stamp_at(at),
                        value,
                        ttl_millis,
                    },
                    _ if rank == 0 || spares.is_some() => KeyRequest::Value,
                    _ => KeyRequest::Head,
                };
                let node = plan.list.nodes[replica];
                let index = calls
                    .iter()
                    .position(|it| it.0.node == node)
                    .unwrap_or_else(|| {
                        let (sent, keys) = (cx.now.tick, Vec::with_capacity(self.open));
                        calls.push((Call { node, sent, keys }, Vec::with_capacity(self.open)));
                        calls.len() - 1
                    });
                let (call, keys) = &mut calls[index];
                call.keys.push((at, replica));
                keys.push(KeyCall::new(
                    state.partition,
                    plan.list.number,
                    key.clone(),
                    request,
                ));
                state.tally.ask(replica);
            }
        }
        let since = if self.is_write {
            let admitted =
                (self.batch.write_ids.iter().zip(&self.keys)).filter(|it| it.1.plan.is_some());
            admitted
                .map(|it| *it.0)
                .fold(self.batch.op_id, Ord::min)
                .wall()
        } else {
            cx.now.wall
        };
        for (call, keys) in calls {
            let request = PeerRequest::Batch(BatchCall::new(
                self.batch.keyspace,
                since + cx.times.op_lifetime,
                keys,
            ));
            let id = RequestId::new(number, self.calls.len() as u16);
            if cx.tracer.is_busy() {
                let cause = Cause::Operation(number, self.caller.to);
                cx.tracer.call(cause, call.node, id, &request, cx.now.tick);
            }
            cx.ask(call.node, id, &request);
            self.calls.push(Some(call));
        }
    }

    /// Counts the answers of one replica.
    fn tally(&mut self, number: u64, call: &Call, replies: Vec<KeyReply>, cx: &mut Context<'_>) {
        // A stamp from before a pause loses to writes that were acknowledged long ago.
        let was_paused = cx.peers.overtaken_at >= Some(self.caller.since);
        let (mut has_failure, mut has_exception) = (false, false);
        for (&(at, replica), reply) in call.keys.iter().zip(replies) {
            let key = &mut self.keys[at];
            let (Some(plan), None) = (key.plan, &key.result) else {
                continue;
            };
            let target = &self.plans[plan].target;
            let verdict = if self.is_write {
                key.tally.take_write(replica, &reply, target)
            } else {
                key.tally.take_read(replica, reply, target)
            };
            key.result = match verdict {
                Verdict::Open => {
                    has_failure |= key.tally.has_failure();
                    has_exception |= key.tally.is_exception();
                    continue;
                }
                Verdict::Met if !self.is_write => key.found(self.op_id, target.level),
                Verdict::Met if was_paused && key.tally.is_superseded() => {
                    Some(BatchResult::Unknown)
                }
                Verdict::Met
                    if reports(key.tally.is_superseded())
                        && self.caller.version >= Version::PLAIN_WRITES =>
                {
                    Some(BatchResult::Superseded)
                }
                Verdict::Met => Some(BatchResult::Written),
                _ => None,
            };
            if key.result.is_some() {
                self.open -= 1;
            } else {
                self.give_up(at);
            }
        }
        if has_failure && !self.is_write {
            self.hedge(number, cx);
        } else if has_exception && self.stage == (Stage::Asking { hedge_at: None }) {
            let hedge_at = Some(cx.now.tick + self.replica_timeout());
            self.stage = Stage::Asking { hedge_at };
        }
    }

    fn give_up_where(&mut self, is_over: &dyn Fn(&Self, &KeyFlight) -> bool) {
        for at in 0..self.keys.len() {
            if is_over(self, &self.keys[at]) {
                self.give_up(at);
            }
        }
    }

    #[cold]
    fn log_slow(&self, number: u64, cx: &mut Context<'_>) {
        let is_late = self.deadline <= cx.now.tick;
        let request = SlowRequest {
            subject: Subject::new(
                self.caller.kind,
                (self.batch.keyspace, None),
                cx.placement.topology(),
            ),
            status: Some(if is_late {
                reply::timeout(self.is_write)
            } else {
                Status::Ok
            }),
            since: self.caller.since,
            silent: self
                .calls
                .iter()
                .flatten()
                .map(|it| (it.node, it.sent))
                .collect(),
            owners: vec![number],
            round_trips: Some(1),
            trace: cx.tracer.trace_of(self.caller.to),
        };
        cx.tracer.slow.log(&request, cx.now.tick);
    }
}
