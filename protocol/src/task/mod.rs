//! `Task`: what an operation asks for.
//!
//! [`Action`] is frozen, so transactions, their steps and typed commands travel as appends whose
//! conditions contradict each other. Everything else matches on a `Task`.

pub(crate) mod options;
pub mod transaction;

use bytes::Bytes;

use crate::command::Command;
use crate::key::Key;
use crate::operation::Action;
use crate::operation::condition::Condition;
use crate::task::transaction::{Step, decided_by};
use crate::time::OpId;

/// What an operation asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Task {
    /// What its action says, with one key.
    Key,
    /// A typed [`Command`].
    Command,
    /// The transaction with this id. The bytes encode its items.
    Transact(OpId, Bytes),
    /// The outcome of the transaction with this id.
    Query(OpId),
    /// A step of a transaction, which only nodes ask for.
    Step(Box<Step>),
    /// A read that is decided even if its record is decided already. Only nodes ask for it.
    Settle,
    /// A write of a key that is reserved for transactions.
    Reserved,
}

impl Task {
    /// Decodes an operation, except for the items of a transaction.
    #[inline]
    pub fn of(key: &Key, action: &Action) -> Self {
        let (payload, id) = (transaction::payload(action), decided_by(key.as_bytes()));
        if let Some(step) = payload.and_then(|it| transaction::step_in(it)) {
            return Self::Step(step);
        }
        match (action, id, payload) {
            (Action::Read { .. }, ..) => Self::Key,
            (Action::Outcome, Some(id), _) => Self::Query(id),
            (_, Some(id), Some(items)) => Self::Transact(id, items.clone()),
            _ if Key::is_bookkeeping(key.as_bytes()) => Self::Reserved,
            _ if Command::is_marked(action) => Self::Command,
            _ => Self::Key,
        }
    }

    /// Returns the id of the transaction that it runs, or asks about.
    pub fn transaction(&self) -> Option<OpId> {
        match self {
            Self::Transact(id, _) | Self::Query(id) => Some(*id),
            _ => None,
        }
    }

    /// Returns its step, if it is one.
    pub fn step(&self) -> Option<&Step> {
        match self {
            Self::Step(step) => Some(step),
            _ => None,
        }
    }

    /// Reorders an application's conditions if they would mark its append as something else. They
    /// then fail, as they should.
    pub fn unmark(conditions: &mut [Condition]) {
        if *conditions == Command::MARKER || *conditions == transaction::MARKER {
            conditions.swap(0, 1);
        }
    }
}
