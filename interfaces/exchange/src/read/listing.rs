//! Reads what `dunlin scan` prints into a pipe: a key, a tab and a value, byte for byte.

use dunlin_protocol::Key;

use super::fields::Piece;
use super::input::Input;
use super::{Found, MAX_ROW_LEN, ReadError, Remark};
use crate::row::Row;

pub(super) fn next(input: &mut Input) -> Result<Option<Found>, ReadError> {
    let (line, mut bytes) = (input.line, Vec::new());
    if input.peek()?.is_none() {
        return Ok(None);
    }
    while !input.skip(b"\n")? {
        let some = input.some()?;
        if some.is_empty() {
            return Err(ReadError::invalid(
                line,
                "the line has no end: is the list cut off?",
            ));
        }
        let len = some.iter().position(|b| *b == b'\n').unwrap_or(some.len());
        bytes.extend_from_slice(&some[..len]);
        input.consume(len);
        if bytes.len() > MAX_ROW_LEN {
            return Err(ReadError::too_long(line));
        }
    }
    input.line += 1;
    let Some(tab) = bytes.iter().position(|b| *b == b'\t') else {
        let why = "the line has no tab. If values have line ends, use `dunlin export`";
        return Ok(Some(Found::Bad(Remark::new(line, why))));
    };
    Ok(Some(match Key::new(bytes[..tab].to_vec()) {
        Ok(key) => Found::Piece(line, Piece::of(Row::new(key, bytes.split_off(tab + 1)))),
        Err(error) => Found::Bad(Remark::new(line, error.to_string())),
    }))
}
