//! `Cursor`: the place in a list of keys, as text.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dunlin_client::{Client, Key, KeyspaceId, Pages, ScanCursor};
use dunlin_protocol::PartitionId;

/// The place at which a list of keys continues, as text that fits into an address. `dunlin scan`
/// uses the same text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor(ScanCursor, Option<KeyspaceId>);

impl Cursor {
    /// Returns where the next page begins, or `None` at the beginning and after the end.
    pub fn of_pages(pages: &Pages) -> Option<Self> {
        Some(Self::new(
            pages.cursor()?.clone(),
            pages.keyspace_id(),
            pages.client(),
        ))
    }

    /// Returns a place in the keyspace of a pinned client.
    pub(crate) fn at(place: ScanCursor, client: &Client) -> Self {
        Self::new(place, client.keyspace_id(), client)
    }

    fn new(place: ScanCursor, keyspace: Option<KeyspaceId>, client: &Client) -> Self {
        // Until the upgrade is finished, the next request may reach a node that cannot read it.
        Self(place, keyspace.filter(|_| client.records_former_names()))
    }

    /// Returns the only keyspace in which the cursor is valid, if it names one.
    pub fn keyspace(&self) -> Option<KeyspaceId> {
        self.1
    }
}

/// The error for text that is no cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the cursor does not come from a scan of this keyspace")]
#[non_exhaustive]
pub struct ParseCursorError;

impl From<ScanCursor> for Cursor {
    fn from(cursor: ScanCursor) -> Self {
        Self(cursor, None)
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
        if let Some(keyspace) = self.1 {
            write!(f, "{}.", keyspace.0)?;
        }
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        let (keyspace, text) = match text.split_once('.') {
            Some((id, text)) => (Some(id.parse().map_err(|_| ParseCursorError)?), text),
            None => (None, text),
        };
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| ParseCursorError)?;
        let (partition, after) = bytes.split_first_chunk().ok_or(ParseCursorError)?;
        let after = match after {
            [] => None,
            after => Some(Key::new(after.to_vec()).map_err(|_| ParseCursorError)?),
        };
        let partition = PartitionId(u16::from_be_bytes(*partition));
        Ok(Self(
            ScanCursor { partition, after },
            keyspace.map(KeyspaceId),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_come_back() {
        for after in [None, Some(Key::new("a\0").expect("a key"))] {
            let partition = PartitionId(0x1ff);
            let place = ScanCursor { partition, after };
            for keyspace in [None, Some(KeyspaceId(7))] {
                let cursor = Cursor(place.clone(), keyspace);
                assert_eq!(cursor.to_string().parse(), Ok(cursor));
            }
        }
        for text in ["", "a", "%", "AA", ".AAA", "7."] {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
