//! [`Neighbours`]: the other replicas of a partition in this node's region.

use dunlin_protocol::{KeyspaceId, NodeId, PartitionId};

use crate::core::context::Context;

/// The live replicas of a partition in this node's region, before and after this node in the order
/// of the placement. The first one gets from other regions what the region lacks.
#[derive(Default)]
pub(super) struct Neighbours {
    pub(super) earlier: Vec<NodeId>,
    pub(super) later: Vec<NodeId>,
    /// Whether another region has a live replica.
    pub(super) has_far: bool,
}

impl Neighbours {
    pub(super) fn of(keyspace: KeyspaceId, partition: PartitionId, cx: &Context<'_>) -> Self {
        let (mut found, mut is_later) = (Self::default(), false);
        let replicas = cx.placement.topology().replicas(keyspace, partition);
        let nodes = replicas.into_iter().flat_map(|replicas| replicas.nodes());
        for node in nodes.filter(|node| cx.peers.is_alive(*node)) {
            match node {
                _ if node == cx.me => is_later = true,
                _ if cx.is_remote(node) => found.has_far = true,
                _ if is_later => found.later.push(node),
                _ => found.earlier.push(node),
            }
        }
        found
    }

    pub(super) fn is_empty(&self) -> bool {
        self.earlier.is_empty() && self.later.is_empty()
    }
}
