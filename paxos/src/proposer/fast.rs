//! The fast round: F3 and F4 of docs/protocol.md 1.13.
//!
//! The proposer guesses that its local replica has the current record, and sends a proposal with
//! its Prepare. If a replica does not accept it, the round has still served as that Prepare.

use std::time::Duration;

use dunlin_protocol::register::{
    PendingView, RecordView, RegisterReply, RegisterRequest, View, Want, combine,
};
use dunlin_protocol::{Answer, Ballot, Mark, Millis, Record, ReplicaSet, Tick};

use crate::config::Context;
#[cfg(test)]
use crate::explore::Rule;
use crate::tally::Vote;

use super::Proposer;
use super::ending::concerns_one;
use super::item::Item;
use super::state::{Found, State};

/// Bounds of the time by which a nearby replica may exceed the expected round trip.
const MIN_SLACK: Duration = Duration::from_millis(1);
const MAX_SLACK: Duration = Duration::from_millis(5);

/// A fast proposal in flight.
#[derive(Debug)]
pub(super) struct FastRound {
    base: RecordView,
    record: Record,
    next: Ballot,
    sent_at: Tick,
    /// The replicas that accepted, each with the ballot at which it holds `base`.
    accepted: Vec<(usize, Ballot)>,
    /// The views of the replicas that only promised.
    declined: Vec<(usize, View)>,
}

impl FastRound {
    /// Returns the views of all replicas that promised.
    fn views(&self, ballot: Ballot) -> Vec<(usize, View)> {
        let accepted = self.accepted.iter().map(|&(replica, base_ballot)| {
            let record = self.record.clone().into();
            let view = View {
                record: self.base.clone(),
                ballot: base_ballot,
                promised: self.next,
                pending: Some(Box::new(PendingView { ballot, record })),
            };
            (replica, view)
        });
        accepted.chain(self.declined.iter().cloned()).collect()
    }
}

impl Proposer {
    /// Lets the next round be a fast one, based on the record of the replica `local`. All deciding
    /// replicas are expected to answer within `round_trip`.
    pub fn allow_fast_round(&mut self, local: usize, round_trip: Duration) {
        (self.local, self.fast_round_trip) = (Some(local), round_trip);
    }

    /// Whether an operation that is submitted now could start a fast round.
    pub fn needs_ballot(&self, now: Millis) -> bool {
        matches!(self.state, State::Rest(_)) && self.next.as_ref().is_none_or(|it| it.until <= now)
    }

    /// Whether the proposer is reading its local replica for a fast round. The view is only a
    /// guess, so it need not be durable.
    pub fn is_guessing(&self) -> bool {
        matches!(self.state, State::Guess { .. })
    }

    /// Whether the proposer's last decision was a fast round, for the only recent write of its key,
    /// or its key holds a decision. It then remembers nothing that the record does not.
    pub fn has_cold_key(&self) -> bool {
        let is_alone = |record: &Record| record.lineage.iter().all(|it| it.op_id == record.op_id);
        self.holds_decision
            && self
                .next
                .as_ref()
                .is_none_or(|it| !it.record.head().is_claimed())
            || self.ballot.is_fast() && self.next.as_ref().is_some_and(|it| is_alone(&it.record))
    }

    /// Returns the replicas that a fast round has waited for in vain since the last call.
    pub fn take_overdue(&mut self) -> ReplicaSet {
        std::mem::take(&mut self.overdue)
    }

    /// F3: reads the local replica, or continues with P1 if the round cannot be fast.
    pub(super) fn guess(&mut self, cx: &mut Context<'_>, local: usize) {
        let are_writes = self.queue.iter().all(|it| it.attempt.action.is_write());
        if !(are_writes && self.single == 0 && self.quorums.is_settled()) {
            return self.prepare(cx);
        }
        self.answer_held();
        self.gather();
        self.begin_round(cx, State::Guess { local });
        self.timer = cx.now.tick + MAX_SLACK.max(self.fast_round_trip / 4);
        self.send(local, RegisterRequest::Read { want: Want::ALL });
    }

    /// F3: evaluates the operations against the local replica's record.
    pub(super) fn guessed(&mut self, cx: &mut Context<'_>, view: View) {
        let current = view.record;
        let is_whole = current.lineage.is_some() && current.content.is_some();
        // A quorum read finds a plain value expired without a decision. So the value may count as
        // live only after a quorum has promised (2.3).
        let may_expire_unseen = view.ballot.is_zero() && current.head.expires_at.is_some();
        #[cfg(test)]
        let may_expire_unseen = may_expire_unseen && self.broken != Some(Rule::ExpiryNeedsPromises);
        let may_be_over = may_expire_unseen || current.head.is_expired(cx.now.wall);
        if !is_whole || view.pending.is_some() || may_be_over {
            return self.prepare(cx);
        }
        self.gather();
        let generated = self.draw_past(cx, self.ballot_floor());
        let Some(ballot) = generated.ok().and_then(Ballot::to_fast) else {
            return self.prepare(cx);
        };
        self.ballot = ballot;
        (self.has_prepared, self.is_outbid, self.unreserved) = (true, false, None);
        (self.undecided_at, self.is_bypassing) = (ReplicaSet::EMPTY, false);
        let found = Found {
            current,
            has_entry: !view.ballot.is_zero(),
            stable: false,
            holders: ReplicaSet::EMPTY,
        };
        self.evaluate(cx, found);
    }

    /// F3: proposes `result` if it applies every operation. A guess justifies no other answer.
    pub(super) fn propose_fast(
        &mut self,
        cx: &mut Context<'_>,
        base: RecordView,
        result: &RecordView,
    ) {
        #[cfg(test)]
        if self.broken == Some(Rule::GuessAnswersNothing) && base.head == result.head {
            self.finish_decided(0);
            return self.begin(cx);
        }
        let is_first = |it: &Item| it.is_proposed && !it.sent && !it.in_doubt;
        let applies_all = !self.batch.is_empty() && self.batch.iter().all(is_first);
        // An upload waits only for a quorum, so the last replica often lacks a manifest's chunks.
        let record = result
            .to_record()
            .filter(|it| applies_all && it.content.manifest().is_none());
        let (Some(record), Ok(next)) = (record, cx.clock.draw_above(self.ballot, cx.now.wall))
        else {
            self.memory.withdraw();
            for item in &mut self.batch {
                (item.is_proposed, item.ending) = (false, None);
            }
            return self.prepare(cx);
        };
        Mark::Proposes.meet();
        let record = self.remember(cx, record);
        self.batch.iter_mut().for_each(|item| item.sent = true);
        let request = RegisterRequest::Fast {
            ballot: self.ballot,
            base: base.head.stamp,
            record: record.clone(),
            next,
            want: Want {
                lineage: true,
                value_upto: self.config.inline_value_bytes,
            },
        };
        let round = FastRound {
            base,
            record,
            next,
            sent_at: cx.now.tick,
            accepted: Vec::new(),
            declined: Vec::new(),
        };
        self.begin_round(cx, State::Fast(Box::new(round)));
        // Followers get the record with its Commit.
        for replica in self.quorums.followers().iter() {
            self.tally.count(replica, Vote::NotSent);
        }
        for replica in self.quorums.deciding().iter() {
            self.send(replica, request.clone());
        }
    }

    /// F4: counts an answer, and ends the round unless the remaining answers are worth a wait.
    pub(super) fn count_fast(
        &mut self,
        cx: &mut Context<'_>,
        replica: usize,
        answer: Answer,
        skewed: bool,
    ) {
        let State::Fast(round) = &mut self.state else {
            return;
        };
        let vote = match answer {
            Answer::Reply(RegisterReply::AcceptedFast {
                ballot,
                base_ballot,
            }) if ballot == self.ballot => {
                round.accepted.push((replica, base_ballot));
                Vote::Yes
            }
            Answer::Reply(RegisterReply::Promise(view))
                if !skewed && view.promised == round.next =>
            {
                round.declined.push((replica, view));
                Vote::Yes
            }
            // The replica has seen this request before, and may have accepted it.
            Answer::Reply(RegisterReply::Reject { max }) if max == round.next => Vote::Lost,
            answer => Vote::against(&answer, skewed),
        };
        self.tally.count(replica, vote);
        let (accepted, sent_at) = (round.accepted.len(), round.sent_at);
        let deciding = self.quorums.deciding();
        let is_chosen = accepted == deciding.len();
        #[cfg(test)]
        let is_chosen =
            is_chosen || self.broken == Some(Rule::FastNeedsAll) && accepted >= self.quorums.size();
        if is_chosen {
            return self.choose_fast(cx);
        }
        if !self.quorums.is_quorum(self.tally.yes()) && self.tally.is_possible(&self.quorums) {
            return;
        }
        let open = deciding.without(self.tally.answered()).len();
        // The next round will be refused too, and so cannot withdraw the proposal. Only the
        // remaining answers can make the failure definite.
        if open > 0
            && self.tally.is_blocked(&self.quorums)
            && self.tally.status().is_some_and(concerns_one)
        {
            return;
        }
        if accepted + open == deciding.len() || open > 0 && self.needs_certainty() {
            let usual = self.fast_round_trip.max(cx.now.tick.since(sent_at));
            let slack = usual.clamp(MIN_SLACK, MAX_SLACK).max(usual / 16);
            self.timer = self.timer.min(sent_at + usual + slack);
        } else {
            self.fall_back(cx);
        }
    }

    fn choose_fast(&mut self, cx: &mut Context<'_>) {
        if let State::Fast(round) = std::mem::replace(&mut self.state, State::BackOff) {
            Mark::FastChosen.meet();
            let FastRound { record, next, .. } = *round;
            self.state = State::Accept { record, next };
            self.choose(cx);
        }
    }

    /// Whether an operation is likely to fail. If the remaining answers void the proposal, the
    /// operation is not tried, so its outcome cannot become unknown.
    fn needs_certainty(&self) -> bool {
        let State::Fast(round) = &self.state else {
            return false;
        };
        if self.is_void(round) {
            return false;
        }
        if !self.quorums.is_quorum(self.tally.yes()) {
            return self.tally.is_blocked(&self.quorums);
        }
        let views = round.views(self.ballot);
        let head = combine(&views, &self.quorums).current.find(&views).head;
        let may_fail = |it: &Item| {
            !it.attempt.tried && (it.is_conditional() || head.reach >= it.attempt.op_id)
        };
        ![round.base.head.stamp, round.record.stamp].contains(&head.stamp)
            && self.batch.iter().any(may_fail)
    }

    /// Whether a quorum will never store the proposal, so that F2 always leaves it out.
    fn is_void(&self, round: &FastRound) -> bool {
        self.quorums.is_quorum(self.unaffected(round))
    }

    /// The replicas that have not stored the proposal, and never will.
    fn unaffected(&self, round: &FastRound) -> ReplicaSet {
        #[cfg(test)]
        if self.broken == Some(Rule::FastIsTried) {
            return self.quorums.all();
        }
        let declined: ReplicaSet = round.declined.iter().map(|(replica, _)| *replica).collect();
        declined.or(self.tally.untouched())
    }

    /// Stops waiting for the replicas that have not answered a fast round or its guess.
    pub(super) fn fast_timeout(&mut self, cx: &mut Context<'_>) {
        if let State::Guess { local } = self.state {
            self.overdue.insert(local);
            return self.prepare(cx);
        }
        self.overdue = self.quorums.all().without(self.tally.answered());
        self.fall_back(cx);
    }

    /// F4: continues with P2 if a quorum has promised, and otherwise as after a failed Prepare.
    fn fall_back(&mut self, cx: &mut Context<'_>) {
        let State::Fast(round) = std::mem::replace(&mut self.state, State::BackOff) else {
            return;
        };
        let is_void = self.is_void(&round);
        if is_void {
            Mark::FastIsVoid.meet();
        }
        let holders = self.quorums.all().without(self.unaffected(&round));
        for item in &mut self.batch {
            (item.is_proposed, item.sent, item.in_doubt) = (false, !is_void, !is_void);
            item.expose(holders);
        }
        if self.quorums.is_quorum(self.tally.yes()) {
            Mark::FastFallsBack.meet();
            let views = round.views(self.ballot);
            self.proposed = std::mem::replace(&mut self.ballot, round.next);
            self.state = State::Prepare { views };
            self.combine(cx);
        } else if self.tally.is_possible(&self.quorums) {
            self.retry_after_timeout(cx);
        } else if self.tally.status().is_some_and(concerns_one) {
            // The replicas refused the record. The operation may turn out not to need one.
            self.prepare(cx);
        } else {
            self.conclude(cx);
        }
    }
}
