//! [`Row`]: a key with all that is stored under it.

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Attributes, Condition, Key, Millis, Stamp};

/// The columns of an exported table. The last one is never empty, so each row ends in a quote.
pub(crate) const COLUMNS: [&str; 9] = [
    "key",
    "value",
    "key_hex",
    "value_hex",
    "attributes",
    "expires_at_millis",
    "offset",
    "value_len",
    "version",
];

/// A key with its value, or with the beginning of a large one.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Row {
    /// The key.
    pub key: Key,
    /// The value. If it is shorter than [`value_len`](Self::value_len), the rest follows in parts.
    pub value: Bytes,
    /// Length of the whole value in bytes.
    pub value_len: u64,
    /// Attributes of the value.
    pub attributes: Attributes,
    /// When the value expires.
    pub expiry: Expiry,
    /// The version that an export has read. An import makes new versions, and leaves this `None`.
    pub version: Option<Stamp>,
    /// What the key must hold for an import to store the row. Only JSON Lines are written with
    /// them, and only with [`Condition::Version`] and [`Condition::Absent`].
    pub conditions: Vec<Condition>,
}

/// When the value of a row expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Expiry {
    /// The row does not say, so the keyspace does.
    Unnamed,
    /// The value never expires.
    Never,
    /// The value expires at this time of the cluster.
    At(Millis),
    /// The value expires this long after it was stored.
    After(Duration),
}

impl Row {
    /// Creates a row that has only a key and a whole value.
    pub fn new(key: Key, value: impl Into<Bytes>) -> Self {
        let value = value.into();
        Self {
            key,
            value_len: value.len() as u64,
            value,
            attributes: Attributes::default(),
            expiry: Expiry::Unnamed,
            version: None,
            conditions: Vec::new(),
        }
    }

    /// Returns whether the row has all of its value.
    pub fn is_whole(&self) -> bool {
        self.value.len() as u64 == self.value_len
    }
}

impl Expiry {
    /// Converts a time to live, in which zero means never.
    pub fn of_ttl(ttl: Duration) -> Self {
        if ttl.is_zero() {
            Self::Never
        } else {
            Self::After(ttl)
        }
    }

    /// Converts the time of a stored value.
    pub fn of_time(expires_at: Millis) -> Self {
        if expires_at.is_some() {
            Self::At(expires_at)
        } else {
            Self::Never
        }
    }
}
