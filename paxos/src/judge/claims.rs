//! What the steps of a transaction make of a record, and who waits for a claim
//! (docs/protocol.md 2.13).

use dunlin_protocol::register::RecordView;
use dunlin_protocol::transaction::{Item, ItemOutcome, LOCK_TOKEN, Step, Update};
use dunlin_protocol::{Action, Content, Millis, Mutation, OpId, Stamp, Status};

use super::writing::Stop;
use super::{Case, Draft, Memory};
use crate::lineage::Lineage;

/// What a step does.
pub(crate) enum Stepped {
    /// It needs the content of the current record.
    Incomplete,
    /// It waits for another transaction.
    Blocked,
    /// Nothing is left to do.
    Done,
    /// It makes this record, with this version or else a new one.
    Makes(Draft, Option<Stamp>),
    /// It continues after this record, which ends an expired value.
    ExpiresFirst(Draft),
}

fn draft(op_id: OpId, content: Content, expires_at: Millis) -> Draft {
    Draft {
        op_id,
        content,
        expires_at,
        mark: None,
    }
}

impl Case<'_> {
    /// X2: whether the operation needs the value of a claimed record. P3 and P4 do not.
    pub(crate) fn is_blocked(&self) -> bool {
        self.head().is_claimed()
            && (matches!(self.action, Action::Read { .. })
                || matches!(self.memory(), Memory::Nothing) && !self.may_be_forgotten())
    }

    /// X1, X4 and X5.
    pub(crate) fn judge_step(&self, step: &Step) -> Stepped {
        let head = self.head();
        let holder = head.is_claimed().then_some(head.op_id);
        let expired = || draft(OpId::ZERO, Content::Tombstone, Millis::NONE);
        let kept = |op_id, content: &Content| {
            Stepped::Makes(
                draft(op_id, content.clone(), head.expires_at),
                Some(head.version),
            )
        };
        match (step, &self.current.content) {
            (Step::Claim { .. }, _) if holder.is_some_and(|it| it != self.op_id) => {
                Stepped::Blocked
            }
            (Step::Claim { .. }, _) if holder.is_none() && self.is_expired() => {
                Stepped::ExpiresFirst(expired())
            }
            (Step::Release(owner, _), _) if holder != Some(*owner) => Stepped::Done,
            (Step::Release(_, Some(it)), _) if it.claim == head.stamp => Stepped::Makes(
                draft(OpId::ZERO, it.content.clone(), it.expires_at),
                Some(it.claim),
            ),
            // The chunks of an expired value may be gone.
            (Step::Release(..), _) if self.is_expired() => Stepped::Makes(expired(), None),
            (_, None) => Stepped::Incomplete,
            (Step::Release(..), Some(content)) => kept(OpId::ZERO, content),
            (Step::Claim { .. }, Some(content)) if holder.is_none() => kept(self.op_id, content),
            (
                Step::Decide {
                    owner,
                    value,
                    expires_at,
                    ..
                },
                _,
            ) if head.version.is_zero() => {
                let content = Content::value(value.clone());
                Stepped::Makes(
                    draft(owner.unwrap_or_default(), content, *expires_at),
                    *owner,
                )
            }
            (Step::Claim { .. } | Step::Decide { .. }, _) => Stepped::Done,
        }
    }
}

/// X3: evaluates an item of the transaction `op_id` against its claim.
pub(crate) fn evaluate(
    item: &Item,
    op_id: OpId,
    claim: &RecordView,
) -> (ItemOutcome, Option<Update>) {
    let (head, lineage) = (claim.head, &Lineage::default());
    let case = Case {
        action: &Action::Outcome,
        op_id,
        tried: false,
        plain: crate::Plain::Stored,
        current: claim,
        lineage,
        wants_current: false,
        has_entry: true,
        stable: true,
        // The claim has decided the expiry.
        now: Millis::NONE,
    };
    let mut outcome = ItemOutcome {
        status: if head.tombstone {
            Status::NotFound
        } else {
            Status::Ok
        },
        version: head.version,
        expires_at: head.expires_at,
        content: claim
            .content
            .clone()
            .filter(|_| item.reads && !head.tombstone),
        number: None,
    };
    let written = case.write(
        &item.conditions,
        item.mutation.as_ref().unwrap_or(&Mutation::Delete),
    );
    let token = item.options.lock_token;
    let written = written.and_then(|it| match token {
        Some(token) if token_of(claim) != Some(token) => Err(Stop::Fails),
        _ => Ok(it),
    });
    let is_chunked = |it: &Content| it.manifest().is_some();
    outcome.status = match written {
        Ok(it) if is_chunked(&it.content) || outcome.content.as_ref().is_some_and(is_chunked) => {
            Status::ValueTooLarge
        }
        Ok(_) if item.mutation.is_none() => return (outcome, None),
        Ok(it) => {
            (outcome.status, outcome.version) = (Status::Ok, head.stamp);
            (outcome.expires_at, outcome.number) = (it.expires_at, it.number);
            return (
                outcome,
                Some(Update {
                    claim: head.stamp,
                    content: it.content,
                    expires_at: it.expires_at,
                }),
            );
        }
        Err(Stop::Fails) => Status::PreconditionFailed,
        Err(Stop::NotANumber) => Status::NotANumber,
        Err(Stop::TooLarge) => Status::ValueTooLarge,
        Err(Stop::WrongType | Stop::Incomplete) => Status::InvalidArgument,
    };
    if head.tombstone {
        outcome.version = Stamp::ZERO;
    }
    let shows = item.options.wants_current && outcome.status == Status::PreconditionFailed;
    let current = claim
        .content
        .as_ref()
        .filter(|it| shows && it.bytes().is_some());
    outcome.content = current.cloned();
    (outcome, None)
}

/// Returns the fencing token of the lock that a record holds.
fn token_of(record: &RecordView) -> Option<Stamp> {
    let attributes = record.content.as_ref()?.attributes()?;
    match attributes.0.iter().find(|(name, _)| name == LOCK_TOKEN) {
        Some((_, token)) => token.parse().ok(),
        None => Some(record.head.version),
    }
}
