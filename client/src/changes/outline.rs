//! `Outline`: sets of partitions in a form that does not grow with their number.
//!
//! A reader takes each node's partitions in order. So what it has read looks random in a bitmap,
//! but is a range within the partitions of one node, then within the rest of another one, and so
//! on. An outline is that decision tree. Only the same placement turns it back into the sets.

use dunlin_protocol::{PartitionId, PartitionSet};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

/// Maximum number of codes. Longer outlines are neither made nor read.
const MAX_CODES: usize = 4096;
/// Maximum depth of a tree.
const MAX_DEPTH: usize = 256;

/// Two sets of partitions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Outline {
    /// Two trees in pre-order. An odd code splits by the node with half that index, its partitions
    /// first. An even one is a leaf, and half as many edges follow, where ranges begin and end.
    codes: Vec<u16>,
    /// The hash of the sets.
    check: u64,
}

fn hash(sets: [&PartitionSet; 2]) -> u64 {
    let add = |seed, set: &&PartitionSet| XxHash3_64::oneshot_with_seed(seed, &set.encode());
    sets.iter().fold(0, add)
}

impl Outline {
    /// Outlines two subsets of `all`. `nodes` has the sets by which a reader divides them.
    pub(super) fn new(
        sets: [&PartitionSet; 2],
        all: &PartitionSet,
        nodes: &[&PartitionSet],
    ) -> Option<Self> {
        let mut codes = Vec::new();
        for set in sets {
            describe(set, all.clone(), nodes, MAX_DEPTH, &mut codes)?;
        }
        let check = hash(sets);
        Some(Self { codes, check })
    }

    /// About how many bytes it takes in a token.
    pub(super) fn byte_len(&self) -> usize {
        2 * self.codes.len() + 16
    }

    /// Returns the sets, unless the nodes have other partitions by now.
    pub(super) fn sets(
        &self,
        all: &PartitionSet,
        nodes: &[&PartitionSet],
    ) -> Option<[PartitionSet; 2]> {
        let codes = &mut self.codes.iter().copied().take(MAX_CODES);
        let mut next = || restore(all.clone(), nodes, MAX_DEPTH, codes);
        let sets = [next()?, next()?];
        (hash(sets.each_ref()) == self.check).then_some(sets)
    }
}

/// Returns where the ranges of a set begin and end among `part`, if that takes at most so many
/// edges.
fn edges(set: &PartitionSet, part: &PartitionSet, most: usize) -> Option<Vec<u16>> {
    let mut outside = part.clone();
    let sides = [outside.take(set), outside];
    let (mut edges, mut at) = (Vec::new(), PartitionId(0));
    while let Some(next) = sides[edges.len() % 2].first_from(at) {
        if edges.len() == most {
            return None;
        }
        edges.push(next.0);
        at = next;
    }
    Some(edges)
}

fn describe(
    set: &PartitionSet,
    mut part: PartitionSet,
    nodes: &[&PartitionSet],
    depth: usize,
    codes: &mut Vec<u16>,
) -> Option<()> {
    let splits = (0..nodes.len()).filter(|it| nodes[*it].meets(&part) && !nodes[*it].covers(&part));
    let mut splits = splits.peekable();
    let any = splits.peek().copied();
    if let Some(edges) = edges(set, &part, any.map_or(MAX_CODES, |_| 2)) {
        codes.push(2 * edges.len() as u16);
        codes.extend(edges);
    } else {
        let is_range = |node: &usize| edges(set, &part.clone().take(nodes[*node]), 2).is_some();
        let node = splits.find(is_range).or(any)?;
        codes.push(u16::try_from(2 * node + 1).ok()?);
        for side in [part.take(nodes[node]), part] {
            describe(set, side, nodes, depth.checked_sub(1)?, codes)?;
        }
    }
    (codes.len() <= MAX_CODES).then_some(())
}

fn restore(
    mut part: PartitionSet,
    nodes: &[&PartitionSet],
    depth: usize,
    codes: &mut dyn Iterator<Item = u16>,
) -> Option<PartitionSet> {
    let (code, mut set) = (usize::from(codes.next()?), PartitionSet::default());
    if code % 2 == 1 {
        for side in [part.take(nodes.get(code / 2)?), part] {
            set.insert_all(&restore(side, nodes, depth.checked_sub(1)?, codes)?);
        }
        return Some(set);
    }
    for edge in 0..code / 2 {
        let passed = part.take_before(PartitionId(codes.next()?));
        if edge % 2 == 1 {
            set.insert_all(&passed);
        }
    }
    if code / 2 % 2 == 1 {
        set.insert_all(&part);
    }
    Some(set)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Places each partition on three nodes, by a hash.
    fn placement(nodes: u64, all: &PartitionSet, seed: u64) -> Vec<PartitionSet> {
        let mut held = vec![PartitionSet::default(); nodes as usize];
        for partition in all.iter() {
            let mut order = Vec::from_iter(0..nodes);
            let rank =
                |node: &u64| XxHash3_64::oneshot_with_seed(seed + node, &partition.0.to_le_bytes());
            order.sort_by_cached_key(rank);
            order[..3]
                .iter()
                .for_each(|it| held[*it as usize].insert(partition));
        }
        held
    }

    /// What a reader has that asks the nodes in an order, and got some way with each.
    fn read(all: &PartitionSet, held: &[PartitionSet], first: usize) -> PartitionSet {
        let (mut rest, mut done) = (all.clone(), PartitionSet::default());
        for node in (first..held.len()).chain(0..first) {
            let end = (node + first + 1) * 2_741 % all.len();
            done.insert_all(&rest.take(&held[node]).take_before(PartitionId(end as u16)));
        }
        done
    }

    #[test]
    fn it_grows_with_the_nodes_alone() {
        for (nodes, partitions, most) in [(4, 4_096, 80), (4, 32_768, 80), (12, 32_768, 200)] {
            let all = PartitionSet::from_iter((0..partitions).map(PartitionId));
            let held = placement(nodes, &all, 0);
            let (done, nodes) = (read(&all, &held, 2), Vec::from_iter(&held));
            let begun = PartitionSet::from_iter([9, 700].map(PartitionId));
            let outline = Outline::new([&done, &begun], &all, &nodes).expect("short");
            assert!(outline.byte_len() <= most, "{outline:?}");
            assert_eq!(outline.sets(&all, &nodes), Some([done, begun]));
        }
    }

    #[test]
    fn it_is_exact_or_refused() {
        let all = PartitionSet::from_iter((0..2_048).map(PartitionId));
        let (held, moved) = (placement(6, &all, 0), placement(6, &all, 1));
        let (mut mixed, nodes) = (read(&all, &held, 1), Vec::from_iter(&held));
        mixed.insert_all(&read(&all, &held, 4));
        let outline = Outline::new([&mixed, &moved[0]], &all, &nodes).expect("it fits");
        assert_eq!(outline.sets(&all, &nodes), Some([mixed, moved[0].clone()]));
        assert_eq!(outline.sets(&all, &Vec::from_iter(&moved)), None);
        assert_eq!(outline.sets(&all, &[]), None);
        let (codes, check) = (vec![1; 100_000], 0);
        assert_eq!(Outline { codes, check }.sets(&all, &nodes), None);
    }
}
