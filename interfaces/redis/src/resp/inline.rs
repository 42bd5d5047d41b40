//! Inline requests: words on one line, as typed into a terminal.

use bytes::Bytes;

/// Appends the words of a line. Returns `None` if its quotes are unbalanced.
pub(super) fn split(mut line: &[u8], words: &mut Vec<Bytes>) -> Option<()> {
    loop {
        line = line.trim_ascii_start();
        if line.is_empty() {
            return Some(());
        }
        let ends = |it: &u8| it.is_ascii_whitespace() || b"\"'".contains(it);
        let (bare, rest) = line.split_at(line.iter().position(ends).unwrap_or(line.len()));
        let mut word = bare.to_vec();
        line = match rest {
            [quote @ (b'"' | b'\''), rest @ ..] => unquote(rest, *quote, &mut word)?,
            _ => rest,
        };
        words.push(word.into());
    }
}

/// Appends the text before the closing quote, and returns what follows it.
fn unquote<'a>(mut text: &'a [u8], quote: u8, word: &mut Vec<u8>) -> Option<&'a [u8]> {
    let digit = |it: &u8| char::from(*it).to_digit(16).map(|it| it as u8);
    loop {
        let (byte, len) = match (quote, text) {
            (_, []) => return None,
            (b'"', [b'\\', b'x', high, low, ..]) if digit(high).and(digit(low)).is_some() => {
                (digit(high)? << 4 | digit(low)?, 4)
            }
            (b'"', [b'\\', letter, ..]) => {
                let known = b"nrtba".iter().position(|it| it == letter);
                (known.map_or(*letter, |at| b"\n\r\t\x08\x07"[at]), 2)
            }
            (b'\'', [b'\\', b'\'', ..]) => (b'\'', 2),
            (_, [byte, rest @ ..]) if *byte == quote => {
                return rest
                    .first()
                    .is_none_or(u8::is_ascii_whitespace)
                    .then_some(rest);
            }
            (_, [byte, ..]) => (*byte, 1),
        };
        word.push(byte);
        text = &text[len..];
    }
}
