//! `Reply`: the answer to a command, and its encoding.

use std::borrow::Cow;

use bytes::Bytes;

/// A longer string is written from where it is.
const COPIED_LEN: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Dialect {
    Resp2 = 2,
    Resp3 = 3,
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(
    not(feature = "listener"),
    expect(dead_code, reason = "Lua makes some types")
)]
pub(crate) enum Reply {
    Status(Cow<'static, str>),
    /// The first word is the code.
    Error(Cow<'static, str>),
    Integer(i64),
    Bulk(Bytes),
    /// Text that a terminal shows unescaped.
    Verbatim(String),
    Null,
    /// The reply to a transaction whose watched key has changed, and to some empty pops.
    NullArray,
    Array(Vec<Reply>),
    /// Keys and values in turn.
    Map(Vec<Reply>),
    /// Members and scores in turn. RESP3 has an array for each pair.
    Pairs(Vec<Reply>),
    Set(Vec<Reply>),
    Boolean(bool),
    /// A double, a big number or a verbatim string, by its marker. RESP2 has it as a string.
    Typed(u8, Bytes),
}

/// What has to follow the encoded start of a reply.
pub(crate) enum Rest {
    Nothing,
    /// These bytes, and CRLF.
    Bytes(Bytes),
    Elements(Vec<Reply>),
}

impl Reply {
    pub(crate) const OK: Self = Self::status("OK");

    pub(crate) const fn status(text: &'static str) -> Self {
        Self::Status(Cow::Borrowed(text))
    }

    pub(crate) const fn error(text: &'static str) -> Self {
        Self::Error(Cow::Borrowed(text))
    }

    /// Returns an error with the generic code.
    pub(crate) fn err(text: impl std::fmt::Display) -> Self {
        Self::Error(format!("ERR {text}").into())
    }

    pub(crate) fn text(text: impl ToString) -> Self {
        Self::Bulk(text.to_string().into())
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::Integer(count as i64)
    }

    pub(crate) fn flag(is_so: bool) -> Self {
        Self::Integer(is_so.into())
    }

    pub(crate) fn double(number: f64) -> Self {
        Self::Typed(b',', shortest(number).into())
    }

    /// Returns an array that has an array for each two elements.
    pub(crate) fn nested(all: &[Self]) -> Self {
        Self::Array(all.chunks(2).map(|it| Self::Array(it.to_vec())).collect())
    }

    /// Returns its memory, with each string counted up to `longest` bytes.
    pub(crate) fn weight(&self, longest: usize) -> usize {
        size_of::<Self>()
            + match self {
                Self::Status(text) | Self::Error(text) => text.len(),
                Self::Verbatim(text) => text.len(),
                Self::Bulk(bytes) | Self::Typed(_, bytes) => bytes.len().min(longest),
                Self::Array(all) | Self::Map(all) | Self::Set(all) | Self::Pairs(all) => {
                    all.iter().map(|it| it.weight(longest)).sum()
                }
                Self::Integer(_) | Self::Null | Self::NullArray | Self::Boolean(_) => 0,
            }
    }

    /// Copies its strings out of the buffers that they are slices of.
    pub(crate) fn detach(&mut self) {
        match self {
            Self::Bulk(bytes) => *bytes = Bytes::copy_from_slice(bytes),
            Self::Array(all) | Self::Map(all) | Self::Set(all) | Self::Pairs(all) => {
                all.iter_mut().for_each(Self::detach)
            }
            _ => {}
        }
    }

    /// Appends the start of the reply, so that a large one can be written piece by piece.
    pub(crate) fn encode(self, dialect: Dialect, out: &mut Vec<u8>) -> Rest {
        match (self, dialect) {
            (Self::Status(text), _) => line(b'+', &text, out),
            (Self::Error(text), _) => line(b'-', &text, out),
            (Self::Integer(it), _) => number(b':', it, out),
            (Self::Bulk(bytes), _) => return string(b'$', bytes, out),
            (Self::Verbatim(text), Dialect::Resp2) => return string(b'$', text.into(), out),
            (Self::Verbatim(text), _) => return string(b'=', format!("txt:{text}").into(), out),
            (Self::Null | Self::NullArray, Dialect::Resp3) => line(b'_', "", out),
            (Self::Null, _) => number(b'$', -1, out),
            (Self::NullArray, _) => number(b'*', -1, out),
            (Self::Map(all), Dialect::Resp3) => {
                number(b'%', all.len() as i64 / 2, out);
                return Rest::Elements(all);
            }
            (Self::Boolean(it), Dialect::Resp2) => number(b':', it.into(), out),
            (Self::Boolean(it), _) => line(b'#', if it { "t" } else { "f" }, out),
            (Self::Typed(b'=', text), Dialect::Resp2) => return string(b'$', text.slice(4..), out),
            (Self::Typed(_, text), Dialect::Resp2) => return string(b'$', text, out),
            (Self::Typed(b'=', text), _) => return string(b'=', text, out),
            (Self::Typed(marker, text), _) => line(marker, &String::from_utf8_lossy(&text), out),
            (Self::Set(all), Dialect::Resp3) => {
                number(b'~', all.len() as i64, out);
                return Rest::Elements(all);
            }
            (Self::Pairs(all), Dialect::Resp3) => return Self::nested(&all).encode(dialect, out),
            (Self::Array(all) | Self::Map(all) | Self::Set(all) | Self::Pairs(all), _) => {
                number(b'*', all.len() as i64, out);
                return Rest::Elements(all);
            }
        }
        Rest::Nothing
    }
}

/// Returns the start of a client's word, for an error message.
pub(crate) fn quoted(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

/// Formats a number with the fewest digits, and with an exponent where Valkey has one.
pub(crate) fn shortest(number: f64) -> String {
    if number.fract() == 0.0 && number != 0.0 && number.abs() <= 2_f64.powi(62) {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}").to_lowercase();
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return scientific;
    };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let count = digits.bytes().filter(u8::is_ascii_digit).count() as i32;
    let last_place = exponent - count + 1;
    if (-6..=7).contains(&last_place) || last_place < 0 && exponent.abs() < 4 {
        number.to_string()
    } else {
        format!("{digits}e{exponent:+}")
    }
}

fn line(marker: u8, text: &str, out: &mut Vec<u8>) {
    out.push(marker);
    // A line break would let a client's word forge a reply.
    out.extend(text.bytes().map(|it| {
        if matches!(it, b'\r' | b'\n') {
            b' '
        } else {
            it
        }
    }));
    out.extend_from_slice(b"\r\n");
}

fn number(marker: u8, number: i64, out: &mut Vec<u8>) {
    out.push(marker);
    if number < 0 {
        out.push(b'-');
    }
    let (start, mut rest) = (out.len(), number.unsigned_abs());
    while rest > 0 || out.len() == start {
        out.push(b'0' + (rest % 10) as u8);
        rest /= 10;
    }
    out[start..].reverse();
    out.extend_from_slice(b"\r\n");
}

fn string(marker: u8, bytes: Bytes, out: &mut Vec<u8>) -> Rest {
    number(marker, bytes.len() as i64, out);
    if bytes.len() > COPIED_LEN {
        return Rest::Bytes(bytes);
    }
    out.extend_from_slice(&bytes);
    out.extend_from_slice(b"\r\n");
    Rest::Nothing
}
