//! [`Rechecks`]: reads again what has failed, so that a transient fault leaves nothing behind
//! (docs/protocol.md 2.5).

use std::collections::BTreeMap;

use dunlin_protocol::PartitionId;

use crate::core::replica::{Inspection, Rechecked, Replica, Work};

/// Maximum number of partitions that are checked in one round.
pub(super) const BATCH: usize = 64;
/// Number of failed checks that confirm damage. They take 7 rounds.
const CONFIRMING: u32 = 4;
/// The backoff doubles this many times, to about 17 minutes.
const DOUBLINGS: u32 = 10;

/// The checks of suspect partitions.
#[derive(Default)]
pub(super) struct Rechecks {
    partitions: BTreeMap<PartitionId, Check>,
    is_running: bool,
}

#[derive(Default)]
struct Check {
    is_lost: bool,
    failures: u32,
    /// Rounds until the next check.
    backoff: u32,
}

impl Rechecks {
    /// Whether no check is expected to clear a partition.
    pub(super) fn is_confirmed(&self, partition: PartitionId) -> bool {
        let check = self.partitions.get(&partition);
        check.is_some_and(|it| it.is_lost || it.failures >= CONFIRMING)
    }

    /// Begins the checks that are due.
    pub(super) fn handle_round(
        &mut self,
        suspects: impl Iterator<Item = PartitionId>,
        replica: &mut Replica,
    ) {
        let (mut before, mut due) = (std::mem::take(&mut self.partitions), Vec::new());
        for partition in suspects {
            let mut check = before.remove(&partition).unwrap_or_default();
            check.backoff = check.backoff.saturating_sub(1);
            if check.backoff == 0 && !check.is_lost && due.len() < BATCH {
                due.push(partition);
            }
            self.partitions.insert(partition, check);
        }
        if !self.is_running && replica.engine().wants_retries() {
            self.is_running = replica
                .defer(Work::Inspect(Inspection::Recheck(due)))
                .is_ok();
        }
    }

    pub(super) fn take(&mut self, found: &Rechecked) {
        self.is_running = false;
        self.partitions.retain(|partition, check| {
            check.is_lost = found.lost.contains(*partition);
            if found.damaged.contains(partition) {
                check.backoff = 1 << check.failures.min(DOUBLINGS);
                check.failures += 1;
            }
            !found.intact.contains(partition)
        });
    }
}
