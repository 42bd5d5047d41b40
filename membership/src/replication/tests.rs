use std::collections::BTreeMap;

use dunlin_protocol::{Change, KeyspaceId, Level, MemberChange, Moving, Version};
use dunlin_protocol::{Extension, PartitionId};

use super::*;
use crate::changing::{next_topology, next_topology_with};
use crate::founding::tests::founders;
use crate::topology_codec::{TopologyError, decode_extended, encode_extended};
use crate::{choose_keepers, impose, plan, propose};

/// Bootstraps a cluster with a member for each letter, which is its region. A `w` has weight 0.
fn cluster(regions: &str) -> Topology {
    let mut list = founders("regions", regions.len() as u64);
    for (member, region) in list.members.iter_mut().zip(regions.chars()) {
        member.region = region.into();
        member.weight *= u16::from(region != 'w');
    }
    Topology {
        epoch: Epoch(1),
        ..list.draft(3).expect("drafted")
    }
}

fn by_region(counts: &[(&str, u8)], serial: &str) -> RegionSettings {
    let add = |all: RegionSettings, (region, count): &(&str, u8)| all.replicas_in(*region, *count);
    counts
        .iter()
        .fold(RegionSettings::default(), add)
        .serial(serial.into())
}

const OWN: KeyspaceId = KeyspaceId(2);

fn create(topology: &Topology, regions: &RegionSettings) -> Result<Topology, ChangeError> {
    let change = Change::CreateKeyspace {
        name: "own".into(),
        settings: Vec::new(),
    };
    Ok(next_topology_with(topology, &change, regions)?.expect("something changes"))
}

fn alter(
    topology: &Topology,
    settings: &[Setting],
    regions: &RegionSettings,
) -> Result<Topology, ChangeError> {
    let change = Change::AlterKeyspace {
        keyspace: OWN,
        settings: settings.to_vec(),
    };
    Ok(next_topology_with(topology, &change, regions)?.expect("something changes"))
}

fn changed(topology: &Topology, change: &Change) -> Topology {
    next_topology(topology, change)
        .expect("possible")
        .expect("something changes")
}

/// Lets all moves end.
fn copied(topology: &Topology) -> Topology {
    let mut partitions = Vec::new();
    for (assignment, of) in (0..).zip(&topology.assignments) {
        let all = topology.partitioning.all().zip(&of.partitions);
        partitions.extend(all.map(|(partition, it)| Moving {
            assignment,
            partition,
            number: it.number,
        }));
    }
    changed(
        topology,
        &Change::Copied {
            node: NodeId(1),
            partitions,
        },
    )
}

/// The kinds of lists that the keyspace shall have: the letters of their regions in order, in
/// capitals for the replicas that decide.
fn shapes(topology: &Topology, keyspace: KeyspaceId) -> Vec<String> {
    let shape = |partition: PartitionId| {
        let holders = topology
            .replicas(keyspace, partition)
            .expect("placed")
            .target();
        let mut letters = Vec::from_iter(holders.iter().map(|holder| {
            let region = &topology.member(holder.node).expect("a member").region;
            if holder.is_follower {
                region.clone()
            } else {
                region.to_uppercase()
            }
        }));
        letters.sort();
        letters.concat()
    };
    let shapes: BTreeSet<String> = topology.partitioning.all().map(shape).collect();
    shapes.into_iter().collect()
}

#[test]
fn a_number_is_spread_over_regions_before_zones() {
    assert_eq!(shapes(&cluster("aaaaabbc"), KeyspaceId::SYSTEM), ["ABC"]);
    assert_eq!(
        shapes(&cluster("aaabbbw"), KeyspaceId::DEFAULT),
        ["AAB", "ABB"]
    );
    assert_eq!(shapes(&cluster("aaaab"), KeyspaceId::DEFAULT), ["AAB"]);
}

#[test]
#[ignore = "long"]
fn regions_are_balanced_and_a_new_member_moves_little() {
    for (regions, factor) in [
        ("aaabbbccc", 3),
        ("aaaabbbb", 3),
        ("aaabbbccc", 5),
        ("aabbccdd", 3),
    ] {
        let mut members = cluster(&format!("{regions}a")).members;
        let newcomer = members.pop().expect("there are some");
        let partitioning = Partitioning::DEFAULT;
        let first = propose(partitioning, &members, factor, &[]).expect("proposed");
        assert_eq!(
            propose(partitioning, &members, factor, &first).as_ref(),
            Ok(&first)
        );
        let mut loads = BTreeMap::<NodeId, usize>::new();
        first
            .iter()
            .flatten()
            .for_each(|node| *loads.entry(*node).or_default() += 1);
        let share = first.len() * usize::from(factor) / members.len();
        assert!(
            loads.values().all(|load| load.abs_diff(share) <= 2),
            "{regions}: {loads:?}"
        );

        members.push(newcomer);
        let second = propose(partitioning, &members, factor, &first).expect("proposed");
        let moves = plan(&first, &second).len();
        assert!(
            moves <= share * 3 / 2,
            "{regions}: {moves} moves for a share of {share}"
        );
    }
}

#[test]
fn keepers_outlive_any_region_of_three() {
    for regions in ["aaabbbccc", "aaabbbw", "aaabw", "aabw", "aaaaaabbc", "abc"] {
        let topology = cluster(regions);
        let keepers = choose_keepers(&topology.members, &[]);
        for lost in topology.regions() {
            let is_left =
                |node: &&NodeId| topology.member(**node).is_some_and(|it| it.region != lost);
            assert!(
                2 * keepers.iter().filter(is_left).count() > keepers.len(),
                "{regions}"
            );
        }
    }
}

#[test]
fn a_home_moves_by_a_joint_quorum_and_keeps_its_data() {
    let first =
        create(&cluster("aaabbbcc"), &by_region(&[("a", 3), ("b", 2)], "a")).expect("created");
    assert_eq!(shapes(&first, OWN), ["AAAbb"]);
    let moving =
        alter(&first, &[], &RegionSettings::default().serial("b".into())).expect("altered");
    assert_eq!(shapes(&moving, OWN), ["BBaaa"]);
    let [before, replicas] =
        [&first, &moving].map(|it| it.replicas(OWN, PartitionId(0)).expect("placed"));
    let in_regions = |regions: &str| {
        replicas.has_quorum(|node| regions.contains(&moving.member(node).expect("a member").region))
    };
    assert_eq!(["a", "b", "ab"].map(in_regions), [false, false, true]);
    assert!(
        before
            .nodes()
            .all(|node| replicas.since(node) == before.since(node))
    );

    let (first_version, second_version) = (
        Extension::of(Version::OLDEST),
        Extension::of(Version::REGIONS),
    );
    let decoded = decode_extended(&encode_extended(&moving, &second_version));
    assert_eq!(decoded.expect("valid").topology, moving);
    let decoded = decode_extended(&encode_extended(&moving, &first_version));
    assert!(matches!(decoded, Err(TopologyError::Premature(_))));

    let global = RegionSettings::default().serial(Serial::Global);
    let plain = alter(&copied(&moving), &[Setting::Replicas(3)], &global).expect("altered");
    assert_eq!(shapes(&plain, OWN), ["ABC"]);
}

#[test]
fn followers_continue_for_a_home_that_is_given_up() {
    let first =
        create(&cluster("aabbbccc"), &by_region(&[("a", 2), ("b", 3)], "a")).expect("created");
    let gone = vec![NodeId(1), NodeId(2)];
    let next = changed(
        &first,
        &Change::Recover {
            gone,
            epoch: first.epoch,
        },
    );
    assert_eq!(shapes(&next, OWN), ["BBB"]);
    let replicas = next.replicas(OWN, PartitionId(0)).expect("placed");
    assert!(replicas.new.is_some(), "they copy from each other first");
    for follower in replicas.target() {
        assert_eq!(follower.since, first.epoch, "it keeps its data");
        assert!(!replicas.has_quorum(|node| node != follower.node));
    }
}

#[test]
fn any_region_can_be_given_up_without_the_keepers() {
    for (regions, own) in [("aaab", "B"), ("aaabb", "BB"), ("aabc", "BC")] {
        for serial in ["global", "off", "a"] {
            let first =
                create(&cluster(regions), &by_region(&[("a", 2)], serial)).expect("created");
            let lost = first.members.iter().filter(|it| it.region == "a");
            let gone: Vec<_> = lost.map(|it| it.id).collect();
            let next = impose(&first, &gone, 7).expect("possible");
            assert_eq!(shapes(&next, OWN), [own], "{regions}, {serial}");
        }
    }
}

#[test]
fn a_drop_waits_for_the_home_and_not_for_followers() {
    let first =
        create(&cluster("aaabbbbb"), &by_region(&[("a", 3), ("b", 5)], "a")).expect("created");
    let next = changed(&first, &Change::DropKeyspace(OWN));
    let keyspace = next
        .dropping_keyspaces()
        .next()
        .expect("it is being dropped");
    assert!(
        next.drop_waits_for(keyspace, |node, _| node > NodeId(3))
            .is_some()
    );
    assert!(
        next.drop_waits_for(keyspace, |node, _| node <= NodeId(2))
            .is_none()
    );
}

#[test]
fn rules_that_make_no_sense_or_are_unsafe_are_refused() {
    let topology = cluster("aabbw");
    let says = |result: Result<Topology, ChangeError>, words: &str| {
        let error = result.expect_err(words).to_string();
        assert!(error.contains(words), "{error}");
    };
    says(
        create(&topology, &by_region(&[("x", 1)], "global")),
        r#"use "a", "b""#,
    );
    says(
        create(&topology, &by_region(&[("w", 1)], "global")),
        "no node that holds data",
    );
    says(
        create(&topology, &by_region(&[("a", 1)], "b")),
        "--replicas b=3",
    );
    says(
        create(&topology, &by_region(&[("a", 0)], "global")),
        "1 to 32",
    );
    says(
        create(&topology, &by_region(&[("a", 200), ("b", 100)], "off")),
        "1 to 32",
    );

    let off = create(&topology, &by_region(&[("a", 2), ("b", 2)], "off")).expect("created");
    let none = RegionSettings::default();
    says(
        alter(&off, &[], &none.clone().serial(Serial::Global)),
        "when a keyspace is created",
    );
    says(
        alter(&off, &[Setting::ReadLevel(Level::Serial)], &none),
        "not `--serial off`",
    );
    says(
        alter(
            &off,
            &[Setting::Replicas(2)],
            &by_region(&[("a", 1)], "off"),
        ),
        "either",
    );
    let global = create(&topology, &by_region(&[("a", 2)], "global")).expect("created");
    says(
        alter(&global, &[], &none.serial(Serial::Off)),
        "when a keyspace is created",
    );

    let relabel = |node| Change::Set {
        node: NodeId(node),
        to: MemberChange {
            region: Some("c".into()),
            ..MemberChange::default()
        },
    };
    assert!(matches!(
        next_topology(&global, &relabel(1)),
        Err(ChangeError::BoundToRegion { .. })
    ));
    assert!(next_topology(&global, &relabel(3)).is_ok());
}
