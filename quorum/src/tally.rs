//! `KeyTally`: counts the answers about one key of a batch (docs/protocol.md 2.2).

use dunlin_protocol::message::{BatchValue, KeyHead, KeyReply};
use dunlin_protocol::{Answer, Canary, ReplicaSet};

use crate::target::Target;
use crate::write::may_be_stored;

/// The answers about one key of a batch.
///
/// It succeeds only where a [`Read`](crate::Read) or a [`Write`](crate::Write) would succeed with
/// the same answers, and have nothing to repair. All other cases are left to these machines.
#[derive(Clone, Debug, Default)]
pub struct KeyTally {
    asked: ReplicaSet,
    answered: ReplicaSet,
    confirmed: ReplicaSet,
    /// Whether a replica has declined the key, or the replicas differ.
    is_exception: bool,
    may_be_stored: bool,
    is_superseded: bool,
    head: Option<KeyHead>,
    value: Option<BatchValue>,
}

/// What follows from a [`KeyTally`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Verdict {
    /// More answers are needed.
    Open,
    /// The level is met.
    Met,
    /// The key needs a single operation.
    Single,
}

impl KeyTally {
    /// Returns what the failure of a whole call means for each of its keys.
    pub fn reply_of(failure: &Answer) -> KeyReply {
        match failure {
            Answer::NotSent => KeyReply::Refused,
            Answer::Refused { status, .. } if !may_be_stored(*status) => KeyReply::Refused,
            _ => KeyReply::InDoubt,
        }
    }

    /// Notes a request to a replica.
    #[inline]
    pub fn ask(&mut self, replica: usize) {
        self.asked.insert(replica);
    }

    /// Returns the live replicas that a read has not asked yet.
    pub fn spares(&self, target: &Target) -> ReplicaSet {
        target.readable().and(target.alive).without(self.asked)
    }

    /// Takes a replica's answer to a read.
    #[inline]
    pub fn take_read(&mut self, replica: usize, reply: KeyReply, target: &Target) -> Verdict {
        self.answered.insert(replica);
        match reply {
            KeyReply::Held(head, value) => {
                self.is_exception |= *self.head.get_or_insert(head) != head
                    && !Canary::BatchIgnoresStamps.is_planted();
                self.confirmed.insert(replica);
                if self.value.is_none() {
                    self.value = value;
                }
            }
            KeyReply::Declined => self.is_exception = true,
            _ => {}
        }
        let is_whole = self.value.is_some() || self.head.is_some_and(|it| it.tombstone);
        if self.is_exception {
            Verdict::Single
        } else if is_whole && target.is_met(self.confirmed) {
            Verdict::Met
        } else if self.answered == self.asked && self.spares(target).is_empty() {
            Verdict::Single
        } else {
            Verdict::Open
        }
    }

    /// Takes a replica's answer to a write.
    #[inline]
    pub fn take_write(&mut self, replica: usize, reply: &KeyReply, target: &Target) -> Verdict {
        self.answered.insert(replica);
        match reply {
            KeyReply::Written | KeyReply::Superseded => {
                self.confirmed.insert(replica);
                self.may_be_stored = true;
                self.is_superseded |= matches!(reply, KeyReply::Superseded);
            }
            KeyReply::Declined => self.is_exception = true,
            KeyReply::Refused => {}
            _ => self.may_be_stored = true,
        }
        // Below a quorum, other replicas must not acknowledge what a proposer has to decide.
        let needs_proposer = self.is_exception && !target.is_quorum();
        if !needs_proposer && target.is_met(self.confirmed) {
            return Verdict::Met;
        }
        let lost = self.answered.without(self.confirmed);
        let is_hopeless = needs_proposer || !lost.is_empty() && !target.is_possible(lost);
        // If nothing is stored so far, the remaining answers tell whether the write was tried.
        if self.answered == self.asked || is_hopeless && self.may_be_stored {
            Verdict::Single
        } else {
            Verdict::Open
        }
    }

    /// Whether a replica has answered without confirming.
    #[inline]
    pub fn has_failure(&self) -> bool {
        self.answered != self.confirmed
    }

    /// Whether a replica has declined the key.
    #[inline]
    pub fn is_exception(&self) -> bool {
        self.is_exception
    }

    /// Whether a write may take effect.
    pub fn is_tried(&self) -> bool {
        self.may_be_stored || self.answered != self.asked
    }

    /// As [`Write::is_superseded`](crate::Write::is_superseded).
    #[inline]
    pub fn is_superseded(&self) -> bool {
        self.is_superseded
    }

    /// Takes the record that a read has found.
    #[inline]
    pub fn take_record(&mut self) -> Option<(KeyHead, Option<BatchValue>)> {
        Some((self.head?, self.value.take()))
    }
}
