//! `Tally`: the answers to one round of requests.

use dunlin_protocol::register::RegisterReply;
use dunlin_protocol::{Answer, Quorums, ReplicaSet, Status};

/// How a replica's answer counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Vote {
    /// The replica did what it was asked for.
    Yes,
    /// The replica has seen a higher ballot.
    Rejected,
    /// The replica refused for this reason.
    Refused(Status),
    /// The request was not sent.
    NotSent,
    /// The answer's stamps are too far ahead of this node's clock.
    Skewed,
    /// The connection was lost, or the answer makes no sense. The replica may have done what it was
    /// asked for.
    Lost,
}

impl Vote {
    /// Returns how an answer counts that is not what was asked for.
    pub(crate) fn against(answer: &Answer, skewed: bool) -> Self {
        match answer {
            Answer::Reply(RegisterReply::Reject { .. }) => Self::Rejected,
            Answer::Refused { status, .. } => Self::Refused(*status),
            Answer::NotSent => Self::NotSent,
            Answer::Reply(_) if skewed => Self::Skewed,
            Answer::Reply(_) | Answer::Lost => Self::Lost,
        }
    }
}

/// The answers to one round of requests. A replica's first answer counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    yes: ReplicaSet,
    rejected: ReplicaSet,
    refused: ReplicaSet,
    not_sent: ReplicaSet,
    skewed: ReplicaSet,
    lost: ReplicaSet,
    /// Replicas that refused, and may have done it all the same.
    doubtful: ReplicaSet,
    status: Option<Status>,
}

impl Tally {
    pub(crate) fn count(&mut self, replica: usize, vote: Vote) {
        debug_assert!(!self.has_answered(replica), "a replica counts once");
        let set = match vote {
            Vote::Yes => &mut self.yes,
            Vote::Rejected => &mut self.rejected,
            Vote::Refused(status) => {
                self.status = Some(Status::more_helpful(self.status, status));
                if status.leaves_doubt() {
                    self.doubtful.insert(replica);
                }
                &mut self.refused
            }
            Vote::NotSent => &mut self.not_sent,
            Vote::Skewed => &mut self.skewed,
            Vote::Lost => &mut self.lost,
        };
        set.insert(replica);
    }

    pub(crate) fn yes(&self) -> ReplicaSet {
        self.yes
    }

    /// Whether a replica has seen a higher ballot.
    pub(crate) fn is_rejected(&self) -> bool {
        !self.rejected.is_empty()
    }

    pub(crate) fn refused(&self) -> ReplicaSet {
        self.refused
    }

    pub(crate) fn not_sent(&self) -> ReplicaSet {
        self.not_sent
    }

    /// The most helpful reason that a replica gave for refusing.
    pub(crate) fn status(&self) -> Option<Status> {
        self.status
    }

    pub(crate) fn has_answered(&self, replica: usize) -> bool {
        self.answered().contains(replica)
    }

    pub(crate) fn answered(&self) -> ReplicaSet {
        self.yes.or(self.no())
    }

    /// The replicas that were not asked, or refused or rejected without storing a record.
    pub(crate) fn untouched(&self) -> ReplicaSet {
        self.refused
            .or(self.rejected)
            .or(self.not_sent)
            .without(self.doubtful)
    }

    pub(crate) fn all_answered(&self, quorums: &Quorums) -> bool {
        quorums
            .all()
            .iter()
            .all(|replica| self.has_answered(replica))
    }

    fn no(&self) -> ReplicaSet {
        let sets = [
            self.rejected,
            self.refused,
            self.not_sent,
            self.skewed,
            self.lost,
        ];
        sets.into_iter().fold(ReplicaSet::EMPTY, ReplicaSet::or)
    }

    /// Whether a quorum can still agree.
    pub(crate) fn is_possible(&self, quorums: &Quorums) -> bool {
        quorums.is_possible(self.no())
    }

    /// Whether the request took effect at no replica, and never will.
    pub(crate) fn is_void(&self, quorums: &Quorums) -> bool {
        let did_nothing: ReplicaSet = [self.rejected, self.refused, self.not_sent]
            .iter()
            .flat_map(|set| set.iter())
            .collect();
        quorums
            .all()
            .without(did_nothing.without(self.doubtful))
            .is_empty()
    }

    /// Whether so many replicas refused, or could not be reached, that no quorum is left. Asking
    /// again at once would change nothing.
    pub(crate) fn is_blocked(&self, quorums: &Quorums) -> bool {
        !quorums.is_possible(self.refused.iter().chain(self.not_sent.iter()).collect())
    }

    /// Like [`is_blocked`](Self::is_blocked), but also counts replicas with wrong clocks, of which
    /// there must be one.
    pub(crate) fn is_skewed(&self, quorums: &Quorums) -> bool {
        let sets = [self.refused, self.not_sent, self.skewed];
        !self.skewed.is_empty()
            && !quorums.is_possible(sets.iter().flat_map(|set| set.iter()).collect())
    }
}
