//! How a node leaves that has decided its own removal (docs/protocol.md 2.4).
//!
//! A node stops for good once it has stored its removal. If nobody else knew that topology, the
//! others would still count on this node, and might have no majority without it. So it stays a
//! member until one of them has the topology.

use dunlin_membership::encode_extended;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Extended, Now, Tick};

use super::Gossip;
use crate::core::outbox::Outbox;

impl Gossip {
    /// Takes a topology that this node has decided, or has read from the keepers.
    pub(crate) fn take_decided(&mut self, whole: Extended) {
        if whole.topology.member(self.me).is_some() {
            self.topologies.learn_decided(whole);
        } else {
            self.removal = Some(whole);
            self.polls.next_round = Tick(0);
        }
    }

    /// Sends this node's removal to the remaining members. It then learns it back from them.
    pub(super) fn announce_removal(&mut self, now: Now, out: &mut dyn Outbox) {
        let latest = self.topologies.latest();
        self.removal.take_if(|it| it.topology.epoch <= latest);
        let Some(Extended {
            topology,
            extension,
        }) = &self.removal
        else {
            return;
        };
        let request = PeerRequest::Topology {
            epoch: topology.epoch,
            topology: encode_extended(topology, extension),
            mark: self.marks.0,
        };
        for peer in topology.members.iter().map(|it| it.id) {
            self.polls.send(peer, &request, now.tick, out);
        }
    }
}
