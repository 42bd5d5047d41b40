//! Hands serial operations to the proposer at another node, and takes over when that node fails.

use std::time::Duration;

use dunlin_paxos::Plain;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Answer, Mark, Operation, Outcome, Status, Tick};
use dunlin_protocol::{Consistency, Level, NodeId, Terms, Version, transaction};
use dunlin_quorum::Latency;
use dunlin_quorum::Scope;

use crate::core::coordinator::flight::Requester;
use crate::core::coordinator::machine::Machine;
use crate::core::coordinator::{Context, Coordinator, Owner, Reply, Request, reply};
use crate::core::reply_to::ReplyTo;

/// An operation in the hands of another node.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::coordinator) struct HandOver {
    /// The replica whose node has the operation.
    replica: usize,
    /// Whether the operation may have been tried before.
    tried: bool,
    /// The time since which the node should have been heard.
    since: Tick,
    /// Whether the node was asked for a sign of life.
    is_pinged: bool,
    /// How long the node may be silent.
    max_silence: Duration,
    /// When to look whether the node was heard.
    pub(in crate::core::coordinator) until: Tick,
}

impl Coordinator {
    /// Hands an operation to the node of a replica. This coordinator is then that node's client.
    pub(super) fn hand_over(
        &mut self,
        number: u64,
        replica: usize,
        tried: bool,
        cx: &mut Context<'_>,
    ) {
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        let now = cx.now.tick;
        flight.requests.end_round_trip();
        let Some((to, id)) = flight.requests.ask(number, replica, 0, now) else {
            return;
        };
        flight.handed_to.insert(replica);
        let left = flight.deadline.since(now);
        // The node has to give up early enough for its answer to arrive in time. If it did nothing,
        // only its answer tells that.
        let travel = (2 * cx.peers.round_trip(to)).min(left / 4);
        // Enough time must be left for another node.
        let list = &flight.requests.list;
        let mut max_silence = cx.peers.proposer_timeout(list, to).min(left / 4);
        // A far node is called at once, or finding it dead would take two waits.
        let is_pinged = !cx.placement.share_region(to, self.me);
        if is_pinged {
            // It cannot answer sooner, however little time is left.
            max_silence = max_silence.max(cx.peers.round_trip(to) * 5 / 4);
            cx.tell(to, &PeerRequest::Ping);
        }
        flight.machine = Machine::Handed(HandOver {
            replica,
            tried,
            since: now,
            is_pinged,
            max_silence,
            until: now + max_silence,
        });
        // The level tells that node what a plain attempt may have achieved (P4).
        let level = flight.options.consistency.base_level();
        let would_mislead = level == Level::Serial || !level.is_quorum(list.replicas);
        let action = &flight.operation.action;
        let is_plain = action.is_write() && !action.is_conditional();
        let level = match flight.plain_past(cx) {
            Plain::Stored if is_plain && would_mislead => Level::Quorum,
            _ => level,
        };
        let operation = Operation {
            action: (flight.task.step()).map_or_else(|| action.clone(), transaction::to_action),
            level: Some(level),
            tried,
            // It tells how many round trips that node needs.
            wants_receipt: true,
            timeout_millis: u32::try_from((left - travel).as_millis()).unwrap_or(u32::MAX),
            ..flight.operation.clone()
        };
        let has_terms = cx
            .placement
            .extension()
            .is_some_and(|it| it.version >= Version::REGIONS);
        // Only `each-quorum` asks more of a proposer than the operation's level says.
        let regional =
            (flight.selection.scope == Scope::EachRegion).then_some(Consistency::EachQuorum);
        let request = if flight.settles() {
            let epoch = cx.placement.epoch();
            PeerRequest::Settle(Operation { epoch, ..operation })
        } else if has_terms && (flight.options.names_regions || regional.is_some()) {
            PeerRequest::OperateAt(operation, Terms::of(regional))
        } else {
            PeerRequest::Operate(operation)
        };
        if cx.tracer.is_busy() {
            self.trace_call(number, 0, to, id, &request, cx);
        }
        cx.send(to, id, &request);
        self.set_timer(number, cx);
    }

    /// Decides an operation that another node has handed over.
    pub(crate) fn serve(
        &mut self,
        from: NodeId,
        to: ReplyTo,
        request: Request,
        cx: &mut Context<'_>,
    ) {
        let requester = Requester::Peer(to);
        let timeout = match self.admit_handed(&request, cx) {
            Ok(_) if cx.peers.avoidance.steps_down() => {
                let why = "the disk of the key's first replica does not keep up";
                return self.deliver(requester, Outcome::because(Status::NotReady, why), cx);
            }
            Ok(_) if cx.peers.avoidance.awaits_clock() && request.operation.action.is_write() => {
                let why = "the clock of the key's first replica is not ready";
                return self.deliver(requester, Outcome::because(Status::NotReady, why), cx);
            }
            Ok(timeout) => timeout,
            // Another node may have capacity. `OVERLOADED` would say that the key's queue is full,
            // which a second proposer only makes worse.
            Err(refused) if refused.status == Status::Overloaded => {
                let refused = Outcome::because(Status::NotReady, refused.message);
                return self.deliver(requester, refused, cx);
            }
            // This node may have booted with its clock ahead, and the id is then fine elsewhere.
            Err(refused) if refused.status == Status::OpExpired && !cx.clock.is_confirmed() => {
                let why = "the clock of the key's first replica is not confirmed";
                return self.deliver(requester, Outcome::because(Status::NotReady, why), cx);
            }
            Err(refused) => return self.deliver(requester, refused, cx),
        };
        let mut flight = match Self::prepare(requester, request, cx.now.tick + timeout, cx) {
            Ok(flight) => flight,
            Err(refused) => return self.deliver(requester, refused, cx),
        };
        flight.serial.is_from_region = cx.placement.share_region(from, self.me);
        let (number, tried) = (
            cx.dispatch.allocate(Owner::Operation),
            flight.operation.tried,
        );
        self.register(number, flight);
        self.start_serial(number, tried, cx);
    }

    /// Handles what became of an operation that was handed to the node of `replica`.
    pub(in crate::core::coordinator) fn handed_back(
        &mut self,
        number: u64,
        replica: usize,
        reply: Reply,
        cx: &mut Context<'_>,
    ) {
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        let Machine::Handed(handed) = flight.machine else {
            return;
        };
        let reply = match reply {
            Reply::Receipted(outcome, receipt) => {
                flight.serial.regions = Some(receipt.regions);
                Reply::Outcome(outcome)
            }
            reply => reply,
        };
        if handed.replica != replica {
            return self.answered_late(number, reply, cx);
        }
        if matches!(&reply, Reply::Outcome(outcome) if outcome.status == Status::ShuttingDown) {
            cx.peers.rest(flight.requests.list.nodes[replica]);
        }
        let (tried, is_write) = (handed.tried, flight.operation.action.is_write());
        // An operation that another node cannot end in time would only be left in doubt.
        let has_time = flight.deadline.since(cx.now.tick) > handed.max_silence;
        match reply {
            // Another node may do better. This one has done nothing.
            Reply::Outcome(outcome) if has_time && concerns_node(outcome.status) => {
                self.start_serial(number, tried, cx)
            }
            Reply::Outcome(outcome) => {
                // A refusal says nothing about what this coordinator did before.
                let is_doubtful = is_write && tried && !flight.operation.tried;
                let outcome = if is_doubtful && !is_answer(outcome.status) {
                    Outcome::because(reply::timeout(is_write), outcome.message)
                } else {
                    *outcome
                };
                self.answer_serial(number, outcome, cx);
            }
            Reply::Answer(Answer::NotSent | Answer::Refused { .. }) => {
                self.start_serial(number, tried, cx)
            }
            _ => self.take_over(number, cx),
        }
    }

    /// Handles an answer of a node that no longer has the operation. It was not told of the attempt
    /// that followed, which may still apply what it refused. So only a success counts (1.2).
    fn answered_late(&mut self, number: u64, reply: Reply, cx: &mut Context<'_>) {
        if let Reply::Outcome(outcome) = reply
            && outcome.status == Status::Ok
        {
            self.answer(number, *outcome, cx);
            self.set_timer(number, cx);
        }
    }

    /// Looks whether the node that has an operation still lives. Calls it if it was not heard, and
    /// takes over if it stays silent, or answers pings much later than the other replicas. A node
    /// that is only busy keeps the operation, because two proposers would reject each other.
    pub(in crate::core::coordinator) fn check_hand_over(
        &mut self,
        number: u64,
        cx: &mut Context<'_>,
    ) {
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        let Machine::Handed(handed) = &mut flight.machine else {
            return;
        };
        let list = &flight.requests.list;
        let node = list.nodes[handed.replica];
        if cx.peers.avoidance.is_bad_proposer(node) {
            return self.take_over(number, cx);
        }
        cx.ping(&list.nodes, Latency::LEAST_HEDGE);
        let is_heard = cx.peers.is_heard_since(node, handed.since);
        let is_far = !cx.placement.share_region(node, self.me);
        if !is_heard && handed.is_pinged {
            if is_far {
                // Its whole region may be gone. Those that live answer the pings above.
                for other in list.nodes.iter().copied() {
                    if cx.placement.share_region(other, node)
                        && !cx.peers.is_heard_since(other, handed.since)
                    {
                        cx.peers.suspect(other);
                    }
                }
            }
            // A short deadline leaves no time to tell that a near node fails.
            if cx.now.tick.since(handed.since) >= cx.peers.proposer_timeout(list, node) {
                cx.peers.suspect(node);
            }
            return self.take_over(number, cx);
        }
        handed.until = cx.now.tick + handed.max_silence;
        handed.is_pinged = !is_heard || is_far;
        if is_heard {
            handed.since = cx.now.tick;
        }
        if handed.is_pinged {
            // Nobody waits for the answer. It only shows that the node lives. If this cannot be
            // sent, the node stays silent.
            cx.tell(node, &PeerRequest::Ping);
        }
    }

    /// Resumes an operation that another node may have decided.
    fn take_over(&mut self, number: u64, cx: &mut Context<'_>) {
        Mark::TakenOver.meet();
        if let Some(flight) = self.flights.get_mut(&number) {
            flight.is_restarted = true;
            // A node that waits for this one does not know of that attempt.
            let is_untold =
                matches!(flight.requester, Requester::Peer(_)) && !flight.operation.tried;
            flight.in_doubt |= flight.operation.action.is_write() && is_untold;
        }
        self.note_take_over(number, cx);
        self.start_serial(number, true, cx);
    }
}

/// Whether only the node that refuses with this status has the problem.
fn concerns_node(status: Status) -> bool {
    matches!(
        status,
        Status::NotReady
            | Status::ShuttingDown
            | Status::StorageFailed
            | Status::ClockSkew
            | Status::StaleEpoch
            | Status::NotReplica
            | Status::UnknownKeyspace
            | Status::Unavailable
    )
}

/// Whether the status says what became of a write, through whatever attempt.
pub(in crate::core::coordinator) fn is_answer(status: Status) -> bool {
    status.is_indefinite()
        || matches!(
            status,
            Status::Ok
                | Status::PreconditionFailed
                | Status::NotApplied
                | Status::NotANumber
                | Status::ValueTooLarge
                | Status::OpIdReused
        )
}
