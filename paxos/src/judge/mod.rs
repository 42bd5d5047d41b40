//! Judges what an operation does to the current record: P3 to P6 of docs/protocol.md 1.5, the
//! outcome query of 1.8 and the expiry decision of 2.3. It sends nothing and keeps no state.
//!
//! `writing.rs` has what a write makes of a record: its conditions, limits and changes.
//! `claims.rs` has the steps of transactions.

mod claims;
mod writing;

use dunlin_protocol::register::RecordView;
use dunlin_protocol::{
    Action, Command, Condition, Content, Mark, Millis, Mutation, OpId, RecordHead, Stamp,
};

use crate::attempt::Plain;
use crate::effect::Ending;
use crate::lineage::Lineage;

pub(crate) use self::claims::{Stepped, evaluate};
use self::writing::{Change, Stop};

/// An operation and the current record that it meets (`cur` in P2).
#[derive(Debug)]
pub(crate) struct Case<'a> {
    pub(crate) action: &'a Action,
    pub(crate) op_id: OpId,
    /// Whether the operation may have been tried before: by an earlier attempt, as a plain write,
    /// or by this proposer.
    pub(crate) tried: bool,
    /// `Never` also promises that the lineage has not dropped the operation.
    pub(crate) plain: Plain,
    pub(crate) current: &'a RecordView,
    /// The operations up to this record.
    pub(crate) lineage: &'a Lineage,
    /// Whether a failed condition brings the value that made it fail.
    pub(crate) wants_current: bool,
    /// Whether the record is the top entry, so that it has a ballot.
    pub(crate) has_entry: bool,
    pub(crate) stable: bool,
    /// The time at which the record is judged to have expired or not.
    pub(crate) now: Millis,
}

/// What the proposer does next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Judgement {
    /// Fetch the content of the current record first.
    Incomplete,
    /// P4: answer that nobody can tell whether the operation was applied.
    Unknown,
    /// P4, for an operation that was never tried: ask the client for a higher id.
    Redraw,
    /// SETTLE: answer once the current record is decided.
    Settle {
        answer: Reply,
        /// Whether the answer needs no proposal.
        shortcut: bool,
    },
    /// P6: propose a record that follows the current one, and answer once it is chosen.
    Propose { draft: Draft, answer: Reply },
}

/// What a record remembers of an operation.
enum Memory {
    /// The operation was applied, and made this stamp.
    Applied(Stamp),
    /// The operation never will be applied (1.8).
    Never,
    /// There is no trace. The operation was not applied, or the record has forgotten it.
    Nothing,
}

/// A proposal without stamp, reach and lineage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Draft {
    /// The operation that makes the record, or zero if none does.
    pub(crate) op_id: OpId,
    pub(crate) content: Content,
    pub(crate) expires_at: Millis,
    /// An operation that the record marks as never applied.
    pub(crate) mark: Option<OpId>,
}

/// The answer to the client, to be given once the record that it rests on is decided.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    /// The decided record.
    Record,
    /// The operation was applied, and the decided record is the one that it made.
    Own { number: Option<i64> },
    /// This ending.
    Fixed(Ending),
}

impl Reply {
    /// Returns the ending for the record that was decided.
    pub(crate) fn ending(self, record: &RecordView) -> Ending {
        match self {
            Self::Record => Ending::Read {
                record: record.clone(),
            },
            Self::Own { number } => Ending::Applied {
                version: record.head.version,
                number,
                expires_at: record.head.expires_at,
            },
            Self::Fixed(ending) => ending,
        }
    }
}

impl Case<'_> {
    pub(crate) fn judge(&self) -> Judgement {
        match self.action {
            Action::Read { .. } => self.judge_read(),
            Action::Outcome => self.judge_outcome(),
            Action::Write {
                conditions,
                mutation,
            } => self.judge_write(conditions, mutation),
        }
    }

    /// Returns the answer to a write whose condition is false for a live value. Returns `None` in
    /// all other cases. It does not ask what became of the operation before.
    pub(crate) fn failed_condition(&self) -> Option<Ending> {
        let Action::Write { conditions, .. } = self.action else {
            return None;
        };
        let checked = conditions.iter().try_for_each(|it| self.check(it));
        (self.is_live() && !self.head().is_claimed() && matches!(checked, Err(Stop::Fails)))
            .then(|| self.found())
    }

    /// Returns the answer that the present value fails a condition or a limit.
    fn found(&self) -> Ending {
        Ending::ConditionFailed {
            current: self.head().version,
            found: self.wants_current.then(|| self.current.clone()),
        }
    }

    fn head(&self) -> &RecordHead {
        &self.current.head
    }

    /// Whether the record is a value that has expired, or its stub. Other replicas may still hold
    /// the value of a stub, so its end has to be decided, too.
    fn is_expired(&self) -> bool {
        self.head().is_expired(self.now)
    }

    fn is_live(&self) -> bool {
        self.head().is_live(self.now)
    }

    /// Returns what the record remembers of the operation.
    fn memory(&self) -> Memory {
        match self.lineage.find(self.op_id) {
            None => Memory::Nothing,
            Some(Stamp::ZERO) => Memory::Never,
            Some(stamp) => Memory::Applied(stamp),
        }
    }

    /// P4: whether the operation may have taken effect without a trace in the lineage, and no
    /// attempt can apply it any more.
    fn may_be_forgotten(&self) -> bool {
        let is_query = *self.action == Action::Outcome;
        if (is_query || self.plain == Plain::Never && self.tried) && self.is_behind_plain_write() {
            self.lineage.find(self.fence()).is_some()
        } else {
            self.lineage.reach() >= self.op_id
        }
    }

    /// Whether the reach covers the operation only because of a plain write. Only a plain write has
    /// its id as its stamp. One that is long after the id may have replaced a tombstone (P2).
    fn is_behind_plain_write(&self) -> bool {
        let reach = self.lineage.reach();
        reach > self.op_id
            && self.lineage.find(reach) == Some(reach)
            && !reach.is_long_after(self.op_id)
    }

    /// Returns the id under which a query marks an operation whose outcome stays unknown (1.8).
    fn fence(&self) -> OpId {
        OpId::from_hlc(self.op_id.hlc(), !self.op_id.origin())
    }

    fn judge_read(&self) -> Judgement {
        if self.is_expired() {
            return self.expire(Reply::Record);
        }
        match self.current.content {
            None => Judgement::Incomplete,
            // The Prepare has made the key serial, and quorum reads of a serial key need a top
            // entry. If there is none, this read has to make one.
            Some(_) => Judgement::Settle {
                answer: Reply::Record,
                shortcut: self.stable && self.has_entry,
            },
        }
    }

    fn judge_outcome(&self) -> Judgement {
        let settle = |ending| Judgement::Settle {
            answer: Reply::Fixed(ending),
            shortcut: self.stable,
        };
        match self.memory() {
            Memory::Never => return settle(Ending::NotApplied),
            Memory::Applied(version) => {
                let number = self.lineage.result(self.op_id);
                return settle(Ending::OutcomeApplied { version, number });
            }
            Memory::Nothing => {}
        }
        let (mark, ending) = match (self.may_be_forgotten(), self.is_behind_plain_write()) {
            // Its fence must be decided.
            (true, true) => return settle(Ending::Unknown),
            (true, false) => return Judgement::Unknown,
            // It may have been a plain write. If it was not, it could still be applied.
            (false, true) => (self.fence(), Ending::Unknown),
            (false, false) => (self.op_id, Ending::NotApplied),
        };
        let Some(content) = self.current.content.clone() else {
            return Judgement::Incomplete;
        };
        self.never(mark, content, ending)
    }

    /// Decides that the operation never will be applied, and changes nothing that a user sees. All
    /// other attempts at it then find the decision, or a reach that covers it.
    fn never(&self, op_id: OpId, content: Content, ending: Ending) -> Judgement {
        Mark::DecidedNever.meet();
        let draft = Draft {
            op_id: OpId::ZERO,
            content,
            expires_at: self.head().expires_at,
            mark: Some(op_id),
        };
        Judgement::Propose {
            draft,
            answer: Reply::Fixed(ending),
        }
    }

    fn judge_write(&self, conditions: &[Condition], mutation: &Mutation) -> Judgement {
        let settle = |ending| Judgement::Settle {
            answer: Reply::Fixed(ending),
            shortcut: self.stable,
        };
        match self.memory() {
            Memory::Never => return settle(Ending::NotApplied),
            Memory::Applied(version) => {
                return settle(self.already_applied(version, mutation));
            }
            // This holds for first attempts, too. A later attempt may have overtaken this one, and
            // the record may have forgotten it since.
            Memory::Nothing if self.may_be_forgotten() => {
                return if self.tried {
                    Judgement::Unknown
                } else {
                    Judgement::Redraw
                };
            }
            // The last write may have begun after a minority had acknowledged this one.
            Memory::Nothing
                if self.plain == Plain::Acknowledged && self.head().version > self.op_id =>
            {
                return if self.tried {
                    self.fail(Ending::NotApplied)
                } else {
                    Judgement::Redraw
                };
            }
            Memory::Nothing => {}
        }
        let Change {
            content,
            expires_at,
            number,
        } = match self.write(conditions, mutation) {
            Ok(change) => change,
            Err(Stop::Incomplete) => return Judgement::Incomplete,
            Err(Stop::Fails) => return self.refuse(),
            Err(Stop::NotANumber) => return self.fail(Ending::NotANumber),
            Err(Stop::TooLarge) => return self.fail(Ending::TooLarge),
            Err(Stop::WrongType) => return self.fail(Ending::WrongType),
        };
        let draft = Draft {
            op_id: self.op_id,
            content,
            expires_at,
            mark: None,
        };
        Judgement::Propose {
            draft,
            answer: Reply::Own { number },
        }
    }

    /// Answers that a condition or a limit of the write does not hold.
    fn refuse(&self) -> Judgement {
        if !self.is_live() {
            return self.fail(Ending::ConditionFailed {
                current: Stamp::ZERO,
                found: None,
            });
        }
        if self.wants_current && self.current.content.is_none() {
            return Judgement::Incomplete;
        }
        self.fail(self.found())
    }

    /// P5: answers that the operation changes nothing. If it was tried, this takes a decision,
    /// because another attempt could otherwise still apply it.
    fn fail(&self, ending: Ending) -> Judgement {
        if self.is_expired() {
            return self.expire(Reply::Fixed(ending));
        }
        match &self.current.content {
            _ if !self.tried => Judgement::Settle {
                answer: Reply::Fixed(ending),
                shortcut: self.stable,
            },
            Some(content) => self.never(self.op_id, content.clone(), ending),
            None => Judgement::Incomplete,
        }
    }

    /// Decides that the record has expired before any answer says so (2.3). Otherwise a later read
    /// could still see the value.
    fn expire(&self, answer: Reply) -> Judgement {
        Mark::DecidedExpiry.meet();
        let is_tried_write = self.tried && self.action.is_write();
        let draft = Draft {
            op_id: OpId::ZERO,
            content: Content::Tombstone,
            expires_at: Millis::NONE,
            mark: is_tried_write.then_some(self.op_id),
        };
        Judgement::Propose { draft, answer }
    }

    fn already_applied(&self, version: Stamp, mutation: &Mutation) -> Ending {
        Mark::AlreadyApplied.meet();
        let is_current = self.head().op_id == self.op_id;
        // The record of a typed command does not show what it was.
        let is_evident = is_current && !Command::is_marked(self.action);
        let is_other = match self.lineage.fingerprint(self.op_id) {
            Some(known) => !known.is_repeated_by(self.action, version),
            None => is_evident && self.differs(mutation),
        };
        if is_other {
            return Ending::Reused;
        }
        let (number, expires_at) = match mutation {
            Mutation::Put { .. } | Mutation::PutChunked { .. } | Mutation::Delete => {
                let stored = mutation.stored(self.op_id);
                let expires_at = stored.map_or(Millis::NONE, |(_, expires_at)| expires_at);
                (None, expires_at)
            }
            Mutation::Edit { edit, .. } if is_current => (
                self.number_of(edit).filter(|_| is_evident),
                self.head().expires_at,
            ),
            Mutation::Edit { .. } => (None, Millis::NONE),
        };
        Ending::Applied {
            version,
            number: number.or_else(|| self.lineage.result(self.op_id)),
            expires_at,
        }
    }
}

#[cfg(test)]
mod tests;
