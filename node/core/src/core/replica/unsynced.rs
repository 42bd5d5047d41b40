//! [`Unsynced`]: holds plain writes back after a rollback (docs/protocol.md 2.4).
//!
//! A key may be serial in only a minority of the copies. The other replicas would acknowledge a
//! plain write, and catch-up would then replace it by the older serial record.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_membership::Placement;
use dunlin_protocol::message::{PeerRequest, RepairRequest, Unit};
use dunlin_protocol::phrase::AWAITS_SYNC;
use dunlin_protocol::system::{INVITATIONS, ISSUER};
use dunlin_protocol::{Key, KeyspaceId, NodeId, NodeList, PartitionId, Tick};

use super::Replica;

/// The state of a replica that is not yet in sync with the others after a rollback.
#[derive(Default)]
pub(crate) struct Unsynced {
    /// Since when this node has the latest topology of all copies.
    pub(crate) met_at: Option<Tick>,
    /// Since when each peer says that it is in sync, or was not rolled back.
    pub(crate) synced_peers: BTreeMap<NodeId, Tick>,
    /// The lead units that take plain writes.
    pub(crate) open: BTreeSet<Unit>,
    /// Whether these are all its units.
    pub(crate) is_open: bool,
    /// The peers that the other units wait for.
    pub(crate) awaited: BTreeSet<NodeId>,
    /// Whether all units are in sync.
    pub(crate) is_over: bool,
}

impl Unsynced {
    /// Notes whether a peer says that it is catching up.
    pub(crate) fn hear(&mut self, peer: NodeId, is_behind: bool, now: Tick) {
        if is_behind {
            self.synced_peers.remove(&peer);
        } else {
            self.synced_peers.entry(peer).or_insert(now);
        }
    }

    pub(crate) fn explain(&self) -> String {
        if self.awaited.is_empty() {
            return format!("{AWAITS_SYNC} the other replicas");
        }
        format!(
            "{AWAITS_SYNC} {}: `dunlin repair` shows the progress. Start what is down, or remove it with `dunlin recover`",
            NodeList(&self.awaited)
        )
    }
}

/// Whether a key takes writes although the node waits after a rollback. An awaited node may need a
/// new certificate, and a lost invitation does no harm.
pub(crate) fn is_written_early(keyspace: KeyspaceId, key: &Key) -> bool {
    keyspace == KeyspaceId::SYSTEM && [INVITATIONS, ISSUER].contains(&key.as_bytes())
}

impl Replica {
    /// Whether a plain write of a key must be refused.
    #[inline]
    pub(super) fn is_unsynced(&self, unit: Unit, key: &Key) -> bool {
        self.is_closed(unit) && !is_written_early(unit.keyspace, key)
    }

    #[inline]
    fn is_closed(&self, unit: Unit) -> bool {
        self.unsynced.as_ref().is_some_and(|unsynced| {
            let lead = self.inventory.groups.lead_unit(unit);
            !lead.is_some_and(|it| unsynced.open.contains(&it)) && !unit.keyspace.is_chunks()
        })
    }

    /// Keeps a new replica from copying a unit that is not in sync, since it would then take the
    /// writes that this one refuses. Returns `true` if the whole request must be refused.
    pub(crate) fn withhold_copy(
        &self,
        from: NodeId,
        request: &mut PeerRequest,
        placement: &Placement,
    ) -> bool {
        if self.unsynced.is_none() {
            return false;
        }
        let is_closed = |keyspace, partition| {
            self.is_closed(Unit {
                keyspace,
                partition,
            })
        };
        match request {
            PeerRequest::Scan(scan) => {
                (scan.first.0..=scan.last.0)
                    .map(PartitionId)
                    .any(|partition| {
                        let replicas = placement.replicas(scan.keyspace, partition);
                        replicas.is_some_and(|it| it.is_copying(from))
                            && is_closed(scan.keyspace, partition)
                    })
            }
            PeerRequest::FindEmpty(asked) | PeerRequest::Repair(RepairRequest::Occupied(asked)) => {
                asked
                    .partitions
                    .retain(|it| !is_closed(asked.keyspace, it.0));
                false
            }
            _ => false,
        }
    }
}
