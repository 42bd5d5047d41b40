//! Commands as pure functions from the state of one key to a new state and a reply.
//!
//! `table.rs` lists all commands. `strings.rs`, `expiry.rs` and `hashes.rs` parse their arguments
//! into an [`Op`], and apply it. `collections/` has the other types, some of whose commands take
//! several keys. This folder has no I/O and no clock.

mod collections;
mod creation;
mod expiry;
mod float;
mod glob;
mod hashes;
mod op;
mod scanning;
mod state;
mod strings;
mod table;
mod unsupported;

pub(crate) use collections::{Keys, Request};
pub use creation::value_created_by;
pub(crate) use expiry::Expire;
pub(crate) use glob::Glob;
pub(crate) use hashes::HashOp;
pub(crate) use op::{Kind, Op};
pub(crate) use scanning::ScanOptions;
pub(crate) use state::{Change, Context, Entry, Expiry, State, is_over_limit, type_name};
pub(crate) use strings::{Guard, Set};
pub(crate) use table::{COMMANDS, Command, Control, Fold, Form, Local, Whole};

use bytes::Bytes;
use dunlin_protocol::transaction::MAX_KEYS;

use crate::resp::Reply;

pub(crate) const SYNTAX: Reply = Reply::error("ERR syntax error");
const NOT_AN_INTEGER: Reply = Reply::error("ERR value is not an integer or out of range");
const OVERFLOW: Reply = Reply::error("ERR increment or decrement would overflow");

pub(crate) fn integer(word: &[u8]) -> Result<i64, Reply> {
    crate::resp::integer(word).ok_or(NOT_AN_INTEGER)
}

/// Returns each key once, sorted. Fails if they are too many for a transaction.
pub(crate) fn distinct<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Result<Vec<Bytes>, Reply> {
    let mut sorted = Vec::new();
    for key in keys {
        match sorted.binary_search(key) {
            Ok(_) => {}
            Err(_) if sorted.len() == MAX_KEYS => return Err(state::TRANSACTION_TOO_WIDE),
            Err(at) => sorted.insert(at, key.clone()),
        }
    }
    Ok(sorted)
}

pub(crate) fn wrong_arity(name: &str) -> Reply {
    Reply::err(format_args!(
        "wrong number of arguments for '{name}' command"
    ))
}

/// A word in lower case, without an allocation. It is empty if no keyword is that long.
pub(crate) struct Keyword([u8; 24], usize);

impl Keyword {
    pub(crate) fn of(word: &[u8]) -> Self {
        let mut keyword = Self([0; 24], 0);
        if let Some(start) = keyword.0.get_mut(..word.len()) {
            start.copy_from_slice(word);
            start.make_ascii_lowercase();
            keyword.1 = word.len();
        }
        keyword
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.0[..self.1]).unwrap_or_default()
    }
}
