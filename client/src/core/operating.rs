//! Sends one operation until its outcome is known.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_protocol::{
    Action, Condition, Consistency, Epoch, Level, Millis, NodeId, OpId, Operation, Outcome,
    RegionalReceipt, RequestOptions, Stamp, Status, Version,
};

use super::asking::{too_old, unsent};
use super::avoiding::Shape;
use super::flights::Flights;
use super::probing::{is_limit, may_be_weak};
use super::{ANSWER_TIMEOUT, Core, FirstAttempt, gates, rollback};
use crate::attempts::{Attempts, Event, Step};
use crate::net::connection::Closed;

/// Who makes the first attempt of an operation.
pub(crate) enum Start {
    /// The operation itself.
    Singly,
    /// The operation itself, a delete that removes no later version (docs/protocol.md 2.14).
    Removing(Stamp),
    /// A read at `all`, which precedes a read at `session` of a key that the session has evicted.
    AtAll,
    /// The owner of its [`WriteId`](crate::WriteId) may have made it.
    Remote { is_plain: bool },
    /// An automatic batch if possible.
    InBatch,
    /// A batch has made it.
    After(Box<FirstAttempt>),
}

/// How an operation ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) outcome: Outcome,
    pub(crate) op_id: OpId,
    /// Whether it ended because its keyspace was renamed or dropped.
    pub(crate) is_displaced: bool,
    /// The regions that answered, if a node has told them.
    pub(crate) receipt: Option<Box<RegionalReceipt>>,
    /// The refusal of this call, if only earlier calls leave its write in doubt, or did until a
    /// probe ruled them out.
    pub(crate) refused_with: Option<Box<Outcome>>,
}

impl Ended {
    /// Returns the end of an operation that made no attempt of its own.
    pub(crate) fn unsent(outcome: Outcome, op_id: OpId) -> Self {
        Self {
            outcome,
            op_id,
            is_displaced: false,
            receipt: None,
            refused_with: None,
        }
    }

    /// Withdraws the refusal, because the same call has sent the write before.
    pub(crate) fn after_doubt(mut self) -> Self {
        if let Some(status) = self.refused_with.take().map(|it| it.status) {
            self.outcome.message = format!("a retry ended with {status}");
        }
        self
    }
}

impl Core {
    /// Sends an operation, with retries, until its outcome is known or its time is over.
    pub(crate) async fn operate(
        self: &Arc<Self>,
        mut operation: Operation,
        options: RequestOptions,
        timeout: Duration,
        expires_at: Option<Millis>,
        mut first: Start,
    ) -> Ended {
        operation.level = options.wire_level(&operation.action);
        // The version travels as conditions, which must not make the level `serial`.
        if let (Start::Removing(version), Action::Write { conditions, .. }) =
            (&first, &mut operation.action)
        {
            conditions.extend([*version; 2].map(Condition::Version));
        }
        let Some(observer) = &self.options.observer else {
            return self
                .conduct(operation, options, timeout, expires_at, first)
                .await;
        };
        let observed = match &mut first {
            Start::After(first) => first.observed.take(),
            _ => None,
        };
        let number = match (observed, options.consistency.regional()) {
            (Some((_, number)), _) => number,
            (None, Some(consistency)) => observer.began_at(&operation, consistency),
            (None, None) => observer.began(&operation),
        };
        let ended = self
            .conduct(operation, options, timeout, expires_at, first)
            .await;
        observer.ended(number, ended.op_id, &ended.outcome);
        ended
    }

    /// Carries an operation out, with the request that may have to precede or follow it.
    async fn conduct(
        self: &Arc<Self>,
        operation: Operation,
        options: RequestOptions,
        mut timeout: Duration,
        expires_at: Option<Millis>,
        first: Start,
    ) -> Ended {
        let (deadline, is_plain) = (
            self.ticks.now() + timeout,
            matches!(first, Start::Remote { is_plain: true }),
        );
        if let Start::AtAll = first {
            let (read, all) = (operation.clone(), Level::All.into());
            let ended = self.send_aside(read, all, timeout / 3).await;
            if matches!(ended.outcome.status, Status::Ok | Status::NotFound) {
                return ended;
            }
            timeout = deadline.since(self.ticks.now());
        }
        let is_named = operation.action.is_write() && !operation.op_id.is_zero();
        let write = is_named.then(|| Box::new(operation.clone()));
        let ended = self
            .carry_out(operation, options, timeout, expires_at, first)
            .await;
        let Some(write) = write else { return ended };
        let (level, left) = (options.consistency, deadline.since(self.ticks.now()));
        if (ended.refused_with.as_ref()).is_some_and(|it| is_limit(it.status)) {
            crate::boxed(self.settle_refusal(*write, is_plain, level, left, ended)).await
        } else if is_plain && ended.outcome.status == Status::NotApplied && may_be_weak(level) {
            crate::boxed(self.settle_overtaken(*write, left, ended)).await
        } else {
            ended
        }
    }

    /// Sends a request on behalf of another operation.
    pub(super) fn send_aside(
        self: &Arc<Self>,
        mut operation: Operation,
        consistency: Consistency,
        timeout: Duration,
    ) -> crate::Boxed<'_, Ended> {
        let options = RequestOptions::at(consistency);
        operation.level = options.wire_level(&operation.action);
        crate::boxed(self.carry_out(operation, options, timeout, None, Start::Singly))
    }

    async fn carry_out(
        self: &Arc<Self>,
        mut operation: Operation,
        options: RequestOptions,
        timeout: Duration,
        expires_at: Option<Millis>,
        first: Start,
    ) -> Ended {
        let (start, mut tried, mut resolved_in) = (self.ticks.now(), None, None);
        let (mut timed_out, mut _counted) = (None, None);
        if let Start::After(first) = &first {
            timed_out = first.timed_out;
            (tried, resolved_in) = first.tried.map(|it| (it, first.topology.clone())).unzip();
        } else if let Start::InBatch = first
            && let Some((topology, attempt)) = self.join_batch(
                &operation,
                options,
                (start, timeout),
                expires_at,
                &mut _counted,
            )
        {
            let attempt = attempt.await;
            let op_id = attempt.op_id;
            timed_out = attempt.timed_out;
            (tried, resolved_in) = (attempt.tried(), Some(topology));
            if let Some(outcome) = attempt.into_outcome(operation.action.is_write()) {
                return Ended::unsent(outcome, op_id);
            }
        }
        let deadline = start + timeout;
        let admission = gates::Admission::of(&operation, &options, tried);
        let (mut slot, mut permit) = match self.wait_for_capacity(admission, deadline).await {
            Ok(permit) => permit,
            Err(ended) => return *ended,
        };

        let turn = self.next_turn();
        let (keyspace, topology) = (
            operation.keyspace,
            resolved_in.unwrap_or_else(|| self.topology()),
        );
        let (nodes, near) = self.route(&operation, options.consistency, &topology, turn);
        // Otherwise it is the epoch in which the name of the keyspace was resolved.
        if operation.epoch == Epoch(0) {
            operation.epoch = topology.epoch;
        }
        let is_first = operation.op_id.is_zero() && tried.is_none();
        let seed = self.seed.fetch_add(1, Ordering::Relaxed);
        let crossing = self.crossing(&operation, options.consistency, &topology);
        let attempts =
            Attempts::new(operation, timeout, nodes, start, seed).with_expiry(expires_at);
        let mut attempts = attempts
            .with_near(near, options.consistency)
            .with_crossing(crossing)
            .after_timeout_of(timed_out);
        if let Start::Remote { is_plain } = first {
            attempts.set_remote(is_plain);
        }
        if let Some(op_id) = tried {
            attempts.resume(op_id);
        }
        let (mut flights, mut has_tried) = (Flights::default(), false);
        let (mut queued, mut is_parked) = (0, false);
        loop {
            // Requests that waited out an outage queue again, so they cause no overload.
            if is_parked && queued == 0 && self.is_connected_to_any(attempts.nodes()) {
                drop(permit);
                is_parked = false;
                (slot, permit) = match Box::pin(self.wait_for_capacity(admission, deadline)).await {
                    Ok(permit) => permit,
                    Err(ended) => return *ended,
                };
            }
            let now = self.ticks.now();
            let (step, needs_time) = {
                let mut session = self.session();
                let step = attempts.poll(now, &mut session);
                (step, attempts.needs_confirmed_time(&session))
            };
            let deadline = attempts.deadline();
            match step {
                Step::Done(mut outcome) => {
                    let is_unsent =
                        is_first && outcome.status == Status::Timeout && flights.withdraw(queued);
                    if let Some(slot) = slot {
                        slot.end(outcome.status, timeout, &mut flights);
                    }
                    if is_unsent
                        || outcome.status == Status::Connect && !has_tried && now >= deadline
                    {
                        outcome = unsent(timeout);
                    } else if outcome.status == Status::Connect {
                        // All members that the client knows may have left.
                        self.refresh_in_background();
                        outcome = self.explain(outcome);
                    }
                    let receipt = flights
                        .receipt
                        .filter(|it| Some(it.receipt) == outcome.receipt);
                    return Ended {
                        is_displaced: attempts.is_displaced(),
                        outcome,
                        op_id: attempts.op_id(),
                        receipt,
                        refused_with: attempts.take_refusal().map(|it| match it.status {
                            Status::Connect => self.explain(*it).into(),
                            _ => it,
                        }),
                    };
                }
                Step::Send { attempt, .. }
                    if !rollback::agree_on(keyspace, &topology, &self.topology()) =>
                {
                    self.report(&mut attempts, attempt, Event::NotSent);
                    let why = "it was renamed or dropped";
                    attempts.displace(Outcome::because(Status::UnknownKeyspace, why));
                }
                // A copy would only wait behind the earlier attempt, and prolong the overload.
                Step::Send { node, attempt }
                    if (flights.sent.iter()).any(|it| attempts.node_of(it.0) == Some(node))
                        && self.gates.is_queueing(admission.class()) =>
                {
                    attempts.skip(now, attempt);
                }
                Step::Send { node, attempt } => {
                    let is_hedge = !flights.sent.is_empty();
                    // A hedge that is only connecting does not free the slot.
                    let only_dials = || is_hedge && self.pool.live(node).is_none();
                    slot.take_if(|it| {
                        queued > 0 && !it.covers(&attempts, is_hedge) && !only_dials()
                    });
                    has_tried = true;
                    let before = flights.sent.len();
                    self.send(&mut attempts, &options, &mut flights, node, attempt);
                    queued += flights.sent.len() - before;
                    if queued == 0 && !self.is_connected_to_any(attempts.nodes()) {
                        is_parked |= slot.take().map(gates::Slot::give_back).is_some();
                    }
                }
                Step::Wait(until) if needs_time => {
                    let confirming = crate::boxed(self.confirm_time());
                    let time = tokio::time::timeout_at(self.ticks.instant(deadline), confirming);
                    if !matches!(time.await, Ok(Ok(_))) {
                        tokio::time::sleep_until(self.ticks.instant(until)).await;
                    }
                }
                Step::Wait(until) => match flights
                    .next(self.ticks.instant(flights.deadline(until)))
                    .await
                {
                    Some((attempt, event)) => {
                        if let Some(slot) = slot.as_mut().filter(|_| event.is_overload())
                            && !slot.note_refusal(deadline.since(self.ticks.now()))
                        {
                            attempts.forbid_retry();
                        }
                        self.report(&mut attempts, attempt, event);
                    }
                    None => {
                        if let Some((attempt, _)) = flights.connecting.take() {
                            self.report(&mut attempts, attempt, Event::NotSent);
                        }
                    }
                },
                Step::Refresh => {
                    let left = deadline.since(now);
                    let fetched = self
                        .refresh(attempts.operation().epoch, left.min(ANSWER_TIMEOUT * 2))
                        .await;
                    let topology = fetched.unwrap_or_else(|_| self.topology());
                    if self.names().is_renamed_since(attempts.operation()) {
                        // Under the newer epoch, no node would notice the old name.
                        attempts
                            .displace(Outcome::because(Status::UnknownKeyspace, "it was renamed"));
                        continue;
                    }
                    let (nodes, _) =
                        self.route(attempts.operation(), options.consistency, &topology, turn);
                    attempts.refreshed(self.ticks.now(), topology.epoch, nodes);
                }
            }
        }
    }

    fn send(
        self: &Arc<Self>,
        attempts: &mut Attempts,
        options: &RequestOptions,
        flights: &mut Flights,
        node: NodeId,
        attempt: u32,
    ) {
        flights.connects_by = None;
        if let Some(connection) = self.pool.live(node) {
            let keyspace = attempts.operation().keyspace;
            if !self.trusts(&connection, keyspace) {
                // Like a dial it outlives the attempt, which may be shorter than a round trip.
                let task = tokio::spawn(crate::boxed(self.clone().confirm(connection, keyspace)));
                let confirming = async { task.await.unwrap_or(Err(None)) };
                flights.connecting = Some((attempt, Box::pin(confirming)));
                return;
            }
            let regional = options.consistency.regional();
            let has_terms = connection.version >= Version::REGIONS;
            if regional.is_some() && !has_terms {
                return self.report(attempts, attempt, Event::Reply(too_old(&connection)));
            }
            match connection.operate(
                attempts.operation(),
                options.wire_terms().filter(|_| has_terms),
                self.options.max_bytes_in_flight as usize,
            ) {
                Ok(pending) => {
                    self.sent.fetch_add(1, Ordering::Relaxed);
                    // The others may wait for far regions or not, whatever their node does.
                    let is_even = |_: &Shape| regional.is_none_or(Consistency::is_local);
                    let shape = Shape::of(attempts.operation(), &self.topology()).filter(is_even);
                    let timing = shape.and_then(|shape| self.avoidance.time(node, shape));
                    flights.sent.push((attempt, pending, timing));
                }
                Err(Closed) => self.report(attempts, attempt, Event::NotSent),
            }
            return;
        }
        flights.connects_by = self.local_dial_deadline(node, attempts.nodes());
        match self.dial(&self.pool, node) {
            Some(dialing) => flights.connecting = Some((attempt, Box::pin(dialing))),
            None => self.report(attempts, attempt, Event::NotSent),
        }
    }

    fn report(self: &Arc<Self>, attempts: &mut Attempts, attempt: u32, event: Event) {
        if let Event::Reply(reply) = &event {
            self.saw_epoch(reply.epoch);
        } else if matches!(event, Event::NotSent) {
            self.search_in_background();
            attempts.reroute_if_older(self.topology().epoch);
        }
        let now = self.ticks.now();
        attempts.handle(now, &mut self.session(), attempt, event);
    }
}
