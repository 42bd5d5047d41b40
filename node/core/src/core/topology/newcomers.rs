//! Gives new members their share of the partitions once they run (docs/protocol.md 2.4).

use std::time::Duration;

use dunlin_protocol::{Change, NodeId};

use super::{Reconfigurer, Step};
use crate::core::job::JobContext;

/// How long new members that run wait for those that do not. All that start together then get their
/// share in one step, and nothing is copied twice.
const GATHERING: Duration = Duration::from_secs(5);

impl Reconfigurer {
    /// Lets the new members settle that take writes, unless others may follow in a moment. The
    /// first working keeper does this. If it does not get it done, the next one tries it later.
    pub(super) fn settle_newcomers(&mut self, cx: &mut JobContext<'_, '_>) {
        if !matches!(self.step, Step::Idle) {
            return;
        }
        let topology = cx.placement.topology();
        let keepers = topology.keepers.nodes();
        let mut living = keepers.filter(|node| cx.peers.is_working(*node));
        let Some(rank) = living.position(|node| node == cx.me) else {
            return;
        };
        let newcomers = &topology.newcomers;
        // Their clocks count once they have settled, and could then outvote the cluster's time.
        let running = newcomers.keys().filter(|node| {
            cx.peers.takes_writes(**node) && cx.peers.agreeing_clocks.contains(node)
        });
        let running: Vec<NodeId> = running.copied().collect();
        if running.is_empty() {
            self.newcomer_since = None;
            return;
        }
        let now = cx.now.tick;
        let since = *self.newcomer_since.get_or_insert(now);
        let is_complete = rank == 0 && running.len() == newcomers.len();
        if is_complete || now.since(since) >= GATHERING * (rank as u32 + 1) {
            let change = Change::Settle(running);
            self.wanted.push_back(change.into());
            self.next_change(cx);
        }
    }
}
