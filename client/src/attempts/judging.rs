//! What each answer means for the operation, and when to back off or to give up.

use std::time::Duration;

use dunlin_protocol::message::{ClientReply, ReplyBody};
use dunlin_protocol::{Action, Counts, Millis, Mutation, OpId, Outcome, Status, Tick, Times};

use super::sending::SLOWEST_LINK;
use super::{Attempts, Event, IdSource, Kind, Refresh};

/// After this many refused operation ids, the coordinator generates the id.
const MAX_REDRAWS: u32 = 2;
/// The most time that replicas get to fetch chunks: half the default lifetime of an operation id.
const LONGEST_FETCH: Duration = Duration::from_secs(60);

/// Why a write with a [stale](is_stale) stamp is in doubt.
pub(crate) const STALE_STAMP: &str =
    "a clock stood still or jumped, so the write may have lost to an earlier one";

/// Whether an id that was generated `elapsed` ago is far behind a node's time.
pub(crate) fn is_stale(id: OpId, elapsed: Duration, now: Millis) -> bool {
    now > id.wall() + elapsed + Times::default().max_clock_skew
}

impl Event {
    pub(crate) fn is_overload(&self) -> bool {
        matches!(self, Self::Reply(ClientReply { body: ReplyBody::Outcome(it), .. }) if it.status == Status::Overloaded)
    }
}

impl Attempts {
    /// Returns whether the last refusal was for overload.
    pub(crate) fn is_shed(&self) -> bool {
        (self.refusal.as_ref()).is_some_and(|it| it.status == Status::Overloaded)
    }

    /// Lets a refusal for overload end the operation, unless it is in doubt.
    pub(crate) fn forbid_retry(&mut self) {
        self.may_retry_overload = false;
    }

    /// Counts an attempt that may have been carried out.
    pub(super) fn count(&mut self, now: Tick) {
        self.counted += 1;
        if self.kind == Kind::Write(IdSource::Coordinator) {
            return self.end();
        }
        self.advance(now);
    }

    /// Continues with the next node. Backs off after all of them have failed.
    pub(super) fn advance(&mut self, now: Tick) {
        self.next = self.next.wrapping_add(1);
        self.failures += 1;
        let is_last = self.failures >= self.nodes.len();
        if (is_last || self.failures == self.near)
            && self.unavailable
            && (!self.is_tried() || self.is_remote && self.counted == 0)
            && self.refusal.is_some()
        {
            if self.is_remote {
                return self.end();
            }
            self.done = self.refusal.clone();
        } else if is_last {
            self.pause(now);
        }
    }

    fn pause(&mut self, now: Tick) {
        self.failures = 0;
        self.unavailable = false;
        self.pause_until = now + self.backoff.next_delay();
    }

    /// Returns whether a reply confirms a plain write whose stamp is far older than the operation.
    /// A client generates such a stamp after its machine was paused, and only a first attempt is
    /// refused for it.
    pub(super) fn has_stale_stamp(&self, now: Tick, reply: &ClientReply) -> bool {
        let id = self.operation.op_id;
        let elapsed = self.timeout.saturating_sub(self.deadline.since(now));
        self.kind == Kind::Write(IdSource::Client)
            && matches!(&reply.body, ReplyBody::Outcome(it) if it.status == Status::Ok && it.version == id)
            && is_stale(id, elapsed, reply.now)
    }

    /// Extends the timeout once if replicas may lack chunks. Each chunk is at a quorum,
    /// but a slow or restarted replica may still have to fetch most of them. Its refusal becomes a
    /// timeout if another replica accepts or is silent.
    fn allow_fetching(&mut self, outcome: &Outcome) {
        if let Action::Write { mutation, .. } = &self.operation.action
            && let Mutation::PutChunked { manifest, .. } = mutation
            && matches!(outcome.status, Status::MissingChunks | Status::Timeout)
            && self.timeout == self.given
        {
            let seconds = manifest.value_len() / u64::from(SLOWEST_LINK);
            let more = Duration::from_secs(seconds).min(LONGEST_FETCH);
            (self.timeout, self.deadline) =
                (self.timeout.saturating_add(more), self.deadline + more);
        }
    }

    pub(super) fn judge(&mut self, now: Tick, outcome: Outcome) {
        self.allow_fetching(&outcome);
        match outcome.status {
            // A transaction's id is in its key, so only its caller can replace it.
            Status::NotApplied | Status::Redraw | Status::OpExpired | Status::ClockSkew
                if self.is_transaction
                    && (outcome.status == Status::NotApplied
                        || self.kind == Kind::Write(IdSource::Client) && !self.is_tried()) =>
            {
                self.done = Some(outcome)
            }
            // An earlier attempt found a condition false, and its answer was lost. The nodes make
            // such attempts, too, when a proposer is outbid or replaced. Nothing takes effect under
            // this id any more, so the write begins anew and gets a real answer.
            Status::NotApplied
                if matches!(
                    self.kind,
                    Kind::Write(IdSource::Client | IdSource::Coordinator)
                ) =>
            {
                (self.counted, self.timed_out) = (0, None);
                self.refusal = Some(outcome);
            }
            Status::Ok
            | Status::NotFound
            | Status::PreconditionFailed
            | Status::NotApplied
            | Status::NotANumber
            | Status::OpIdReused
            | Status::OutcomeUnknown => self.done = Some(outcome),
            Status::Timeout if outcome.is_too_large_now() && self.counted == 0 => {
                self.refusal = Some(Outcome::because(Status::ValueTooLarge, outcome.message));
                self.end();
            }
            Status::Timeout | Status::ReadTimeout => {
                self.timed_out = Some(outcome);
                self.count(now);
            }
            Status::UnknownKeyspace => self.displace(outcome),
            Status::Redraw => self.redraw(now, outcome),
            // The id came from another node's clock, which is far off. This reply brought this
            // node's time.
            Status::OpExpired | Status::ClockSkew
                if self.kind == Kind::Write(IdSource::Client) && !self.is_tried() =>
            {
                self.redraw(now, outcome);
            }
            Status::StaleEpoch | Status::NotReplica => {
                self.refusal = Some(outcome);
                self.refresh = Refresh::Wanted;
            }
            // Enough replicas are alive, but none of them answered in time. More time may help.
            Status::Unavailable
                if outcome.counts.need > 0 && outcome.counts.alive >= outcome.counts.need =>
            {
                self.too_short += 1;
                self.refusal = Some(outcome);
                self.advance(now);
                // A held transaction is refused early, until an attempt has too little time for
                // that.
                let is_last = self.pause_until.max(now) + super::sending::SHORTEST > self.deadline;
                if is_last && self.counted == 0 && self.done.is_none() && self.is_transaction {
                    self.end();
                }
            }
            // A suspect replica stays suspect until it is rebuilt.
            Status::Unavailable | Status::Suspect => {
                self.unavailable = true;
                self.refusal = Some(outcome);
                self.advance(now);
            }
            // The replicas that lack chunks are fetching them.
            Status::Overloaded | Status::MissingChunks => {
                // The operation may have waited in the key's queue until its time was over.
                self.too_short += 1;
                self.refusal = Some(outcome);
                self.next = self.next.wrapping_add(1);
                self.pause(now);
                // A last attempt with little time would turn a refusal into doubt.
                let least = (self.timeout / 2).min(super::sending::SHORTEST);
                let may_retry =
                    self.may_retry_overload && self.pause_until + least <= self.deadline;
                if self.is_shed() && self.counted == 0 && !may_retry {
                    self.end();
                }
            }
            // Only this node has the problem. Another one may accept the request, or this one may
            // do so later.
            status if status.is_retryable() => {
                self.refusal = Some(outcome);
                self.advance(now);
            }
            // No retry can resolve this call's own unanswered attempts either.
            Status::OpExpired if self.kind == Kind::Write(IdSource::Caller) && self.counted > 0 => {
                let why =
                    "the operation id has expired, and an earlier attempt may have been applied";
                self.done = Some(Outcome::because(Status::OutcomeUnknown, why));
            }
            // Every node will give the same answer from now on, and it says nothing about earlier
            // attempts: the keyspace may have been altered since.
            Status::OpExpired | Status::Forbidden | Status::InvalidLevel
                if self.kind == Kind::Write(IdSource::Caller) =>
            {
                self.refusal = Some(outcome);
                self.end();
            }
            Status::KeyspaceFull | Status::DiskFull
                if self.kind == Kind::Write(IdSource::Caller) && self.counted == 0 =>
            {
                self.refusal = Some(outcome);
                self.end();
            }
            // No node accepts such a request, so no earlier attempt was applied either.
            Status::InvalidKey
            | Status::InvalidArgument
            | Status::InvalidLevel
            | Status::ValueTooLarge
                if self.counted == 0 =>
            {
                self.done = Some(outcome);
            }
            // This refusal says nothing about earlier attempts, which may have been applied.
            _ if self.is_tried() => {
                self.refusal = Some(outcome);
                self.advance(now);
            }
            _ => self.done = Some(outcome),
        }
    }

    /// Handles an id that was too far from the node's time, or that the key may have forgotten.
    /// Nothing happened, and the reply brought the node's time.
    fn redraw(&mut self, now: Tick, outcome: Outcome) {
        match self.kind {
            Kind::Write(IdSource::Client) if !self.is_tried() => {
                self.redraws += 1;
                if self.redraws >= MAX_REDRAWS {
                    self.kind = Kind::Write(IdSource::Coordinator);
                }
            }
            _ => {
                self.refusal = Some(outcome);
                self.advance(now);
            }
        }
    }

    /// Returns the status of an operation without a definite answer. Only a write may still take
    /// effect.
    fn timeout_status(&self) -> Status {
        match self.kind {
            Kind::Write(_) => Status::Timeout,
            Kind::Read | Kind::Query => Status::ReadTimeout,
        }
    }

    /// Ends the operation, because there is no time or no node left.
    pub(super) fn end(&mut self) {
        let outcome = if self.counted == 0 && self.is_tried() {
            let refusal = self.refusal.clone().unwrap_or(Outcome::of(Status::Connect));
            self.refused_with = Some(refusal.into());
            // Release 0.1.0 of the Python package matches these words, so they never change.
            let ended = match &self.refusal {
                Some(refusal) => format!("this attempt ended with {}", refusal.status),
                None => "no node could be reached".to_owned(),
            };
            let message = format!("{ended}, but an earlier one may have been applied");
            let is_over = |refusal: &Outcome| {
                [Status::OpExpired, Status::UnknownKeyspace].contains(&refusal.status)
            };
            // Nobody answers for an expired id any more, or for a keyspace that was dropped.
            let status = if self.refusal.as_ref().is_some_and(is_over) {
                Status::OutcomeUnknown
            } else {
                Status::Timeout
            };
            Outcome::because(status, message)
        } else if self.counted > 0 {
            let counts = self
                .timed_out
                .as_ref()
                .map_or(Counts::default(), |o| o.counts);
            let message = match self
                .timed_out
                .take()
                .map(|o| o.message)
                .filter(|m| !m.is_empty())
            {
                Some(message) => message,
                None => {
                    format!(
                        "no definite answer within {} ms, in {} attempts",
                        self.timeout.as_millis(),
                        self.counted
                    )
                }
            };
            Outcome {
                counts,
                ..Outcome::because(self.timeout_status(), message)
            }
        } else {
            self.refusal.take().unwrap_or_else(|| {
                let message = format!(
                    "none of {} nodes could be reached in {} ms",
                    self.nodes.len(),
                    self.timeout.as_millis()
                );
                Outcome::because(Status::Connect, message)
            })
        };
        self.done = Some(outcome);
    }
}
