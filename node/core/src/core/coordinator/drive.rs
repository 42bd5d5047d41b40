//! The steps of an operation in flight: requests, replies, timeouts, and its end.

use std::time::Duration;

use dunlin_protocol::message::{PeerReplyBody, PeerRequest, ReplyBody};
use dunlin_protocol::phrase::SUPERSEDED;
use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{
    Action, Answer, Canary, ChunkKey, KeyspaceId, Millis, NodeId, Operation, Outcome, Stamp, Status,
};
use dunlin_quorum::Scope;
use dunlin_quorum::{ReadEnding, WriteEnding};

use super::flight::{Flight, Requester};
use super::load::served;
use super::machine::{Ending, Machine, Step};
use super::ordering::reports;
use super::requests::replica_of;
use super::serial::is_answer;
use super::spans::sender_of;
use super::{Context, Coordinator, Reply, RequestId, reply};
use crate::core::replica::has_successors;

/// The shortest time after which a timer fires.
pub(super) const SOONEST: Duration = Duration::from_micros(1);
/// The shortest time after which a write is woken before its deadline.
const EARLY_TIMER: Duration = Duration::from_secs(1);

impl Coordinator {
    /// Carries out what a machine wants done, until it waits again.
    pub(super) fn drive(&mut self, number: u64, cx: &mut Context<'_>) {
        while let Some(flight) = self.flights.get_mut(&number) {
            match flight.machine.poll() {
                Some(Step::Send { replica, request }) => {
                    let deadline = match &request {
                        RegisterRequest::Read { .. } => cx.now.wall + self.times.op_lifetime,
                        // This holds for a repair, too. Its record was asked for after that id was
                        // generated, and may have been collected if this node has stalled since.
                        _ => flight.operation.op_id.wall() + self.times.op_lifetime,
                    };
                    self.ask_replica(number, replica, 0, request, deadline, cx);
                }
                Some(Step::Finish(ending)) => {
                    if let Ending::Read(ending) = &ending {
                        self.end_round(number, Some(ending), cx);
                    }
                    self.finish(number, ending, cx);
                }
                None => break,
            }
        }
        self.set_timer(number, cx);
    }

    /// Sends a request to a replica, for an operation or a proposer.
    pub(super) fn ask_replica(
        &mut self,
        number: u64,
        replica: usize,
        round: u32,
        request: RegisterRequest,
        deadline: Millis,
        cx: &mut Context<'_>,
    ) {
        let name = self.name_requests(number, round, cx);
        let Some(requests) = self.requests_mut(number) else {
            return;
        };
        let open_since = requests.open_since(replica);
        let Some((to, id)) = requests.ask(name, replica, round, cx.now.tick) else {
            return;
        };
        if let Some(since) = open_since {
            cx.tracer.slow.unanswered(number, to, since..cx.now.tick);
        }
        if matches!(request, RegisterRequest::Commit { .. }) {
            requests.await_commit(replica);
        }
        let call = PeerRequest::Register(requests.call(request, deadline));
        if cx.tracer.is_busy() {
            self.trace_call(number, round, to, id, &call, cx);
        }
        self.send_call(to, id, call, cx);
    }

    /// Handles the reply to a request of an operation or a proposer. Only a reply to the latest
    /// request counts, or to an awaited Commit.
    pub(crate) fn replica_reply(&mut self, id: RequestId, reply: Reply, cx: &mut Context<'_>) {
        let (number, replica) = (self.serial.owner(id.number()), replica_of(id));
        let bytes = match &reply {
            Reply::Answer(answer) => value_bytes(answer),
            _ => 0,
        };
        let before = self.requests(number).map_or(0, |r| r.answered(replica));
        let has_capacity = bytes <= before || self.may_grow(number, bytes - before);
        let Some(requests) = self.requests_mut(number) else {
            return;
        };
        let Some(sent) = requests.take(id) else {
            return;
        };
        if let Some(node) = requests.asked(replica) {
            (cx.tracer.slow).replied(number, node, &reply, sent.at..cx.now.tick);
        }
        // On a far link, a chunk's time is mostly that of the chunks before it.
        let is_timed = |node: &NodeId| !requests.keyspace.is_chunks() || !cx.is_remote(*node);
        let node = requests.asked(replica).filter(is_timed);
        if let Reply::Answer(Answer::Refused {
            status: Status::StaleEpoch,
            ..
        }) = reply
        {
            // The replicas have changed. The operation begins again once this node knows how.
            return;
        }
        if let Some(flight) = self.flights.get(&number)
            && matches!(flight.machine, Machine::Handed(_))
        {
            return self.handed_back(number, replica, reply, cx);
        }
        let answer = match reply {
            Reply::Answer(_) if !has_capacity => Answer::Refused {
                status: Status::Overloaded,
                seen: Stamp::ZERO,
            },
            Reply::Answer(answer) => answer,
            _ => return,
        };
        if !matches!(answer, Answer::Refused { .. }) {
            if let Some(requests) = self.requests_mut(number) {
                requests.note_answer(replica, bytes);
                if let (Some(node), Answer::Reply(_)) = (node, &answer) {
                    requests.note_time(node, cx.now.tick.since(sent.at));
                }
            }
            self.in_flight_bytes = self.in_flight_bytes - before + bytes;
            self.recharge(number);
        }
        if let Some(node) = node.filter(|node| *node != self.me)
            && matches!(answer, Answer::Reply(_))
        {
            cx.peers.observe(node, cx.now.tick.since(sent.at));
        }
        let is_refused = matches!(answer, Answer::Reply(RegisterReply::Reject { .. }));
        cx.counters.refused_ballots += u64::from(is_refused);
        let Some(flight) = self.flights.get_mut(&number) else {
            if let Some(node) = node {
                self.acceptors
                    .observe(node, &answer, cx.now.tick.since(sent.at));
            }
            return self.serial_reply(number, replica, sent.round, answer, cx);
        };
        match &mut flight.machine {
            Machine::Checking { .. } | Machine::Proposed(_) | Machine::Handed(_) => {}
            Machine::Sharing(_) => {}
            Machine::Write(write) => {
                let answer = unless_future(answer, flight.requests.keyspace, cx);
                write.handle(cx.now.tick, replica, answer)
            }
            Machine::Read(read) => read.handle(cx.now.tick, replica, answer),
        }
        self.drive(number, cx);
    }

    /// Handles an operation's timer.
    pub(crate) fn flight_timeout(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        flight.timer = None;
        if flight.answered && flight.deadline <= cx.now.tick {
            return self.remove_flight(number, cx);
        }
        if flight.deadline <= cx.now.tick {
            // Nobody was told of a success, so the requests would only delay later ones.
            for node in &flight.requests.list.nodes {
                if let Some(id) = flight.requests.outstanding_at(*node) {
                    cx.out.abandon(*node, id.0);
                }
            }
        }
        let timeout = reply::timeout(flight.operation.action.is_write());
        match &mut flight.machine {
            Machine::Checking { until } if *until <= cx.now.tick => self.begin(number, cx),
            Machine::Checking { .. } => {}
            Machine::Sharing(_) => self.sharing_timeout(number, cx),
            Machine::Proposed(key) => {
                let key = *key;
                self.give_up(number, key, cx)
            }
            Machine::Handed(handed)
                if handed.until <= cx.now.tick && cx.now.tick < flight.deadline =>
            {
                self.check_hand_over(number, cx)
            }
            Machine::Handed(_) => {}
            Machine::Write(write) => write.handle_timeout(cx.now.tick),
            Machine::Read(read) => read.handle_timeout(cx.now.tick),
        }
        self.drive(number, cx);
        if let Some(flight) = self.flights.get(&number)
            && !flight.answered
            && flight.deadline <= cx.now.tick
        {
            let outcome = Outcome::because(timeout, "the operation was not decided in time");
            self.answer(number, outcome, cx);
            self.remove_flight(number, cx);
        }
    }

    /// Answers the requester, or moves the operation to the serial path.
    pub(super) fn finish(&mut self, number: u64, ending: Ending, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        match ending {
            Ending::Read(ending)
                if flight
                    .selection
                    .near
                    .is_some_and(|near| !near.accepts(&ending)) =>
            {
                self.fall_back_to_quorum(number, cx)
            }
            Ending::Read(ReadEnding::Found { record, .. })
                if flight.goes_back(record.head.version, cx) =>
            {
                self.seek_session_version(number, cx)
            }
            Ending::Read(ReadEnding::Failed(_)) if flight.seeks_version() => {
                self.seek_session_version(number, cx)
            }
            Ending::Write(WriteEnding::GoSerial { tried }) => {
                flight.is_restarted |= tried;
                flight.serial.is_unacknowledged =
                    matches!(&flight.machine, Machine::Write(it) if it.is_unacknowledged());
                let tried = tried || flight.operation.tried;
                self.start_serial(number, tried, cx);
            }
            Ending::Read(ReadEnding::GoSerial) => self.start_serial(number, false, cx),
            Ending::Read(ReadEnding::Found { record, ballot })
                if (record.head.is_expired(flight.operation.op_id.wall())
                    || record.head.is_claimed() && !Canary::ReadIgnoresClaim.is_planted())
                    && flight.decides_expiry(ballot) =>
            {
                self.start_serial(number, false, cx);
            }
            // A stamp from before a pause loses to writes that were acknowledged long ago.
            Ending::Write(WriteEnding::Written { .. })
                if cx.peers.overtaken_at >= Some(flight.since)
                    && matches!(&flight.machine, Machine::Write(it) if it.is_superseded()) =>
            {
                let why =
                    "the node's clock may have stood still, and the write has lost to another one";
                self.answer(number, Outcome::because(Status::OutcomeUnknown, why), cx);
            }
            Ending::Write(ending) => {
                let mut outcome = reply::of_write(ending);
                let is_superseded =
                    matches!(&flight.machine, Machine::Write(it) if it.is_superseded());
                if outcome.status == Status::Ok && reports(is_superseded) {
                    outcome.message = SUPERSEDED.to_owned();
                } else if let (Status::NotReady, Some(it)) = (outcome.status, &cx.replica.unsynced)
                {
                    outcome.message = it.explain();
                }
                self.answer_or_retry(number, outcome, cx);
            }
            Ending::Read(ending) => {
                let mut outcome = reply::of_read(ending, &flight.operation);
                if let Some((confirmed, repairs)) = flight.machine.confirmation()
                    && matches!(outcome.status, Status::Ok | Status::NotFound)
                {
                    outcome.counts.got = u8::try_from(confirmed).unwrap_or(u8::MAX);
                    flight.repaired |= repairs;
                }
                if outcome.status == Status::NotFound {
                    note_missing(flight, self.me, cx);
                }
                self.answer(number, outcome, cx);
            }
        }
    }

    /// Answers the requester, unless that was done. The operation stays for late replies.
    pub(super) fn answer(&mut self, number: u64, mut outcome: Outcome, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        if std::mem::replace(&mut flight.answered, true) {
            return;
        }
        self.finished += 1;
        let has_sent =
            flight.is_restarted && flight.operation.tried && flight.operation.action.is_write();
        if (flight.in_doubt || has_sent) && !is_answer(outcome.status) {
            // A refusal says nothing about what was sent before.
            outcome = Outcome::because(reply::timeout(true), outcome.message);
        }
        flight.deadline = flight.deadline.min(cx.now.tick + self.config.straggle);
        outcome.seen = [outcome.seen, outcome.version]
            .into_iter()
            .filter(|it| !it.is_successor())
            .fold(flight.operation.op_id, Stamp::max);
        if outcome.status == Status::Ok && outcome.number.is_none() {
            let mut numbers = flight.serial.numbers.iter();
            outcome.number = numbers.find(|it| it.0 == outcome.version).map(|it| it.1);
        }
        let list = &flight.requests.list;
        let alive = match cx.peers.alive(list) {
            // The level has counted those of one region.
            _ if outcome.status == Status::Unavailable
                && flight.selection.scope != Scope::All
                && outcome.counts.alive < outcome.counts.need =>
            {
                outcome.counts.alive.into()
            }

            // While the replicas change, only the old or only the new ones may be too few.
            alive if outcome.status == Status::Unavailable && !list.quorums.is_quorum(alive) => {
                list.quorums.count_quorum(alive).1
            }
            alive => alive.len(),
        };
        outcome.counts.alive = u8::try_from(alive).unwrap_or(u8::MAX);
        let receipt = flight.receipt(&outcome);
        outcome.receipt = flight.operation.wants_receipt.then_some(receipt);
        let requester = flight.requester;
        if let Requester::Client(caller) = requester {
            cx.counters.travelled(caller.kind, receipt.round_trips);
            let served = served(&flight.operation, &outcome, caller.since);
            (self.hot).note(cx.now.tick, served, || flight.requests.partition);
        }
        if matches!(flight.machine, Machine::Checking { .. }) {
            // It sent nothing, so no reply can be late.
            flight.deadline = cx.now.tick;
        }
        let is_slow =
            sender_of(flight).is_some() && cx.tracer.slow.is_due(flight.since, cx.now.tick);
        let regional = flight
            .wants_regions()
            .then(|| Box::new(flight.regional_receipt(receipt, cx.placement.topology())));
        if is_slow {
            self.log_slow(number, outcome.status, receipt.round_trips, cx);
        }
        let Some(receipt) = regional else {
            return self.deliver(requester, outcome, cx);
        };
        match requester {
            Requester::Client(caller) => {
                reply::send_body(caller, ReplyBody::Receipted(outcome, receipt), cx)
            }
            Requester::Peer(to) => {
                reply::send_peer(to, PeerReplyBody::Receipted(outcome, receipt), cx)
            }
            Requester::Scan { .. } | Requester::Quota(_) | Requester::Job(..) => {
                self.deliver(requester, outcome, cx)
            }
        }
    }

    /// Gives an outcome to the client, the scan or the job that asked for it.
    pub(super) fn deliver(&mut self, requester: Requester, outcome: Outcome, cx: &mut Context<'_>) {
        match requester {
            Requester::Client(caller) => reply::send(caller, outcome, cx),
            Requester::Peer(to) => reply::send_peer(to, PeerReplyBody::Outcome(outcome), cx),
            Requester::Scan { number, row } => self.scan_row(number, row, outcome, cx),
            Requester::Quota(number) => self.judge_overwrite(number, outcome, cx),
            Requester::Job(id, _) => cx.dispatch.push_outcome(id, outcome),
        }
    }

    /// Sets the operation's timer, or forgets the operation if it is over.
    pub(super) fn set_timer(&mut self, number: u64, cx: &mut Context<'_>) {
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        let over = flight.answered && (flight.machine.is_done() || flight.deadline <= cx.now.tick);
        if over {
            return self.remove_flight(number, cx);
        }
        let lingers = flight.answered && flight.charge.is_some();
        let wanted = flight
            .machine
            .poll_timeout()
            .map_or(flight.deadline, |tick| tick.min(flight.deadline));
        // A machine may ask for a time that has passed. It still waits for its turn.
        let mut wanted = wanted.max(cx.now.tick + SOONEST);
        if let Machine::Write(_) = flight.machine {
            // An early timer does no harm, and need not be moved when the write is answered.
            let early = flight
                .timer
                .unwrap_or(cx.now.tick + self.config.straggle.max(EARLY_TIMER));
            wanted = wanted.min(early);
        }
        if flight.timer != Some(wanted) {
            if let Some(old) = flight.timer.replace(wanted) {
                cx.dispatch.cancel_timer(old, number);
            }
            cx.dispatch.set_timer(wanted, number);
        }
        if lingers {
            // Only its bytes still count.
            self.recharge(number);
        }
    }

    pub(super) fn remove_flight(&mut self, number: u64, cx: &mut Context<'_>) {
        self.end_round(number, None, cx);
        if let Some(flight) = self.flights.remove(&number) {
            self.shares.release(flight.charge);
            if let Some(timer) = flight.timer {
                cx.dispatch.cancel_timer(timer, number);
            }
            self.finished -= usize::from(flight.answered);
            self.in_flight_bytes -= flight.byte_len();
        }
    }
}

/// If a client has asked in vain for a chunk that this node should have, has it fetched.
fn note_missing(flight: &Flight, me: NodeId, cx: &mut Context<'_>) {
    let Operation {
        keyspace,
        key,
        action,
        ..
    } = &flight.operation;
    let is_asked_for = *action == Action::Read { value: true }
        && matches!(flight.requester, Requester::Client(_))
        && flight.requests.list.number_of(me).is_some();
    if is_asked_for
        && keyspace.is_chunks()
        && let Some(chunk) = ChunkKey::from_bytes(key.as_bytes())
    {
        cx.replica.audit.miss(keyspace.owner(), chunk);
    }
}

fn value_bytes(answer: &Answer) -> usize {
    match answer {
        Answer::Reply(RegisterReply::View(view) | RegisterReply::Promise(view)) => view.byte_len(),
        _ => 0,
    }
}

/// Keeps a future record from confirming a plain write, which it would silently beat. Only a
/// proposer can replace it (docs/protocol.md 2.7).
fn unless_future(answer: Answer, keyspace: KeyspaceId, cx: &Context<'_>) -> Answer {
    let latest = cx.now.wall + cx.times.max_clock_skew;
    let is_beaten =
        matches!(answer, Answer::Reply(RegisterReply::Written { stamp }) if stamp.wall() > latest);
    let (status, seen) = (Status::ClockSkew, Stamp::ZERO);
    if !is_beaten || keyspace.is_chunks() {
        answer
    } else if has_successors(cx.placement) && !cx.placement.topology().is_serial_off(keyspace) {
        Answer::Reply(RegisterReply::Refused { seen })
    } else {
        Answer::Refused { status, seen }
    }
}
