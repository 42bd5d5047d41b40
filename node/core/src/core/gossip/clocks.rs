//! The steps of gossip that serve the timekeeper.

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Millis, NodeId, Now, Version};

use super::{FANOUT, Gossip};
use crate::core::dispatch::RequestId;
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

    /// Keeps nodes at one time although they do not hear enough clocks to determine it.
    pub(super) fn ask_for_passed_time(&mut self, now: Now, out: &mut dyn Outbox) {
        let asked = if self.timekeeper.may_hold_back() {
            self.other_clocks()
        } else if self.timekeeper.may_lag() {
            // The fastest clocks are the likeliest to have kept a later time.
            let mut peers = Vec::from_iter(self.timekeeper.offsets());
            peers.sort_by_key(|(_, offset)| -offset);
            Vec::from_iter(peers.into_iter().take(FANOUT).map(|(node, _)| node))
        } else {
            return;
        };
        for node in asked {
            self.polls.send(node, &PeerRequest::Time, now.tick, out);
        }
    }

    /// Asks a peer that has pinged for its time, which may just have leapt ahead.
    pub(crate) fn hear_ping(&mut self, from: NodeId, now: Now, out: &mut dyn Outbox) {
        if self.timekeeper.may_lag() {
            self.polls.send(from, &PeerRequest::Time, now.tick, out);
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
        if std::mem::take(&mut self.timekeeper.has_leapt) {
            for node in self.other_clocks() {
                let _ = out.request(node, RequestId::UNHEEDED.0, &PeerRequest::Ping);
            }
        }
        if self.timekeeper.take_wants_samples() {
            self.polls.expedite(now.tick);
            for node in self.other_clocks() {
                self.ask(node, now, out);
            }
        }
    }
}
