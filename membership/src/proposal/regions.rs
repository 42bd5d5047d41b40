//! Splits the replicas of each partition among regions, each of which then places its own.

use std::collections::BTreeMap;

use dunlin_protocol::{Member, NodeId};

use super::spread::{held, level};
use super::within_region;

/// The members of each region that can hold partitions.
pub(super) type Regions<'a> = BTreeMap<&'a str, Vec<&'a Member>>;

/// The nodes that hold each partition.
type Lists = Vec<Vec<NodeId>>;

/// Returns how many replicas each region gets of each partition, if `replicas` are spread evenly.
/// Those that are left over go to the regions by their weights, and stay where they are.
pub(super) fn even_counts(
    regions: &Regions<'_>,
    replicas: usize,
    partitions: usize,
    present: &[Vec<NodeId>],
) -> Vec<Vec<usize>> {
    let sizes: Vec<usize> = regions.values().map(Vec::len).collect();
    let level = level(replicas, &sizes);
    let mut counts: Vec<_> = sizes
        .iter()
        .map(|size| vec![level.min(*size); partitions])
        .collect();
    let rest = replicas - held(level, &sizes);
    if rest == 0 {
        return counts;
    }
    // Each region with capacity stands in as one member, whose id is its place.
    let open = || {
        (0..)
            .zip(regions.values())
            .filter(|(_, nodes)| nodes.len() > level)
    };
    let weight = |nodes: &[&Member]| nodes.iter().map(|it| u64::from(it.weight)).sum::<u64>();
    let heaviest = open().map(|(_, nodes)| weight(nodes)).max().unwrap_or(1);
    let stand_in = |(place, nodes): (u64, &Vec<&Member>)| Member {
        id: NodeId(place),
        weight: (weight(nodes) * 256).div_ceil(heaviest) as u16,
        ..nodes[0].clone()
    };
    let stand_ins: Vec<Member> = open().map(stand_in).collect();
    let with_more = |list: &Vec<NodeId>| {
        let more = open().filter(|(_, nodes)| among(list, nodes).len() > level);
        more.map(|(place, _)| NodeId(place)).collect()
    };
    let present: Lists = present.iter().map(with_more).collect();
    let lists = within_region(&Vec::from_iter(&stand_ins), rest, partitions, &present);
    for (partition, list) in lists.iter().enumerate() {
        for region in list {
            counts[region.0 as usize][partition] += 1;
        }
    }
    counts
}

/// Places the replicas of all regions. `counts` has, for each region, its number of replicas of
/// each partition. The regions alternate in each list, and take turns at being the first.
pub(super) fn place(
    regions: &Regions<'_>,
    counts: &[Vec<usize>],
    present: &[Vec<NodeId>],
) -> Lists {
    let placed = regions.values().zip(counts);
    let placed: Vec<Lists> = placed
        .map(|(nodes, counts)| place_in(nodes, counts, present))
        .collect();
    let list = |partition: usize| {
        let mut lists: Vec<_> = placed.iter().map(|lists| &lists[partition]).collect();
        lists.retain(|list| !list.is_empty());
        let first = partition % lists.len();
        lists.rotate_left(first);
        let longest = lists.iter().map(|list| list.len()).max().unwrap_or(0);
        let ranks = (0..longest).flat_map(|rank| lists.iter().filter_map(move |it| it.get(rank)));
        ranks.copied().collect()
    };
    (0..counts[0].len()).map(list).collect()
}

/// Places the replicas of one region. Partitions with equally many are placed together.
fn place_in(nodes: &[&Member], counts: &[usize], present: &[Vec<NodeId>]) -> Lists {
    let mut groups = BTreeMap::<usize, Vec<usize>>::new();
    for (partition, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
        groups.entry(*count).or_default().push(partition);
    }
    let mut lists = vec![Vec::new(); counts.len()];
    for (count, group) in groups {
        let own = |partition: &usize| {
            present
                .get(*partition)
                .map_or(Vec::new(), |it| among(it, nodes))
        };
        let present: Lists = group.iter().map(own).collect();
        let placed = within_region(nodes, count, group.len(), &present);
        for (partition, list) in group.into_iter().zip(placed) {
            lists[partition] = list;
        }
    }
    lists
}

/// The nodes of a list that are among these members, which are in the order of their ids.
fn among(list: &[NodeId], members: &[&Member]) -> Vec<NodeId> {
    let is_member = |node: &&NodeId| members.binary_search_by_key(*node, |it| it.id).is_ok();
    list.iter().filter(is_member).copied().collect()
}
