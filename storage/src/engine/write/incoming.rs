//! `Incoming`: the record that comes with a change, and what the change asks of the log.

use dunlin_protocol::register::Change;
use dunlin_protocol::{KeyspaceId, Millis, Record, RecordHead};

use crate::engine::write::staged::Staged;
use crate::error::WriteError;
use crate::key::{KeyRef, encode_key};
use crate::log::frame::{self, Encoded};
use crate::log::tail::Demand;

/// The record that comes with a change.
#[derive(Clone, Copy)]
pub(super) enum Incoming<'a> {
    None,
    Whole(&'a Record),
    Staged(&'a Staged),
}

impl<'a> Incoming<'a> {
    pub(super) fn of(record: Option<&'a Record>) -> Self {
        record.map_or(Self::None, Self::Whole)
    }

    pub(super) fn staged(staged: &'a Staged, key: KeyRef<'_>) -> Self {
        let is_its = staged.key == encode_key(key);
        assert!(is_its, "a record is staged for one key");
        Self::Staged(staged)
    }

    pub(super) fn head(&self) -> Option<RecordHead> {
        match self {
            Self::None => None,
            Self::Whole(record) => Some(record.head()),
            Self::Staged(staged) => Some(staged.head),
        }
    }

    /// Encodes the frame of a change with this record. The frame of a staged record only names its
    /// place.
    pub(super) fn encode(
        &self,
        key: KeyRef<'_>,
        change: &Change,
        stored_at: Millis,
    ) -> Result<Encoded, WriteError> {
        match self {
            Self::Staged(staged) if change.takes_record() => {
                frame::encode_elsewhere(key, change, staged.head, staged.place, stored_at)
            }
            Self::Whole(record) => frame::encode(key, change, Some(record), stored_at),
            Self::None | Self::Staged(_) => frame::encode(key, change, None, stored_at),
        }
    }
}

/// What a change asks of the log. Promises and accepts are always synced. They, everything that
/// ends something, and the cluster's own keys are exempt (see
/// [`Backpressure`](crate::log::backpressure::Backpressure)).
///
/// A new tombstone is not, if it `spares_reserve`.
pub(crate) fn demand(
    key: KeyRef<'_>,
    change: &Change,
    record: Option<RecordHead>,
    spares_reserve: bool,
) -> Demand {
    let ends = match change {
        Change::Promise { .. } | Change::Commit { .. } | Change::Forget | Change::Purge => true,
        Change::Accept { .. } | Change::Store { .. } => {
            record.is_none_or(|record| record.is_free_tombstone() && !spares_reserve)
        }
    };
    Demand {
        is_exempt: ends || is_clusters_own(key),
        is_commit: matches!(change, Change::Commit { .. }),
        must_sync: matches!(change, Change::Promise { .. } | Change::Accept { .. }),
    }
}

/// Whether a key holds the topology or belongs to the keyspace `system`. The internal keys there
/// hold tenants' scripts, which must not use up the reserve.
pub(super) fn is_clusters_own(key: KeyRef<'_>) -> bool {
    [KeyspaceId::SYSTEM, KeyspaceId::TOPOLOGY].contains(&key.keyspace.without_generation())
        && !key.key.starts_with(dunlin_protocol::Key::INTERNAL)
}
