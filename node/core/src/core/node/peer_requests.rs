//! The steps of a node that answer peers.

use dunlin_protocol::message::{PeerReply, PeerReplyBody, PeerRequest, RepairRequest};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Epoch, KeyspaceId, Millis, NodeId, Now, Outcome, Status, Task};

use super::Node;
use crate::core::coordinator::Request;
use crate::core::dispatch::RequestId;
use crate::core::outbox::Outbox;
use crate::core::repair::ChunkFetcher;
use crate::core::replica::{Asker, refuse};
use crate::core::reply_to::ReplyTo;

impl Node {
    /// Answers a peer's request, or hands it to the replica.
    pub(super) fn serve_peer(
        &mut self,
        now: Now,
        judging: Now,
        from: NodeId,
        to: ReplyTo,
        mut request: PeerRequest,
        out: &mut dyn Outbox,
    ) {
        self.check_cursor(&mut request);
        let placement = self.gossip.placement().clone();
        let asker = Asker::Peer(to);
        self.peers.avoidance.asked_by(from, &request, now.tick);
        let (number, keyspace) = match &request {
            PeerRequest::Register(call) => (call.number, call.keyspace),
            PeerRequest::Scan(scan) => (scan.number, scan.keyspace),
            PeerRequest::Gather(gather) => (gather.number, gather.keyspace),
            PeerRequest::Batch(call) => (call.number(), call.keyspace),
            // Under an older placement, the new replicas would not count.
            PeerRequest::Settle(operation) => (operation.epoch, operation.keyspace),
            PeerRequest::Repair(RepairRequest::Blocks(asked)) => {
                (asked.changes.number, asked.changes.unit.keyspace)
            }
            PeerRequest::FindEmpty(asked) | PeerRequest::Repair(RepairRequest::Occupied(asked)) => {
                let numbers = asked.partitions.iter().map(|(_, number)| *number);
                (numbers.max().unwrap_or_default(), asked.keyspace)
            }
            _ => (Epoch(0), KeyspaceId::SYSTEM),
        };
        // The replicas of a new keyspace may have an old number.
        let number = if placement.topology().may_get(keyspace) {
            number.max(Epoch(placement.epoch().0 + 1))
        } else {
            number
        };
        if number > placement.epoch() && self.gossip.is_founded() {
            // The peer knows of a change that this node has to learn first.
            self.gossip.hear_epoch(from, number, now, &self.peers, out);
            if let Some(refusal) = self.parked.park(from, to, request) {
                self.reply_peer(now, to, refusal, out);
            }
            return;
        }
        let answered = match request {
            PeerRequest::Relay(relay) => {
                self.with_jobs(judging, out, |jobs, cx| jobs.relays.pass_on(to, &relay, cx));
                let own = PeerRequest::Register(relay.call);
                return self.serve_peer(now, judging, from, to, own, out);
            }
            PeerRequest::Repair(RepairRequest::Load(disturbs)) => {
                if disturbs {
                    self.delays.freeze_baseline();
                }
                Some((asker, self.machines.jobs.scheduler.answer()))
            }
            PeerRequest::Repair(RepairRequest::Notice(notice)) => {
                let is_rolled_back = notice.is_rolled_back;
                self.peers.note(from, notice, now.tick);
                if is_rolled_back {
                    self.review_rollback(judging);
                }
                Some((asker, PeerReplyBody::Pong))
            }
            PeerRequest::Contended((keyspace, key)) => {
                self.machines
                    .coordinator
                    .note_contention(keyspace, &key, now.tick);
                Some((asker, PeerReplyBody::Pong))
            }
            PeerRequest::Running(ids) => {
                self.machines.coordinator.note_running(ids, now.tick);
                Some((asker, PeerReplyBody::Pong))
            }
            PeerRequest::Operate(operation) => {
                let request = Request::decode(operation, None, &placement);
                return self.serve_handed(judging, from, to, request, out);
            }
            PeerRequest::Settle(operation) => {
                let mut request = Request::decode(operation, None, &placement);
                request.task = Task::Settle;
                return self.serve_handed(judging, from, to, request, out);
            }
            PeerRequest::OperateAt(operation, terms) => {
                let request = Request::decode(operation, Some(terms), &placement);
                return self.serve_handed(judging, from, to, request, out);
            }
            PeerRequest::Register(call)
                if to.request_id == RequestId::UNHEEDED.0
                    && matches!(call.request, RegisterRequest::Commit { .. })
                    && self.gossip.is_founded() =>
            {
                (self.replica).commit(judging.wall, &placement, &mut self.clock, &call);
                None
            }
            PeerRequest::Register(_)
            | PeerRequest::Scan(_)
            | PeerRequest::Gather(_)
            | PeerRequest::Batch(_)
            | PeerRequest::FindEmpty(_)
            | PeerRequest::Repair(_) => {
                if !self.gossip.is_founded() {
                    let message = "this node does not know of a bootstrapped cluster yet";
                    return self.reply_peer(now, to, refuse(Status::NotReady, message), out);
                }
                if self.replica.withhold_copy(from, &mut request, &placement) {
                    let message = "the replica is not in sync yet after a rollback";
                    return self.reply_peer(now, to, refuse(Status::NotReady, message), out);
                }
                if let PeerRequest::Repair(RepairRequest::Roots(asked)) = &request {
                    self.peers.set_behind(from, asked.is_behind);
                    if let Some(unsynced) = &mut self.replica.unsynced {
                        unsynced.hear(from, asked.is_behind, now.tick);
                    }
                }
                if let PeerRequest::Register(call) = &request {
                    let is_repair = matches!(call.request, RegisterRequest::Install { .. });
                    self.counters.repairs += u64::from(is_repair);
                    if ChunkFetcher::learns_from(call) {
                        self.with_jobs(judging, out, |it, cx| it.chunks.note_call(from, call, cx));
                    }
                }
                self.replica
                    .serve(judging.wall, &placement, &mut self.clock, asker, &request)
            }
            PeerRequest::Topology {
                epoch,
                topology,
                mark,
            } => {
                trace!(%from, %epoch, "push-pull");
                let sizes = self.with_coordinator(judging, out, |c, cx| c.limited_sizes(cx));
                self.gossip.hear_mark(from, mark);
                let answer = self.gossip.answer(from, epoch, &topology, sizes);
                self.gossip.hear_epoch(from, epoch, now, &self.peers, out);
                self.hear_epoch(judging, from, epoch, out);
                Some((asker, answer))
            }
            PeerRequest::Calls(calls) => {
                return self.serve_calls((now, judging), from, to, calls, out);
            }
            PeerRequest::Commits(commits) => {
                for call in commits.into_calls().filter(|_| self.gossip.is_founded()) {
                    self.replica
                        .commit(judging.wall, &placement, &mut self.clock, &call);
                }
                None
            }
            PeerRequest::Outage(asked_at) => {
                let report = self.outage_report(judging).into();
                Some((asker, PeerReplyBody::Outage(asked_at, report)))
            }
            PeerRequest::Ping => {
                self.gossip.hear_ping(from, now, out);
                Some((asker, PeerReplyBody::Pong))
            }
            PeerRequest::Time => {
                let passed = self.gossip.timekeeper.passed_time(now.tick);
                Some((asker, PeerReplyBody::Time(passed.unwrap_or(Millis::NONE))))
            }
            PeerRequest::Change(change) => {
                self.with_jobs(judging, out, |jobs, cx| {
                    jobs.topology.want_change(change, None, cx)
                });
                Some((asker, PeerReplyBody::Pong))
            }
            PeerRequest::Found { data, pledge } => {
                Some((asker, self.gossip.answer_founder(from, data, pledge)))
            }
        };
        if let Some((_, body)) = answered {
            // The reply carries the physical clock without correction, because peers compare it
            // with theirs.
            self.reply_peer(now, to, body, out);
        }
    }

    /// Hands an operation of another node's client to the coordinator.
    fn serve_handed(
        &mut self,
        now: Now,
        from: NodeId,
        to: ReplyTo,
        request: Request,
        out: &mut dyn Outbox,
    ) {
        let status = match self.gossip.is_founded() {
            true if !self.is_stopping && !self.is_drained => {
                return self.with_coordinator(now, out, |coordinator, cx| {
                    coordinator.serve(from, to, request, cx)
                });
            }
            true => Status::ShuttingDown,
            false => Status::NotReady,
        };
        self.reply_peer(now, to, PeerReplyBody::Outcome(Outcome::of(status)), out);
    }

    pub(super) fn reply_peer(
        &mut self,
        now: Now,
        to: ReplyTo,
        body: PeerReplyBody,
        out: &mut dyn Outbox,
    ) {
        self.tracer.answered(to, &body, now.tick);
        out.reply_peer(
            to,
            &PeerReply {
                now: now.wall,
                epoch: self.gossip.placement().epoch(),
                body,
            },
        );
    }
}
