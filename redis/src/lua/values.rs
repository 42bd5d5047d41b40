//! Converts between Lua's values and replies, by Redis's rules for RESP2.

use bytes::Bytes;
use mlua::{Lua, Value};

use crate::resp::Reply;

/// A table may contain itself.
const MAX_DEPTH: usize = 32;
/// Maximum length of a status or an error.
const MAX_LINE_LEN: usize = 4 << 10;

pub(super) fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    let tagged = |tag, text: &str| lua.create_table_from([(tag, text)]).map(Value::Table);
    match reply {
        Reply::Status(text) => tagged("ok", &text),
        Reply::Error(text) => tagged("err", &text),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Verbatim(text) => to_lua(lua, Reply::Bulk(text.into())),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(all) | Reply::Map(all) => {
            let table = lua.create_table_with_capacity(all.len(), 0)?;
            for element in all {
                table.raw_push(to_lua(lua, element)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

/// Returns `None` if the reply is nested too deeply, or takes more than `room` bytes.
pub(super) fn to_reply(value: &Value, depth: usize, room: &mut usize) -> Option<Reply> {
    let reply = match value {
        Value::Boolean(true) => Reply::Integer(1),
        Value::Integer(number) => Reply::Integer(*number),
        Value::Number(number) => Reply::Integer(*number as i64),
        Value::String(_) => Reply::Bulk(to_word(value)?),
        Value::Table(_) if depth == MAX_DEPTH => return None,
        Value::Table(table) => {
            let line = |tag| {
                let bytes = table.raw_get::<Value>(tag).ok()?.as_string()?.as_bytes();
                Some(
                    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_LINE_LEN)])
                        .into_owned()
                        .into(),
                )
            };
            match line("err")
                .map(Reply::Error)
                .or_else(|| line("ok").map(Reply::Status))
            {
                Some(reply) => reply,
                None => {
                    *room = room.checked_sub(4 * size_of::<Reply>())?;
                    let elements = table
                        .sequence_values()
                        .map(|it| to_reply(&it.ok()?, depth + 1, room));
                    return elements.collect::<Option<_>>().map(Reply::Array);
                }
            }
        }
        _ => Reply::Null,
    };
    *room = room.checked_sub(reply.weight(usize::MAX))?;
    Some(reply)
}

/// Converts an argument of `redis.call`.
pub(super) fn to_word(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => Some(number.to_string().into()),
        _ => None,
    }
}
