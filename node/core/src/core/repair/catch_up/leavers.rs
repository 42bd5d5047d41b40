//! Catching up with the replicas that a rebalancing removes (docs/protocol.md 2.5).
//!
//! A copy reads only a quorum of the old replicas. If these were salvaged, a leaving replica may
//! have the last copy of a record.

use dunlin_protocol::Moving;
use dunlin_protocol::message::Unit;

use super::CatchUp;
use crate::core::context::Context;

/// After this many failed lists or rounds in a row, a leaving replica is no longer awaited.
const MAX_FAILURES: u32 = 8;

impl CatchUp {
    /// Returns whether this node has caught up at least once with each live, healthy replica that
    /// leaves a partition. If not, it lists those replicas from now on.
    pub(crate) fn covers_leavers(&mut self, moving: Moving, cx: &Context<'_>) -> bool {
        let topology = cx.placement.topology();
        let groups = self.cursors.groups.clone();
        let leads = groups.iter().filter(|(id, lead)| id == lead);
        let keyspaces = leads.filter_map(|(id, _)| topology.keyspace(id));
        let mut is_covered = true;
        for keyspace in keyspaces.filter(|it| it.assignment == moving.assignment) {
            let unit = Unit {
                keyspace: keyspace.id,
                partition: moving.partition,
            };
            let replicas = topology.replicas(unit.keyspace, unit.partition);
            let Some((replicas, state)) = replicas.zip(self.cursors.units.get_mut(&unit)) else {
                continue;
            };
            let stays = |node| replicas.target().iter().any(|it| it.node == node);
            // A replica that stays usually has its cursors, so it does this at no cost.
            let is_left_to_others = replicas.is_copying(cx.me)
                && replicas
                    .voters()
                    .any(|it| stays(it.node) && cx.peers.takes_writes(it.node));
            if is_left_to_others || replicas.voters().count() == 1 {
                continue;
            }
            for cursor in state.peers.iter_mut().filter(|it| !stays(it.node)) {
                let rounds = self.rounds.get(&cursor.node);
                cursor.is_awaited = cursor.cut.is_none()
                    && cx.peers.is_alive(cursor.node)
                    && !cursor.is_withheld
                    && rounds.is_none_or(|it| it.failures < MAX_FAILURES)
                    && cursor.failures < MAX_FAILURES;
                is_covered &= !cursor.is_awaited;
            }
        }
        is_covered
    }
}
