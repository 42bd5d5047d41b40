//! What the coordinators of a schedule do: plain writes, proposals, and what follows from answers.

use std::time::Duration;

use dunlin_protocol::register::{
    ReadJudgement, RecordView, RegisterReply, RegisterRequest, Want, judge_read,
};
use dunlin_protocol::{
    Action, Answer, Content, Failure, Millis, Mutation, Quorums, Record, ReplicaSet, Tick,
};

use crate::config::Context;
use crate::effect::{Effect, Ending};
use crate::explore::Rule;
use crate::proposer::Proposer;

use super::{Asked, Attempt, Focus, Machine, Status, Work, World};

impl World {
    pub(super) fn write_plainly(&mut self, attempt: usize, mutation: Mutation, resend: bool) {
        let Attempt {
            operation, machine, ..
        } = self.attempts[attempt];
        let op_id = self.operations[operation].op_id;
        let stored = mutation.stored(op_id);
        let (content, expires_at) = stored.unwrap_or((Content::Tombstone, Millis::NONE));
        let record = Record::plain(op_id, content, expires_at);
        for replica in 0..self.network.replicas() {
            let record = record.clone();
            let request = RegisterRequest::Write { record };
            self.network
                .send(machine, replica, 0, request, &mut self.random);
        }
        self.machines[machine].work = Some(Work::Plain {
            attempt,
            record,
            yes: ReplicaSet::EMPTY,
            no: ReplicaSet::EMPTY,
            may_be_stored: resend,
            give_up_at: self.tick + self.config.round_timeout,
        });
    }

    pub(super) fn read_at_quorum(&mut self, attempt: usize) {
        let machine = self.attempts[attempt].machine;
        for replica in 0..self.network.replicas() {
            let request = RegisterRequest::Read { want: Want::ALL };
            self.network
                .send(machine, replica, 0, request, &mut self.random);
        }
        self.machines[machine].work = Some(Work::Read {
            attempt,
            at: self.now(self.machines[machine].node).wall,
            views: Vec::new(),
            give_up_at: self.tick + self.config.round_timeout,
        });
    }

    /// Judges a quorum read by 1.6 and 2.3. A proposer stands in for its write-back.
    fn judge_views(&mut self, machine: usize) {
        let quorums = Quorums::majority(self.network.replicas());
        let Some(Work::Read {
            attempt, at, views, ..
        }) = &self.machines[machine].work
        else {
            return;
        };
        if views.len() < quorums.size() {
            return;
        }
        let ReadJudgement::Answer(current) = judge_read(views, &quorums) else {
            return self.fall_back(machine, false);
        };
        let (attempt, mut record) = (*attempt, current.find(views).clone());
        if record.head.is_expired(*at) {
            if !current.ballot.is_zero() {
                return self.fall_back(machine, false);
            }
            self.counts.expired_plainly += 1;
            record = RecordView::absent();
        }
        self.machines[machine].work = None;
        self.end(attempt, Ending::Read { record }, false);
    }

    /// Continues a plain write or a quorum read as a serial one (1.4, 1.6).
    pub(super) fn fall_back(&mut self, machine: usize, tried: bool) {
        self.counts.fell_back += 1;
        self.counts.fell_back_untried += u64::from(!tried);
        let Some(Work::Plain { attempt, .. } | Work::Read { attempt, .. }) =
            self.machines[machine].work.take()
        else {
            return;
        };
        let deadline = self.tick + Duration::from_secs(1);
        self.propose(attempt, self.machines[machine].node, tried, deadline);
    }

    /// Hands an operation to the proposer of a node.
    pub(super) fn propose(&mut self, attempt: usize, node: usize, tried: bool, deadline: Tick) {
        let operation = &self.operations[self.attempts[attempt].operation];
        let action = match &operation.asked {
            Asked::Read => Action::Read { value: true },
            Asked::Outcome { .. } => Action::Outcome,
            Asked::Write {
                condition,
                mutation,
                ..
            } => Action::Write {
                conditions: condition.iter().cloned().collect(),
                mutation: mutation.clone(),
            },
        };
        let asked = crate::attempt::Attempt {
            action,
            op_id: operation.op_id,
            tried,
            plain: match operation.asked {
                Asked::Write { plain: false, .. } => crate::Plain::Never,
                Asked::Write { .. } if attempt.is_multiple_of(3) => crate::Plain::Acknowledged,
                _ => crate::Plain::Stored,
            },
            need: if self.needs_all(attempt) {
                usize::MAX
            } else {
                0
            },
            wants_current: true,
            step: None,
        };
        let machine = match self.nodes[node].proposer {
            Some(machine) => machine,
            None => self.create_proposer(node),
        };
        let state = &mut self.attempts[attempt];
        (state.machine, state.deadline) = (machine, Some(deadline));
        let slack = Duration::from_millis(match self.focus {
            Focus::Contest => self.random.pick(&[8, 100, 100]),
            _ => 0,
        });
        let is_fast = self.has_fast_rounds && self.random.percent(85);
        let local = node % self.network.replicas();
        self.drive(machine, |proposer, cx| {
            if is_fast {
                proposer.allow_fast_round(local, Duration::from_millis(5));
                proposer.allow_notifications();
            }
            proposer.submit_with_slack(cx, attempt as u64, asked, slack)
        });
    }

    /// Whether an attempt is a write at level `all`.
    fn needs_all(&self, attempt: usize) -> bool {
        let asked = &self.operations[self.attempts[attempt].operation].asked;
        attempt % 5 == 1 && matches!(asked, Asked::Write { .. })
    }

    /// The schedules without fast rounds stand for older cluster versions.
    fn keeps_results(&self) -> bool {
        self.has_fast_rounds
    }

    fn create_proposer(&mut self, node: usize) -> usize {
        let quorums = Quorums::majority(self.network.replicas());
        let mut proposer = Proposer::new(self.config, quorums, self.random.next());
        proposer.set_nearest(self.random.below(self.network.replicas()));
        proposer.break_rule(self.broken);
        if self.keeps_results() && self.broken != Some(Rule::Results) {
            proposer.keep_results();
        }
        let work = Some(Work::Serial(Box::new(proposer)));
        self.machines.push(Machine { node, work });
        let machine = self.machines.len() - 1;
        self.nodes[node].proposer = Some(machine);
        machine
    }

    pub(super) fn drive(
        &mut self,
        machine: usize,
        with: impl FnOnce(&mut Proposer, &mut Context<'_>),
    ) {
        let node = self.machines[machine].node;
        let now = self.now(node);
        let Some(Work::Serial(proposer)) = &mut self.machines[machine].work else {
            return;
        };
        let held = proposer.held();
        with(
            proposer,
            &mut Context {
                now,
                clock: &mut self.nodes[node].clock,
            },
        );
        self.counts.delayed += u64::from(proposer.delays_write());
        self.counts.held += proposer.held().saturating_sub(held) as u64;
        let mut endings = Vec::new();
        while let Some(effect) = proposer.poll_effect() {
            match effect {
                Effect::Send {
                    replica,
                    round,
                    request,
                } => self
                    .network
                    .send(machine, replica, round, request, &mut self.random),
                // No round has the number 0, so the answer counts for nothing.
                Effect::Notify { replica, request } => {
                    self.network
                        .send(machine, replica, 0, request, &mut self.random)
                }
                Effect::Finish {
                    number,
                    ending,
                    in_doubt,
                    ..
                } => endings.push((number as usize, ending, in_doubt)),
            }
        }
        for (attempt, ending, in_doubt) in endings {
            if let Ending::Applied { version, .. } = ending
                && self.needs_all(attempt)
            {
                self.counts.at_all += 1;
                self.contradicts |= !self.network.is_everywhere(version);
            }
            self.attempts[attempt].deadline = None;
            self.end(attempt, ending, in_doubt);
        }
    }

    pub(super) fn answer(&mut self, machine: usize, replica: usize, round: u32, answer: Answer) {
        if let Some(Work::Read { views, .. }) = &mut self.machines[machine].work {
            if let Answer::Reply(RegisterReply::View(view)) = answer {
                views.push((replica, view));
            }
            return self.judge_views(machine);
        }
        // An answer may pass for that to a later request. The ballot in an Accepted tells them
        // apart.
        let round = match (&answer, &self.machines[machine].work) {
            (Answer::Reply(RegisterReply::Accepted { .. }), Some(Work::Serial(proposer)))
                if self.random.percent(50) =>
            {
                proposer.round()
            }
            _ => round,
        };
        let Some(Work::Plain {
            attempt,
            record,
            yes,
            no,
            may_be_stored,
            ..
        }) = &mut self.machines[machine].work
        else {
            return self.drive(machine, |proposer, cx| {
                proposer.handle(cx, replica, round, answer)
            });
        };
        match answer {
            Answer::Reply(RegisterReply::Written { stamp }) => {
                *may_be_stored |= stamp == record.stamp;
                yes.insert(replica)
            }
            Answer::Reply(RegisterReply::Refused { .. }) => no.insert(replica),
            _ => {
                *may_be_stored = true;
                no.insert(replica)
            }
        };
        let quorums = Quorums::majority(self.network.replicas());
        if quorums.is_quorum(*yes) {
            let (attempt, ending) = (
                *attempt,
                Ending::Applied {
                    version: record.version,
                    number: None,
                    expires_at: record.expires_at,
                },
            );
            let (version, expires_at) = (record.version, record.expires_at);
            self.machines[machine].work = None;
            if self.awaits_value() {
                self.near_expiry(version, expires_at);
            }
            self.counts.plain += 1;
            self.end(attempt, ending, true);
        } else if !quorums.is_possible(*no) {
            let all_answered = yes.len() + no.len() == self.network.replicas();
            // A coordinator that waits for the last answer may learn that no replica stored it.
            let tried = *may_be_stored || !all_answered;
            if !tried || all_answered || self.random.percent(50) {
                self.fall_back(machine, tried);
            }
        }
    }

    fn end(&mut self, attempt: usize, ending: Ending, sent: bool) {
        let Attempt {
            operation, client, ..
        } = self.attempts[attempt];
        let awaited = self.clients[client].waits_for == Some(attempt);
        let running = self.operations[operation].status == Status::Running;
        // The client may also take the success of an earlier attempt.
        let taken = running && matches!(ending, Ending::Applied { .. }) && self.random.percent(50);
        if !awaited && !taken {
            return;
        }
        let may_retry = matches!(self.operations[operation].asked, Asked::Write { .. });
        match ending {
            Ending::Unknown => {
                self.counts.lineage_forgot += 1;
                self.clients[client].waits_for = None;
                self.operations[operation].status = Status::Unknown;
            }
            // Nothing happened. With a higher id it would be another operation.
            Ending::Redraw { .. } => {
                self.counts.redrawn += 1;
                self.clients[client].waits_for = None;
                self.operations[operation].status = Status::Void;
            }
            Ending::Failed(
                Failure::TimedOut { indefinite, .. } | Failure::Refused { indefinite, .. },
            ) => {
                assert_eq!(indefinite, sent && may_retry);
                self.try_again(attempt, sent);
            }
            Ending::Failed(Failure::Unavailable { .. }) => self.try_again(attempt, false),
            Ending::Clock(_) | Ending::ClockSkew | Ending::Crowded => self.try_again(attempt, sent),
            Ending::Reused => panic!("no operation id was reused"),
            // The answer is lost on its way to the client.
            _ if awaited && may_retry && self.random.percent(15) => self.try_again(attempt, true),
            ending => {
                self.clients[client].waits_for = None;
                self.see(client, operation, &ending);
                self.moment += 1;
                let state = &mut self.operations[operation];
                (state.answered, state.status) = (self.moment, Status::Answered(ending));
            }
        }
    }

    /// Counts an answer, and checks it against the records that the replicas took.
    fn see(&mut self, client: usize, operation: usize, ending: &Ending) {
        self.counts.answered += 1;
        let op_id = self.operations[operation].op_id;
        match ending {
            Ending::Read { record, .. } => {
                self.clients[client].version = record.head.version;
                self.counts.expired +=
                    u64::from(!record.head.stamp.is_zero() && record.head.op_id.is_zero());
                assert!(record.content.is_some(), "a read has its content");
            }
            Ending::Applied {
                version, number, ..
            }
            | Ending::OutcomeApplied { version, number } => {
                let is_increment = self.operations.iter().any(|it| {
                    it.op_id == op_id
                        && matches!(
                            it.asked,
                            Asked::Write {
                                mutation: Mutation::Edit { .. },
                                ..
                            }
                        )
                });
                self.contradicts |= is_increment && self.keeps_results() && number.is_none();
                self.clients[client].version = *version;
                self.counts.successors += u64::from(version.is_successor());
                self.counts.queried_applied +=
                    u64::from(matches!(ending, Ending::OutcomeApplied { .. }));
                // If a record has this stamp, the operation made it. A later one of the same round
                // may have followed it.
                self.contradicts |= self
                    .network
                    .record(*version)
                    .is_some_and(|record| record.op_id != op_id);
            }
            Ending::ConditionFailed { current, found } => {
                let content = found.as_ref().and_then(|found| found.content.as_ref());
                self.clients[client].value = content.and_then(Content::bytes).cloned();
                self.clients[client].version = *current;
                self.counts.conditions_failed += 1;
            }
            Ending::NotApplied => self.counts.not_applied += 1,
            _ => {}
        }
    }
}
