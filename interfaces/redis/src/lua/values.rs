//! Converts between Lua's values and replies, by Valkey's rules.

use bytes::Bytes;
use mlua::{IntoLua, Lua, Table, Value};
use tokio::time::Instant;

use crate::resp::{Dialect, Reply, shortest};

/// A table may contain itself.
const MAX_DEPTH: usize = 200;
/// Maximum length of a status or an error.
const MAX_LINE_LEN: usize = 4 << 10;

/// `dialect` is the one that the script has chosen.
pub(super) fn to_lua(lua: &Lua, reply: Reply, dialect: Dialect) -> mlua::Result<Value> {
    let tagged = |tag, value: Value| lua.create_table_from([(tag, value)]).map(Value::Table);
    match (reply, dialect) {
        (Reply::Status(text), _) => tagged("ok", text.into_lua(lua)?),
        (Reply::Error(text), _) => tagged("err", text.into_lua(lua)?),
        (Reply::Integer(number), _) => Ok(Value::Number(number as f64)),
        (Reply::Typed(b',', text), Dialect::Resp3) => {
            let number = String::from_utf8_lossy(&text).parse().unwrap_or(f64::NAN);
            tagged("double", Value::Number(number))
        }
        (Reply::Bulk(bytes) | Reply::Typed(_, bytes), _) => {
            lua.create_string(bytes).map(Value::String)
        }
        (Reply::Map(all), Dialect::Resp3) => {
            let (table, mut all) = (lua.create_table()?, all.into_iter());
            while let Some((key, value)) = all.next().zip(all.next()) {
                table.raw_set(to_lua(lua, key, dialect)?, to_lua(lua, value, dialect)?)?;
            }
            tagged("map", Value::Table(table))
        }
        (Reply::Set(all), Dialect::Resp3) => {
            let table = lua.create_table()?;
            for member in all {
                table.raw_set(to_lua(lua, member, dialect)?, true)?;
            }
            tagged("set", Value::Table(table))
        }
        (Reply::Pairs(all), Dialect::Resp3) => to_lua(lua, Reply::nested(&all), dialect),
        (Reply::Array(all) | Reply::Map(all) | Reply::Set(all) | Reply::Pairs(all), _) => {
            let table = lua.create_table_with_capacity(all.len(), 0)?;
            for (index, element) in (1..).zip(all) {
                table.raw_set(index, to_lua(lua, element, dialect)?)?;
            }
            Ok(Value::Table(table))
        }
        // The commands of scripts return no other type but null.
        (_, Dialect::Resp2) => Ok(Value::Boolean(false)),
        (_, Dialect::Resp3) => Ok(Value::Nil),
    }
}

/// Converts the result of a script.
pub(super) struct Returned {
    pub(super) dialect: Dialect,
    /// How many bytes the reply may still take.
    pub(super) budget: usize,
    /// A table that was emptied still takes long to walk.
    pub(super) deadline: Instant,
}

impl Returned {
    /// Returns `None` if the reply is nested too deeply, or too large.
    pub(super) fn reply(&mut self, value: &Value, depth: usize) -> Option<Reply> {
        let reply = match value {
            Value::Boolean(it) if self.dialect == Dialect::Resp3 => Reply::Boolean(*it),
            Value::Boolean(true) => Reply::Integer(1),
            Value::String(_) => Reply::Bulk(to_word(value)?),
            Value::Table(_) if depth == MAX_DEPTH => return None,
            Value::Table(table) => match scalar(table) {
                Some(reply) => reply,
                None => return self.aggregate(table, depth + 1),
            },
            _ => number(value).map_or(Reply::Null, |it| {
                // This is what C's cast gives on x86.
                Reply::Integer(if it.abs() < 2_f64.powi(63) {
                    it as i64
                } else {
                    i64::MIN
                })
            }),
        };
        self.budget = self.budget.checked_sub(reply.weight(usize::MAX))?;
        Some(reply)
    }

    fn aggregate(&mut self, table: &Table, depth: usize) -> Option<Reply> {
        self.budget = self.budget.checked_sub(4 * size_of::<Reply>())?;
        let (map, set) = (field(table, "map"), field(table, "set"));
        let Some(pairs) = map.as_table().or(set.as_table()) else {
            let elements = table
                .sequence_values()
                .map(|it| self.reply(&it.ok()?, depth));
            return elements.collect::<Option<_>>().map(Reply::Array);
        };
        let mut all = (Instant::now() <= self.deadline).then(Vec::new)?;
        for pair in pairs.pairs::<Value, Value>() {
            let (key, value) = pair.ok()?;
            all.push(self.reply(&key, depth)?);
            if map.is_table() {
                all.push(self.reply(&value, depth)?);
            }
        }
        Some(if map.is_table() {
            Reply::Map(all)
        } else {
            Reply::Set(all)
        })
    }
}

fn field(table: &Table, name: &str) -> Value {
    table.raw_get(name).unwrap_or(Value::Nil)
}

/// Returns the reply of a table that stands for a single value.
fn scalar(table: &Table) -> Option<Reply> {
    let text = |table, name| to_word(&Some(field(table, name)).filter(Value::is_string)?);
    let line = |name| {
        let bytes = text(table, name)?;
        let line = bytes[..bytes.len().min(MAX_LINE_LEN)]
            .split(|it| *it == 0)
            .next()?;
        Some(String::from_utf8_lossy(line).into_owned())
    };
    if let Some(error) = line("err") {
        return Some(Reply::Error(
            error.trim_matches(['\r', '\n']).to_owned().into(),
        ));
    } else if let Some(status) = line("ok") {
        return Some(Reply::Status(status.into()));
    } else if let Some(double) = number(&field(table, "double")) {
        return Some(Reply::double(double));
    } else if let Some(digits) = line("big_number") {
        return Some(Reply::Typed(b'(', digits.replace(['\r', '\n'], " ").into()));
    }
    let verbatim = field(table, "verbatim_string");
    let verbatim = verbatim.as_table()?;
    let format = [&text(verbatim, "format")?, &b"   "[..]].concat();
    let whole = [&format[..3], b":", &text(verbatim, "string")?].concat();
    Some(Reply::Typed(b'=', whole.into()))
}

pub(super) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(it) => Some(*it as f64),
        Value::Number(it) => Some(*it),
        _ => None,
    }
}

/// Converts an argument of `redis.call`.
pub(super) fn to_word(value: &Value) -> Option<Bytes> {
    match value {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        // The sum turns -0 into 0.
        _ => number(value).map(|it| shortest(it + 0.0).into()),
    }
}
