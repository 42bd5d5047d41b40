//! The spans of requests that a coordinator sends, and of the rounds that they form.
//!
//! A round is the calls of one kind that an operation or a proposer makes in a row. It ends when
//! its owner continues, or else with its last call. A call ends with its reply, even if nobody
//! awaits it: an operator looks for the replica that a quorum did without.

use dunlin_protocol::message::{PeerReplyBody, PeerRequest};
use dunlin_protocol::{NodeId, Tick, TraceParent};

use super::span::step_of;
use super::{Ending, Span, SpanKind, Tracer};
use crate::core::dispatch::RequestId;
use crate::core::reply_to::ReplyTo;

/// Maximum number of further requests whose traces show a round that they share.
const MAX_SHARERS: usize = 64;

/// Why a coordinator sends a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cause {
    /// For this request, outside of any round.
    Request(ReplyTo),
    /// In a round of the operation with this number, which serves this request.
    Operation(u64, ReplyTo),
    /// In this round of the proposer with this number.
    Proposer { number: u64, round: u32 },
}

/// A traced request that waits for its reply.
pub(super) struct Call {
    pub(super) span: Span,
    round: Option<u64>,
}

/// A traced round that has not ended.
pub(super) struct Round {
    span: Span,
    /// The number of its operation or proposer, and of the proposer's round.
    owner: RoundKey,
    open_calls: usize,
    /// The spans of the other requests that wait for it.
    sharers: Vec<(u128, u64)>,
}

impl Round {
    pub(super) fn is_answered(&self) -> bool {
        self.open_calls == 0
    }
}

/// Identifies one round of a state machine.
#[derive(Clone, Copy, PartialEq, Debug)]
struct RoundKey {
    number: u64,
    round: u32,
}

impl Tracer {
    /// Begins the span of a request that is about to be sent, if its cause is traced.
    pub(crate) fn call(
        &mut self,
        cause: Cause,
        to: NodeId,
        id: RequestId,
        request: &PeerRequest,
        now: Tick,
    ) {
        let (kind, step) = match step_of(request) {
            Some(step) => (SpanKind::Call, step),
            None => (SpanKind::HandOver, ""),
        };
        let (place, round) = match cause {
            Cause::Request(served) => (self.served.get(&served).map(|it| it.span.place()), None),
            Cause::Operation(number, served) => {
                let round = self.present_round(RoundKey { number, round: 0 }, step, now);
                let round = round.or_else(|| {
                    let mut all = self.waiting(number, step);
                    if self.served.contains_key(&served) {
                        all.insert(0, served);
                    }
                    self.begin_round(RoundKey { number, round: 0 }, step, &all, now)
                });
                (round.map(|id| self.rounds[&id].span.place()), round)
            }
            Cause::Proposer { number, round } => {
                let owner = RoundKey { number, round };
                let round = (self.present_round(owner, step, now))
                    .or_else(|| self.begin_round(owner, step, &self.waiting(number, step), now));
                (round.map(|id| self.rounds[&id].span.place()), round)
            }
        };
        let Some(place) = place else {
            return;
        };
        // The ids of a busy proposer come round again.
        self.end_call(id, Ending::NO_ANSWER, now);
        if !self.has_capacity() {
            return self.emptied.extend(round);
        }
        if let Some(round) = round.and_then(|id| self.rounds.get_mut(&id)) {
            round.open_calls += 1;
        }
        let mut span = self.begin(place, (kind, step), now);
        span.peer = Some(to);
        self.calls.insert(id, Call { span, round });
    }

    /// Returns the traced requests that wait for a proposer or a leading read. The first one gets
    /// the calls, because a frame carries one trace. A Commit ends the wait of the oldest, and
    /// other rounds are the first chance of the newest.
    fn waiting(&self, proposer: u64, step: &str) -> Vec<ReplyTo> {
        let (stream, request_id) = (0, 0);
        let first = |proposer| (proposer, Tick(0), ReplyTo { stream, request_id });
        let all = self.proposed.range(first(proposer)..first(proposer + 1));
        let all = all.map(|(_, _, to)| *to);
        match step {
            "commit" => all.take(1 + MAX_SHARERS).collect(),
            _ => all.rev().take(1 + MAX_SHARERS).collect(),
        }
    }

    /// Returns the open round that a call belongs to. Leaves the owner's round if it is another.
    fn present_round(&mut self, owner: RoundKey, step: &str, now: Tick) -> Option<u64> {
        let id = *self.latest.get(&owner.number)?;
        let round = self.rounds.get(&id)?;
        if (round.owner, round.span.step) == (owner, step) {
            return Some(id);
        }
        self.leave_round(id, now);
        None
    }

    /// Begins a round for these requests, unless the first one is not traced.
    fn begin_round(
        &mut self,
        owner: RoundKey,
        step: &'static str,
        served: &[ReplyTo],
        now: Tick,
    ) -> Option<u64> {
        let (first, others) = served.split_first()?;
        let place = self.served.get(first)?.span.place();
        if !self.has_capacity() {
            return None;
        }
        let span = self.begin(place, (SpanKind::Round, step), now);
        let id = span.id;
        self.served.get_mut(first)?.round = Some(id);
        let others = others.iter().filter_map(|to| self.served.get(to));
        let round = Round {
            span,
            owner,
            open_calls: 0,
            sharers: others.map(|it| it.span.place()).collect(),
        };
        self.rounds.insert(id, round);
        self.latest.insert(owner.number, id);
        Some(id)
    }

    /// Ends a round whose owner continues. One that it did not wait for, as with most Commits,
    /// lasts until its last call ends.
    pub(super) fn leave_round(&mut self, id: u64, now: Tick) {
        if self.rounds.get(&id).is_some_and(|it| it.span.start < now) {
            self.end_round(id, now);
        }
    }

    pub(super) fn end_round(&mut self, id: u64, now: Tick) {
        let Some(round) = self.rounds.remove(&id) else {
            return;
        };
        if self.latest.get(&round.owner.number) == Some(&id) {
            self.latest.remove(&round.owner.number);
        }
        for place in round.sharers {
            let mut copy = self.begin(place, (SpanKind::Round, round.span.step), round.span.start);
            copy.link = TraceParent::new(round.span.trace, id, true);
            self.finish(copy, None, now);
        }
        self.finish(round.span, None, now);
    }

    /// Returns the context that goes with a request, if it is traced.
    #[inline]
    pub(crate) fn context_of(&self, id: RequestId) -> Option<TraceParent> {
        let call = self.calls.get(&id)?;
        TraceParent::new(call.span.trace, call.span.id, true)
    }

    /// Ends the span of a request that a node has answered, if it has one.
    #[inline]
    pub(crate) fn replied(&mut self, from: NodeId, id: RequestId, body: &PeerReplyBody, now: Tick) {
        if (self.calls.get(&id)).is_some_and(|call| call.span.peer == Some(from)) {
            self.end_call(id, body.into(), now);
        }
    }

    /// Ends the span of a request, if it has one.
    pub(crate) fn end_call(&mut self, id: RequestId, ending: Ending, now: Tick) {
        let Some(Call { span, round }) = self.calls.remove(&id) else {
            return;
        };
        if let Some(round) = round.and_then(|id| self.rounds.get_mut(&id)) {
            round.open_calls -= 1;
            if round.is_answered() {
                self.emptied.push(round.span.id);
            }
        }
        self.finish(span, Some(ending), now);
    }

    pub(super) fn end_calls(&mut self, which: impl Fn(&Span) -> bool, ending: Ending, now: Tick) {
        let calls = self.calls.iter().filter(|(_, call)| which(&call.span));
        for id in Vec::from_iter(calls.map(|(id, _)| *id)) {
            self.end_call(id, ending, now);
        }
    }
}
