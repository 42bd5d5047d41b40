//! `Proposer`: the serial path of one key at one node (docs/protocol.md 1.5 to 2.1).
//!
//! This file has the operations that wait, and the rounds: ballots, answers and back-off.
//! `deciding.rs` has the steps from the promises to the proposal, `fetching.rs` those that read
//! missing parts of a record, and `committing.rs` those after the decision. `contending.rs` lets
//! compare-and-sets take turns, `fast.rs` has the fast round, and `timing.rs` the timeouts. What an
//! operation does to a record is judged in [`judge`](crate::judge).

mod committing;
mod contending;
mod deciding;
mod ending;
mod fast;
mod fetching;
mod item;
mod state;
#[cfg(test)]
mod tests;
mod timing;
mod turns;
mod waiting;

use std::collections::VecDeque;
use std::time::Duration;

use dunlin_protocol::register::{RegisterReply, RegisterRequest, Want};
use dunlin_protocol::{
    Ancestor, Answer, Ballot, DrawError, Mark, Millis, Quorums, ReplicaSet, Stamp, Status, Tick,
};

use crate::attempt::Attempt;
use crate::backoff::Backoff;
use crate::config::{Config, Context};
use crate::effect::{Effect, Ending};
#[cfg(test)]
use crate::explore::Rule;
use crate::memory::Memory;
use crate::tally::{Tally, Vote};

use self::item::Item;
use self::state::{Commit, Next, State};
use self::turns::Turns;
pub use self::waiting::Overdue;

/// Decides the serial operations on one key: reads, writes and outcome queries.
///
/// Hand it operations with [`submit`](Self::submit), each answer with [`handle`](Self::handle), and
/// call [`handle_timeout`](Self::handle_timeout) when the time of
/// [`poll_timeout`](Self::poll_timeout) has come. After each call, drain
/// [`poll_effect`](Self::poll_effect). Operations that arrive during a round wait, and the next one
/// decides them together.
///
/// A proposer belongs to one epoch, since its quorums do. Dropping it is safe at any time: it is as
/// if the coordinator had crashed.
///
/// Late and repeated answers are ignored, and answers that make no sense count as a refusal.
/// Nothing that a replica sends makes the proposer panic.
#[derive(Debug)]
pub struct Proposer {
    config: Config,
    quorums: Quorums,
    nearest: usize,
    /// The usual round trips to a quorum, and to the farthest replica.
    round_trips: (Duration, Duration),
    /// The local replica, if the next round may be fast.
    local: Option<usize>,
    /// The time in which all deciding replicas usually answer a fast round.
    fast_round_trip: Duration,
    /// The replicas that a fast round has waited for in vain.
    overdue: ReplicaSet,
    /// Whether the driver takes [`Effect::Notify`].
    notifies: bool,
    /// Whether the key holds the decision of a transaction, and X13 applies.
    holds_decision: bool,
    /// Whether the present ballot came from a Prepare, and not with the last decision.
    has_prepared: bool,
    /// When the last proposal was chosen.
    chosen_at: Tick,
    /// Whether the ballot was rejected although it is recent, and no other one is generated yet.
    is_outbid: bool,
    backoff: Backoff,
    /// How many rounds timed out since the last decision. Each doubles the timeout of the next, or
    /// a proposer would never end if answers take longer than the timeout.
    timeouts: u32,

    /// Operations that wait for a round.
    queue: VecDeque<Item>,
    /// The operations of the present round, in the order in which they are applied.
    batch: Vec<Item>,
    /// Operations that are decided, but wait for replicas to commit the record.
    owed: Vec<Item>,
    /// The last chosen record, if `owed` waited for its Commits when the present round began.
    interrupted: Option<Box<Commit>>,
    /// Replicas that did not have the record that their last Commit named.
    lacking: ReplicaSet,
    /// Operations that won against others that still wait. They are answered after these, in the
    /// next round. Otherwise the same client would be first again, and win every time.
    winners: Vec<Item>,
    /// The compare-and-sets that take turns, once the key is contested again and again.
    turns: Turns,
    waiters: Option<Box<waiting::Waiters>>,
    /// How many of the next rounds take a single operation. Replicas have refused a round, and the
    /// reason may be only one of its operations.
    single: usize,
    /// The replicas that showed the record on which this round builds, if it is not stable.
    undecided_at: ReplicaSet,
    /// Whether this round's Prepare has left replicas out.
    is_bypassing: bool,
    /// Whether the last round that failed did so for lack of chunks.
    has_lacked_chunks: bool,
    /// How many replicas have promised in this round.
    promised: usize,
    /// Since when the clock has been without a reserve.
    unreserved: Option<Tick>,
    memory: Memory,
    next: Option<Next>,

    state: State,
    round: u32,
    tally: Tally,
    timer: Tick,
    /// When the first operation of the round expires.
    deadline: Millis,
    ballot: Ballot,
    /// The ballot of the last proposal.
    proposed: Ballot,
    seen: Stamp,
    /// The highest future stamp or ballot that a replica has shown. Ballots must exceed it (2.7).
    future: Stamp,
    /// Whether all replicas accept successors. Otherwise a future stamp counts as a refusal.
    has_successors: bool,
    /// Whether the lineage gets the results of increments and appends.
    keeps_results: bool,
    effects: VecDeque<Effect>,
    #[cfg(test)]
    broken: Option<Rule>,
}

impl Proposer {
    /// Creates a proposer. Proposers of one key need different values of `backoff_seed`, so that
    /// they do not reject each other again and again.
    pub fn new(config: Config, quorums: Quorums, backoff_seed: u64) -> Self {
        Self {
            config,
            quorums,
            nearest: 0,
            round_trips: Default::default(),
            local: None,
            fast_round_trip: Duration::ZERO,
            overdue: ReplicaSet::EMPTY,
            notifies: false,
            holds_decision: false,
            has_prepared: false,
            chosen_at: Tick(0),
            is_outbid: false,
            backoff: Backoff::new(backoff_seed),
            timeouts: 0,
            queue: VecDeque::new(),
            batch: Vec::new(),
            owed: Vec::new(),
            interrupted: None,
            lacking: ReplicaSet::EMPTY,
            winners: Vec::new(),
            turns: Turns::default(),
            waiters: None,
            single: 0,
            undecided_at: ReplicaSet::EMPTY,
            is_bypassing: false,
            has_lacked_chunks: false,
            promised: 0,
            unreserved: None,
            memory: Memory::default(),
            next: None,
            state: State::Rest(None),
            round: 0,
            tally: Tally::default(),
            timer: Tick::NEVER,
            deadline: Millis::NONE,
            ballot: Ballot::ZERO,
            proposed: Ballot::ZERO,
            seen: Stamp::ZERO,
            future: Stamp::ZERO,
            has_successors: true,
            keeps_results: false,
            effects: VecDeque::new(),
            #[cfg(test)]
            broken: None,
        }
    }

    /// The round whose answers count now.
    #[cfg(test)]
    pub(crate) fn round(&self) -> u32 {
        self.round
    }

    #[cfg(test)]
    pub(crate) fn break_rule(&mut self, rule: Option<Rule>) {
        self.broken = rule;
        self.memory.trusts_all = rule == Some(Rule::OwnMemory);
    }

    /// Sets the replica that is asked for values of any size. The default is replica 0.
    pub fn set_nearest(&mut self, replica: usize) {
        self.nearest = replica;
    }

    /// Sets the usual round trips to a quorum and to the farthest replica. Timeouts and backoffs
    /// grow with them.
    pub fn set_round_trips(&mut self, quorum: Duration, farthest: Duration) {
        self.round_trips = (quorum, farthest);
    }

    /// Sets whether the proposer may continue from a future stamp (docs/protocol.md 2.7).
    pub fn set_successors(&mut self, are_allowed: bool) {
        self.has_successors = are_allowed;
    }

    /// Lets records carry the results of increments and appends, so that retries learn them.
    pub fn keep_results(&mut self) {
        self.keeps_results = true;
    }

    /// Lets the Commits that no operation waits for leave as [`Effect::Notify`].
    pub fn allow_notifications(&mut self) {
        self.notifies = true;
    }

    /// Says that the key holds the decision of a transaction, whose release needs no Accept (X13).
    pub fn note_decision(&mut self) {
        self.holds_decision = true;
    }

    /// Takes an operation. `number` names it in [`Effect::Finish`], which comes exactly once.
    pub fn submit(&mut self, cx: &mut Context<'_>, number: u64, attempt: Attempt) {
        self.submit_with_slack(cx, number, attempt, Duration::ZERO);
    }

    /// Takes an operation like [`submit`](Self::submit). If it is a write to a contested key, it
    /// may be held back for up to `slack`, so that the clients take turns.
    pub fn submit_with_slack(
        &mut self,
        cx: &mut Context<'_>,
        number: u64,
        attempt: Attempt,
        slack: Duration,
    ) {
        let mut item = Item::new(number, attempt);
        // A coordinator raises its clock to the operation's id before it works on it (1.1).
        if cx.clock.observe(item.attempt.op_id, cx.now.wall).is_err() {
            return self.finish(item, Ending::ClockSkew);
        }
        if !slack.is_zero() && item.attempt.action.is_write() && item.attempt.step.is_none() {
            // A blind write waits for one turn at a time, also behind a long queue.
            let hold = item.attempt.compares().then(|| self.longest_hold());
            item.held_until = Some(cx.now.tick + hold.map_or(slack, |it| it.min(slack)));
        }
        let has_turn = self.take_turn(cx, &item);
        let is_due = matches!(self.state, State::Rest(_)) && !self.awaits_turn(cx, &item);
        let place = if has_turn { 0 } else { self.queue.len() };
        self.queue.insert(place, item);
        if is_due {
            self.begin(cx);
        } else if !matches!(self.state, State::Rest(_)) {
            // The round trips may have become shorter since the wait began.
            self.timer = self.timer.min(self.round_ends_at(cx));
        }
    }

    /// Takes a replica's answer to the request of this round.
    ///
    /// Answers to Commits count even if later requests have followed them. Hand over at least that
    /// to the oldest open Commit of each replica, or an operation that needs more than a quorum
    /// waits for as long as its key is busy.
    pub fn handle(&mut self, cx: &mut Context<'_>, replica: usize, round: u32, answer: Answer) {
        if !self.quorums.all().contains(replica) {
            return;
        }
        // The clock learns from every answer, even from a late one.
        let highest = answer.highest_stamp();
        let is_future = cx.clock.observe(highest, cx.now.wall).is_err();
        // Unless the clock is confirmed, it may be the one that is wrong.
        let skewed = is_future && !(cx.clock.is_confirmed() && self.has_successors);
        if !is_future && !highest.is_successor() {
            self.seen = self.seen.max(highest);
        } else if !is_future || self.has_successors {
            self.future = self.future.max(highest);
        }
        self.note_commit(replica, round, &answer);
        if self.is_late(&answer) {
            return;
        }
        if let State::Rest(_) = self.state {
            return self.handle_committing(cx, replica, round, &answer);
        }
        if round != self.round || self.tally.has_answered(replica) {
            return;
        }
        match (&mut self.state, answer) {
            (State::Guess { .. }, Answer::Reply(RegisterReply::View(view))) if !skewed => {
                self.guessed(cx, view)
            }
            (State::Guess { .. }, _) => self.prepare(cx),
            (State::Fast(_), answer) => self.count_fast(cx, replica, answer, skewed),
            (State::Prepare { views }, Answer::Reply(RegisterReply::Promise(view)))
                if !skewed && view.promised == self.ballot =>
            {
                views.push((replica, view));
                self.count(cx, replica, Vote::Yes);
            }
            (State::Accept { .. }, Answer::Reply(RegisterReply::Accepted { .. })) => {
                self.count(cx, replica, Vote::Yes)
            }
            (State::Prepare { .. } | State::Accept { .. }, answer) => {
                self.count(cx, replica, Vote::against(&answer, skewed));
            }
            (State::Fetch { .. }, Answer::Reply(RegisterReply::View(view))) => {
                self.fetched(cx, replica, &view);
            }
            (State::Fetch { is_overloaded, .. }, answer) => {
                *is_overloaded |= matches!(
                    answer,
                    Answer::Refused {
                        status: Status::Overloaded,
                        ..
                    }
                );
                self.fetch_next(cx);
            }
            (State::Rest(_) | State::BackOff, _) => {}
        }
    }

    /// Returns the next effect, if there is one.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        let undecided = self.queue.len() + self.batch.len() + self.winners.len();
        debug_assert!(
            undecided == 0 && self.turns.is_empty()
                || self.turns.open.is_some()
                || !matches!(self.state, State::Rest(_)),
            "operations wait only for a round or a turn"
        );
        let effect = self.effects.pop_front();
        if effect.is_none() && self.is_idle() {
            // It may stay for long. A driver keeps many of them.
            self.queue.shrink_to_fit();
            self.effects.shrink_to_fit();
            self.turns.shrink_to_fit();
        }
        effect
    }

    /// Whether the proposer has nothing to do. It is still worth keeping for a while: it may decide
    /// the next operations in one round trip, and remembers the last ones.
    pub fn is_idle(&self) -> bool {
        self.poll_timeout().is_none() && self.owed.is_empty() && self.effects.is_empty()
    }

    /// The highest stamp or ballot that this proposer has seen or used.
    pub fn highest_seen(&self) -> Stamp {
        self.seen.max(self.ballot)
    }

    /// The time after which replicas must refuse the requests of this round (docs/protocol.md 1.2).
    pub fn deadline(&self) -> Millis {
        self.deadline
    }

    /// The number of bytes that the proposer keeps while it is idle.
    pub fn byte_len(&self) -> usize {
        let pair = size_of::<Ancestor>();
        let of = |next: &Next| next.record.content.byte_len() + next.record.lineage.len() * pair;
        // The nodes of a map are half full at worst.
        let memory = self.memory.lineage().pairs() * 2 * pair;
        size_of::<Self>() + memory + self.next.as_ref().map_or(0, of)
    }

    /// Whether the answer accepts an earlier proposal. It says nothing about the present one,
    /// whichever request it came back for.
    fn is_late(&self, answer: &Answer) -> bool {
        #[cfg(test)]
        if self.broken == Some(Rule::AcceptedBallot) {
            return false;
        }
        let accepted = match answer {
            Answer::Reply(RegisterReply::Accepted { ballot }) => Some(*ballot),
            _ => None,
        };
        accepted.is_some_and(|ballot| ballot != self.ballot)
    }

    fn count(&mut self, cx: &mut Context<'_>, replica: usize, vote: Vote) {
        self.tally.count(replica, vote);
        if self.quorums.is_quorum(self.tally.yes()) {
            match self.state {
                State::Accept { .. } => self.choose(cx),
                _ => self.combine(cx),
            }
        } else if !self.tally.is_possible(&self.quorums) {
            self.give_round_up(cx);
        }
    }

    /// Starts a round with the operations that wait, or rests if there are none.
    fn begin(&mut self, cx: &mut Context<'_>) {
        if self.batch.is_empty() && self.queue.is_empty() {
            self.answer_held();
            return self.rest(cx);
        }
        self.interrupt_commit(cx);
        match (self.next.take(), self.local.take()) {
            (Some(next), _) if cx.now.wall < next.until => {
                self.gather();
                self.reuse_ballot(cx, next);
            }
            (_, Some(local)) => self.guess(cx, local),
            _ => self.prepare(cx),
        }
    }

    /// Takes operations for the next round from the queue, after those of the last one that are
    /// still undecided.
    fn gather(&mut self) {
        self.wake_for_release();
        let most = match self.single {
            0 => self.config.batch.max(1),
            _ => 1,
        };
        self.single = self.single.saturating_sub(1);
        self.put_back(most);
        let free = (most - self.batch.len()).min(self.sort_queue());
        self.batch.extend(self.queue.drain(..free));
        for item in &mut self.batch {
            self.seen = self.seen.max(item.attempt.op_id);
        }
        let ids = self.batch.iter().map(|item| item.attempt.op_id.wall());
        if let Some(first) = ids.min() {
            self.deadline = first + self.config.times.op_lifetime;
        }
        if self.batch.len() > 1 {
            Mark::OperationsCombined.meet();
        }
    }

    /// Puts operations of the round back into the queue, so that this many are left.
    fn put_back(&mut self, most: usize) {
        while self.batch.len() > most {
            let last = self.batch.pop().expect("there are more");
            self.queue.push_front(last);
        }
    }

    /// P1: asks all replicas for a promise.
    fn prepare(&mut self, cx: &mut Context<'_>) {
        self.prepare_without(cx, ReplicaSet::EMPTY);
    }

    /// P1, as if the requests to the replicas `bypassed` were lost.
    fn prepare_without(&mut self, cx: &mut Context<'_>, bypassed: ReplicaSet) {
        (self.undecided_at, self.is_bypassing) = (ReplicaSet::EMPTY, !bypassed.is_empty());
        self.answer_held();
        self.leave_accept();
        self.gather();
        if self.batch.is_empty() {
            return self.rest(cx);
        }
        #[cfg(test)]
        if self.broken == Some(Rule::NextOnce)
            && let Some(next) = self.next.take()
        {
            return self.reuse_ballot(cx, next);
        }
        let ballot = match self.draw_past(cx, self.ballot_floor()) {
            Ok(ballot) => ballot,
            Err(error) => return self.do_without_stamp(cx, error),
        };
        self.ballot = ballot;
        (self.has_prepared, self.is_outbid) = (true, false);
        self.unreserved = None;
        self.begin_round(cx, State::Prepare { views: Vec::new() });
        let inline = Want {
            lineage: true,
            value_upto: self.config.inline_value_bytes,
        };
        for replica in bypassed.iter() {
            self.tally.count(replica, Vote::Lost);
        }
        for replica in self.quorums.all().without(bypassed).iter() {
            let want = if replica == self.nearest {
                Want::ALL
            } else {
                inline
            };
            self.send(replica, RegisterRequest::Prepare { ballot, want });
        }
    }

    /// Generates a stamp above `floor`.
    fn draw_past(&self, cx: &mut Context<'_>, floor: Stamp) -> Result<Stamp, DrawError> {
        if self.has_successors {
            cx.clock.draw_past(floor, cx.now.wall)
        } else {
            cx.clock.draw_above(floor, cx.now.wall)
        }
    }

    /// The stamp that a new ballot must exceed.
    fn ballot_floor(&self) -> Stamp {
        self.highest_seen().max(self.future)
    }

    /// Handles a clock that gives no stamp. Tries again later if the clock only waits for its
    /// reserve to become durable. If that takes long, the disk hangs, and another node should
    /// decide the operations. Those that may still be decided wait, so that their clients are not
    /// left in doubt.
    fn do_without_stamp(&mut self, cx: &mut Context<'_>, error: DrawError) {
        let since = *self.unreserved.get_or_insert(cx.now.tick);
        let is_long = cx.now.tick.since(since) >= self.config.round_timeout;
        if error != DrawError::NoReserve || is_long {
            self.finish_where(|item| !item.in_doubt, |_| Ending::Clock(error));
        }
        self.try_again(cx);
    }

    /// Begins the next round after a backoff, or at once if all operations of this one have ended.
    fn try_again(&mut self, cx: &mut Context<'_>) {
        self.answer_held();
        self.leave_accept();
        if self.batch.is_empty() {
            return self.begin(cx);
        }
        Mark::ProposerBacksOff.meet();
        let delay = if self.is_outbid {
            self.backoff.after_loss(self.round_trips.0, cx.now.tick)
        } else {
            self.backoff.next(self.round_trips.0)
        };
        self.begin_round(cx, State::BackOff);
        self.timer = cx.now.tick + delay;
    }

    fn begin_round(&mut self, cx: &Context<'_>, state: State) {
        self.state = state;
        self.next_round(cx);
    }

    fn next_round(&mut self, cx: &Context<'_>) {
        self.round += 1;
        self.tally = Tally::default();
        if !matches!(self.state, State::BackOff | State::Guess { .. }) {
            let items = self.batch.iter_mut();
            items.for_each(|item| item.round_trips += 1);
        }
        self.timer = self.round_ends_at(cx);
    }

    fn send(&mut self, replica: usize, request: RegisterRequest) {
        self.effects.push_back(Effect::Send {
            replica,
            round: self.round,
            request,
        });
    }
}
