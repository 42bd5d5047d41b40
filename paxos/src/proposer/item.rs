//! `Item`: an operation in the hands of a proposer.

use dunlin_protocol::{Action, Canary, Command, Failure, Quorums, ReplicaSet, Stamp, Tick};

use crate::attempt::Attempt;
use crate::effect::Ending;

/// An operation, and what this proposer has done for it.
#[derive(Debug)]
pub(super) struct Item {
    /// The driver's number of the operation.
    pub(super) number: u64,
    pub(super) attempt: Attempt,
    /// Number of round trips that were made for it.
    pub(super) round_trips: u32,
    /// Number of replicas that confirmed the decision that its answer rests on.
    pub(super) confirmed: usize,
    /// Whether the replicas differed when it met their record.
    pub(super) repaired: bool,
    /// Whether a proposal that applies it was sent. It then counts as tried.
    pub(super) sent: bool,
    /// Whether such a proposal may have been accepted, and is not known to be decided.
    pub(super) in_doubt: bool,
    /// The replicas that may still hold an abandoned proposal that applies it. One of them could
    /// survive alone, so a refusal waits for them (docs/protocol.md 1.5).
    pub(super) exposed: ReplicaSet,
    /// Whether the present proposal applies it.
    pub(super) is_proposed: bool,
    /// The numbers that its proposals made, if it is an increment. A later round may find one of
    /// them chosen.
    pub(super) numbers: Vec<(Stamp, i64)>,
    /// How it ends once the present proposal is chosen.
    pub(super) ending: Option<Ending>,
    /// The round that decided it, if it waits for Commits.
    pub(super) accept_round: u32,
    /// When that round ended.
    pub(super) decided_at: Tick,
    /// The replicas that have committed its record, or a later one.
    pub(super) committed: ReplicaSet,
    /// Until when it may be held back for turns, if it is a write.
    pub(super) held_until: Option<Tick>,
}

impl Item {
    pub(super) fn new(number: u64, attempt: Attempt) -> Self {
        Self {
            number,
            attempt,
            round_trips: 0,
            confirmed: 0,
            repaired: false,
            sent: false,
            in_doubt: false,
            exposed: ReplicaSet::EMPTY,
            is_proposed: false,
            numbers: Vec::new(),
            ending: None,
            accept_round: 0,
            decided_at: Tick(0),
            committed: ReplicaSet::EMPTY,
            held_until: None,
        }
    }

    /// Returns how many replicas must commit its record if a quorum is not enough, and how many of
    /// these have.
    pub(super) fn count_commits(&self, quorums: &Quorums) -> (usize, usize) {
        match self.attempt.need {
            _ if self.awaits_withdrawal() => {
                (self.exposed.len(), self.exposed.and(self.committed).len())
            }
            usize::MAX => (quorums.all().len(), self.committed.len()),
            Attempt::EACH_REGION => quorums.in_each_region().count_quorum(self.committed),
            need => (need, self.committed.len()),
        }
    }

    /// Notes that these replicas may hold an abandoned proposal that applies it.
    pub(super) fn expose(&mut self, holders: ReplicaSet) {
        if self.attempt.step.is_some() {
            // A step is never refused, so it has nothing to withdraw.
            self.in_doubt |= !holders.is_empty();
        } else if !Canary::RefusalLeavesProposal.is_planted() {
            self.exposed = self.exposed.or(holders);
            self.in_doubt |= !holders.is_empty();
        }
    }

    /// Notes that these replicas have replaced such proposals.
    pub(super) fn withdraw(&mut self, replicas: ReplicaSet) {
        self.exposed = self.exposed.without(replicas);
        // A void fast proposal was the only doubt.
        self.in_doubt &= self.sent || !self.exposed.is_empty();
    }

    /// Whether its answer says that it has no effect, while a replica may hold a proposal for it.
    pub(super) fn awaits_withdrawal(&self) -> bool {
        let is_open = matches!(self.ending, Some(Ending::Applied { .. } | Ending::Unknown));
        !self.exposed.is_empty() && !is_open
    }

    /// Whether the operation competes with others for its condition.
    pub(super) fn is_conditional(&self) -> bool {
        let action = &self.attempt.action;
        matches!(action, Action::Write { conditions, .. } if !conditions.is_empty())
            && !Command::is_marked(action)
            && self.attempt.step.is_none()
    }

    /// Whether the operation takes turns with others (docs/protocol.md 1.12).
    pub(super) fn contends(&self) -> bool {
        self.held_until.is_some() && self.attempt.compares()
    }

    /// Whether it is a write that need not know the current version, and so never loses.
    pub(super) fn is_blind(&self) -> bool {
        self.held_until.is_some() && !self.attempt.compares()
    }

    /// Whether it is a contender that the present proposal applies.
    pub(super) fn has_won(&self) -> bool {
        self.contends() && self.is_proposed
    }

    /// Whether it is a contender whose condition was found false, and that may be told so.
    pub(super) fn has_lost(&self) -> bool {
        self.contends()
            && matches!(self.ending, Some(Ending::ConditionFailed { .. }))
            && !self.awaits_withdrawal()
    }

    /// Whether the operation may have been tried before (docs/protocol.md 1.2).
    pub(super) fn is_tried(&self) -> bool {
        self.attempt.tried || self.sent
    }

    /// Whether the operation may still take effect without an answer. Always `false` for reads and
    /// outcome queries.
    pub(super) fn may_take_effect(&self) -> bool {
        self.attempt.action.is_write() && (self.attempt.tried || self.in_doubt)
    }

    /// Whether the operation may end in this way. A failure is definite only if the operation
    /// cannot take effect any more.
    pub(super) fn allows(&self, ending: &Ending) -> bool {
        match ending {
            Ending::Failed(
                Failure::TimedOut { indefinite, .. } | Failure::Refused { indefinite, .. },
            ) => *indefinite || !self.may_take_effect(),
            Ending::Failed(Failure::Unavailable { .. }) => !self.may_take_effect(),
            Ending::Redraw { .. } => !self.is_tried() && self.exposed.is_empty(),
            Ending::Crowded => !self.sent,
            _ => true,
        }
    }

    /// Adds the number that an increment made, if a later round found it applied and this proposer
    /// made the proposal.
    pub(super) fn with_number(&self, ending: Ending) -> Ending {
        let made = |version| self.numbers.iter().find(|(stamp, _)| *stamp == version);
        match ending {
            Ending::Applied {
                version,
                number: None,
                expires_at,
            } => Ending::Applied {
                version,
                number: made(version).map(|(_, number)| *number),
                expires_at,
            },
            ending => ending,
        }
    }
}
