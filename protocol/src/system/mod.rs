//! The records of the keyspace `system` that cluster admins write. Only nodes write others.

mod schedules;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::schedules::{Attempt, Schedule, Schedules};
use crate::id::KeyspaceId;
use crate::time::{Millis, Times};

/// The tokens of HTTP clients.
pub const TOKENS: &[u8] = b"tokens";
/// The CA with which the cluster issues certificates, and its key.
pub const ISSUER: &[u8] = b"issuer";
/// The open invitations to join.
pub const INVITATIONS: &[u8] = b"invitations";
/// The records that the cluster needs to admit clients and nodes. [`is_writable`] allows more.
pub const WRITABLE: [&[u8]; 3] = [TOKENS, ISSUER, INVITATIONS];
/// How far unfinished restores are.
pub const RESTORES: &[u8] = b"restores";
/// The seed of all S3 secret keys. Only encrypted backups have it.
pub const S3_SEED: &[u8] = b"s3-seed";
/// The [internal](crate::Key::INTERNAL) key under which any keyspace holds its CORS rules.
pub const CORS: &[u8] = b"\xff\xf8\xfc\xf5\xfe\xf9\xf7\xfb\xf6\xfd\xfa\xf5\xf8\xfe\xf7\xfccors";

/// Whether clients may write the record with this key. Internal keys hold Redis scripts.
pub fn is_writable(key: &[u8]) -> bool {
    WRITABLE.contains(&key)
        || [Backups::KEY, Schedules::KEY, RESTORES, S3_SEED].contains(&key)
        || key.starts_with(crate::Key::INTERNAL)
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

/// A keyspace that the last attempt at its backup could not save.
///
/// A list of these follows [`Backups`] in the same record. Older releases read no further than the
/// end of that, so the list needs no cluster version.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedBackup {
    /// The keyspace, or `None` if the backup asked for a name that no keyspace has.
    pub keyspace: Option<KeyspaceId>,
    /// Its name at that time.
    pub name: String,
    /// The code of the error, such as `UNAVAILABLE`.
    pub code: String,
    /// When the attempt began.
    pub began: Millis,
    /// A tag of the existing keyspaces that the backup asked for. It identifies the same job after
    /// an unknown name was removed from it.
    pub job: u32,
}

impl FailedBackup {
    /// How long an unknown name is reported. A daily backup that still asks for it renews that.
    const UNKNOWN_NAME_TTL: Duration = Duration::from_secs(26 * 3_600);

    /// Reads the list from the record of [`Backups`]. Anything else counts as empty.
    pub fn list_in(mut record: &[u8]) -> Vec<Self> {
        let backups = rmp_serde::from_read::<_, Backups>(&mut record);
        let list = backups.and_then(|_| rmp_serde::from_slice(record));
        list.unwrap_or_default()
    }

    /// Writes the record with both parts.
    pub fn record(backups: &Backups, list: &[Self]) -> Vec<u8> {
        let mut record = backups.to_bytes();
        if !list.is_empty() {
            record.extend(rmp_serde::to_vec_named(list).expect("memory takes every record"));
        }
        record
    }

    /// Returns the name to report, or `None` if the failure no longer matters. `name_of` returns
    /// the present name of a keyspace.
    pub fn present_name<'a>(
        &'a self,
        now: Millis,
        name_of: impl FnOnce(KeyspaceId) -> Option<&'a String>,
    ) -> Option<&'a String> {
        match self.keyspace {
            Some(id) => name_of(id),
            None => (now.since(self.began) < Self::UNKNOWN_NAME_TTL).then_some(&self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cors_rules_have_an_internal_key() {
        assert_eq!(CORS, [crate::Key::INTERNAL, b"cors"].concat());
    }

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
