//! The steps that end operations without a decision, and those after a round that failed.

use dunlin_protocol::Stamp;
use dunlin_protocol::{Failure, Status, Tick};

use crate::config::Context;
use crate::effect::{Effect, Ending};

use super::Proposer;
use super::item::Item;
use super::state::State;

/// A decision is recent for this many round trips to a quorum. Proposers that take turns faster
/// than that pay three for each operation, which is more than a hand-over costs.
const RECENT_ROUNDS: u32 = 6;

impl Proposer {
    /// Ends an operation whose time is over. It may still be decided.
    pub fn give_up(&mut self, number: u64) {
        let is_it = |item: &Item| item.number == number;
        let (need, got) = self.quorums.count_quorum(self.tally.yes());
        let timed_out = |need, got, indefinite| {
            Ending::Failed(Failure::TimedOut {
                need,
                got,
                indefinite,
            })
        };
        if let Some(at) = self.batch.iter().position(is_it) {
            let is_void = self.tally.is_void(&self.quorums);
            let mut item = self.batch.remove(at);
            item.in_doubt |= item.is_proposed && !is_void;
            let ending = timed_out(need, got, item.may_take_effect());
            self.finish(item, ending);
        } else if let Some(item) = self.take_waiting(number) {
            let ending = timed_out(need, 0, item.may_take_effect());
            self.finish(item, ending);
        } else if let Some(at) = self.queue.iter().position(is_it) {
            let item = self.queue.remove(at).expect("just found");
            let ending = if item.round_trips > 0 {
                timed_out(need, 0, item.may_take_effect())
            } else {
                Ending::Crowded
            };
            self.finish(item, ending);
        } else if let Some(at) = self.winners.iter().position(is_it) {
            let item = self.winners.remove(at);
            self.finish_judged(item);
        } else if let Some(item) = self.turns.take(number) {
            self.finish_judged(item);
        } else if let Some(at) = self.owed.iter().position(is_it) {
            let mut item = self.owed.remove(at);
            item.in_doubt = true;
            let (need, got) = item.count_commits(&self.quorums);
            let ending = timed_out(need, got, true);
            self.finish(item, ending);
            if matches!(self.state, State::Rest(_))
                && self.owed.is_empty()
                && self.timer == Tick::NEVER
            {
                self.state = State::Rest(None);
            }
        }
    }

    /// Whether an operation counts as tried, if this proposer is dropped and another one gets the
    /// operation.
    pub fn has_tried(&self, number: u64) -> bool {
        let undecided = self.batch.iter().chain(&self.queue).chain(self.waiting());
        let item = undecided
            .chain(self.turns.iter())
            .find(|item| item.number == number);
        item.is_none_or(|it| it.is_tried() || it.in_doubt)
    }

    /// The versions that proposals gave an operation, each with its sum or length. Another proposer
    /// that finds one of them chosen does not know that number.
    pub fn numbers_of(&self, number: u64) -> Vec<(Stamp, i64)> {
        let mut items = self
            .batch
            .iter()
            .chain(&self.queue)
            .chain(self.waiting())
            .chain(&self.winners)
            .chain(self.turns.iter())
            .chain(&self.owed);
        items
            .find(|item| item.number == number)
            .map(|item| item.numbers.clone())
            .unwrap_or_default()
    }

    /// Whether it backs off because another proposer has outbid a round that began with a Prepare,
    /// or soon after the last decision. So both work on the key at this moment.
    pub fn is_outbid(&self) -> bool {
        self.is_outbid && matches!(self.state, State::BackOff)
    }

    /// Ends a round in which no quorum can agree any more.
    pub(super) fn give_round_up(&mut self, cx: &mut Context<'_>) {
        let is_proposed = self.batch.iter().any(|item| item.is_proposed);
        // The remaining answers may show that no replica accepted the proposal. The failure is then
        // definite, which is worth the wait.
        let refused = self.tally.status().is_some() && self.tally.is_blocked(&self.quorums);
        // They may also show a quorum that can bypass an undecided record.
        let is_worth_it = is_proposed
            || !self.undecided_at.is_empty() && self.tally.status().is_some_and(concerns_one);
        if is_worth_it && refused && !self.tally.all_answered(&self.quorums) {
            return;
        }
        self.conclude(cx);
    }

    /// Ends the operations for which another round would end the same way, and tries again with the
    /// others.
    pub(super) fn conclude(&mut self, cx: &mut Context<'_>) {
        self.leave_accept();
        let has_just_chosen =
            cx.now.tick.since(self.chosen_at) < self.round_trips.0 * RECENT_ROUNDS;
        self.is_outbid = (self.has_prepared || has_just_chosen) && self.tally.is_rejected();
        let (need, got) = self.quorums.count_quorum(self.tally.yes());
        let blocked = self.tally.is_blocked(&self.quorums);
        // A record that only a minority can store would fail every round that sees it. If the
        // replicas that refuse it are a quorum, they can decide without it (1.5).
        let refusing = self.tally.refused().without(self.undecided_at);
        let can_bypass =
            !self.undecided_at.is_empty() && !self.is_bypassing && self.quorums.is_quorum(refusing);
        // Replicas fetch the chunks that they lack, so that refusal gets a second chance.
        let lacks_chunks = self.tally.status() == Some(Status::MissingChunks);
        let is_repeated = std::mem::replace(&mut self.has_lacked_chunks, lacks_chunks);
        let is_permanent = !lacks_chunks || is_repeated;
        match self.tally.status() {
            Some(status) if can_bypass && is_permanent && concerns_one(status) => {
                return self.prepare_without(cx, self.quorums.all().without(refusing));
            }
            Some(status) if blocked && self.batch.len() > 1 && concerns_one(status) => {
                self.single = self.batch.len();
                return self.prepare(cx);
            }
            Some(status) if blocked || status == Status::StaleEpoch => {
                let refused = |item: &Item| {
                    Ending::Failed(Failure::Refused {
                        status,
                        need,
                        got,
                        indefinite: item.may_take_effect(),
                    })
                };
                self.finish_where(|_| true, refused);
            }
            None if blocked => {
                let alive = self.quorums.all().without(self.tally.not_sent());
                let (need, alive) = self.quorums.count_quorum(alive);
                let unavailable = Ending::Failed(Failure::Unavailable { need, alive });
                // The others may still be decided, and are tried again while there is time.
                self.finish_where(|item| !item.may_take_effect(), |_| unavailable.clone());
            }
            _ if self.tally.is_skewed(&self.quorums) => {
                self.finish_where(|_| true, |_| Ending::ClockSkew);
            }
            _ => {}
        }
        self.try_again(cx);
    }

    /// Leaves a proposal. If a replica may have accepted it, another proposer may still decide it.
    pub(super) fn leave_accept(&mut self) {
        if let State::Accept { .. } = self.state {
            let is_void = self.tally.is_void(&self.quorums);
            let holders = self.quorums.all().without(self.tally.untouched());
            for item in self.batch.iter_mut().filter(|it| it.is_proposed) {
                (item.is_proposed, item.in_doubt) = (false, item.in_doubt || !is_void);
                item.expose(holders);
            }
            self.state = State::BackOff;
        }
    }

    /// Ends those operations of the round for which `which` returns `true`.
    pub(super) fn finish_where(
        &mut self,
        which: impl Fn(&Item) -> bool,
        ending: impl Fn(&Item) -> Ending,
    ) {
        let (over, left) = std::mem::take(&mut self.batch)
            .into_iter()
            .partition::<Vec<Item>, _>(which);
        self.batch = left;
        for item in over {
            let ending = ending(&item);
            self.finish(item, ending);
        }
    }

    pub(super) fn finish(&mut self, item: Item, ending: Ending) {
        debug_assert!(item.allows(&ending), "{ending:?} of {item:?}");
        self.effects.push_back(Effect::Finish {
            number: item.number,
            in_doubt: item.may_take_effect(),
            is_exposed: item.in_doubt,
            round_trips: item.round_trips,
            confirmed: item.confirmed,
            repaired: item.repaired,
            ending,
        });
    }
}

/// Whether replicas may refuse a round with this status because of a single operation in it.
pub(super) fn concerns_one(status: Status) -> bool {
    matches!(
        status,
        Status::DiskFull
            | Status::MissingChunks
            | Status::OpExpired
            | Status::ValueTooLarge
            | Status::InvalidArgument
    )
}
