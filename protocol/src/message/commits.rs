//! Batches of Commits that nobody waits for (docs/protocol.md 1.3).

use super::peer::RegisterCall;
use crate::id::{Epoch, KeyspaceId, PartitionId};
use crate::key::Key;
use crate::register::RegisterRequest;
use crate::time::{Ballot, Millis, Stamp};

/// The fields of a [`RegisterCall`] with a Commit that carries no record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Commit {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) partition: PartitionId,
    pub(crate) key: Key,
    pub(crate) number: Epoch,
    pub(crate) deadline: Millis,
    pub(crate) ballot: Ballot,
    pub(crate) stamp: Stamp,
}

/// Commits for one replica, of proposals that it has accepted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Commits(pub(crate) Vec<Commit>);

impl Commits {
    /// Maximum number of Commits in a batch.
    pub(crate) const MAX_COUNT: usize = 64;

    /// Adds a Commit, without its record. Ignores any other request.
    pub fn push(&mut self, call: RegisterCall) {
        let RegisterCall {
            keyspace,
            partition,
            key,
            number,
            deadline,
            request,
            ..
        } = call;
        if let RegisterRequest::Commit { ballot, stamp, .. } = request {
            self.0.push(Commit {
                keyspace,
                partition,
                key,
                number,
                deadline,
                ballot,
                stamp,
            });
        }
    }

    /// Whether the batch must be sent before another Commit is added.
    pub fn is_full(&self) -> bool {
        self.0.len() >= Self::MAX_COUNT
    }

    /// Returns their keys.
    pub fn keys(&self) -> impl Iterator<Item = (KeyspaceId, PartitionId, &Key)> {
        self.0.iter().map(|it| (it.keyspace, it.partition, &it.key))
    }

    /// Returns the Commits in the order in which they were added.
    pub fn into_calls(self) -> impl Iterator<Item = RegisterCall> {
        let call = |it: Commit| RegisterCall {
            keyspace: it.keyspace,
            partition: it.partition,
            key: it.key,
            number: it.number,
            deadline: it.deadline,
            request: RegisterRequest::Commit {
                ballot: it.ballot,
                stamp: it.stamp,
                record: None,
            },
            deletes: false,
        };
        self.0.into_iter().map(call)
    }
}
