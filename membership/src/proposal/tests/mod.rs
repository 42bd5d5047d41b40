mod changes;
mod copysets;
mod ring;

use std::collections::BTreeMap;

use dunlin_protocol::DataId;
use proptest::prelude::*;

use super::*;

type Lists = Vec<Vec<NodeId>>;

fn member(id: u64, zone: u64, host: u64, weight: u16) -> Member {
    Member {
        id: NodeId(id),
        address: format!("127.0.0.1:{}", 7400 + id),
        region: "eu".into(),
        zone: format!("z{zone}"),
        host: format!("h{host}"),
        weight,
        data: DataId(u128::from(id)),
        is_leaving: false,
    }
}

/// Creates members of equal weight in this many zones, each on its own host.
fn members(count: u64, zones: u64) -> Vec<Member> {
    (1..=count)
        .map(|id| member(id, id % zones, id, 128))
        .collect()
}

fn bits(bits: u8) -> Partitioning {
    Partitioning::new(bits).expect("in range")
}

fn first(partition_bits: u8, members: &[Member], factor: u8) -> Lists {
    propose(bits(partition_bits), members, factor, &[]).expect("proposed")
}

/// Counts for each member how often it is in one of the lists.
fn count<'a>(members: &[Member], nodes: impl Iterator<Item = &'a NodeId>) -> Vec<usize> {
    let mut counts: BTreeMap<NodeId, usize> = members.iter().map(|m| (m.id, 0)).collect();
    for node in nodes {
        *counts.get_mut(node).expect("only members hold partitions") += 1;
    }
    counts.into_values().collect()
}

fn loads(members: &[Member], lists: &Lists) -> Vec<usize> {
    count(members, lists.iter().flatten())
}

/// How many pairs of replicas share a zone, and how many share a host.
fn shared(list: &[&Member]) -> (usize, usize) {
    let pairs = || (0..list.len()).flat_map(|b| (0..b).map(move |a| (list[a], list[b])));
    let in_zone = |(a, b): &(&Member, &Member)| (&a.region, &a.zone) == (&b.region, &b.zone);
    let on_host = |(a, b): &(&Member, &Member)| a.host == b.host;
    (
        pairs().filter(in_zone).count(),
        pairs().filter(in_zone).filter(on_host).count(),
    )
}

/// Checks that the lists have distinct members with a weight, and that no other member in the place
/// of one would share fewer zones, or as few zones and fewer hosts.
fn check_apart(members: &[Member], factor: u8, lists: &Lists) {
    let eligible: BTreeMap<NodeId, &Member> = members
        .iter()
        .filter(|m| m.weight > 0)
        .map(|m| (m.id, m))
        .collect();
    for list in lists {
        assert_eq!(list.len(), eligible.len().min(usize::from(factor)));
        let list: Vec<&Member> = list.iter().map(|id| eligible[id]).collect();
        let apart = shared(&list);
        for place in 0..list.len() {
            for other in eligible.values() {
                let mut better = list.clone();
                better[place] = other;
                let is_distinct = !list.iter().any(|m| m.id == other.id);
                assert!(
                    !is_distinct || shared(&better) >= apart,
                    "{other:?} is better at {place} in {list:?}"
                );
            }
        }
        let zones: Vec<_> = list.iter().map(|m| (&m.region, &m.zone)).collect();
        let again = (1..zones.len()).find(|at| zones[..*at].contains(&zones[*at]));
        let behind = &zones[again.unwrap_or(zones.len())..];
        assert!(
            behind
                .iter()
                .all(|z| zones[..zones.len() - behind.len()].contains(z)),
            "a zone comes again early in {zones:?}"
        );
    }
}

/// Checks that each member is the primary of its part of what it holds, to within one partition.
fn check_primaries(members: &[Member], lists: &Lists) {
    let primaries = count(members, lists.iter().map(|list| &list[0]));
    let replicas = lists[0].len();
    for (load, first) in loads(members, lists).iter().zip(primaries) {
        assert!(
            first >= load / replicas && first <= load.div_ceil(replicas),
            "primary {first} times of {load} replicas"
        );
    }
}

#[test]
fn proposals_are_the_same_on_every_platform() {
    let fingerprint = |partition_bits, count, zones, factor| {
        let lists = first(partition_bits, &members(count, zones), factor);
        let bytes: Vec<u8> = lists
            .iter()
            .flatten()
            .flat_map(|node| node.0.to_le_bytes())
            .collect();
        blake3::hash(&bytes).to_hex()[..16].to_owned()
    };
    let fingerprints = [
        fingerprint(8, 1, 1, 3),
        fingerprint(8, 3, 3, 3),
        fingerprint(8, 5, 2, 3),
        fingerprint(12, 17, 4, 5),
    ];
    // All founders must agree on it, so it changes only with the cluster version.
    assert_eq!(fingerprints.each_ref().map(String::as_str), GOLDEN);
}

const GOLDEN: [&str; 4] = [
    "ae6a8c1f08d505f3",
    "66466a7c883f3349",
    "0b93b59ef2798857",
    "ce756c2ef96ce2ff",
];

#[test]
#[ignore = "long"]
fn equal_members_hold_equally_much_in_every_shape() {
    for (partition_bits, count, zones, factor) in [
        (8, 1, 1, 3),
        (8, 2, 2, 3),
        (8, 3, 3, 3),
        (6, 5, 5, 3),
        (8, 5, 1, 3),
        (8, 6, 3, 3),
        (8, 7, 7, 5),
        (10, 20, 4, 3),
        (12, 30, 3, 3),
        (12, 100, 5, 3),
        (8, 10, 2, 4),
    ] {
        let members = members(count, zones);
        let lists = first(partition_bits, &members, factor);
        check_apart(&members, factor, &lists);
        check_primaries(&members, &lists);
        let loads = loads(&members, &lists);
        let (least, most) = (loads.iter().min(), loads.iter().max());
        assert!(most <= least.map(|least| least + 1).as_ref(), "{loads:?}");
    }
}

#[test]
fn load_follows_weight() {
    let weight = |id| if id == 8 { 256 } else { 128 };
    let members: Vec<_> = (1..=8).map(|id| member(id, id, id, weight(id))).collect();
    let lists = first(10, &members, 3);
    check_apart(&members, 3, &lists);
    check_primaries(&members, &lists);
    let loads = loads(&members, &lists);
    assert!(
        loads[..7].iter().all(|load| [341, 342].contains(load)),
        "{loads:?}"
    );
    assert!([682, 683].contains(&loads[7]), "{loads:?}");
}

#[test]
fn lone_member_of_a_zone_holds_all_that_its_zone_must() {
    let members = [(1, 1, 1), (2, 2, 99), (3, 2, 99), (4, 2, 99)]
        .map(|(id, zone, weight)| member(id, zone, id, weight));
    let lists = first(8, &members, 2);
    check_apart(&members, 2, &lists);
    assert_eq!(loads(&members, &lists), [256, 86, 85, 85]);
}

#[test]
fn replicas_share_no_host_while_there_are_hosts() {
    // Four nodes on each of three machines, which are in one zone.
    let one_zone: Vec<_> = (0..12).map(|at| member(at + 1, 1, at / 4, 128)).collect();
    // The first zone has one machine, the second one two. So it always holds two replicas.
    let two_zones: Vec<_> = (0..12)
        .map(|at| member(at + 1, (at / 4).min(1), at / 4, 128))
        .collect();
    for members in [one_zone, two_zones] {
        let lists = first(8, &members, 3);
        check_apart(&members, 3, &lists);
        assert_eq!(loads(&members, &lists), [64; 12]);
        for list in &lists {
            let mut hosts: Vec<_> = list.iter().map(|id| (id.0 - 1) / 4).collect();
            hosts.sort_unstable();
            assert_eq!(hosts, [0, 1, 2]);
        }
    }
}

#[test]
fn equal_names_in_two_regions_are_two_zones() {
    let mut members = members(4, 2);
    members[0].region = "us".into();
    members[1].region = "us".into();
    let lists = first(8, &members, 4);
    check_apart(&members, 4, &lists);
}

#[test]
fn impossible_requests_are_refused() {
    let check = |members: &[Member], factor, expected| {
        assert_eq!(propose(bits(6), members, factor, &[]), Err(expected));
    };
    check(&[], 3, ProposalError::NoMembers);
    check(&[member(1, 1, 1, 0)], 3, ProposalError::NoMembers);
    check(&members(3, 3), 0, ProposalError::Factor(0));
    check(&members(3, 3), 33, ProposalError::Factor(33));
}

#[test]
fn plans_name_what_moves() {
    let lists = |lists: &[&[u64]]| -> Lists {
        lists
            .iter()
            .map(|list| list.iter().copied().map(NodeId).collect())
            .collect()
    };
    let old = lists(&[&[1, 2, 3], &[1, 2, 3], &[1, 2], &[1, 2, 3]]);
    let new = lists(&[&[3, 1, 2], &[4, 2, 1], &[1, 2, 5], &[2]]);
    let step = |partition, from: u64, to: u64| Move {
        partition: dunlin_protocol::PartitionId(partition),
        from: (from > 0).then_some(NodeId(from)),
        to: (to > 0).then_some(NodeId(to)),
    };
    let expected = [step(1, 3, 4), step(2, 0, 5), step(3, 1, 0), step(3, 3, 0)];
    assert_eq!(plan(&old, &new), expected);
}
