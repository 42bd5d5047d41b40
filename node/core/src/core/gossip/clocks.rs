//! The steps of gossip that serve the timekeeper.

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Millis, NodeId, Now, Version};

use super::Gossip;
use crate::core::outbox::Outbox;

impl Gossip {
    /// The other members whose clocks count. New and leaving ones may never run, or never again.
    /// Suspended ones count only for each other.
    fn other_clocks(&self) -> Vec<NodeId> {
        let topology = self.placement().topology();
        let mut clocks = Vec::from_iter(topology.active().map(|it| it.id));
        if topology
            .suspension()
            .is_some_and(|it| topology.is_in(self.me, &it.region))
        {
            clocks = topology.staying().map(|it| it.id).collect();
        }
        clocks.retain(|node| *node != self.me);
        clocks
    }

    /// Tells the timekeeper whose clocks count under the present topology.
    pub(super) fn count_clocks(&mut self) {
        let mut clocks = self.other_clocks();
        let is_near = |node: &NodeId| self.placement().share_region(*node, self.me);
        let near = Vec::from_iter(clocks.iter().copied().filter(is_near));
        let region = (near.len() < clocks.len()).then_some(near);
        clocks.push(self.me);
        self.timekeeper.set_members(clocks, region);
        let extension = self.placement().extension();
        if extension.is_some_and(|it| it.version >= Version::PLAIN_WRITES) {
            self.timekeeper.allow_holding_back();
        }
    }

    /// Keeps the nodes of a region that has restarted alone at one time.
    pub(super) fn ask_for_passed_time(&mut self, now: Now, out: &mut dyn Outbox) {
        if self.timekeeper.may_hold_back() {
            for node in self.other_clocks() {
                self.polls.send(node, &PeerRequest::Time, now.tick, out);
            }
        }
    }

    /// Records how far a peer has reserved its clock.
    pub(crate) fn hear_mark(&mut self, from: NodeId, mark: Millis) {
        self.lives.raise(from, mark);
        self.timekeeper.hear_mark(from, mark);
    }

    /// Carries out what the timekeeper wants done.
    pub(crate) fn serve_timekeeper(&mut self, now: Now, out: &mut dyn Outbox) {
        self.lives.set_clock(self.timekeeper.note());
        if self.timekeeper.take_wants_samples() {
            self.polls.expedite(now.tick);
            for node in self.other_clocks() {
                self.ask(node, now, out);
            }
        }
    }
}
