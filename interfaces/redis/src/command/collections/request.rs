//! `Request`: a command on collections or across keys, with its keys.

use bytes::Bytes;
use dunlin_protocol::Right;

use super::arguments::counted_keys;
use super::values::Values;
use crate::command::state::TOO_MANY_KEYS;
use crate::command::{Command, Context, Fold, Form, State, distinct};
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
    /// Keys and values take turns.
    Pairs,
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
            Keys::Pairs => &distinct(Fold::Pairs.parts(words)?.map(|it| &it[0]))?[..],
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

    /// Returns whether it moves the whole value of its first key.
    pub(crate) fn renames(&self) -> bool {
        matches!(self.name, "rename" | "renamenx")
    }

    /// Returns whether this key is the destination of a `RENAME`, whose old state does not matter.
    pub(crate) fn replaces(&self, key: &Bytes) -> bool {
        self.name == "rename" && *key != self.keys[0]
    }

    /// Returns whether it writes only if all keys are absent, which cannot be done key by key.
    pub(crate) fn only_creates(&self) -> bool {
        self.name == "msetnx"
    }

    /// Applies the command to one state for each of its [`keys`](Self::keys).
    pub(crate) fn apply(&self, states: &mut [State], cx: &Context) -> Result<Reply, Reply> {
        self.apply_among(&self.keys, states, cx)
    }

    /// Like [`apply`](Self::apply), with the states of `keys`, which include its own.
    pub(crate) fn apply_among(
        &self,
        keys: &[Bytes],
        states: &mut [State],
        cx: &Context,
    ) -> Result<Reply, Reply> {
        let mut values = Values {
            name: self.name,
            keys,
            states,
            cx,
        };
        (self.evaluate)(&mut values, &self.arguments)
    }
}
