//! `Line`: JSON with a value, in pieces.
//!
//! A control character takes six bytes in JSON. So a long text is escaped only as it is sent.

use bytes::Bytes;

/// How much of a text is escaped at once.
const PIECE: usize = 16 << 10;
const EMPTY_VALUE: &[u8] = br#""value":"""#;

#[derive(Default)]
pub(crate) struct Line {
    head: Bytes,
    text: Bytes,
    tail: Bytes,
}

impl Line {
    /// `encode` returns the JSON that has the given bytes as its first field `value`.
    pub(crate) fn with_value(value: &Bytes, encode: impl Fn(&[u8]) -> Vec<u8>) -> Self {
        if value.len() > PIECE && str::from_utf8(value).is_ok() {
            let mut head = Bytes::from(encode(b""));
            let mut windows = head.windows(EMPTY_VALUE.len());
            if let Some(at) = windows.position(|it| it == EMPTY_VALUE) {
                let (text, tail) = (value.clone(), head.split_off(at + EMPTY_VALUE.len() - 1));
                return Self { head, text, tail };
            }
        }
        encode(value).into()
    }
}

impl<T: Into<Bytes>> From<T> for Line {
    fn from(whole: T) -> Self {
        Self {
            head: whole.into(),
            ..Self::default()
        }
    }
}

impl Iterator for Line {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if !self.head.is_empty() {
            return Some(std::mem::take(&mut self.head));
        }
        if self.text.is_empty() {
            return Some(std::mem::take(&mut self.tail)).filter(|it| !it.is_empty());
        }
        let is_boundary = |at: &usize| self.text[*at] & 0xc0 != 0x80;
        let end = (PIECE..self.text.len()).find(is_boundary);
        let piece = self.text.split_to(end.unwrap_or(self.text.len()));
        let quoted = serde_json::to_vec(&String::from_utf8_lossy(&piece));
        let quoted = Bytes::from(quoted.expect("it is text"));
        Some(quoted.slice(1..quoted.len() - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pieces_are_short_and_make_the_whole() {
        for text in ["\0", "a€\"", "𝄞\n\\"].map(|it| it.repeat(100_000)) {
            let encode = |value: &[u8]| {
                let value = String::from_utf8_lossy(value);
                let object = serde_json::json!({"key": r#""value":"""#, "value": value, "z": 1});
                object.to_string().into_bytes()
            };
            let pieces = Vec::from_iter(Line::with_value(&text.clone().into(), encode));
            assert!(pieces.iter().all(|it| it.len() < 7 * PIECE));
            assert_eq!(pieces.concat(), encode(text.as_bytes()));
        }
    }
}
