//! `Draft`: an assignment in the making.

use dunlin_protocol::{Member, NodeId, PartitionId};

use super::spread::Spread;
use crate::ring::HashRing;

/// An assignment in the making. Nodes are numbers.
pub(super) struct Draft {
    pub(super) spread: Spread,
    /// The number of partitions that each node should hold.
    pub(super) quotas: Vec<usize>,
    /// The number of partitions that each node holds.
    pub(super) loads: Vec<usize>,
    /// The nodes of each partition, the primary first.
    pub(super) lists: Vec<Vec<usize>>,
    /// The nodes that hold each partition at present, and so need no copy.
    present: Vec<Vec<usize>>,
    ring: HashRing,
    /// The id of each node, in ascending order.
    ids: Vec<NodeId>,
}

impl Draft {
    /// Creates a draft that keeps all present replicas that the rule allows, and has new ones for
    /// the others. `nodes` are in the order of their ids.
    pub(super) fn new(
        nodes: &[&Member],
        replicas: usize,
        partitions: usize,
        present: &[Vec<NodeId>],
    ) -> Self {
        let spread = Spread::new(nodes, replicas);
        let number = |id: &NodeId| nodes.binary_search_by_key(id, |member| member.id).ok();
        let present = |partition: usize| present.get(partition).map_or(&[][..], Vec::as_slice);
        let places: Vec<Vec<Option<usize>>> = (0..partitions)
            .map(|partition| keep(&spread, present(partition).iter().map(number)))
            .collect();
        let mut loads = vec![0; nodes.len()];
        places
            .iter()
            .flatten()
            .flatten()
            .for_each(|node| loads[*node] += 1);
        let quotas = spread.quotas(nodes, partitions, &loads);
        let mut draft = Self {
            spread,
            quotas,
            loads,
            lists: Vec::with_capacity(partitions),
            present: (0..partitions)
                .map(|partition| present(partition).iter().filter_map(number).collect())
                .collect(),
            ring: HashRing::new(nodes.iter().copied()),
            ids: nodes.iter().map(|member| member.id).collect(),
        };
        draft.fill(places);
        draft
    }

    /// Returns all nodes in a partition's order on the ring.
    pub(super) fn order(&self, partition: usize) -> impl Iterator<Item = usize> {
        let order = self.ring.order(PartitionId(partition as u16));
        order.map(|id| self.ids.binary_search(&id).expect("the ring has our nodes"))
    }

    /// Whether a node holds less than its quota.
    pub(super) fn is_short(&self, node: usize) -> bool {
        self.loads[node] < self.quotas[node]
    }

    /// Whether a node holds more than its quota.
    pub(super) fn is_over(&self, node: usize) -> bool {
        self.loads[node] > self.quotas[node]
    }

    /// Gives each free place to the first node on the ring that the rule allows and that holds less
    /// than its quota.
    fn fill(&mut self, places: Vec<Vec<Option<usize>>>) {
        let mut short: Vec<usize> = (0..self.ids.len()).filter(|n| self.is_short(*n)).collect();
        for (partition, mut places) in places.into_iter().enumerate() {
            let mut list: Vec<usize> = places.iter().flatten().copied().collect();
            for place in places.iter_mut().filter(|place| place.is_none()) {
                let mut fits = |node: usize| {
                    list.push(node);
                    let fits = self.spread.admits(&list);
                    list.pop();
                    fits
                };
                // All nodes with capacity may be in the wrong zones, or hold the partition already.
                // Then another one takes it, and `balance_loads` makes up for it.
                let has_capacity = short.iter().any(|node| fits(*node));
                let node = self
                    .order(partition)
                    .find(|node| (!has_capacity || self.is_short(*node)) && fits(*node))
                    .expect("the rule leaves a node for every replica");
                self.loads[node] += 1;
                if self.loads[node] == self.quotas[node] {
                    short.retain(|other| *other != node);
                }
                list.push(node);
                *place = Some(node);
            }
            self.lists.push(places.into_iter().flatten().collect());
        }
    }

    /// Replaces the node `from` of a partition by `to`.
    pub(super) fn replace(&mut self, partition: usize, from: usize, to: usize) {
        let list = &mut self.lists[partition];
        let place = list.iter().position(|node| *node == from);
        list[place.expect("only a replica is replaced")] = to;
        self.loads[from] -= 1;
        self.loads[to] += 1;
    }

    /// Whether a partition may replace the node `from` by `to`.
    pub(super) fn can_replace(&self, partition: usize, from: usize, to: usize) -> bool {
        let list = &self.lists[partition];
        let mut after = [0; dunlin_protocol::MAX_REPLICAS];
        let after = &mut after[..list.len()];
        for (after, node) in after.iter_mut().zip(list) {
            *after = if *node == from { to } else { *node };
        }
        self.spread.admits(after)
    }

    /// Whether none of the nodes holds anything at present.
    pub(super) fn is_first(&self) -> bool {
        self.present.iter().all(Vec::is_empty)
    }

    /// Whether other nodes hold a partition than at present.
    pub(super) fn is_changed(&self, partition: usize) -> bool {
        let (list, present) = (&self.lists[partition], &self.present[partition]);
        list.len() != present.len() || list.iter().any(|node| !present.contains(node))
    }

    /// Whether a partition may move from one node to another without another copy: because the one
    /// does not have it yet, or because the other still has it.
    pub(super) fn moves_freely(&self, partition: usize, from: usize, to: usize) -> bool {
        let present = &self.present[partition];
        !present.contains(&from) || present.contains(&to)
    }
}

/// Returns the places of a partition. Those of nodes that are gone, or that the rule no longer
/// allows, are free.
fn keep(spread: &Spread, present: impl Iterator<Item = Option<usize>>) -> Vec<Option<usize>> {
    let mut kept = Vec::with_capacity(spread.replicas);
    let mut places: Vec<Option<usize>> = present
        .map(|node| {
            kept.push(node?);
            let is_allowed = spread.admits(&kept);
            if !is_allowed {
                kept.pop();
            }
            node.filter(|_| is_allowed)
        })
        .collect();
    while places.len() > spread.replicas {
        let free = places.iter().rposition(Option::is_none);
        places.remove(free.expect("the rule allows no more nodes than replicas"));
    }
    places.resize(spread.replicas, None);
    places
}
