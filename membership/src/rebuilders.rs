//! [`rebuilders`]: how many nodes share the rebuilding of a lost one.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::NodeId;

/// Returns for each node how many others hold a replica of one of its partitions. If the node is
/// lost, its partitions are copied from these. `lists` has the nodes of each partition.
pub fn rebuilders(lists: &[Vec<NodeId>]) -> BTreeMap<NodeId, usize> {
    let mut others = BTreeMap::<NodeId, BTreeSet<NodeId>>::new();
    for list in lists {
        for node in list {
            let sharing = list.iter().filter(|other| *other != node);
            others.entry(*node).or_default().extend(sharing);
        }
    }
    let counts = others.into_iter().map(|(node, all)| (node, all.len()));
    counts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_other_holder_counts_once() {
        let lists = [&[1, 2, 3][..], &[2, 1, 4], &[5]];
        let lists = lists.map(|list| list.iter().copied().map(NodeId).collect());
        let counts: Vec<usize> = rebuilders(&lists).into_values().collect();
        assert_eq!(counts, [3, 3, 2, 2, 0]);
    }
}
