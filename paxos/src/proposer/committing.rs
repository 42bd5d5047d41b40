//! The steps after the decision: the chosen record goes to all replicas, also if the next round
//! begins. Only operations that need more than a quorum wait for the answers, and refusals that a
//! replica could undo.

use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{Answer, Mark, Record, ReplicaSet, Tick};

use crate::config::Context;
use crate::effect::Effect;

use super::Proposer;
use super::item::Item;
use super::state::{Commit, Next, State};

impl Proposer {
    /// A quorum has accepted the record, so it is chosen. Answers the operations and commits the
    /// record, then starts the next round if operations wait.
    pub(super) fn choose(&mut self, cx: &mut Context<'_>) {
        let state = std::mem::replace(&mut self.state, State::Rest(None));
        let State::Accept { record, next } = state else {
            return;
        };
        (self.timeouts, self.chosen_at) = (0, cx.now.tick);
        let timeout = self.round_timeout();
        self.give_up_refusals(|it| it.decided_at + timeout <= cx.now.tick);
        self.backoff.reset();
        self.memory.chosen(&self.config, cx.now.wall);
        let accepted = self.tally.yes();
        debug_assert!(self.quorums.is_quorum(accepted), "only a quorum chooses");
        self.batch.iter_mut().for_each(|it| it.withdraw(accepted));
        let only_claims = |it: &Item| it.attempt.step.is_some() && !it.releases();
        let is_brief =
            self.notifies && record.head().is_claimed() && self.batch.iter().all(only_claims);
        let contested = self.line_up(cx, &record, accepted.len());
        self.finish_decided(accepted.len());
        if let Some(record) = contested {
            self.pass_turn(cx, record);
        }
        self.next = (!next.is_zero()).then(|| Next {
            ballot: next,
            record: record.clone(),
            until: self.deadline,
        });
        let all = self.quorums.all();
        let answered = |replica: &usize| self.tally.has_answered(*replica);
        let accepting = all.iter().filter(|replica| !answered(replica)).collect();
        let commit = Commit {
            ballot: self.ballot,
            record,
            until: self.deadline,
            is_brief,
            accept_round: self.round,
            accepting,
            deferred: ReplicaSet::EMPTY,
            committing: all,
        };
        self.interrupted = None;
        self.begin_round(cx, State::Rest(Some(commit)));
        for replica in all.without(accepting).iter() {
            self.commit_soon(cx, replica, accepted.contains(replica));
        }
        if !self.queue.iter().all(|item| self.awaits_turn(cx, item)) {
            self.begin(cx);
        }
    }

    /// Sends the Commit to a replica that has answered the Accept. During a short turn the Commit
    /// waits for the next Accept, so that both take one packet and one sync. A claim's Commit
    /// waits for the release, which makes it unnecessary.
    fn commit_soon(&mut self, cx: &Context<'_>, replica: usize, has_accepted: bool) {
        let may_wait = has_accepted && self.owed.is_empty() && !self.quorums.spans_regions();
        match &mut self.state {
            State::Rest(Some(commit))
                if may_wait && (self.turns.open.is_some() || commit.is_brief) =>
            {
                commit.deferred.insert(replica);
            }
            _ if has_accepted => self.commit_accepted(cx, replica),
            _ => self.send_commit(cx, replica, true),
        }
    }

    /// Sends the Commit to a replica that has accepted the record. It needs an answer only if an
    /// operation waits for Commits.
    fn commit_accepted(&mut self, cx: &Context<'_>, replica: usize) {
        if !self.notifies || !self.owed.is_empty() {
            return self.send_commit(cx, replica, false);
        }
        let State::Rest(Some(commit)) = &mut self.state else {
            return;
        };
        let request = RegisterRequest::Commit {
            ballot: commit.ballot,
            stamp: commit.record.stamp,
            record: None,
        };
        self.effects.push_back(Effect::Notify { replica, request });
        self.lacking = self.lacking.without(only(replica));
        commit.committing = commit.committing.without(only(replica));
        if commit.committing.is_empty() {
            self.state = State::Rest(None);
        }
    }

    /// X13: commits a decision without its writes, at the ballot `next`. Whichever of the two
    /// records a replica ends up with, it has the same decision.
    pub(super) fn commit_finished(&mut self, cx: &mut Context<'_>, record: Record) {
        Mark::DecisionFinished.meet();
        self.proposed = self.ballot;
        self.memory.withdraw();
        self.finish_decided(0);
        let request = RegisterRequest::Commit {
            ballot: self.ballot,
            stamp: record.stamp,
            record: Some(record),
        };
        for replica in self.quorums.all().iter() {
            let request = request.clone();
            self.effects.push_back(Effect::Notify { replica, request });
        }
        self.begin(cx);
    }

    /// Sends the Commits that have waited for the end of a turn or of a claim.
    pub(super) fn send_deferred_commits(&mut self, cx: &Context<'_>) {
        if let State::Rest(Some(commit)) = &mut self.state {
            for replica in std::mem::take(&mut commit.deferred).iter() {
                self.commit_accepted(cx, replica);
            }
        }
    }

    /// Stops committing, because the next round begins. Replicas that have not answered the Accept
    /// get their Commit now, before the next Accept replaces their pending proposal.
    pub(super) fn interrupt_commit(&mut self, cx: &Context<'_>) {
        if let (State::Rest(Some(commit)), Some(next)) = (&self.state, &self.next)
            && commit.is_brief
            && !commit.deferred.is_empty()
            && cx.now.wall < next.until
            && self.queue.iter().any(|it| it.ends(&commit.record))
        {
            // This is no worse than lost Commits.
            self.state = State::Rest(None);
        }
        self.send_deferred_commits(cx);
        let State::Rest(Some(commit)) = &mut self.state else {
            return;
        };
        for replica in std::mem::take(&mut commit.accepting).iter() {
            self.send_commit(cx, replica, self.lacking.contains(replica));
        }
        if let State::Rest(commit) = std::mem::replace(&mut self.state, State::Rest(None)) {
            self.interrupted = commit.filter(|_| !self.owed.is_empty()).map(Box::new);
        }
    }

    /// Waits for operations. If the last rounds decided nothing, this continues with the Commits
    /// that they interrupted and that operations wait for.
    pub(super) fn rest(&mut self, cx: &Context<'_>) {
        self.state = State::Rest(None);
        let (Some(mut commit), Some(last)) = (self.interrupted.take(), self.owed.last()) else {
            return;
        };
        let missing = self.quorums.all().without(last.committed);
        commit.committing = missing;
        self.begin_round(cx, State::Rest(Some(*commit)));
        for replica in missing.iter() {
            self.send_commit(cx, replica, true);
        }
    }

    /// Takes what an answer says about a Commit of any round. On a busy key, a slow replica answers
    /// many rounds later.
    pub(super) fn note_commit(&mut self, replica: usize, round: u32, answer: &Answer) {
        match answer {
            Answer::Reply(RegisterReply::NeedRecord) => {
                self.lacking.insert(replica);
            }
            Answer::Reply(RegisterReply::Committed) => self.pay(replica, round),
            #[cfg(test)]
            Answer::Reply(RegisterReply::Accepted { .. })
                if self.broken == Some(crate::explore::Rule::CountsCommits) =>
            {
                self.pay(replica, round + 1)
            }
            _ => {}
        }
    }

    pub(super) fn handle_committing(
        &mut self,
        cx: &Context<'_>,
        replica: usize,
        round: u32,
        answer: &Answer,
    ) {
        let State::Rest(Some(commit)) = &mut self.state else {
            return;
        };
        if round == commit.accept_round && commit.accepting.contains(replica) {
            commit.accepting = commit.accepting.without(only(replica));
            let accepted = matches!(answer, Answer::Reply(RegisterReply::Accepted { .. }));
            return self.commit_soon(cx, replica, accepted);
        }
        if round != self.round
            || commit.accepting.contains(replica)
            || !commit.committing.contains(replica)
        {
            return;
        }
        if matches!(answer, Answer::Reply(RegisterReply::NeedRecord)) {
            return self.send_commit(cx, replica, true);
        }
        commit.committing = commit.committing.without(only(replica));
        if commit.committing.is_empty() {
            self.state = State::Rest(None);
        }
        // This replica has failed the Commit, so refusals would wait for it in vain.
        self.give_up_refusals(|it| it.exposed.without(it.committed).contains(replica));
    }

    /// Leaves operations in doubt whose refusal waits for a replica, so that their clients retry.
    fn give_up_refusals(&mut self, which: impl Fn(&Item) -> bool) {
        let waiting = self
            .owed
            .iter()
            .filter(|it| it.awaits_withdrawal() && which(it));
        for number in Vec::from_iter(waiting.map(|it| it.number)) {
            self.give_up(number);
        }
    }

    /// Counts a replica that has carried out the Commit of this round, and answers the operations
    /// that waited for it. A later record of this proposer does as well as the one that they made,
    /// because it follows that one. An Accept does not: reads below a quorum omit pending ones.
    fn pay(&mut self, replica: usize, round: u32) {
        let is_paid = |item: &mut Item| {
            if item.accept_round < round {
                item.committed.insert(replica);
            }
            let (need, got) = item.count_commits(&self.quorums);
            got >= need
        };
        let paid: Vec<Item> = self.owed.extract_if(.., is_paid).collect();
        for mut item in paid {
            if !item.awaits_withdrawal() {
                item.confirmed = item.committed.len();
            }
            item.withdraw(item.committed);
            self.finish_judged(item);
        }
    }

    fn send_commit(&mut self, cx: &Context<'_>, replica: usize, whole: bool) {
        let State::Rest(Some(commit)) = &self.state else {
            return;
        };
        // The request may leave with the deadline of the next round. After a long stall, the record
        // could then come back although it was deleted and collected (docs/protocol.md 1.10).
        if whole && cx.now.wall > commit.until {
            return;
        }
        let request = RegisterRequest::Commit {
            ballot: commit.ballot,
            stamp: commit.record.stamp,
            record: whole.then(|| commit.record.clone()),
        };
        self.lacking = self.lacking.without(only(replica));
        self.send(replica, request);
    }

    /// Moves on after a timeout. Replicas that have not answered the Accept are sent the whole
    /// record with its Commit. At the next timeout the proposer stops, unless an operation waits
    /// for these replicas.
    pub(super) fn stop_waiting(&mut self, cx: &Context<'_>) {
        self.give_up_refusals(|_| true);
        self.send_deferred_commits(cx);
        let State::Rest(Some(commit)) = &mut self.state else {
            return;
        };
        let late = std::mem::take(&mut commit.accepting);
        for replica in late.iter() {
            self.send_commit(cx, replica, true);
        }
        if !late.is_empty() {
            self.timer = cx.now.tick + self.round_timeout();
        } else if self.owed.is_empty() {
            self.state = State::Rest(None);
        } else {
            self.timer = Tick::NEVER;
        }
    }
}

fn only(replica: usize) -> ReplicaSet {
    ReplicaSet::from_iter([replica])
}
