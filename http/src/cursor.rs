//! `Cursor`: the place in a list of keys, as text.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_client::{Key, ScanCursor};
use dunlin_protocol::PartitionId;

/// The place at which a list of keys goes on, as text that fits into an address. `dunlin scan` uses
/// the same text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor(ScanCursor);

/// The error for text that is no cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the cursor is not one that a page of this keyspace named")]
#[non_exhaustive]
pub struct ParseCursorError;

impl From<ScanCursor> for Cursor {
    fn from(cursor: ScanCursor) -> Self {
        Self(cursor)
    }
}

impl From<Cursor> for ScanCursor {
    fn from(cursor: Cursor) -> Self {
        cursor.0
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let after = self.0.after.as_ref().map_or(&[][..], Key::as_bytes);
        let bytes = [&self.0.partition.0.to_be_bytes()[..], after].concat();
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| ParseCursorError)?;
        let (partition, after) = bytes.split_first_chunk().ok_or(ParseCursorError)?;
        let after = match after {
            [] => None,
            after => Some(Key::new(after.to_vec()).map_err(|_| ParseCursorError)?),
        };
        Ok(Self(ScanCursor {
            partition: PartitionId(u16::from_be_bytes(*partition)),
            after,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_come_back() {
        for after in [None, Some(Key::new("a\0").expect("a key"))] {
            let partition = PartitionId(0x1ff);
            let cursor = Cursor(ScanCursor { partition, after });
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
        for text in ["", "a", "%", "AA"] {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
