//! [`Regions`]: which peers are in other regions, and how many bytes went there.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{Member, NodeId};

use super::carrier::Transport;
use super::congestion::FAR;
use super::peer::PeerLink;

/// The regions of the peers, as far as they are not that of this node.
#[derive(Default)]
pub(super) struct Regions {
    peers: BTreeMap<NodeId, String>,
    sent_bytes: BTreeMap<String, u64>,
}

impl Regions {
    /// Returns whether a peer is in another region.
    pub(super) fn is_remote(&self, peer: NodeId) -> bool {
        self.peers.contains_key(&peer)
    }

    /// Counts what a connection has sent since it was last counted.
    pub(super) fn count(&mut self, link: &PeerLink) {
        let bytes = link.take_sent_bytes();
        if let Some(region) = self.peers.get(&link.node) {
            *self.sent_bytes.entry(region.clone()).or_default() += bytes;
        }
    }
}

impl Transport {
    /// Takes the regions of the members, of which this node is one.
    pub fn set_regions(&self, members: &[Member]) {
        let own = members.iter().find(|it| it.id == self.shared.local.node);
        let others = members
            .iter()
            .filter(|member| own.is_some_and(|own| own.region != member.region));
        // What was sent so far went to the regions that the peers had.
        self.count_sent();
        let others = others.map(|member| (member.id, member.region.clone()));
        self.shared.regions.borrow_mut().peers = others.collect();
        if let Some(emulation) = &self.shared.emulation {
            emulation.set_members(members);
        }
    }

    /// Returns the bytes of all packets to the peers of each other region.
    pub(super) fn sent_to_regions(&self) -> BTreeMap<String, u64> {
        self.count_sent();
        self.shared.regions.borrow().sent_bytes.clone()
    }

    fn count_sent(&self) {
        let mut regions = self.shared.regions.borrow_mut();
        for slot in self.shared.table.borrow().peers.values() {
            slot.links.iter().for_each(|link| regions.count(link));
        }
    }

    /// Returns the round trip to the farthest peer or client, or zero if none is far.
    pub fn farthest(&self) -> Duration {
        let (table, clients) = (self.shared.table.borrow(), self.shared.limits.connections());
        let links = table.peers.values().flat_map(|slot| &slot.links);
        let all = links.map(|link| &link.connection).chain(&clients);
        let longest = all.map(quinn::Connection::min_rtt).max();
        longest.filter(|it| *it >= FAR).unwrap_or_default()
    }
}
