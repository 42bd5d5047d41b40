//! [`Inspection`]: work on damaged data, for the threads that may wait for the disk.

use dunlin_protocol::message::Unit;
use dunlin_protocol::{Millis, PartitionId};
use dunlin_storage::{Suspects, WriteError};

use super::Restoration;
use super::auditing::{AuditStep, Audited};
use crate::core::replica::reading::Reading;

/// What is to be looked at.
#[derive(Debug)]
pub(crate) enum Inspection {
    /// Retries failed reads, and checks these suspect partitions in full.
    Recheck(Vec<PartitionId>),
    /// Looks for damage in partitions that another replica is about to copy.
    CheckSources(Vec<PartitionId>),
    /// Drops what these replicas cannot read.
    Salvage {
        units: Vec<Unit>,
        wall: Millis,
    },
    /// Restores fallbacks, whose records count as stored at this time.
    Restore(Restoration, Millis),
    Audit(AuditStep),
}

/// The result of an [`Inspection`].
#[derive(Debug)]
pub(crate) enum Inspected {
    Rechecked(Rechecked),
    SourcesChecked,
    /// The replicas that are done.
    Salvaged(Vec<Unit>),
    Restored(Restoration),
    Audited(Audited),
}

/// What a check has found. While the disk fails, partitions are neither intact nor damaged.
#[derive(Debug, Default)]
pub(crate) struct Rechecked {
    pub(crate) intact: Vec<PartitionId>,
    pub(crate) damaged: Vec<PartitionId>,
    /// All partitions that no check can clear.
    pub(crate) lost: Suspects,
}

impl Reading<'_> {
    pub(in crate::core::replica) fn inspect(&self, work: Inspection) -> Inspected {
        match work {
            Inspection::Recheck(partitions) => Inspected::Rechecked(self.recheck(partitions)),
            Inspection::CheckSources(partitions) => {
                self.store.engine.check_partitions(&partitions);
                Inspected::SourcesChecked
            }
            Inspection::Salvage { units, wall } => {
                let is_done = self.salvage(&units, wall).unwrap_or_else(|error| {
                    warn!(%error, "damaged replicas were not salvaged; trying again");
                    false
                });
                Inspected::Salvaged(if is_done { units } else { Vec::new() })
            }
            Inspection::Restore(mut state, at) => {
                match self.restore(&mut state, at) {
                    Ok(()) | Err(WriteError::Overloaded) => {}
                    Err(error) => {
                        warn!(%error, "a fallback was not restored; trying again")
                    }
                }
                Inspected::Restored(state)
            }
            Inspection::Audit(step) => Inspected::Audited(self.audit(step)),
        }
    }

    fn recheck(&self, mut partitions: Vec<PartitionId>) -> Rechecked {
        let (engine, mut found) = (&self.store.engine, Rechecked::default());
        if engine.retry_reads() {
            match engine.recheck(&partitions) {
                Ok(intact) => {
                    partitions.retain(|it| !intact.contains(it));
                    (found.intact, found.damaged) = (intact, partitions);
                }
                Err(error) => warn!(%error, "suspect partitions cannot be checked"),
            }
        }
        for partition in &found.intact {
            warn!(%partition, "a full check found no damage: no longer suspect");
        }
        found.lost = engine.lost_partitions();
        found
    }

    fn salvage(&self, units: &[Unit], wall: Millis) -> Result<bool, WriteError> {
        let store = self.store;
        let stored = |unit: &Unit| {
            [unit.keyspace, unit.keyspace.chunks()]
                .map(|id| (unit.partition, store.holdings.stored(id, unit.partition)))
        };
        let pairs: Vec<_> = units.iter().flat_map(stored).collect();
        if !store.engine.salvage(&pairs)? {
            return Ok(false);
        }
        for unit in units {
            self.restore_owners(*unit, wall)?;
            // Keys may be gone without a tombstone, so watches and backups have to list anew.
            if store
                .dropped
                .raise(&store.engine, unit.keyspace, wall, wall)
                .is_none()
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
