//! `Call`: one call of an application's user, as the invariants see it.

use std::sync::Arc;

use dunlin_client::Consistency;
use tokio::time::Instant;

use crate::timeline::{Fate, Operation};

/// Stands for a value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Token {
    /// An integer of a history with increments.
    Number(i128),
    /// The place of any other value in [`Record::texts`].
    Other(usize),
}

/// What a user asks of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Read,
    Write(Token),
    Delete,
    CompareAndSet {
        expected: Option<Token>,
        new: Option<Token>,
    },
    Increment(i64),
}

/// How a call ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// A read returned this, or an increment this sum.
    Returned(Option<Token>),
    /// It took effect.
    Done,
    /// The condition did not hold.
    Refused,
    /// It did not take effect, and never will.
    Failed,
    /// It may take effect at any time after it began, or never.
    Unknown,
}

/// One call. Times without a clock count the events of the history.
#[derive(Clone, Debug)]
pub struct Call {
    pub client: Arc<str>,
    pub session: usize,
    /// The client's region and the call's level, if the test has named them.
    pub region: Option<Arc<str>>,
    pub level: Option<Consistency>,
    pub key: Arc<str>,
    pub action: Action,
    pub ending: Ending,
    pub began: u64,
    /// The time before which the call took effect. `u64::MAX` if there is none.
    pub ended: u64,
    pub began_at: Instant,
    pub ended_at: Option<Instant>,
}

/// What a call may have left in its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Left {
    /// The call changed nothing.
    Nothing,
    /// This value, or none.
    Value(Option<Token>),
    /// A number that the user was not told.
    SomeNumber,
}

impl Call {
    /// Returns what the call may have left.
    pub fn left(&self) -> Left {
        match (self.action, self.ending) {
            (Action::Read, _) | (_, Ending::Refused | Ending::Failed) => Left::Nothing,
            (Action::Write(value), _) => Left::Value(Some(value)),
            (Action::Delete, _) => Left::Value(None),
            (Action::CompareAndSet { new, .. }, _) => Left::Value(new),
            (Action::Increment(_), Ending::Returned(sum)) => Left::Value(sum),
            (Action::Increment(_), _) => Left::SomeNumber,
        }
    }

    /// Returns the answer of a read.
    pub fn read(&self) -> Option<Option<Token>> {
        match (self.action, self.ending) {
            (Action::Read, Ending::Returned(value)) => Some(value),
            _ => None,
        }
    }

    /// Returns whether the call changed its key, and its client knows that.
    pub fn is_acknowledged_write(&self) -> bool {
        self.left() != Left::Nothing && self.ending != Ending::Unknown
    }

    /// Replaces the tokens.
    pub(super) fn with(&self, token: impl Fn(Token) -> Token) -> Self {
        let action = match self.action {
            Action::Write(value) => Action::Write(token(value)),
            Action::CompareAndSet { expected, new } => Action::CompareAndSet {
                expected: expected.map(&token),
                new: new.map(&token),
            },
            other => other,
        };
        let ending = match self.ending {
            Ending::Returned(value) => Ending::Returned(value.map(&token)),
            other => other,
        };
        Self {
            action,
            ending,
            ..self.clone()
        }
    }
}

/// The calls of a history, in the order in which they began.
#[derive(Clone, Debug)]
pub struct Record {
    pub started: Instant,
    pub calls: Vec<Call>,
    pub texts: Vec<String>,
}

impl Record {
    /// Returns a value as its user would write it.
    pub fn text(&self, value: Option<Token>) -> String {
        match value {
            None => "nothing".to_owned(),
            Some(Token::Number(number)) => number.to_string(),
            Some(Token::Other(place)) => self.texts[place].clone(),
        }
    }

    /// Returns the answer of a call as its user would write it.
    pub fn answer(&self, call: &Call) -> String {
        match call.ending {
            Ending::Returned(value) => self.text(value),
            _ => self.answered(call),
        }
    }

    /// Returns what a client did as the rest of a sentence, such as `wrote "blue" to profile`.
    pub fn deed(&self, call: &Call) -> String {
        let key = &call.key;
        match call.action {
            Action::Read => format!("read {} from {key}", self.answer(call)),
            Action::Write(value) => format!("wrote {} to {key}", self.text(Some(value))),
            Action::Delete => format!("deleted {key}"),
            Action::CompareAndSet { expected, .. } if call.ending == Ending::Refused => {
                format!("was told that {key} did not hold {}", self.text(expected))
            }
            Action::CompareAndSet { expected, new } => {
                let (old, new) = (self.text(expected), self.text(new));
                format!("changed {key} from {old} to {new}")
            }
            Action::Increment(by) => match call.ending {
                Ending::Returned(sum) => {
                    format!("added {by} to {key} and got {}", self.text(sum))
                }
                _ => format!("added {by} to {key}"),
            },
        }
    }

    /// Returns the call for a timeline that begins with the history.
    pub fn operation(&self, call: &Call) -> Operation {
        let since = |at: Instant| at.saturating_duration_since(self.started);
        Operation {
            began: since(call.began_at),
            client: call.client.to_string(),
            key: call.key.to_string(),
            asked: self.asked(call),
            answered: self.answered(call),
            fate: match call.ending {
                _ if call.ended_at.is_none() => Fate::Unfinished,
                Ending::Returned(_) | Ending::Done => Fate::Done,
                Ending::Refused | Ending::Failed => Fate::Refused,
                Ending::Unknown => Fate::Unknown,
            },
            ended: call.ended_at.map(since),
        }
    }

    fn asked(&self, call: &Call) -> String {
        let asked = match call.action {
            Action::Read => "read".to_owned(),
            Action::Write(value) => format!("write {}", self.text(Some(value))),
            Action::Delete => "delete".to_owned(),
            Action::CompareAndSet { expected, new } => {
                format!("change {} to {}", self.text(expected), self.text(new))
            }
            Action::Increment(by) => format!("add {by}"),
        };
        match call.level {
            Some(level) => format!("{asked} at level {level}"),
            None => asked,
        }
    }

    fn answered(&self, call: &Call) -> String {
        match call.ending {
            _ if call.ended_at.is_none() => "no answer".to_owned(),
            Ending::Returned(value) => self.text(value),
            Ending::Done => "done".to_owned(),
            Ending::Refused => "refused, it held something else".to_owned(),
            Ending::Failed => "failed, nothing changed".to_owned(),
            Ending::Unknown => "outcome unknown".to_owned(),
        }
    }
}
