//! `Request`: a command on collections, with its keys.

use bytes::Bytes;
use dunlin_protocol::Right;

use super::arguments::counted_keys;
use super::values::Values;
use crate::command::state::TOO_MANY_KEYS;
use crate::command::{Command, Context, Form, Op, State};
use crate::resp::Reply;

/// Bounds the reads of one command.
const MAX_KEYS: usize = 100;

/// Takes the words after the command's name. An error leaves all values as they were.
pub(crate) type Evaluate = fn(&mut Values<'_>, &[Bytes]) -> Result<Reply, Reply>;

/// Which arguments are keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Keys {
    One,
    Two,
    All,
    /// A number, and that many keys.
    Counted,
    /// The same, after a destination.
    OneAndCounted,
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// Each key once, in the order of the arguments. There is at least one.
    pub(crate) keys: Vec<Bytes>,
    pub(crate) writes: bool,
    name: &'static str,
    evaluate: Evaluate,
    arguments: Vec<Bytes>,
}

impl Keys {
    /// Returns the first key of a request whose arity was checked.
    pub(crate) fn first(self, words: &[Bytes]) -> &Bytes {
        &words[1 + usize::from(self == Self::Counted)]
    }
}

impl Request {
    pub(crate) fn new(command: &Command, words: &[Bytes]) -> Result<Self, Reply> {
        let (name, arguments) = (command.name, &words[1..]);
        let Form::Collection(places, evaluate) = command.form else {
            unreachable!("{name} is no command on collections")
        };
        let named = match places {
            Keys::One => &arguments[..1],
            Keys::Two => &arguments[..2],
            Keys::All => arguments,
            Keys::Counted => counted_keys(name, arguments)?.0,
            Keys::OneAndCounted => counted_keys(name, &arguments[1..])?.0,
        };
        if named.len() + usize::from(places == Keys::OneAndCounted) > MAX_KEYS {
            return Err(TOO_MANY_KEYS);
        }
        let mut keys = vec![places.first(words).clone()];
        for key in named {
            if !keys.contains(key) {
                keys.push(key.clone());
            }
        }
        Ok(Self {
            keys,
            writes: command.right == Some(Right::Write),
            name,
            evaluate,
            arguments: arguments.to_vec(),
        })
    }

    /// Returns whether it uses [`Context::seed`].
    pub(crate) fn is_random(&self) -> bool {
        matches!(self.name, "spop" | "srandmember" | "zrandmember")
    }

    /// Fails if it has several keys.
    pub(crate) fn into_op(self) -> Result<Op, Reply> {
        if self.keys.len() > 1 {
            return Err(Reply::error(
                "CROSSSLOT Dunlin is atomic for one key, so here this command takes only one",
            ));
        }
        Ok(Op::Collection(self.into()))
    }

    /// Applies the command to one state for each of its [`keys`](Self::keys).
    pub(crate) fn apply(&self, states: &mut [State], cx: &Context) -> Result<Reply, Reply> {
        let mut values = Values {
            name: self.name,
            keys: &self.keys,
            states,
            cx,
        };
        (self.evaluate)(&mut values, &self.arguments)
    }
}
