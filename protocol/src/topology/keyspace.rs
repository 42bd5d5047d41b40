//! `Keyspace`: a table of keys, with settings of its own.

use std::ops::{AddAssign, SubAssign};

use serde::{Deserialize, Serialize};

use crate::consistency::level::Level;
use crate::id::KeyspaceId;
use crate::key::prefix::KeyPrefix;

/// A keyspace.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Keyspace {
    /// The id, which is never reused.
    pub id: KeyspaceId,
    /// The name. No other keyspace has it at the same time.
    pub name: String,
    /// The index of the assignment that places its partitions.
    pub assignment: u16,
    /// The part of a key that chooses its partition, or `None` for the whole key. It never changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_by: Option<KeyPrefix>,
    /// The default level of reads, unless [`DefaultLevels`](crate::DefaultLevels) overrides it.
    pub read_level: Level,
    /// The default level of writes, unless [`DefaultLevels`](crate::DefaultLevels) overrides it.
    pub write_level: Level,
    /// How long after its operation id a value expires, if its write does not say. 0 means never.
    #[serde(default)]
    pub ttl_millis: u64,
    /// Maximum length of a value in bytes. 0 means that only the nodes have a limit.
    #[serde(default)]
    pub max_value_len: u64,
    /// Maximum number of requests a second. 0 means that there is no quota.
    #[serde(default)]
    pub max_requests: u64,
    /// Maximum number of keys with a value. 0 means that there is no quota.
    #[serde(default)]
    pub max_keys: u64,
    /// Maximum length of all keys and values in bytes. 0 means that there is no quota.
    #[serde(default)]
    pub max_bytes: u64,
}

/// How much is stored in a keyspace, or in a part of it. Expired values count until they are
/// replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Size {
    /// The number of keys with a value.
    pub keys: u64,
    /// The length of these keys and of their values, as users see them.
    pub bytes: u64,
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

impl SubAssign for Size {
    fn sub_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_sub(other.keys);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }
}

/// A setting of a keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Setting {
    /// The number of replicas that each key should have.
    Replicas(u8),
    /// The level of reads that do not name one.
    ReadLevel(Level),
    /// The level of writes that do not name one.
    WriteLevel(Level),
    /// How many milliseconds a value lives, if its write does not say. 0 means for ever.
    Ttl(u64),
    /// Maximum length of a value in bytes, or 0.
    MaxValueLen(u64),
    /// The part of a key that chooses its partition, for new keyspaces only.
    PartitionBy(KeyPrefix),
    /// Maximum number of requests a second, or 0.
    MaxRequests(u64),
    /// Maximum number of keys with a value, or 0.
    MaxKeys(u64),
    /// Maximum length of all keys and values in bytes, or 0.
    MaxBytes(u64),
}

impl Setting {
    /// Whether the keyspace's admin may change it. The other settings affect cluster capacity.
    pub fn is_own(&self) -> bool {
        match self {
            Self::ReadLevel(_) | Self::WriteLevel(_) | Self::Ttl(_) => true,
            Self::Replicas(_)
            | Self::MaxValueLen(_)
            | Self::PartitionBy(_)
            | Self::MaxRequests(_)
            | Self::MaxKeys(_)
            | Self::MaxBytes(_) => false,
        }
    }
}

/// A change of a keyspace that came with version 2, and so is no [`Setting`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KeyspaceEdit {
    /// It gets this name, which must be free.
    Rename(String),
    /// Its tombstones stay for at least this many milliseconds, or for `grace` if that is longer.
    KeepDeleted(u64),
    /// It and all keyspaces with the same assignment no longer name this region. From version 3.
    LeaveRegion(String),
    /// Begins the [`Hold`](crate::Hold) with this id on these keyspaces, or ends it if there are
    /// none. From version 4, as an edit of `system`.
    Hold(crate::OpId, Vec<KeyspaceId>),
}

/// The error for a name that no keyspace can have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the name of a keyspace has 1 to {} letters, digits, `-`, `_` and `.`, and begins with a letter or a digit",
    Keyspace::MAX_NAME
)]
pub struct KeyspaceNameError;

impl Keyspace {
    /// Maximum length of a name in bytes.
    pub const MAX_NAME: usize = 64;

    /// Creates a keyspace with the default settings.
    pub fn new(id: KeyspaceId, name: &str, assignment: u16) -> Self {
        Self {
            id,
            name: name.to_owned(),
            assignment,
            partition_by: None,
            read_level: Level::Quorum,
            write_level: Level::Quorum,
            ttl_millis: 0,
            max_value_len: 0,
            max_requests: 0,
            max_keys: 0,
            max_bytes: 0,
        }
    }

    /// Whether its keys or bytes are limited.
    pub fn has_size_quota(&self) -> bool {
        self.max_keys > 0 || self.max_bytes > 0
    }

    /// Changes a setting. The number of replicas belongs to the assignment, and does not change.
    pub fn set(&mut self, setting: &Setting) {
        match setting {
            Setting::Replicas(_) => {}
            Setting::ReadLevel(level) => self.read_level = *level,
            Setting::WriteLevel(level) => self.write_level = *level,
            Setting::Ttl(millis) => self.ttl_millis = *millis,
            Setting::MaxValueLen(bytes) => self.max_value_len = *bytes,
            Setting::PartitionBy(prefix) => self.partition_by = Some(*prefix),
            Setting::MaxRequests(requests) => self.max_requests = *requests,
            Setting::MaxKeys(keys) => self.max_keys = *keys,
            Setting::MaxBytes(bytes) => self.max_bytes = *bytes,
        }
    }

    /// Checks the name of a new keyspace. It stands in addresses and certificates as it is.
    pub fn check_name(name: &str) -> Result<(), KeyspaceNameError> {
        let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let begins_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
        if begins_well && name.len() <= Self::MAX_NAME && name.bytes().all(is_part) {
            Ok(())
        } else {
            Err(KeyspaceNameError)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_into_addresses_and_certificates() {
        for name in ["a", "7", "shop.orders-2026_a", &"a".repeat(64)] {
            assert_eq!(Keyspace::check_name(name), Ok(()), "{name}");
        }
        for name in [
            "",
            ".",
            "..",
            "-a",
            "*",
            "a b",
            "a/b",
            "a:b",
            "ä",
            &"a".repeat(65),
        ] {
            assert_eq!(Keyspace::check_name(name), Err(KeyspaceNameError), "{name}");
        }
    }
}
