//! [`Restoration`]: installs the readable records of former generations in the present ones.

use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{KeyspaceId, Millis, PartitionId, Record, Times};
use dunlin_storage::{KeyRef, Position, ReadError, ScanRange, WriteError};

use super::Inspection;
use crate::core::replica::reading::Reading;
use crate::core::replica::{Replica, Work};

/// Maximum number of keys in one step.
const STEP_KEYS: usize = 16_384;
/// Records count as stored this long after their step began, so that no list of changes that is
/// cut meanwhile passes over them.
const LONGEST_STEP: Duration = Duration::from_secs(10);

/// How far the restoration of some fallbacks has come.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restoration {
    /// The partitions and keyspaces, as the engine names them. Chunks precede their manifests.
    pairs: Vec<(PartitionId, KeyspaceId)>,
    /// Whether their unreadable records are gone. Reading one would make the new replica suspect.
    is_salvaged: bool,
    /// The number of pairs that are installed, and the last installed key of the next one.
    done: usize,
    after: Option<Vec<u8>>,
    /// The end of the log after the last pair.
    written: Option<Position>,
    is_durable: bool,
}

impl Restoration {
    pub(crate) fn of(mut pairs: Vec<(PartitionId, KeyspaceId)>) -> Self {
        pairs.sort_by_key(|(_, stored)| !stored.is_chunks());
        Self {
            pairs,
            ..Self::default()
        }
    }

    /// Returns what was restored, once all of it is durable.
    pub(crate) fn finished(&self) -> Option<&[(PartitionId, KeyspaceId)]> {
        self.is_durable.then_some(&self.pairs)
    }
}

impl Replica {
    /// Begins a step of a restoration. Returns `false` if there is no capacity for it now.
    pub(crate) fn restore(&mut self, next: Restoration, wall: Millis, is_confirmed: bool) -> bool {
        let stored_at = self.cuts.stored_at(wall, is_confirmed) + LONGEST_STEP;
        self.defer(Work::Inspect(Inspection::Restore(next, stored_at)))
            .is_ok()
    }
}

impl Reading<'_> {
    /// Takes a step. After an error the next one continues where this one has stopped.
    pub(super) fn restore(&self, state: &mut Restoration, at: Millis) -> Result<(), WriteError> {
        let engine = &self.store.engine;
        state.is_salvaged = state.is_salvaged || engine.salvage(&state.pairs)?;
        if !state.is_salvaged {
            return Ok(());
        }
        let mut left = STEP_KEYS;
        while let Some(&(partition, stored)) = state.pairs.get(state.done) {
            let range = ScanRange {
                after: state.after.as_deref(),
                ..ScanRange::all(stored, partition, partition)
            };
            let mut keys = Vec::new();
            let has_ended = engine.scan(range, left.max(1), &mut |_, key, _| {
                keys.push(key.to_vec());
                true
            })?;
            left = left.saturating_sub(keys.len());
            for key in keys {
                self.install(
                    KeyRef {
                        partition,
                        keyspace: stored,
                        key: &key,
                    },
                    at,
                )?;
                state.after = Some(key);
            }
            if !has_ended {
                return Ok(());
            }
            if !stored.is_chunks() {
                let keyspace = stored.without_generation();
                self.restore_owners(
                    Unit {
                        keyspace,
                        partition,
                    },
                    at,
                )?;
            }
            (state.done, state.after) = (state.done + 1, None);
        }
        if engine.durable_upto() >= *state.written.get_or_insert(engine.end()) {
            engine.sync_written()?;
            state.is_durable = true;
        }
        Ok(())
    }

    /// Installs the record of a former generation, unless the present one has a later one.
    fn install(&self, former: KeyRef<'_>, at: Millis) -> Result<(), WriteError> {
        let (register, stored) = match self.store.engine.get(former) {
            Ok((entry, Some(stored))) => (entry.register, stored),
            // A salvage keeps damaged chunks.
            Ok(_) | Err(ReadError::Damaged(_) | ReadError::Gone { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let head = register.head();
        let record = Record::from_parts(&head, stored.lineage, stored.content);
        let install = RegisterRequest::Install {
            ballot: register.ballot,
            record: record.clone(),
        };
        let key = KeyRef {
            keyspace: former.keyspace.without_generation(),
            ..former
        };
        self.store.update(key, Some(&record), at, |present| {
            // A serial record would also replace a later plain one. No rule of Install has a time.
            let change = present.decide(&install, at, &Times::default()).change;
            ((), change.filter(|_| present.head().stamp <= head.stamp))
        })?;
        Ok(())
    }
}
