//! The stored form of a value that is copied from another server.

use bytes::Bytes;
use dunlin_protocol::{Attributes, Version};

use super::{COMMANDS, Command, Context, State};
use crate::resp::Reply;

/// Returns the value that `HSET`, `RPUSH`, `SADD` or `ZADD` gives to a missing key.
///
/// # Errors
/// Fails with the reason if the value is too large, or too new for this cluster version.
pub fn value_created_by(words: &[Bytes], version: Version) -> Result<(Bytes, Attributes), String> {
    let cx = Context {
        has_collections: version >= Version::COMMANDS,
        ..Context::default()
    };
    let mut state = State::default();
    let op = Command::index_of(words).and_then(|it| COMMANDS[it].single(words, cx.now));
    let reply = op.map_or_else(|error| error, |(_, op)| op.apply(&mut state, &cx));
    match (state.entry, reply) {
        (Some(entry), _) => Ok((entry.value, entry.attributes)),
        (None, Reply::Error(text)) => Err(text.trim_start_matches("ERR ").to_owned()),
        (None, _) => Err("it is empty".to_owned()),
    }
}
