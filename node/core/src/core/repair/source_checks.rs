//! [`SourceChecks`]: a replica reads its own copy when another one reports damage
//! (docs/protocol.md 2.5).
//!
//! The other one is about to forget what it has. If this copy has unnoticed rot, that may include
//! the last intact copy of a record. Damage that is reported in time stops it.

use std::collections::BTreeSet;

use dunlin_protocol::PartitionId;

use super::rechecks::BATCH;
use crate::core::replica::{Inspection, Replica, Work};

/// The checks of partitions that are damaged on other nodes.
#[derive(Default)]
pub(crate) struct SourceChecks {
    /// Those that were checked since the reports began.
    checked: BTreeSet<PartitionId>,
    is_running: bool,
}

impl SourceChecks {
    /// Begins to check the next of the partitions that others would copy from this node.
    pub(crate) fn handle_round(&mut self, sources: &BTreeSet<PartitionId>, replica: &mut Replica) {
        self.checked.retain(|it| sources.contains(it));
        let due: Vec<_> = sources
            .difference(&self.checked)
            .copied()
            .take(BATCH)
            .collect();
        if self.is_running || due.is_empty() {
            return;
        }
        let work = Work::Inspect(Inspection::CheckSources(due.clone()));
        if replica.defer(work).is_ok() {
            self.is_running = true;
            self.checked.extend(due);
        }
    }

    pub(crate) fn finish(&mut self) {
        self.is_running = false;
    }
}
