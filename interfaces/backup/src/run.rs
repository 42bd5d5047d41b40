//! [`Run`]: what a finished run has saved, and what it has skipped.

use dunlin_protocol::{ClusterId, KeyspaceId, Millis, Stamp};
use serde::{Deserialize, Serialize};

/// A run that has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Run {
    /// The id. Later runs have higher ones.
    pub id: Stamp,
    /// The cluster.
    pub cluster: ClusterId,
    /// The run has every write that a quorum acknowledged before this time.
    pub began: Millis,
    /// It has no write that began after this time.
    pub ended: Millis,
    /// Whether it has read all keys, and not only their changes.
    pub is_full: bool,
    /// Whether it has [held transactions back](crate::BackupOptions::holds_transactions).
    pub is_held: bool,
    /// The number of values and deletions that it has read.
    pub changes: u64,
    /// The length of the segments and chunks that it has written.
    pub written_bytes: u64,
    /// The length of the segments and large values that it references, from any run.
    pub total_bytes: u64,
    /// The names of its keyspaces.
    pub keyspaces: Vec<String>,
    /// The keyspaces that it could not save. If there are any, the run is partial.
    pub skipped: Vec<Skipped>,
}

/// A keyspace that a run could not save. `system` stands for the tokens and the list of keyspaces.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Skipped {
    /// Its id, or `None` if no keyspace had the name.
    pub id: Option<KeyspaceId>,
    /// Its name at the time of the run.
    pub name: String,
    /// The code of the error, such as `UNAVAILABLE`.
    pub code: String,
    /// The text of the error.
    pub reason: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<Millis>,
}

impl Skipped {
    pub(crate) fn is_system(&self) -> bool {
        self.id == Some(KeyspaceId::SYSTEM)
    }

    /// Whether a keyspace of another run is this one.
    pub(crate) fn is(&self, id: KeyspaceId, name: &str, created: Option<Millis>) -> bool {
        self.id.is_none_or(|own| own == id)
            && (self.name == name || self.id.is_some() && !is_reused(self.created, created))
    }
}

/// Whether two creation times of one id show that a rollback has given it to another keyspace.
pub(crate) fn is_reused(one: Option<Millis>, other: Option<Millis>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}
