//! [`Rechecks`]: reads again what has failed, so that a transient fault leaves nothing behind
//! (docs/protocol.md 2.5).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_protocol::PartitionId;
use dunlin_storage::Suspects;

use crate::core::replica::{Inspection, Rechecked, Replica, Work};

/// Maximum number of partitions that are checked in one round.
const BATCH: usize = 64;
/// Number of failed checks that confirm damage. They take 7 rounds.
const CONFIRMING: u32 = 4;
/// The backoff doubles this many times, to about 17 minutes.
const DOUBLINGS: u32 = 10;

/// The checks of suspect partitions.
pub(super) struct Rechecks {
    /// What was suspect at the start, until the first round. An earlier release may have dropped
    /// a part of its log without a record of that, and no check would notice.
    inherited: Arc<Suspects>,
    partitions: BTreeMap<PartitionId, Check>,
    is_running: bool,
}

#[derive(Default)]
struct Check {
    is_inherited: bool,
    /// Whether it is inherited, and can heal from other replicas.
    is_skipped: bool,
    is_lost: bool,
    failures: u32,
    /// Rounds until the next check.
    backoff: u32,
}

impl Rechecks {
    pub(super) fn new(inherited: Arc<Suspects>) -> Self {
        Self {
            inherited,
            partitions: BTreeMap::new(),
            is_running: false,
        }
    }

    /// Whether no check is expected to clear a partition.
    pub(super) fn is_confirmed(&self, partition: PartitionId) -> bool {
        let check = self.partitions.get(&partition);
        check.is_some_and(|it| it.is_lost || it.is_skipped || it.failures >= CONFIRMING)
    }

    /// Begins the checks that are due. `stuck` are the suspects that cannot heal.
    pub(super) fn handle_round(
        &mut self,
        suspects: impl Iterator<Item = PartitionId>,
        stuck: &BTreeSet<PartitionId>,
        replica: &mut Replica,
    ) {
        let inherited = std::mem::take(&mut self.inherited);
        let (mut before, mut due) = (std::mem::take(&mut self.partitions), Vec::new());
        for partition in suspects {
            let mut check = before.remove(&partition).unwrap_or_default();
            check.is_inherited |= inherited.contains(partition);
            check.is_skipped = check.is_inherited && !stuck.contains(&partition);
            check.backoff = check.backoff.saturating_sub(1);
            if check.backoff == 0 && !check.is_lost && !check.is_skipped && due.len() < BATCH {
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
