//! `cjson.encode` and `cjson.decode`, with the default settings and messages of Lua CJSON.
//!
//! A general JSON library would not do: strings here are bytes, and numbers are C's.

use mlua::{Lua, Table, Value};
use tokio::time::Instant;

use super::values::number;

const MAX_DEPTH: usize = 1_000;

pub(super) enum Failure {
    /// An error that the script can catch.
    Invalid(String),
    Lua(mlua::Error),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

fn unfit(kind: &str, why: &str) -> Failure {
    Failure::Invalid(format!("Cannot serialise {kind}: {why}"))
}

pub(super) struct Encoder<'a> {
    pub(super) lua: &'a Lua,
    pub(super) text: Vec<u8>,
    pub(super) max_len: usize,
    /// A table that was emptied still takes long to walk.
    pub(super) deadline: Instant,
}

impl Encoder<'_> {
    pub(super) fn add(&mut self, value: &Value, depth: usize) -> Result<(), Failure> {
        match value {
            Value::Nil | Value::LightUserData(_) => self.text.extend(b"null"),
            Value::Boolean(it) => self.text.extend(it.to_string().bytes()),
            Value::String(it) => self.add_string(&it.as_bytes())?,
            Value::Table(_) if depth == MAX_DEPTH => {
                let why = format!("Cannot serialise, excessive nesting ({})", depth + 1);
                return Err(Failure::Invalid(why));
            }
            Value::Table(table) => self.add_table(table, depth + 1)?,
            _ => match number(value) {
                Some(it) if it.is_finite() => {
                    let digits = self.lua.coerce_string(value.clone())?;
                    digits
                        .iter()
                        .for_each(|it| self.text.extend(&*it.as_bytes()));
                }
                Some(_) => return Err(unfit("number", "must not be NaN or Inf")),
                None => return Err(unfit(value.type_name(), "type not supported")),
            },
        }
        self.check_len()
    }

    fn check_len(&self) -> Result<(), Failure> {
        if self.text.len() > self.max_len {
            return Err(mlua::Error::MemoryError("the JSON is too long".into()).into());
        }
        Ok(())
    }

    fn add_string(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.text.push(b'"');
        for piece in bytes.chunks(4_096) {
            for byte in piece {
                match ESCAPES.iter().find(|it| it.1 == *byte) {
                    Some((letter, _)) => self.text.extend([b'\\', *letter]),
                    None if byte.is_ascii_control() => {
                        self.text.extend(format!("\\u{byte:04x}").bytes())
                    }
                    None => self.text.push(*byte),
                }
            }
            self.check_len()?;
        }
        self.text.push(b'"');
        Ok(())
    }

    fn add_table(&mut self, table: &Table, depth: usize) -> Result<(), Failure> {
        if Instant::now() > self.deadline {
            return Err(mlua::Error::runtime("aborted").into());
        }
        let (mut len, mut count) = (0.0_f64, 0.0);
        for pair in table.pairs::<Value, Value>() {
            let Some(index) = number(&pair?.0).filter(|it| it.fract() == 0.0 && *it >= 1.0) else {
                len = 0.0;
                break;
            };
            (len, count) = (len.max(index), count + 1.0);
        }
        if len > 10.0 && len > 2.0 * count {
            return Err(unfit("table", "excessively sparse array"));
        }
        let [open, close] = if len > 0.0 { *b"[]" } else { *b"{}" };
        self.text.push(open);
        for index in 1..=len as usize {
            self.add(&table.raw_get(index)?, depth)?;
            self.text.push(b',');
        }
        for pair in table.pairs::<Value, Value>().take_while(|_| len == 0.0) {
            let (key, value) = pair?;
            let name = self.lua.coerce_string(key.clone())?;
            let why = "table key must be a number or string";
            self.add_string(&name.ok_or_else(|| unfit(key.type_name(), why))?.as_bytes())?;
            self.text.push(b':');
            self.add(&value, depth)?;
            self.text.push(b',');
        }
        self.text.pop_if(|it| *it == b',');
        self.text.push(close);
        Ok(())
    }
}

/// The letter after a backslash, and its byte.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 8),
    (b'f', 12),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
];

pub(super) fn decode(lua: &Lua, text: &[u8]) -> Result<Value, Failure> {
    let mut decoder = Decoder { lua, text, at: 0 };
    let value = decoder.value(0)?;
    match decoder.peek() {
        None => Ok(value),
        Some(_) => Err(decoder.expected("the end")),
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
}

impl Decoder<'_> {
    /// Skips white space.
    fn peek(&mut self) -> Option<u8> {
        let rest = self.text[self.at..].iter();
        self.at += rest.take_while(|it| b" \t\r\n".contains(it)).count();
        self.text.get(self.at).copied().filter(|it| *it != 0)
    }

    fn takes(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn expected(&mut self, what: &str) -> Failure {
        let found = match self.peek() {
            None => "T_END",
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b':') => "T_COLON",
            Some(b',') => "T_COMMA",
            Some(_) => {
                let at = self.at;
                let found = match self.scalar(what) {
                    Ok(Value::String(_)) => "T_STRING",
                    Ok(Value::Boolean(_)) => "T_BOOLEAN",
                    Ok(Value::LightUserData(_)) => "T_NULL",
                    Ok(_) => "T_NUMBER",
                    Err(failure) => return failure,
                };
                self.at = at;
                found
            }
        };
        self.invalid(what, found)
    }

    fn invalid(&self, what: &str, found: &str) -> Failure {
        let at = self.at + 1;
        Failure::Invalid(format!(
            "Expected {what} but found {found} at character {at}"
        ))
    }

    fn value(&mut self, depth: usize) -> Result<Value, Failure> {
        match self.peek() {
            Some(open @ (b'[' | b'{')) => self.table(open == b'{', depth + 1),
            None | Some(b']' | b'}' | b':' | b',') => Err(self.expected("value")),
            Some(_) => self.scalar("value"),
        }
    }

    /// `what` is expected here, for the message of an error.
    fn scalar(&mut self, what: &str) -> Result<Value, Failure> {
        if self.peek() == Some(b'"') {
            return self.string(what);
        }
        let is_part = |it: &&u8| it.is_ascii_alphanumeric() || b"+-.".contains(it);
        let rest = &self.text[self.at..];
        let word = &rest[..rest.iter().take_while(is_part).count()];
        let value = match word {
            b"true" | b"false" => Some(Value::Boolean(word == b"true")),
            b"null" => Some(Value::NULL),
            [b'.', ..] => None,
            _ => (self
                .lua
                .coerce_number(Value::String(self.lua.create_string(word)?))?)
            .map(Value::Number),
        };
        let value = value.ok_or_else(|| self.invalid(what, "invalid token"))?;
        self.at += word.len();
        Ok(value)
    }

    fn table(&mut self, is_object: bool, depth: usize) -> Result<Value, Failure> {
        self.at += 1;
        if depth > MAX_DEPTH {
            let why = format!(
                "Found too many nested data structures ({depth}) at character {}",
                self.at
            );
            return Err(Failure::Invalid(why));
        }
        let (table, close) = (
            self.lua.create_table()?,
            if is_object { b'}' } else { b']' },
        );
        let mut count = 0;
        while !self.takes(close) {
            if count > 0 && !self.takes(b',') {
                return Err(self.expected(if is_object {
                    "comma or object end"
                } else {
                    "comma or array end"
                }));
            }
            count += 1;
            let mut key = Value::Integer(count);
            if is_object {
                if self.peek() != Some(b'"') {
                    return Err(self.expected("object key string"));
                }
                key = self.string("object key string")?;
                if !self.takes(b':') {
                    return Err(self.expected("colon"));
                }
            }
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn string(&mut self, what: &str) -> Result<Value, Failure> {
        let mut bytes = Vec::new();
        self.at += 1;
        loop {
            self.at += match self.text[self.at..] {
                [] | [0, ..] => return Err(self.invalid(what, "unexpected end of string")),
                [b'"', ..] => break,
                [b'\\', b'u', ..] => {
                    let units = [self.at, self.at + 6].map(|at| self.unit(at));
                    let found = char::decode_utf16(units.into_iter().map_while(|it| it)).next();
                    let why = || self.invalid(what, "invalid unicode escape code");
                    let found = found.and_then(Result::ok).ok_or_else(why)?;
                    bytes.extend(found.encode_utf8(&mut [0; 4]).bytes());
                    6 * found.len_utf16()
                }
                [b'\\', ref rest @ ..] => {
                    let found = ESCAPES.iter().find(|it| rest.first() == Some(&it.0));
                    bytes.push(
                        found
                            .ok_or_else(|| self.invalid(what, "invalid escape code"))?
                            .1,
                    );
                    2
                }
                [byte, ..] => {
                    bytes.push(byte);
                    1
                }
            };
        }
        self.at += 1;
        Ok(Value::String(self.lua.create_string(bytes)?))
    }

    /// Reads an escape such as `\u00fc`.
    fn unit(&self, at: usize) -> Option<u16> {
        let digits = self.text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        let add = |sum: u16, it: &u8| Some(sum << 4 | char::from(*it).to_digit(16)? as u16);
        digits.iter().try_fold(0, add)
    }
}
