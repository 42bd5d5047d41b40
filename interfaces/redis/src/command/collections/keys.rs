//! The commands on several keys of any type.

use bytes::Bytes;

use super::values::Values;
use crate::command::{Change, Entry, Expiry, State};
use crate::resp::Reply;

fn replace(values: &mut Values<'_>, key: &Bytes, entry: Option<Entry>) {
    values.states[values.position(key)] = State {
        entry,
        change: Change::Value,
    };
}

fn entry<'a>(values: &'a Values<'_>, key: &Bytes) -> Option<&'a Entry> {
    values.states[values.position(key)].entry.as_ref()
}

pub(crate) fn rename<const REPLACES: bool>(
    values: &mut Values<'_>,
    words: &[Bytes],
) -> Result<Reply, Reply> {
    let (from, to) = (&words[0], &words[1]);
    let moved = entry(values, from)
        .cloned()
        .ok_or(Reply::error("ERR no such key"))?;
    let moves = from != to && (REPLACES || entry(values, to).is_none());
    if moves {
        moved.bytes()?;
        replace(values, to, Some(moved));
        replace(values, from, None);
    }
    Ok(if REPLACES {
        Reply::OK
    } else {
        Reply::flag(moves)
    })
}

pub(crate) fn create_all(values: &mut Values<'_>, words: &[Bytes]) -> Reply {
    let are_absent = words.chunks(2).all(|it| entry(values, &it[0]).is_none());
    for pair in words.chunks(2).filter(|_| are_absent) {
        replace(
            values,
            &pair[0],
            Some(Entry::new(pair[1].clone(), Expiry::Default)),
        );
    }
    Reply::flag(are_absent)
}
