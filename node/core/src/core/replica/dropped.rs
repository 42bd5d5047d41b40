//! [`Dropped`]: up to when the replica may have collected deletions (docs/protocol.md 2.11).

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dunlin_protocol::{KeyspaceId, Millis};
use dunlin_storage::{Engine, FileError};
use serde::{Deserialize, Serialize};

/// The file that keeps the marks. If it makes no sense, anything may have been dropped so far.
pub(crate) const DROPPED: &str = "DROPPED";

/// A mark is rounded up by less than this where tombstones stay for `grace`. So the file is written
/// only a few times in each pass of the collector.
pub(super) fn rounding(grace: Duration) -> Duration {
    (grace / 32).min(Duration::from_secs(600))
}

/// For each keyspace, a time that no `stored_at` of a collected record exceeds. The changes since
/// an earlier cut may lack deletions.
///
/// Only threads that may wait for the disk use it.
#[derive(Default)]
pub(crate) struct Dropped {
    /// `None` until the file is read.
    marks: Mutex<Option<Marks>>,
}

/// The contents of the file, as MessagePack.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Marks {
    /// The least mark of every keyspace.
    all: Millis,
    keyspaces: BTreeMap<KeyspaceId, Millis>,
}

impl Dropped {
    /// Returns the mark of a keyspace, or `None` if the disk fails.
    pub(super) fn upto(
        &self,
        engine: &Engine,
        keyspace: KeyspaceId,
        now: Millis,
    ) -> Option<Millis> {
        self.raise(engine, keyspace, Millis::NONE, now)
    }

    /// Raises the mark of a keyspace to at least this time, durably. Returns it as `upto` does.
    pub(super) fn raise(
        &self,
        engine: &Engine,
        keyspace: KeyspaceId,
        least: Millis,
        now: Millis,
    ) -> Option<Millis> {
        let mut known = self.marks.lock().unwrap_or_else(PoisonError::into_inner);
        let marks = match &mut *known {
            Some(marks) => marks,
            None => known.insert(Marks::load(engine, now)?),
        };
        let mark = marks.keyspaces.get(&keyspace).copied();
        let mark = mark.unwrap_or_default().max(marks.all);
        if mark < least {
            let mut raised = marks.clone();
            raised.keyspaces.insert(keyspace, least);
            raised.store(engine)?;
            *marks = raised;
        }
        Some(mark.max(least))
    }
}

impl Marks {
    fn load(engine: &Engine, now: Millis) -> Option<Self> {
        let decoded = match engine.load_blob(DROPPED) {
            Ok(None) => return Some(Self::default()),
            Ok(Some(bytes)) => rmp_serde::from_slice(&bytes).ok(),
            Err(FileError::Damaged(_)) => None,
            Err(error) => {
                warn!(%error, "the tombstone collection watermarks cannot be read");
                return None;
            }
        };
        Some(decoded.unwrap_or_else(|| {
            warn!("the tombstone collection watermarks are unknown: watches and backups read all keys again");
            let marks = Self {
                all: now,
                ..Self::default()
            };
            // If this fails, the next life does the same.
            marks.store(engine);
            marks
        }))
    }

    fn store(&self, engine: &Engine) -> Option<()> {
        let bytes = rmp_serde::to_vec(self).expect("memory takes all of it");
        let stored = engine.store_blob(DROPPED, &bytes);
        let stored = stored.inspect_err(|error| warn!(%error, "{DROPPED} was not stored"));
        stored.ok()
    }
}
