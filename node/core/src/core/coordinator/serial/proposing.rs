//! The steps of this node's proposers: operations, requests, answers and timeouts.

use dunlin_paxos::{Attempt, Config, Effect, Ending, Overdue, Proposer};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::transaction::{Step, decided_by};
use dunlin_protocol::{Answer, Failure, Level, Version};
use dunlin_quorum::Scope;

use super::CommitBatches;
use super::key::SerialKey;
use crate::core::coordinator::drive::SOONEST;
use crate::core::coordinator::flight::Requester;
use crate::core::coordinator::machine::Machine;
use crate::core::coordinator::requests::Requests;
use crate::core::coordinator::{Context, Coordinator, Owner, reply};
use crate::core::replica::has_successors;
use crate::core::shares::fits;

impl Coordinator {
    /// Gives an operation to this node's proposer of its key. Refuses it if too many wait there.
    pub(super) fn propose(&mut self, number: u64, tried: bool, cx: &mut Context<'_>) {
        let key = self.serial_key_of(number, cx);
        let Some(flight) = self.flights.get_mut(&number) else {
            return;
        };
        let Some(serial) = self.serial.get_mut(key) else {
            return;
        };
        let operation = &flight.operation;
        let (bytes, step) = (flight.operation_bytes(), flight.task.step());
        let is_full = serial.operations >= self.config.max_queued
            || !fits(serial.operation_bytes, bytes, self.config.max_queued_bytes);
        if is_full && !step.is_some_and(Step::unblocks) {
            let in_doubt = tried && operation.action.is_write() && !flight.is_clean_retry(cx);
            let outcome = reply::queue_full(in_doubt);
            self.answer(number, outcome, cx);
            return self.set_timer(number, cx);
        }
        serial.operations += 1;
        serial.requests.deleting += usize::from(step.is_some_and(Step::deletes));
        serial.operation_bytes += bytes;
        let replicas = serial.requests.list.replicas;
        let need = match flight.options.consistency.base_level() {
            _ if flight.settles() => usize::MAX,
            _ if !operation.action.is_write() => 0,
            _ if flight.selection.scope == Scope::EachRegion => Attempt::EACH_REGION,
            Level::All if replicas > 1 => usize::MAX,
            Level::Count(count) => count.get().into(),
            _ => 0,
        };
        let attempt = Attempt {
            action: operation.action.clone(),
            step: step.cloned().map(Box::new),
            op_id: operation.op_id,
            tried,
            plain: flight.plain_past(cx),
            need,
            wants_current: operation.wants_current,
        };
        let list = &serial.requests.list;
        let mut order = cx.peers.order_for_read(list, true).into_iter();
        let nearest = order.find(|r| cx.peers.is_alive(list.nodes[*r]));
        serial.proposer.set_nearest(nearest.unwrap_or(0));
        let (quorum, farthest) = cx.peers.round_trips(list);
        serial.proposer.set_round_trips(quorum, farthest);
        serial.proposer.set_successors(has_successors(cx.placement));
        if cx.has_version(Version::FAST_ROUND) {
            serial.proposer.allow_notifications();
        }
        if cx.has_version(Version::COMMANDS) {
            serial.proposer.keep_results();
        }
        if serial.proposer.needs_ballot(cx.now.wall)
            && let Some((local, round_trip)) = self.acceptors.plan(&serial.requests, cx)
        {
            serial.proposer.allow_fast_round(local, round_trip);
        }
        if flight.wants_regions() {
            serial.requests.time_answers();
        }
        // The rest of the time is for a last round, and for the way back.
        let slack = flight.deadline.since(cx.now.tick) * 3 / 4;
        flight.machine = Machine::Proposed(key);
        self.set_timer(number, cx);
        self.serial.wake(key);
        if cx.tracer.is_busy() {
            self.trace_proposal(number, key, cx);
        }
        self.with_proposer(key, cx, |proposer, cx| {
            proposer.submit_with_slack(cx, number, attempt, slack)
        });
    }

    /// Returns the number of the proposer for an operation. Creates the proposer if there is none.
    fn serial_key_of(&mut self, number: u64, cx: &mut Context<'_>) -> u64 {
        let Some(flight) = self.flights.get(&number) else {
            return 0;
        };
        let requests = &flight.requests;
        let (keyspace, key) = (requests.keyspace, requests.key.clone());
        if let Some(known) = self.serial.find(keyspace, &key) {
            return known;
        }
        let requests = Requests::new(keyspace, key, requests.partition, requests.list.clone());
        let config = Config {
            lineage: self.config.lineage,
            times: self.times,
            round_timeout: self.config.round_timeout,
            inline_value_bytes: self.config.inline_value_bytes,
            ..Config::default()
        };
        let seed = self.next_seed();
        let mut proposer = Proposer::new(config, requests.list.quorums, seed);
        if decided_by(requests.key.as_bytes()).is_some() && cx.has_version(Version::BOOKKEEPING) {
            proposer.note_decision();
        }
        let key = cx.dispatch.allocate(Owner::Proposer);
        self.serial.insert(key, SerialKey::new(proposer, requests));
        key
    }

    /// Returns the number for the id of the next request. A busy proposer gets a new one before its
    /// sequence numbers repeat. A late refusal could otherwise pass for the answer to the present
    /// proposal.
    pub(in crate::core::coordinator) fn name_requests(
        &mut self,
        number: u64,
        round: u32,
        cx: &mut Context<'_>,
    ) -> u64 {
        let Some(serial) = self.serial.get(number) else {
            return number;
        };
        if !serial.requests.need_name(round) {
            return serial.name(number);
        }
        let name = cx.dispatch.allocate(Owner::Proposer);
        self.serial.rename(number, name);
        name
    }

    /// Hands a replica's answer to a proposer.
    pub(in crate::core::coordinator) fn serial_reply(
        &mut self,
        key: u64,
        replica: usize,
        round: u32,
        answer: Answer,
        cx: &mut Context<'_>,
    ) {
        self.with_proposer(key, cx, |proposer, cx| {
            proposer.handle(cx, replica, round, answer)
        });
    }

    /// Handles a proposer's timer.
    pub(crate) fn serial_timeout(&mut self, key: u64, cx: &mut Context<'_>) {
        if key == CommitBatches::number() {
            return self.commits.send_all(cx);
        }
        if let Some(serial) = self.serial.get_mut(key) {
            serial.timer = None;
        }
        self.with_proposer(key, cx, |proposer, cx| proposer.handle_timeout(cx));
    }

    /// Ends an operation whose time is over.
    pub(in crate::core::coordinator) fn give_up(
        &mut self,
        number: u64,
        key: u64,
        cx: &mut Context<'_>,
    ) {
        if let Some((flight, serial)) = self.flights.get_mut(&number).zip(self.serial.get(key)) {
            flight.serial.is_blocked = serial.proposer.is_blocked();
        }
        self.with_proposer(key, cx, |proposer, _| proposer.give_up(number));
    }

    /// Calls a proposer, and carries out what it wants done.
    fn with_proposer(
        &mut self,
        key: u64,
        cx: &mut Context<'_>,
        act: impl FnOnce(&mut Proposer, &mut dunlin_paxos::Context<'_>),
    ) {
        let Some(serial) = self.serial.get_mut(key) else {
            return;
        };
        let mut times = dunlin_paxos::Context {
            now: cx.now,
            clock: cx.clock,
        };
        act(&mut serial.proposer, &mut times);
        let requests = &serial.requests;
        let abandoned = serial
            .proposer
            .take_abandoned()
            .filter(|(id, why)| {
                *why == Overdue::Wounded || !self.vouched.has((requests.keyspace, *id), cx.now.tick)
            })
            .map(|(id, _)| (requests.keyspace, requests.key.clone(), id));
        for replica in serial.proposer.take_overdue().iter() {
            self.acceptors
                .note_failure(serial.requests.list.nodes[replica]);
        }
        let mut endings = Vec::new();
        while let Some(serial) = self.serial.get_mut(key) {
            match serial.proposer.poll_effect() {
                Some(Effect::Send {
                    replica,
                    round,
                    request,
                }) => {
                    if serial.guess_from_memory(replica, round, &request, cx) {
                        continue;
                    }
                    let deadline = match &request {
                        RegisterRequest::Read { .. } => cx.now.wall + self.times.op_lifetime,
                        _ => serial.proposer.deadline(),
                    };
                    self.ask_replica(key, replica, round, request, deadline, cx);
                }
                Some(Effect::Notify { replica, request }) => {
                    let call = serial.requests.call(request, serial.proposer.deadline());
                    self.commits
                        .push(serial.requests.list.nodes[replica], call, cx);
                }
                Some(Effect::Finish {
                    number,
                    ending,
                    in_doubt,
                    is_exposed,
                    round_trips,
                    confirmed,
                    repaired,
                }) => {
                    if let Some(flight) = self.flights.get_mut(&number) {
                        flight.serial_round_trips += round_trips;
                        flight.repaired |= repaired;
                        if flight.wants_regions() {
                            flight.serial.regions =
                                Some(serial.requests.regions(cx.placement.topology()));
                        }
                    }
                    endings.push((number, ending, (in_doubt, is_exposed), confirmed));
                }
                None => break,
            }
        }
        for (number, ending, doubts, confirmed) in endings {
            self.end_serial(number, key, ending, doubts, confirmed, cx);
        }
        if self.in_flight() == 0 {
            // No request is likely to follow soon.
            self.commits.send_all(cx);
        }
        self.set_serial_timer(key, cx);
        self.yield_key(key, cx);
        if let Some(claim) = abandoned {
            self.recover_claim(claim, cx);
        }
    }

    /// Answers an operation that its proposer has ended.
    fn end_serial(
        &mut self,
        number: u64,
        key: u64,
        mut ending: Ending,
        (in_doubt, is_exposed): (bool, bool),
        confirmed: usize,
        cx: &mut Context<'_>,
    ) {
        let (Some(flight), Some(serial)) = (self.flights.get(&number), self.serial.get_mut(key))
        else {
            return;
        };
        serial.operations -= 1;
        serial.requests.deleting -= usize::from(flight.task.step().is_some_and(Step::deletes));
        serial.operation_bytes -= flight.operation_bytes();
        // Without a clock this node has done nothing. The node that handed the operation over knows
        // whether it was tried, and continues with another one.
        let continues =
            matches!(ending, Ending::Clock(_)) && matches!(flight.requester, Requester::Peer(_));
        let is_refusal = !is_exposed && flight.is_clean_retry(cx);
        if let Ending::Failed(
            Failure::Refused { indefinite, .. } | Failure::TimedOut { indefinite, .. },
        ) = &mut ending
        {
            *indefinite &= !is_refusal;
        }
        let in_doubt = in_doubt && !continues && !is_refusal;
        let mut outcome = reply::of_serial(ending, &flight.operation, in_doubt);
        outcome.seen = outcome.seen.max(serial.proposer.highest_seen());
        if flight.serial.is_blocked && confirmed == 0 {
            outcome.message =
                "a transaction has claimed the key, and did not end in time".to_owned();
        }
        if confirmed > 0 {
            outcome.counts.got = u8::try_from(confirmed).unwrap_or(u8::MAX);
        }
        self.answer_serial(number, outcome, cx);
    }

    /// Sets a proposer's timer, or lets it rest.
    fn set_serial_timer(&mut self, key: u64, cx: &mut Context<'_>) {
        let Some(serial) = self.serial.get_mut(key) else {
            return;
        };
        let wanted = serial.proposer.poll_timeout();
        let wanted = wanted.map(|tick| tick.max(cx.now.tick + SOONEST));
        if serial.timer != wanted {
            if let Some(old) = std::mem::replace(&mut serial.timer, wanted) {
                cx.dispatch.cancel_timer(old, key);
            }
            if let Some(at) = wanted {
                cx.dispatch.set_timer(at, key);
            }
        }
        if serial.proposer.is_idle() && serial.operations == 0 {
            // Within a region, another fast round takes hardly longer than an Accept at `next`.
            // Keeping every cold key's proposer would evict busy keys' proposers.
            if serial.proposer.has_cold_key() && !serial.requests.list.quorums.spans_regions() {
                return self.drop_proposer(key, cx);
            }
            self.in_flight_bytes -= serial.requests.forget_answers();
            let most = self.config.remembered_bytes;
            self.serial.rest(key, most);
        }
    }
}
