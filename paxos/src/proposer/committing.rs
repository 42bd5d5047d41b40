//! The steps after the decision: the chosen record goes to all replicas, unless the next round
//! begins. The operations are usually answered by then.

use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{Answer, Tick};

use crate::config::Context;

use super::Proposer;
use super::state::{Commit, Next, State};

impl Proposer {
    /// A quorum has accepted the record, so it is chosen. Answers the operations and commits the
    /// record, then starts the next round if operations wait.
    pub(super) fn choose(&mut self, cx: &mut Context<'_>) {
        let state = std::mem::replace(&mut self.state, State::Rest(None));
        let State::Accept { record, next } = state else {
            return;
        };
        self.timeouts = 0;
        self.backoff.reset();
        self.memory.chosen(&self.config, cx.now.wall);
        let accepted = self.tally.yes();
        debug_assert!(self.quorums.is_quorum(accepted), "only a quorum chooses");
        self.finish_decided(accepted.len());
        self.pay(accepted.len());
        self.next = (!next.is_zero()).then(|| Next {
            ballot: next,
            record: record.clone(),
            until: self.deadline,
        });
        let all = self.quorums.all();
        let answered = |replica: &usize| self.tally.has_answered(*replica);
        let accepting = all.iter().filter(|replica| !answered(replica)).collect();
        let commit = Commit {
            record,
            accept_round: self.round,
            accepting,
            committing: all,
            holders: accepted,
        };
        self.begin_round(cx, State::Rest(Some(commit)));
        for replica in all.without(accepting).iter() {
            self.send_commit(replica, !accepted.contains(replica));
        }
        if !self.queue.is_empty() {
            self.begin(cx);
        }
    }

    pub(super) fn handle_committing(&mut self, replica: usize, round: u32, answer: &Answer) {
        let State::Rest(Some(commit)) = &mut self.state else {
            return;
        };
        if round == commit.accept_round && commit.accepting.contains(replica) {
            commit.accepting = commit.accepting.without([replica].into_iter().collect());
            let accepted = matches!(answer, Answer::Reply(RegisterReply::Accepted { .. }));
            if accepted {
                commit.holders.insert(replica);
                let holders = commit.holders.len();
                self.pay(holders);
            }
            return self.send_commit(replica, !accepted);
        }
        if round != self.round
            || commit.accepting.contains(replica)
            || !commit.committing.contains(replica)
        {
            return;
        }
        if matches!(answer, Answer::Reply(RegisterReply::NeedRecord)) {
            return self.send_commit(replica, true);
        }
        commit.committing = commit.committing.without([replica].into_iter().collect());
        if matches!(answer, Answer::Reply(RegisterReply::Committed)) {
            commit.holders.insert(replica);
        }
        let (holders, is_over) = (commit.holders.len(), commit.committing.is_empty());
        self.pay(holders);
        if is_over {
            self.state = State::Rest(None);
        }
    }

    /// Answers the decided operations that waited for this many replicas. A later record of this
    /// proposer does as well as the one that they made, because it follows that one.
    fn pay(&mut self, holders: usize) {
        let is_paid = |item: &super::Item| item.attempt.need <= holders;
        let (paid, left) = std::mem::take(&mut self.owed)
            .into_iter()
            .partition::<Vec<_>, _>(is_paid);
        self.owed = left;
        for mut item in paid {
            item.confirmed = holders;
            self.finish_judged(item);
        }
    }

    fn send_commit(&mut self, replica: usize, whole: bool) {
        let State::Rest(Some(commit)) = &self.state else {
            return;
        };
        let record = whole.then(|| commit.record.clone());
        let request = RegisterRequest::Commit {
            ballot: self.ballot,
            stamp: commit.record.stamp,
            record,
        };
        self.send(replica, request);
    }

    /// Moves on after a timeout. Replicas that have not answered the Accept are sent the whole
    /// record with its Commit. At the next timeout the proposer stops, unless an operation waits
    /// for these replicas.
    pub(super) fn stop_waiting(&mut self, cx: &Context<'_>) {
        let State::Rest(Some(commit)) = &mut self.state else {
            return;
        };
        let late = std::mem::take(&mut commit.accepting);
        for replica in late.iter() {
            self.send_commit(replica, true);
        }
        if !late.is_empty() {
            self.timer = cx.now.tick + self.config.round_timeout;
        } else if self.owed.is_empty() {
            self.state = State::Rest(None);
        } else {
            self.timer = Tick::NEVER;
        }
    }
}
