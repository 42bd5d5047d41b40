//! [`Unsynced`]: holds plain writes back after a rollback (docs/protocol.md 2.4).
//!
//! A key may be serial in only a minority of the copies. The other replicas would acknowledge a
//! plain write, and catch-up would then replace it by the older serial record.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::message::Unit;
use dunlin_protocol::phrase::AWAITS_SYNC;
use dunlin_protocol::system::{INVITATIONS, ISSUER};
use dunlin_protocol::{Key, KeyspaceId, NodeId, NodeList, Tick};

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
        self.unsynced.as_ref().is_some_and(|unsynced| {
            let lead = self.inventory.groups.lead_unit(unit);
            let is_open = lead.is_some_and(|it| unsynced.open.contains(&it));
            !is_open && !unit.keyspace.is_chunks() && !is_written_early(unit.keyspace, key)
        })
    }
}
