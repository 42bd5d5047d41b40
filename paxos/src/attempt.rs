//! `Attempt`: what a proposer is asked for, and its bounds.

use dunlin_protocol::transaction::Step;
use dunlin_protocol::{Action, Condition, Mutation, OpId};

/// One attempt at an operation on the proposer's key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// What the operation does. A read always returns the value.
    pub action: Action,
    /// The step of a transaction that it takes. Its action is then [`Step::action`].
    pub step: Option<Box<Step>>,
    /// The id of the operation. All attempts at it have the same.
    pub op_id: OpId,
    /// Whether an earlier attempt or a plain write may have been sent.
    pub tried: bool,
    /// What another attempt may have achieved as a plain write.
    pub plain: Plain,
    /// How many replicas must hold the record before the answer. A quorum always must accept it. If
    /// this is more than a quorum, so many must also commit it. `usize::MAX` means all of them,
    /// and [`EACH_REGION`](Self::EACH_REGION) a majority of every region.
    pub need: usize,
    /// Whether a failed condition brings the record that made it fail. Otherwise, it brings only
    /// the version.
    pub wants_current: bool,
}

/// What an operation may have achieved as a plain write. P4 depends on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Plain {
    /// Nothing, because every attempt goes to a proposer.
    Never,
    /// Replicas may have stored it, but only a quorum can have acknowledged it.
    Stored,
    /// A minority may have acknowledged it, unseen by every proposer.
    Acknowledged,
}

impl Attempt {
    /// The [`need`](Self::need) of a write that a majority of every region must commit.
    pub const EACH_REGION: usize = usize::MAX - 1;

    /// Whether the operation is a compare-and-set, whose retry succeeds only with the present
    /// version or value.
    pub(crate) fn compares(&self) -> bool {
        let compares = |it: &Condition| matches!(it, Condition::Version(_) | Condition::Value(_));
        matches!(&self.action, Action::Write { conditions, .. } if conditions.iter().any(compares))
    }

    /// Returns how many bytes an append or a typed command may add to the value.
    pub(crate) fn appended(&self) -> Option<usize> {
        match &self.action {
            Action::Write {
                mutation: Mutation::Edit { edit, .. },
                ..
            } if self.step.is_none() => edit.appended().map(|bytes| bytes.len()),
            _ => None,
        }
    }
}
