//! `Attempts`: sends one operation to as many nodes as it takes to learn its outcome
//! (docs/protocol.md 1.2, 2.1).

mod judging;
pub(crate) mod retries;
mod sending;
#[cfg(test)]
mod tests;

pub(crate) use judging::{STALE_STAMP, is_stale};
pub(crate) use sending::{expire_at, ttl_until};

use std::time::Duration;

use dunlin_protocol::message::{ClientReply, ReplyBody};
use dunlin_protocol::{
    Action, Consistency, Epoch, Key, KeyspaceId, Level, Mark, Millis, NodeId, OpId, Operation,
    Outcome, RequestOptions, Stamp, Status, Task, Tick,
};

use crate::session::Session;
use crate::time::backoff::Backoff;

/// Backoff after all nodes have failed.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_millis(500));

/// What the driver has to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum Step {
    /// Send [`Attempts::operation`] to a node, and report with [`Attempts::handle`] what happens to
    /// it.
    Send {
        /// The node.
        node: NodeId,
        /// Number of the attempt, for the report.
        attempt: u32,
    },
    /// Wait until this time, unless there is something to report earlier.
    Wait(Tick),
    /// Fetch the topology, and report it with [`Attempts::refreshed`]. Returned only once for each
    /// time it is needed.
    Refresh,
    /// The operation has ended. Every later call returns the same.
    Done(Outcome),
}

/// What happened to an attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The node answered. Report answers to attempts that were given up, too: a late success
    /// counts.
    Reply(ClientReply),
    /// The connection was lost after the request was written to it. The request may have arrived.
    Lost,
    /// The request was not written to any connection.
    NotSent,
    /// The request was not written, because the connection had to be made first. It exists now, and
    /// the attempt starts anew with a fresh id.
    Connected,
}

/// A state machine that carries one operation to its outcome. It does no I/O.
///
/// It generates the operation's id from the cluster's time. If an attempt takes too long or its
/// connection is lost, the next one goes to another node under the same id. Both may then be in
/// flight. An uncertain outcome is never reported as certain.
///
/// The driver calls [`poll`](Self::poll) and does what the returned [`Step`] says. It reports what
/// happens with [`handle`](Self::handle) and [`refreshed`](Self::refreshed). It polls again after
/// each report, and when a wait is over.
///
/// ```
/// use std::time::Duration;
/// use dunlin_client::{Attempts, Event, Session, Step};
/// use dunlin_protocol::{Key, KeyspaceId, Millis, NodeId, Operation, Outcome, Status, Tick};
/// use dunlin_protocol::message::{ClientReply, ReplyBody};
/// use dunlin_protocol::{Action, Epoch, Mutation};
///
/// let mut session = Session::new(7);
/// session.welcomed(NodeId(1), Tick(0), Tick(0), Millis(1_000_000));
/// let put = Mutation::Put { value: "1".into(), attributes: Default::default(), ttl_millis: 0 };
/// let put = Action::Write { conditions: Vec::new(), mutation: put };
/// let operation = Attempts::operation_on(KeyspaceId::DEFAULT, Key::new("a")?, put);
/// let nodes = vec![NodeId(1), NodeId(2), NodeId(3)];
/// let mut attempts = Attempts::new(operation, Duration::from_secs(5), nodes, Tick(0), 42);
///
/// // The connection of the first attempt is lost. The second attempt goes to the next node, and
/// // says that the operation may have been tried before.
/// assert_eq!(attempts.poll(Tick(0), &mut session), Step::Send { node: NodeId(1), attempt: 1 });
/// attempts.handle(Tick(5), &mut session, 1, Event::Lost);
/// assert_eq!(attempts.poll(Tick(5), &mut session), Step::Send { node: NodeId(2), attempt: 2 });
/// assert!(attempts.operation().tried);
///
/// let body = ReplyBody::Outcome(Outcome::of(Status::Ok));
/// let now = Millis(1_000_000);
/// let reply = ClientReply { now, held_micros: 0, quorum_micros: 500, epoch: Epoch(1), body };
/// attempts.handle(Tick(9), &mut session, 2, Event::Reply(reply));
/// assert_eq!(attempts.poll(Tick(9), &mut session), Step::Done(Outcome::of(Status::Ok)));
/// # Ok::<(), dunlin_protocol::KeyError>(())
/// ```
#[derive(Debug)]
pub struct Attempts {
    operation: Operation,
    kind: Kind,
    /// Whether it runs a transaction, or asks about one.
    is_transaction: bool,
    /// The stamp that a write must exceed, because its session has seen it.
    floor: Stamp,
    timeout: Duration,
    deadline: Tick,
    /// The caller's timeout. `timeout` exceeds it once it is extended for chunk fetches.
    given: Duration,
    nodes: Vec<NodeId>,
    /// How many of them are in the client's region, or 0 if regions do not matter.
    near: usize,
    /// Whether the operation may be handed to another region, and wait there for a round.
    may_hand_over: bool,
    /// When the value of a put is to expire, whichever id it gets.
    expires_at: Option<Millis>,
    /// The round trip to the replicas in other regions that the operation needs, or zero.
    crossing: Duration,
    /// Size of the batch that the operation leads, or 0.
    batch_bytes: usize,
    /// Index in `nodes` of the next node to ask.
    next: usize,
    /// The attempt whose answer decides.
    current: Option<Current>,
    /// Attempts without an answer yet: number, node, and time of sending.
    unanswered: Vec<(u32, NodeId, Tick)>,
    last_attempt: u32,
    /// Number of attempts that may have been carried out.
    counted: u32,
    /// Number of attempts that had too little time, and were certainly not carried out.
    too_short: u32,
    redraws: u32,
    /// Failed attempts since the last backoff.
    failures: usize,
    unavailable: bool,
    is_displaced: bool,
    may_retry_overload: bool,
    pause_until: Tick,
    refresh: Refresh,
    refusal: Option<Outcome>,
    refused_with: Option<Box<Outcome>>,
    /// Whether the id is a [`WriteId`](crate::WriteId), whose owner makes further attempts.
    is_remote: bool,
    timed_out: Option<Outcome>,
    backoff: Backoff,
    done: Option<Outcome>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// Changes nothing, and can be repeated.
    Read,
    /// A write, with the party that generates its id.
    Write(IdSource),
    /// Asks for the outcome of another operation.
    Query,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum IdSource {
    Client,
    Caller,
    Coordinator,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Refresh {
    No,
    Wanted,
    Asked,
}

#[derive(Clone, Copy, Debug)]
struct Current {
    attempt: u32,
    node: NodeId,
    until: Tick,
}

impl Attempts {
    /// Returns an operation for [`new`](Self::new). The attempts fill in everything else.
    pub fn operation_on(keyspace: KeyspaceId, key: Key, action: Action) -> Operation {
        Operation {
            keyspace,
            key,
            level: None,
            op_id: OpId::ZERO,
            tried: false,
            timeout_millis: 0,
            seen: Stamp::ZERO,
            epoch: Epoch(0),
            action,
            is_foreign: false,
            wants_current: false,
            wants_receipt: false,
        }
    }

    /// Begins an operation. `nodes` are the nodes to ask, in order of preference. `seed` makes the
    /// backoffs of clients differ.
    ///
    /// A write whose `op_id` is zero gets one from the cluster's time. Any other id may have been
    /// used before, so such a write is decided serially, and then stored on as many replicas as its
    /// level requires. An outcome query has the `op_id` of the operation that it asks about.
    /// An id that is generated here exceeds the operation's `seen`.
    pub fn new(
        operation: Operation,
        timeout: Duration,
        nodes: Vec<NodeId>,
        now: Tick,
        seed: u64,
    ) -> Self {
        let kind = match &operation.action {
            Action::Read { .. } => Kind::Read,
            Action::Write { .. } if operation.op_id.is_zero() => Kind::Write(IdSource::Client),
            Action::Write { .. } => Kind::Write(IdSource::Caller),
            Action::Outcome => Kind::Query,
        };
        Self {
            floor: operation.seen,
            is_transaction: (Task::of(&operation.key, &operation.action).transaction()).is_some(),
            operation: Operation {
                is_foreign: kind == Kind::Write(IdSource::Caller),
                ..operation
            },
            kind,
            timeout,
            deadline: now + timeout,
            given: timeout,
            nodes,
            near: 0,
            may_hand_over: false,
            expires_at: None,
            crossing: Duration::ZERO,
            batch_bytes: 0,
            next: 0,
            current: None,
            unanswered: Vec::new(),
            last_attempt: 0,
            counted: 0,
            too_short: 0,
            redraws: 0,
            failures: 0,
            unavailable: false,
            is_displaced: false,
            may_retry_overload: true,
            pause_until: Tick(0),
            refresh: Refresh::No,
            refusal: None,
            refused_with: None,
            is_remote: false,
            timed_out: None,
            backoff: BACKOFF.with_jitter(seed),
            done: None,
        }
    }

    /// Says that the first nodes are in the client's region. If these find too few replicas, the
    /// region is cut off, and the client with it. So it does not wait for the others.
    #[must_use]
    pub(crate) fn with_near(self, near: usize, consistency: Consistency) -> Self {
        let level = RequestOptions::at(consistency).wire_level(&self.operation.action);
        Self {
            near,
            may_hand_over: near > 0 && level != Some(Level::One),
            ..self
        }
    }

    /// Says when the value of a put is to expire. Its time to live then follows its id.
    #[must_use]
    pub(crate) fn with_expiry(self, expires_at: Option<Millis>) -> Self {
        Self { expires_at, ..self }
    }

    /// Says how far away the replicas are that the operation needs. A node tells only how far a
    /// majority of the members is, which may be in its own region.
    #[must_use]
    pub(crate) fn with_crossing(self, crossing: Duration) -> Self {
        Self { crossing, ..self }
    }

    /// Gives an attempt the time for a whole batch of this size, but at most a twentieth of the
    /// timeout more than a single operation. Its keys need the rest if the node hangs.
    #[must_use]
    pub(crate) fn with_batch(self, bytes: usize) -> Self {
        let most = (self.timeout / 20).as_secs_f64() * f64::from(sending::SLOWEST_LINK);
        let batch_bytes = bytes.min(most as usize);
        Self {
            batch_bytes,
            ..self
        }
    }

    /// Begins with the second node if the first one has let the operation's batch time out.
    #[must_use]
    pub(crate) fn after_timeout_of(mut self, node: Option<NodeId>) -> Self {
        self.next = usize::from(self.nodes.len() > 1 && node == Some(self.nodes[0]));
        self
    }

    /// Says that the id is a [`WriteId`](crate::WriteId). A plain one names only this record, so
    /// it needs no proposer.
    pub(crate) fn set_remote(&mut self, is_plain: bool) {
        (self.is_remote, self.operation.is_foreign) = (true, !is_plain);
    }

    /// Continues a write that a batch has tried under this id.
    pub(crate) fn resume(&mut self, op_id: OpId) {
        Mark::BatchWriteResumed.meet();
        (self.operation.op_id, self.counted) = (op_id, 1);
        if let Some(time) = self.expires_at {
            expire_at(&mut self.operation.action, time, op_id);
        }
    }

    /// Returns the operation to send, as prepared by the latest [`Step::Send`].
    pub fn operation(&self) -> &Operation {
        &self.operation
    }

    /// Returns the nodes to ask.
    pub(crate) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Returns the node of an attempt that has no answer yet.
    pub(crate) fn node_of(&self, attempt: u32) -> Option<NodeId> {
        let found = self.unanswered.iter().find(|it| it.0 == attempt);
        found.map(|it| it.1)
    }

    /// Returns the id of the operation, for an outcome query. It is zero before the first attempt,
    /// and if the coordinator generated it.
    pub fn op_id(&self) -> OpId {
        self.operation.op_id
    }

    /// Returns the refusal of these attempts, if the write has ended in doubt only because its id
    /// may have been used before.
    pub(crate) fn take_refusal(&mut self) -> Option<Box<Outcome>> {
        self.refused_with.take()
    }

    pub(crate) fn deadline(&self) -> Tick {
        self.deadline
    }

    /// Returns whether a write is held up by a version that may be abandoned, which only a
    /// confirmed time can show.
    pub(crate) fn needs_confirmed_time(&self, session: &Session) -> bool {
        self.current.is_none() && session.may_be_abandoned(self.floor)
    }

    /// Returns whether the operation has ended.
    pub fn is_done(&self) -> bool {
        self.done.is_some()
    }

    /// Returns what to do now.
    pub fn poll(&mut self, now: Tick, session: &mut Session) -> Step {
        if let Some(current) = self.current
            && self.done.is_none()
        {
            if now < current.until {
                return Step::Wait(current.until);
            }
            self.current = None;
            session.unanswered(current.node, now);
            self.count(now);
        }
        if self.done.is_none() && (now >= self.deadline || self.nodes.is_empty()) {
            self.end();
        }
        if let Some(outcome) = &self.done {
            return Step::Done(outcome.clone());
        }
        match self.refresh {
            Refresh::Wanted => {
                self.refresh = Refresh::Asked;
                return Step::Refresh;
            }
            Refresh::Asked => return Step::Wait(self.deadline),
            Refresh::No => {}
        }
        if now < self.pause_until {
            return Step::Wait(self.pause_until.min(self.deadline));
        }
        let Some(place) = self.place(now, session) else {
            return Step::Wait(self.deadline);
        };
        let node = self.nodes[place];
        if session.is_abandoned(self.floor, now) {
            self.floor = Stamp::ZERO;
        }
        let wait = session.wait_for(self.floor, node, now);
        if wait >= self.deadline.since(now) {
            let message = format!(
                "the session has seen a write that is {} ms ahead of the time of node {node}: correct the clocks, or try again later",
                wait.as_millis()
            );
            (self.refusal, self.next) = (Some(Outcome::because(Status::ClockSkew, message)), place);
            self.advance(now);
            return self.poll(now, session);
        }
        if !wait.is_zero() {
            return Step::Wait(now + wait);
        }
        let Some(until) = self.prepare(now, session, node) else {
            // Fetching the topology brings the time.
            self.refresh = Refresh::Asked;
            return Step::Refresh;
        };
        session.tries(node, now, until);
        self.next = place;
        self.last_attempt += 1;
        let attempt = self.last_attempt;
        self.current = Some(Current {
            attempt,
            node,
            until,
        });
        self.unanswered.push((attempt, node, now));
        Step::Send { node, attempt }
    }

    /// Withdraws an attempt that the client chose not to send. That says nothing about its node.
    pub(crate) fn skip(&mut self, now: Tick, attempt: u32) {
        self.unanswered.retain(|it| it.0 != attempt);
        if self.current.take_if(|it| it.attempt == attempt).is_some() {
            self.advance(now);
        }
    }

    /// Reports what happened to an attempt. Late and repeated reports do no harm.
    pub fn handle(&mut self, now: Tick, session: &mut Session, attempt: u32, event: Event) {
        let Some(at) = self
            .unanswered
            .iter()
            .position(|(number, ..)| *number == attempt)
        else {
            return;
        };
        let (_, node, sent) = self.unanswered.swap_remove(at);
        let current = self.current.take_if(|current| current.attempt == attempt);
        let event = match event {
            // A reply of another kind is not an answer to this request.
            Event::Reply(ClientReply {
                body: ReplyBody::Outcome(_),
                ..
            }) => event,
            Event::Reply(_) => Event::Lost,
            event => event,
        };
        match &event {
            Event::Reply(reply) => session.replied(node, sent, now, reply),
            Event::Lost | Event::NotSent => session.unanswered(node, now),
            Event::Connected => session.answered(node),
        }
        if self.done.is_some() {
            return;
        }
        if let Event::Reply(reply) = &event
            && self.has_stale_stamp(now, reply)
        {
            self.done = Some(Outcome::because(Status::OutcomeUnknown, STALE_STAMP));
            return;
        }
        match (event, current) {
            (
                Event::Reply(ClientReply {
                    body: ReplyBody::Outcome(outcome),
                    ..
                }),
                Some(_),
            ) => {
                self.judge(now, outcome);
            }
            // The answer to the latest attempt counts, but so does a success of any other one
            // (docs/protocol.md, C1).
            (
                Event::Reply(ClientReply {
                    body: ReplyBody::Outcome(outcome),
                    ..
                }),
                None,
            ) => {
                if outcome.status == Status::Ok
                    || (self.kind == Kind::Read && outcome.status == Status::NotFound)
                {
                    Mark::LateAnswerCounts.meet();
                    self.done = Some(outcome);
                }
            }
            (Event::Lost, Some(_)) => self.count(now),
            (Event::NotSent, Some(_)) => self.advance(now),
            (Event::Reply(_) | Event::Lost | Event::NotSent | Event::Connected, _) => {}
        }
    }

    /// Asks for a new route if the client has a newer topology. The nodes of the old route may all
    /// be gone, so that none can answer `STALE_EPOCH`.
    pub(crate) fn reroute_if_older(&mut self, epoch: Epoch) {
        if epoch > self.operation.epoch {
            self.refresh = Refresh::Wanted;
        }
    }

    /// Reports the topology that [`Step::Refresh`] asked for: its epoch, and the nodes to ask in
    /// order of preference. Report the present one if there is no newer topology.
    pub fn refreshed(&mut self, now: Tick, epoch: Epoch, nodes: Vec<NodeId>) {
        self.refresh = Refresh::No;
        if epoch > self.operation.epoch {
            self.operation.epoch = epoch;
            self.nodes = nodes;
            self.next = 0;
        } else {
            self.advance(now);
        }
    }

    /// Ends the operation, because its keyspace was renamed or dropped. Every node will refuse it
    /// from now on, which says nothing about earlier attempts.
    pub(crate) fn displace(&mut self, refusal: Outcome) {
        self.is_displaced = true;
        if self.is_tried() {
            self.refusal = Some(refusal);
            self.end();
        } else {
            self.done = Some(refusal);
        }
    }

    /// Returns whether the operation has ended like that.
    pub(crate) fn is_displaced(&self) -> bool {
        self.is_displaced
    }

    /// Returns whether the operation may have been carried out already. If the caller chose its id,
    /// anybody may have sent it before.
    fn is_tried(&self) -> bool {
        match self.kind {
            Kind::Write(IdSource::Caller) => true,
            Kind::Write(_) => self.counted > 0,
            Kind::Read | Kind::Query => false,
        }
    }
}
