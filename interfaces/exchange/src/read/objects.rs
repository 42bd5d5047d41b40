//! Finds where a JSON value ends, without parsing it.

use super::input::Input;
use super::{MAX_ROW_LEN, ReadError};

/// Where a JSON value stands in its file.
#[derive(Clone, Copy)]
pub(super) enum Place {
    TopLevel,
    InList,
}

/// Appends the next value to `text`. It is not checked.
///
/// In JSON Lines, a value that lacks a quote or a bracket ends with its line, so that the next line
/// is a row again. In a list or in indented JSON nobody can tell where the next row begins then.
pub(super) fn read(input: &mut Input, place: Place, text: &mut Vec<u8>) -> Result<(), ReadError> {
    let is_listed = matches!(place, Place::InList);
    let line = input.line;
    let is_bracketed = matches!(input.peek()?, Some(b'{' | b'['));
    let (mut depth, mut is_string, mut is_indented) = (0usize, false, is_listed);
    let unclosed = |what: &str| ReadError::invalid(line, format!("{what}: is the file cut off?"));
    loop {
        let some = input.some()?;
        let len = if is_string {
            some.iter()
                .position(|b| matches!(b, b'"' | b'\\' | b'\n' | b'\r'))
        } else {
            some.iter()
                .position(|b| matches!(b, b'"' | b'{' | b'}' | b'[' | b']' | b',' | b'\n' | b'\r'))
        };
        let len = len.unwrap_or(some.len());
        text.extend_from_slice(&some[..len]);
        input.consume(len);
        if text.len() > MAX_ROW_LEN {
            return Err(ReadError::too_long(line));
        }
        let Some(byte) = input.peek()? else {
            return if depth > 0 && is_bracketed {
                Err(unclosed("the row has no end"))
            } else {
                Ok(())
            };
        };
        match byte {
            b'\n' | b'\r' => {
                is_indented |= input.line == line && text.trim_ascii() == b"{";
                if is_string && is_indented {
                    let why = "a string lacks its closing quote, or has a raw line end";
                    return Err(ReadError::invalid(input.line, why));
                }
                if is_string || depth == 0 || !is_bracketed {
                    return Ok(());
                }
                input.line_end()?;
                if !is_indented && input.peek()? == Some(b'{') {
                    return Ok(());
                }
                text.push(b'\n');
                continue;
            }
            b'\\' if is_string => {
                // Only these two could be mistaken.
                if let [_, escaped @ (b'"' | b'\\'), ..] = *input.at_least(2)? {
                    text.extend([byte, escaped]);
                    input.consume(2);
                    continue;
                }
            }
            b'"' => is_string = !is_string,
            _ if is_string => {}
            b',' | b']' if depth == 0 && is_listed && !text.is_empty() => return Ok(()),
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        text.push(byte);
        input.consume(1);
        if depth == 0 && is_bracketed {
            // Text after a row of JSON Lines means that its end was found too early.
            if is_listed || is_indented || is_at_boundary(input)? {
                return Ok(());
            }
            return rest_of_line(input, text);
        }
    }
}

/// Returns whether the line ends here, perhaps after a comma, or another object begins.
fn is_at_boundary(input: &mut Input) -> Result<bool, ReadError> {
    let mut has_comma = false;
    for at in 0..256 {
        match input.at_least(at + 1)?.get(at) {
            Some(b' ' | b'\t') => {}
            Some(b',') if !has_comma => has_comma = true,
            // Files that were joined have a byte order mark each.
            None | Some(b'\n' | b'\r' | b'{' | 0xef | 0x1a) => return Ok(true),
            Some(_) => return Ok(false),
        }
    }
    Ok(true)
}

fn rest_of_line(input: &mut Input, text: &mut Vec<u8>) -> Result<(), ReadError> {
    while let Some(byte) = input.peek()?.filter(|b| !matches!(b, b'\n' | b'\r')) {
        text.push(byte);
        input.consume(1);
        if text.len() > MAX_ROW_LEN {
            return Err(ReadError::too_long(input.line));
        }
    }
    Ok(())
}
