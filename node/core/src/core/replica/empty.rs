//! Which partitions hold nothing, so that others need not copy them.

use std::collections::BTreeMap;

use dunlin_membership::Placement;
use dunlin_protocol::message::{Partitions, PeerReplyBody, RepairReply, Unit};
use dunlin_protocol::{KeyspaceId, PartitionId};
use dunlin_storage::Position;

use super::{Answered, Asker, Replica};

/// A reply ends with the partition in which it has named this many keyspaces.
const MAX_NAMED: usize = 128 << 10;

impl Replica {
    /// Names the keyspaces that hold anything in each partition, and answers for all others of the
    /// group being empty.
    pub(super) fn find_occupied(
        &mut self,
        placement: &Placement,
        asked: &Partitions,
    ) -> (PeerReplyBody, Position) {
        self.take_inventory(placement);
        let mut occupied = BTreeMap::<_, Vec<_>>::new();
        for (partition, stored) in self.store.engine.occupied() {
            let keyspace = stored.without_generation();
            if self.store.holdings.stored(keyspace, partition) == stored {
                occupied.entry(partition).or_default().push(keyspace);
            }
        }
        let suspects = self.store.engine.suspect_partitions();
        let (keyspace, mut found, mut named) = (asked.keyspace, Vec::new(), 0);
        for &(partition, number) in &asked.partitions {
            let lead = self.inventory.groups.lead_unit(Unit {
                keyspace,
                partition,
            });
            let held = lead.and_then(|it| self.answers_for_group(it, placement, &suspects));
            if held == Some(number) && named < MAX_NAMED {
                let mut keyspaces = occupied.get(&partition).cloned().unwrap_or_default();
                keyspaces.sort_unstable();
                named += 1 + keyspaces.len();
                found.push((partition, keyspaces));
            }
        }
        (
            PeerReplyBody::Repair(RepairReply::Occupied(found)),
            self.store.engine.end(),
        )
    }

    /// Whether this replica holds anything of a partition, be it only a promise.
    pub(crate) fn has_any(&self, keyspace: KeyspaceId, partition: PartitionId) -> bool {
        let stored = self.store.holdings.stored(keyspace, partition);
        let (roots, _) = self.store.engine.digest_roots(stored, partition, partition);
        !roots.is_empty()
    }

    /// Tells in which partitions this replica holds nothing, and answers for that.
    pub(super) fn find_empty(
        &mut self,
        placement: &Placement,
        asker: Asker,
        asked: &Partitions,
    ) -> Option<Answered> {
        let suspects = self.store.engine.suspect_partitions();
        let mut empty = Vec::new();
        for (partition, number) in &asked.partitions {
            let held = self.check_held(placement, asked.keyspace, *partition);
            let answers = held.ok() == Some(*number) && !suspects.contains(*partition);
            if answers && !self.has_any(asked.keyspace, *partition) {
                empty.push(*partition);
            }
        }
        let stored = self.store.holdings.stored(asked.keyspace, PartitionId(0));
        let engine = &self.store.engine;
        let (_, position) = engine.digest_roots(stored, PartitionId(0), PartitionId(0));
        self.answer(asker, None, Ok((PeerReplyBody::Empty(empty), position)))
    }
}
