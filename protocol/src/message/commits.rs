//! Batches of Commits that nobody waits for (docs/protocol.md 1.3).

use serde::{Deserialize, Serialize};

use super::peer::RegisterCall;
use crate::id::{Epoch, KeyspaceId, PartitionId};
use crate::key::Key;
use crate::register::RegisterRequest;
use crate::time::{Ballot, Millis, Stamp};

/// The fields of a [`RegisterCall`] with a Commit that carries no record.
type Commit = (KeyspaceId, PartitionId, Key, Epoch, Millis, Ballot, Stamp);

/// Commits for one replica, of proposals that it has accepted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
#[non_exhaustive]
pub struct Commits(Vec<Commit>);

impl Commits {
    /// Maximum number of Commits in a batch.
    const MAX_COUNT: usize = 64;
    /// Maximum length in bytes of an encoded batch.
    pub(crate) const MAX_LEN: usize = Self::MAX_COUNT * (Key::MAX_LEN + 128);

    /// Adds a Commit, without its record. Ignores any other request.
    pub fn push(&mut self, call: RegisterCall) {
        let RegisterCall {
            keyspace,
            partition,
            key,
            number,
            deadline,
            request,
        } = call;
        if let RegisterRequest::Commit { ballot, stamp, .. } = request {
            self.0
                .push((keyspace, partition, key, number, deadline, ballot, stamp));
        }
    }

    /// Whether the batch must be sent before another Commit is added.
    pub fn is_full(&self) -> bool {
        self.0.len() >= Self::MAX_COUNT
    }

    /// Returns the Commits in the order in which they were added.
    pub fn into_calls(self) -> impl Iterator<Item = RegisterCall> {
        let call = |(keyspace, partition, key, number, deadline, ballot, stamp)| RegisterCall {
            keyspace,
            partition,
            key,
            number,
            deadline,
            request: RegisterRequest::Commit {
                ballot,
                stamp,
                record: None,
            },
        };
        self.0.into_iter().map(call)
    }
}
