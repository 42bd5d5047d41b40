//! [`Coverage`]: the partitions of a keyspace for which this replica answers, as sets. With them,
//! checking a gather takes no step for each partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_membership::Placement;
use dunlin_protocol::{Epoch, KeyspaceId, PartitionSet};

use super::Replica;

#[derive(Default)]
pub(super) struct Coverage {
    pub(super) partitions: PartitionSet,
    /// The highest number of these partitions.
    pub(super) number: Epoch,
    /// The same partitions, by the id under which the engine keeps them.
    stored: BTreeMap<KeyspaceId, PartitionSet>,
}

impl Coverage {
    /// Divides some partitions by the id under which the engine keeps them.
    pub(super) fn stored(&self, partitions: &PartitionSet) -> Vec<(KeyspaceId, PartitionSet)> {
        let met = self.stored.iter().filter(|it| it.1.meets(partitions));
        Vec::from_iter(met.map(|(id, all)| (*id, partitions.clone().take(all))))
    }
}

impl Replica {
    /// Returns the coverage of a keyspace, which is kept until the topology or the holdings change.
    pub(super) fn coverage(&mut self, placement: &Placement, id: KeyspaceId) -> Arc<Coverage> {
        let topology = placement.topology();
        if self.coverages.0.as_ptr() != Arc::as_ptr(topology) {
            self.coverages = (Arc::downgrade(topology), BTreeMap::new());
        }
        if let Some(known) = self.coverages.1.get(&id) {
            return known.clone();
        }
        let mut new = Coverage::default();
        for partition in topology.partitioning.all() {
            let replicas = placement.replicas(id, partition);
            if replicas.is_some_and(|it| it.since(self.me).is_some())
                && let Ok(number) = self.check_held(placement, id, partition)
            {
                let stored = self.store.holdings.stored(id, partition);
                new.stored.entry(stored).or_default().insert(partition);
                new.partitions.insert(partition);
                new.number = new.number.max(number);
            }
        }
        let new = Arc::new(new);
        if topology.keyspace(id).is_some() {
            self.coverages.1.insert(id, new.clone());
        }
        new
    }
}
