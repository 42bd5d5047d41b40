//! `KeyPrefix`: the part of a key that chooses the partition, in keyspaces that keep keys together.

use serde::{Deserialize, Serialize};

/// The part of a key before the N-th occurrence of a delimiter. In a keyspace that is partitioned
/// by it, all keys with the same prefix are in one partition.
///
/// ```
/// # use dunlin_protocol::KeyPrefix;
/// let prefix = KeyPrefix::new('/', 1)?;
/// assert_eq!(prefix.of(b"room1/0001"), Some(&b"room1"[..]));
/// assert_eq!(prefix.of(b"room1"), None);
/// # Ok::<(), dunlin_protocol::KeyPrefixError>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "(char, u8)", into = "(char, u8)")]
pub struct KeyPrefix {
    delimiter: u8,
    depth: u8,
}

/// The error for a delimiter or a depth that no keyspace can be partitioned by.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyPrefixError {
    /// The delimiter takes more than one byte.
    #[error("keys are partitioned by an ASCII character such as `/`, not by `{0}`")]
    Delimiter(char),
    /// The depth is not 1 to [`KeyPrefix::MAX_DEPTH`].
    #[error("the depth of a partition is 1 to {max}, not {0}", max = KeyPrefix::MAX_DEPTH)]
    Depth(u8),
}

impl KeyPrefix {
    /// Maximum number of delimiters that are counted.
    pub const MAX_DEPTH: u8 = 16;

    /// Creates the prefix that ends before the delimiter with the number `depth`, from 1.
    pub fn new(delimiter: char, depth: u8) -> Result<Self, KeyPrefixError> {
        if depth == 0 || depth > Self::MAX_DEPTH {
            return Err(KeyPrefixError::Depth(depth));
        }
        let byte = u8::try_from(delimiter).ok().filter(u8::is_ascii);
        let delimiter = byte.ok_or(KeyPrefixError::Delimiter(delimiter))?;
        Ok(Self { delimiter, depth })
    }

    /// The delimiter, which is an ASCII character.
    pub fn delimiter(self) -> char {
        self.delimiter.into()
    }

    /// The number of the delimiter before which the prefix ends.
    pub fn depth(self) -> u8 {
        self.depth
    }

    /// Returns this prefix of a key, or `None` if the key has fewer delimiters.
    pub fn of(self, key: &[u8]) -> Option<&[u8]> {
        let is_delimiter = |(_, byte): &(usize, &u8)| **byte == self.delimiter;
        let mut delimiters = key.iter().enumerate().filter(is_delimiter);
        let (end, _) = delimiters.nth(usize::from(self.depth) - 1)?;
        Some(&key[..end])
    }
}

impl TryFrom<(char, u8)> for KeyPrefix {
    type Error = KeyPrefixError;
    fn try_from((delimiter, depth): (char, u8)) -> Result<Self, KeyPrefixError> {
        Self::new(delimiter, depth)
    }
}

impl From<KeyPrefix> for (char, u8) {
    fn from(prefix: KeyPrefix) -> (char, u8) {
        (prefix.delimiter(), prefix.depth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends_before_its_delimiter() {
        for (depth, key, expected) in [
            (1, "a/b/c", Some("a")),
            (1, "a/", Some("a")),
            (1, "/a", Some("")),
            (1, "a", None),
            (2, "a/b/c", Some("a/b")),
            (2, "a//c", Some("a/")),
            (2, "a/b", None),
            (16, "a/b", None),
        ] {
            let prefix = KeyPrefix::new('/', depth).expect("in range");
            let found = prefix.of(key.as_bytes());
            assert_eq!(found, expected.map(str::as_bytes), "{depth} in {key}");
        }
    }

    #[test]
    fn delimiters_have_one_byte_and_depths_have_bounds() {
        for delimiter in ['ä', '\u{80}', '→'] {
            let error = KeyPrefixError::Delimiter(delimiter);
            assert_eq!(KeyPrefix::new(delimiter, 1), Err(error));
        }
        for depth in [0, 17] {
            assert_eq!(
                KeyPrefix::new('/', depth),
                Err(KeyPrefixError::Depth(depth))
            );
        }
        assert!(KeyPrefix::new('\0', 16).is_ok());
    }
}
