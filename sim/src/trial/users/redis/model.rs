//! A model of one Redis key, which shares no code with the front end.

use crate::search::Model;

const WRONG_TYPE: &str = "-WRONGTYPE";

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Value {
    Missing,
    Number(i64),
    /// A hash with one field.
    Hash(i64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Command {
    Get,
    Set(i64),
    SetIfAbsent(i64),
    GetSet(i64),
    Increment(i64),
    Delete,
    GetDelete,
    HashGet,
    HashIncrement(i64),
    HashSet(i64),
    HashDelete,
    /// A transaction that sets the key, after `WATCH` and a `GET` that saw this value.
    Swap(Value, i64),
}

impl Command {
    /// Returns the requests. The reply to the last one counts.
    pub(super) fn lines(self, key: &str) -> String {
        match self {
            Self::Get => format!("GET {key}"),
            Self::Set(new) => format!("SET {key} {new}"),
            Self::SetIfAbsent(new) => format!("SETNX {key} {new}"),
            Self::GetSet(new) => format!("GETSET {key} {new}"),
            Self::Increment(by) => format!("INCRBY {key} {by}"),
            Self::Delete => format!("DEL {key}"),
            Self::GetDelete => format!("GETDEL {key}"),
            Self::HashGet => format!("HGET {key} n"),
            Self::HashIncrement(by) => format!("HINCRBY {key} n {by}"),
            Self::HashSet(new) => format!("HSET {key} n {new}"),
            Self::HashDelete => format!("HDEL {key} n"),
            Self::Swap(_, new) => format!("MULTI\nSET {key} 0\nINCRBY {key} {new}\nEXEC"),
        }
    }

    fn apply(self, old: Value) -> (Value, String) {
        use Value::{Hash, Missing, Number};
        let (number, shown) = match old {
            Missing => (0, "nil".to_owned()),
            Number(number) | Hash(number) => (number, number.to_string()),
        };
        match (self, old) {
            (Self::Set(new), _) => (Number(new), "+OK".to_owned()),
            (Self::SetIfAbsent(new), Missing) => (Number(new), ":1".to_owned()),
            (Self::SetIfAbsent(_), _) | (Self::Delete, Missing) => (old, ":0".to_owned()),
            (Self::Delete, _) => (Missing, ":1".to_owned()),
            (Self::Swap(seen, new), _) if seen == old => (Number(new), format!("[+OK :{new}]")),
            (Self::Swap(..), _) => (old, "nil".to_owned()),
            (Self::HashGet, Missing | Hash(_)) => (old, shown),
            (Self::HashIncrement(by), Missing | Hash(_)) => {
                (Hash(number + by), format!(":{}", number + by))
            }
            (Self::HashSet(new), Missing) => (Hash(new), ":1".to_owned()),
            (Self::HashSet(new), Hash(_)) => (Hash(new), ":0".to_owned()),
            (Self::HashDelete, Missing) => (old, ":0".to_owned()),
            (Self::HashDelete, Hash(_)) => (Missing, ":1".to_owned()),
            (Self::HashGet | Self::HashIncrement(_) | Self::HashSet(_) | Self::HashDelete, _)
            | (_, Hash(_)) => (old, WRONG_TYPE.to_owned()),
            (Self::Get, _) => (old, shown),
            (Self::GetSet(new), _) => (Number(new), shown),
            (Self::GetDelete, _) => (Missing, shown),
            (Self::Increment(by), _) => (Number(number + by), format!(":{}", number + by)),
        }
    }

    /// Returns the operation that a reply stands for, or `None` if it promises no effect.
    pub(super) fn answered(self, reply: &str) -> Option<Operation> {
        let answer = match reply.split(' ').next() {
            // No state explains this reply: a hash edit that is known as applied has its result.
            Some("-UNKNOWN")
                if reply.contains("was lost") && !matches!(self, Self::Increment(_)) =>
            {
                Some(reply)
            }
            Some("-UNKNOWN") => None,
            Some(WRONG_TYPE) => Some(WRONG_TYPE),
            // A transaction also aborts if its key has got the same value again.
            Some("nil") if matches!(self, Self::Swap(..)) => return None,
            _ if reply.starts_with('-') => return None,
            _ => Some(reply),
        };
        Some((self, answer.map(str::to_owned)))
    }
}

/// A command, and its reply unless it is in doubt.
pub(super) type Operation = (Command, Option<String>);

pub(super) struct Register;

impl Model for Register {
    type State = Value;
    type Operation = Operation;

    fn successor(
        &self,
        old: &Value,
        (command, answer): &Operation,
        choice: usize,
    ) -> Option<Value> {
        let (new, reply) = command.apply(*old);
        // An operation in doubt that changes nothing can as well be left out.
        let fits = answer.as_ref().map_or(new != *old, |it| *it == reply);
        (choice == 0 && fits).then_some(new)
    }

    fn is_read_only(&self, (command, _): &Operation) -> bool {
        matches!(command, Command::Get | Command::HashGet)
    }
}
