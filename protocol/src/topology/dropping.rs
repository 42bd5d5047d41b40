//! Keyspaces that are being dropped (docs/protocol.md 2.4).
//!
//! Such a keyspace keeps its entry, and with it its name. It has an assignment of its own, which
//! names its last replicas as holding nothing.

use std::collections::BTreeSet;
use std::fmt;

use super::{Assignment, Keyspace, Topology};
use crate::forms::node_list::NodeList;
use crate::id::{Epoch, NodeId};

impl Assignment {
    /// Whether it belongs to a keyspace that is being dropped.
    pub fn is_dropped(&self) -> bool {
        let first = self.partitions.first();
        // One whose replicas were all just given up names nobody, and is about to begin anew.
        first.is_some_and(|it| !it.old.is_empty() && it.voters().next().is_none())
    }
}

/// The nodes that a drop waits for. Together with each other they could still answer for the
/// keyspace. It displays as a sentence that says what to do.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct DropWait {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The nodes. Not all of them have to hear of the drop.
    pub nodes: BTreeSet<NodeId>,
}

impl fmt::Display for DropWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the keyspace `{}` is being dropped, and its name is not free yet, because {} could \
             still answer for it. The drop completes automatically: start or reconnect what is \
             down, or remove permanently lost nodes with `dunlin recover`",
            self.keyspace,
            NodeList(&self.nodes)
        )
    }
}

impl Topology {
    /// Whether a keyspace is being dropped. It gets no requests then, and its name is not free.
    pub fn is_dropping(&self, keyspace: &Keyspace) -> bool {
        let assignment = self.assignments.get(usize::from(keyspace.assignment));
        assignment.is_some_and(Assignment::is_dropped)
    }

    /// The keyspaces that are not being dropped, in the order of their ids.
    pub fn live_keyspaces(&self) -> impl Iterator<Item = &Keyspace> + Clone {
        self.keyspaces.iter().filter(|k| !self.is_dropping(k))
    }

    /// The keyspaces that are being dropped, in the order of their ids.
    pub fn dropping_keyspaces(&self) -> impl Iterator<Item = &Keyspace> + Clone {
        self.keyspaces.iter().filter(|k| self.is_dropping(k))
    }

    /// Returns what the drop of a keyspace waits for, or `None` if the nodes that may not know of
    /// it are no quorum of any partition. `knows` says whether a node has an epoch or a later one.
    pub fn drop_waits_for(
        &self,
        keyspace: &Keyspace,
        knows: impl Fn(NodeId, Epoch) -> bool,
    ) -> Option<DropWait> {
        let nodes = self.unaware_quorums(keyspace, |node, replicas| knows(node, replicas.number));
        let keyspace = keyspace.name.clone();
        (!nodes.is_empty()).then_some(DropWait { keyspace, nodes })
    }
}
