//! `Sources`: the nodes whose writes a reader holds.
//!
//! A mark says what a reader has at least. Its sources say what it has at most, and so whether it
//! may hold a write that the cluster has lost (docs/protocol.md 2.11).

use std::collections::BTreeMap;

use dunlin_protocol::message::Witness;
use dunlin_protocol::{Canary, Epoch, NodeId, Topology};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sources(pub(super) BTreeMap<NodeId, Source>);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Source {
    /// The node's losses up to this epoch do not concern the reader.
    pub(super) epoch: Epoch,
    /// The witness of its last page. Version 2 has none.
    pub(super) witness: Option<Witness>,
}

impl Sources {
    pub(super) fn witness(&self, node: NodeId) -> Option<Witness> {
        self.0.get(&node)?.witness
    }

    /// Notes a page that was asked for in one epoch, and read in another.
    pub(super) fn note(
        &mut self,
        node: NodeId,
        asked: Epoch,
        read: Epoch,
        witness: Option<Witness>,
    ) {
        let epoch = self.0.get(&node).map_or(asked, |it| it.epoch).max(read);
        self.0.insert(node, Source { epoch, witness });
    }

    /// Returns whether a source has lost a replica, according to the losses up to an epoch. Forgets
    /// the sources that have left the cluster, unless others can check their witnesses.
    pub(super) fn review(
        &mut self,
        losses: Option<&BTreeMap<NodeId, Epoch>>,
        epoch: Epoch,
        topology: &Topology,
        can_check: bool,
    ) -> bool {
        let mut is_any_lost = false;
        self.0.retain(|node, source| {
            let has_left = topology.member(*node).is_none()
                && (source.epoch..=epoch).contains(&topology.epoch);
            // A cluster that records no losses cannot tell how a node has left.
            is_any_lost |= losses.map_or(has_left, |it| it.get(node) > Some(&source.epoch));
            !has_left || can_check && source.witness.is_some()
        });
        is_any_lost && !Canary::ReaderTrustsHistory.is_planted()
    }
}
