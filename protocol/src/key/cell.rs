//! `Cell`: the key of a field or member in a merging keyspace (docs/protocol.md 2.14).

use std::fmt;

use crate::key::prefix::KeyPrefix;

/// The types that a merging keyspace holds. Each has its own names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum CollectionKind {
    /// Fields with values.
    Map,
    /// Members, which are fields with an empty value.
    Set,
}

/// A key of the form `NAME/map/FIELD` or `NAME/set/MEMBER`. Scans and watches of a whole merging
/// keyspace return these.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Cell<'a> {
    /// The type of its collection.
    pub kind: CollectionKind,
    /// The field or member.
    pub field: &'a [u8],
    escaped_name: &'a [u8],
}

/// The bytes that a name escapes, and what follows the percent sign.
const ESCAPES: [(u8, &[u8]); 2] = [(b'%', b"25"), (b'/', b"2F")];

impl CollectionKind {
    fn word(self) -> &'static str {
        match self {
            Self::Map => "map",
            Self::Set => "set",
        }
    }

    /// Returns how the keys of the collection with this name begin.
    pub fn prefix(self, name: &[u8]) -> Vec<u8> {
        let mut prefix = Vec::with_capacity(name.len() + 5);
        Cell::escape(name, &mut prefix);
        prefix.extend([b"/", self.word().as_bytes(), b"/"].into_iter().flatten());
        prefix
    }
}

impl fmt::Display for CollectionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl<'a> Cell<'a> {
    /// Splits a key. Returns `None` if it has another form, or an empty name or field.
    pub fn parse(key: &'a [u8]) -> Option<Self> {
        let mut parts = key.splitn(3, |it| *it == b'/');
        let (escaped_name, word, field) = (parts.next()?, parts.next()?, parts.next()?);
        let kind = [CollectionKind::Map, CollectionKind::Set]
            .into_iter()
            .find(|it| it.word().as_bytes() == word)?;
        let mut escapes = escaped_name.split(|it| *it == b'%').skip(1);
        let is_valid = !escaped_name.is_empty()
            && !field.is_empty()
            && escapes.all(|it| unescape(it).is_some())
            && !crate::Key::is_hidden(key, b"");
        is_valid.then_some(Self {
            kind,
            field,
            escaped_name,
        })
    }

    /// Returns the name of its collection.
    pub fn name(&self) -> Vec<u8> {
        let mut parts = self.escaped_name.split(|it| *it == b'%');
        let mut name = parts.next().unwrap_or_default().to_vec();
        for (byte, rest) in parts.filter_map(unescape) {
            name.push(byte);
            name.extend(rest);
        }
        name
    }

    /// Appends a name, or a part of one, as keys have it.
    #[doc(hidden)]
    pub fn escape(name: &[u8], key: &mut Vec<u8>) {
        for &byte in name {
            match ESCAPES.iter().find(|it| it.0 == byte) {
                Some((_, code)) => key.extend(b"%".iter().chain(*code)),
                None => key.push(byte),
            }
        }
    }

    /// The partition key that keeps each collection together.
    #[doc(hidden)]
    pub fn partition_by() -> KeyPrefix {
        KeyPrefix::new('/', 1).expect("both are in range")
    }
}

fn unescape(text: &[u8]) -> Option<(u8, &[u8])> {
    ESCAPES
        .iter()
        .find_map(|(byte, code)| Some((*byte, text.strip_prefix(*code)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_has_exactly_one_prefix() {
        assert_eq!(CollectionKind::Map.prefix(b"a/b%"), b"a%2Fb%25/map/");
        for name in [&b"a"[..], b"/", b"%2F", b"a/set/b", b"\0\xff%%"] {
            let key = [&CollectionKind::Set.prefix(name)[..], b"x/map/%"].concat();
            let cell = Cell::parse(&key).expect("it has the form");
            assert_eq!(
                (cell.kind, &*cell.name(), cell.field),
                (CollectionKind::Set, name, &b"x/map/%"[..])
            );
        }
        for key in [
            "a",
            "a/map",
            "a/map/",
            "/map/x",
            "a/list/x",
            "%/map/x",
            "%2f/map/x",
            "%41/set/x",
        ] {
            assert_eq!(Cell::parse(key.as_bytes()), None, "{key}");
        }
    }
}
