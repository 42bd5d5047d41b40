//! Keeps the copysets few. A copyset is a set of nodes that hold a partition together
//! (docs/decisions/copysets.md).

use std::collections::BTreeMap;

use dunlin_protocol::SplitMix;

use super::draft::Draft;

/// Rearranges a balanced draft into few copysets. Every node keeps its load.
///
/// The replicas are sorted by zone, host and node, and written in rows with one column for each
/// partition. A zone, host or node is one run, which covers all columns equally often, to within
/// one. So its bounds still hold, and a node shares columns only with its neighbors in other rows.
pub(super) fn regroup(draft: &mut Draft) {
    let Draft { spread, lists, .. } = draft;
    // A joining node cannot take a partition that its zone has already. With few zones that is
    // common, so each node keeps partitions of all its combinations of zones.
    let keeps_zones = spread.zones() - 1 <= 4 * (spread.replicas - 1);
    let zones = |list: &[usize]| {
        let kept = list.iter().filter(|_| keeps_zones);
        kept.map(|node| spread.place(*node).0).collect()
    };
    for group in group_by(lists, zones) {
        let mut rows: Vec<usize> = group.iter().flat_map(|it| &lists[*it]).copied().collect();
        rows.sort_unstable_by_key(|node| (spread.place(*node), *node));
        for (column, partition) in group.iter().enumerate() {
            let copyset: Vec<usize> = rows[column..]
                .iter()
                .step_by(group.len())
                .copied()
                .collect();
            let list = &mut lists[*partition];
            // A partition that stays where it is keeps the order of the ring.
            if copyset.iter().any(|node| !list.contains(node)) {
                *list = copyset;
                list.rotate_left((hash(*partition) % spread.replicas as u64) as usize);
            }
        }
    }
}

/// Returns all partitions, copyset by copyset, the smallest first. Moving them in this order
/// dissolves the fragments that earlier changes have left.
pub(super) fn smallest_first(draft: &Draft) -> Vec<usize> {
    let mut copysets = group_by(&draft.lists, <[usize]>::to_vec);
    copysets.sort_by_key(Vec::len);
    copysets.concat()
}

/// Groups the partitions whose keys have the same elements. Each group is shuffled, so that work
/// in partition order, such as a restore, reaches all copysets at once.
fn group_by(lists: &[Vec<usize>], key: impl Fn(&[usize]) -> Vec<usize>) -> Vec<Vec<usize>> {
    let mut groups = BTreeMap::<Vec<usize>, Vec<usize>>::new();
    let mut shuffled: Vec<usize> = (0..lists.len()).collect();
    shuffled.sort_by_key(|partition| hash(*partition));
    for partition in shuffled {
        let mut key = key(&lists[partition]);
        key.sort_unstable();
        groups.entry(key).or_default().push(partition);
    }
    groups.into_values().collect()
}

fn hash(partition: usize) -> u64 {
    SplitMix::new(partition as u64).draw()
}
