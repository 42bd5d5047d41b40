//! The records of the keyspace `system` that clients write, if they may do everything. Only nodes
//! write others.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::KeyspaceId;
use crate::time::{Millis, Times};

/// The tokens of HTTP clients.
pub const TOKENS: &[u8] = b"tokens";
/// The authority with which the cluster issues certificates, and its key.
pub const ISSUER: &[u8] = b"issuer";
/// The open invitations to join.
pub const INVITATIONS: &[u8] = b"invitations";
/// All of these records. The cluster relies on them.
pub const WRITABLE: [&[u8]; 3] = [TOKENS, ISSUER, INVITATIONS];
/// How far unfinished restores are.
pub const RESTORES: &[u8] = b"restores";

/// Whether clients may write the record with this key.
pub fn is_writable(key: &[u8]) -> bool {
    WRITABLE.contains(&key) || [Backups::KEY, RESTORES].contains(&key)
}

/// The record that has the last backup of each keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Backups(pub BTreeMap<KeyspaceId, LastBackup>);

/// The last backup of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LastBackup {
    /// It has every write that a quorum acknowledged before this time.
    pub began: Millis,
    /// Whether the next one is due within seconds.
    pub follows: bool,
}

impl LastBackup {
    /// Returns the age at this time of the cluster. It is unknown if the backup began in the
    /// future, because the clocks were set back since.
    pub fn age(&self, now: Millis) -> Option<Duration> {
        (self.began.since(now) <= Times::default().max_clock_skew).then(|| now.since(self.began))
    }
}

impl Backups {
    /// The key of the record.
    pub const KEY: &[u8] = b"backups";

    /// Reads the record. Anything else counts as empty, and the next backup replaces it.
    pub fn from_bytes(record: &[u8]) -> Self {
        rmp_serde::from_slice(record).unwrap_or_default()
    }

    /// Writes the record.
    pub fn to_bytes(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("memory takes every record")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_from_the_future_has_no_age() {
        let last = LastBackup {
            began: Millis(60_000),
            follows: false,
        };
        let ages = [62_000, 59_000, 1_000].map(|now| last.age(Millis(now)));
        assert_eq!(
            ages,
            [Some(Duration::from_secs(2)), Some(Duration::ZERO), None]
        );
    }
}
