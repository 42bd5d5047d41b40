//! With how many peers a member shares its partitions.

use std::collections::BTreeSet;

use super::*;
use crate::rebuilders;

fn most_peers(lists: &Lists) -> usize {
    rebuilders(lists).into_values().max().expect("has members")
}

#[test]
fn founders_have_few_peers() {
    let shapes = [
        (12, 3, 2),
        (12, 12, 2),
        (13, 1, 4),
        (100, 3, 4),
        (100, 5, 16),
    ];
    for (count, zones, most) in shapes {
        let members = members(count, zones);
        let lists = first(12, &members, 3);
        check_apart(&members, 3, &lists);
        check_primaries(&members, &lists);
        let peers = most_peers(&lists);
        assert!(peers <= most, "{count} members in {zones} zones: {peers}");
    }
}

#[test]
fn consecutive_partitions_are_on_different_copysets() {
    let lists = first(12, &members(12, 3), 3);
    assert_eq!(rebuilders(&lists[..16]).len(), 12);
}

#[test]
fn nodes_of_large_machines_pair_up() {
    let members: Vec<_> = (0..48).map(|at| member(at + 1, 1, at / 16, 128)).collect();
    assert_eq!(most_peers(&first(12, &members, 3)), 2);
}

#[test]
fn regions_pair_up_and_all_nodes_are_primaries() {
    let mut members = members(36, 3);
    for (at, member) in members.iter_mut().enumerate() {
        member.region = format!("r{}", at / 12);
    }
    for (factor, most) in [(3, 2), (9, 8)] {
        let lists = first(12, &members, factor);
        assert_eq!(most_peers(&lists), most);
        let primaries = count(&members, lists.iter().map(|list| &list[0]));
        let is_even = primaries.iter().all(|it| (80..150).contains(it));
        assert!(is_even, "{primaries:?}");
    }
}

#[test]
fn growing_every_zone_keeps_the_copysets_few() {
    let mut lists = first(12, &members(3, 3), 3);
    for count in 4..=12 {
        lists = propose(bits(12), &members(count, 3), 3, &lists).expect("proposed");
    }
    let mut sizes = BTreeMap::<BTreeSet<&NodeId>, usize>::new();
    for list in &lists {
        *sizes.entry(list.iter().collect()).or_default() += 1;
    }
    // Rounding leaves single partitions over.
    let large: Vec<usize> = sizes.values().copied().filter(|it| *it > 4).collect();
    assert_eq!(large.len(), 4, "{sizes:?}");
}
