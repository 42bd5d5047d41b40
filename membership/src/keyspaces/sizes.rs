//! Large topologies keep room for removals, and equal rules cost nothing.

use dunlin_protocol::message::RegionChange;
use dunlin_protocol::{Change, Epoch, Extension, Millis, Moving, Partitioning, RegionOutage};

use super::*;
use crate::founding::tests::founders;
use crate::{Chore, change_region, decode_extended, encode_extended, next_topology_with};

const REGIONS: [&str; 4] = ["eu", "us", "ap", "sa"];

fn cluster(nodes: u64, bits: u8) -> Topology {
    let mut founders = founders("sizes", nodes);
    founders.partitioning = Partitioning::new(bits).expect("in range");
    for (member, region) in founders.members.iter_mut().zip(REGIONS.iter().cycle()) {
        member.region = (*region).to_owned();
    }
    // As in a cluster that has run for a while, epochs take several bytes.
    Topology {
        epoch: Epoch(70_000),
        ..founders.draft(3).expect("drafted")
    }
}

/// Checks the size of what a change has made, as the deciding node does.
fn decide(at: &mut Topology, next: Topology, version: Version) -> Result<usize, ChangeError> {
    let next = Extension::of(version).extend(next);
    let len = encode_extended(&next.topology, &next.extension).len();
    check_size(at, &next, len)?;
    *at = next.topology;
    Ok(len)
}

fn change(at: &mut Topology, change: &Change, rule: &RegionSettings) -> Result<usize, ChangeError> {
    let next = next_topology_with(at, change, rule)?.expect("something changes");
    decide(at, next, Version::NEWEST)
}

fn create(at: &mut Topology, name: String, rule: &RegionSettings) -> Result<usize, ChangeError> {
    let settings = Vec::new();
    change(at, &Change::CreateKeyspace { name, settings }, rule)
}

/// Finishes all moves in so many epochs, in no order.
fn finish(at: &mut Topology, epochs: u64) {
    let mut random = dunlin_protocol::SplitMix::new(1);
    for left in (1..=epochs).rev() {
        let mut partitions = Vec::new();
        for (assignment, of) in (0..).zip(&at.assignments) {
            for (partition, it) in at.partitioning.all().zip(&of.partitions) {
                if it.new.is_some() && random.draw().is_multiple_of(left) {
                    let number = it.number;
                    partitions.push(Moving {
                        assignment,
                        partition,
                        number,
                    });
                }
            }
        }
        let node = NodeId(1);
        change(
            at,
            &Change::Copied { node, partitions },
            &Default::default(),
        )
        .expect("it fits");
    }
}

#[test]
#[ignore = "long"]
fn nodes_and_regions_leave_a_cluster_with_fifty_rules() {
    let nodes = std::env::var("DUNLIN_NODES").map_or(12, |it| it.parse().expect("a number"));
    let (mut at, mut len) = (cluster(nodes, 12), 0);
    for number in 0..50 {
        let counts = [
            1 + number % 3,
            1 + number / 3 % 3,
            number / 9 % 3,
            number / 27,
        ];
        let counts = REGIONS.iter().zip(counts).filter(|it| it.1 > 0);
        let rule = counts.fold(RegionSettings::default(), |rule, (region, count)| {
            rule.replicas_in(*region, count)
        });
        len = create(&mut at, format!("rule-{number}"), &rule).expect("it fits");
    }
    println!("before the leave: {len} bytes");
    for id in at.next_keyspace.0..MAX_KEYSPACES as u32 {
        let name = blake3::hash(&id.to_le_bytes()).to_hex();
        at.keyspaces
            .push(Keyspace::new(KeyspaceId(id), &name[..20], id as u16 % 50));
        at.next_keyspace = KeyspaceId(id + 1);
    }
    let len = change(&mut at, &Change::Leave(NodeId(2)), &Default::default());
    println!("a leave: {} bytes", len.expect("it fits"));
    finish(&mut at, 8);
    let plan = at
        .keyspaces
        .iter()
        .map(|it| (it.id, (RegionOutage::Unavailable, Millis(1))));
    let (region, to, plan) = ("eu".to_owned(), "us".to_owned(), plan.collect());
    let failed = change_region(&at, &RegionChange::FailOver { region, to, plan }, Millis(2));
    let len = decide(
        &mut at,
        failed.expect("possible").expect("it changes"),
        Version::NEWEST,
    );
    println!("a failover: {} bytes", len.expect("it fits"));
    let gone = at
        .members
        .iter()
        .filter(|it| it.region == "eu")
        .map(|it| it.id)
        .collect();
    let epoch = at.epoch;
    let len = change(
        &mut at,
        &Change::Recover { gone, epoch },
        &Default::default(),
    );
    println!("a lost region: {} bytes", len.expect("it fits"));
    let whole = Extension::of(Version::NEWEST).extend(at);
    let decoded = decode_extended(&encode_extended(&whole.topology, &whole.extension));
    assert!(decoded.expect("valid") == whole);
}

#[test]
fn a_leave_with_the_most_partitions_needs_version_5() {
    let mut at = cluster(4, 16);
    let left = crate::next_topology(&at, &Change::Leave(NodeId(4)));
    let left = left.expect("possible").expect("something changes");
    assert_eq!(
        decide(&mut at, left.clone(), Version(4)),
        Err(ChangeError::NeedsPacking)
    );
    assert!(decide(&mut at, left, Version::NEWEST).expect("it fits") < MAX_TOPOLOGY_BYTES / 4);
    let one = Assignment::new(1, vec![Replicas::founded(at.epoch, [NodeId(1)]); 1 << 16]);
    for count in 2..=5 {
        let mut next = at.clone();
        let id = KeyspaceId(count.into());
        next.keyspaces
            .push(Keyspace::new(id, &count.to_string(), count - 1));
        next.assignments.push(one.clone());
        let refusal = decide(&mut at, next, Version::NEWEST).err();
        assert_eq!(
            refusal,
            (count == 5).then_some(KeyspaceError::NoRoom.into())
        );
    }
}

#[test]
fn keyspaces_that_are_altered_to_one_rule_share_it() {
    let (mut at, rule) = (
        cluster(8, 6),
        RegionSettings::default().replicas_in("eu", 2),
    );
    let names = (0..40).map(|it| format!("k{it}"));
    for name in names.clone() {
        create(&mut at, name, &Default::default()).expect("it fits");
    }
    for (number, name) in names.enumerate() {
        let (keyspace, settings) = (at.keyspace_named(&name).expect("created").id, Vec::new());
        change(
            &mut at,
            &Change::AlterKeyspace { keyspace, settings },
            &rule,
        )
        .expect("it fits");
        assert_eq!(Chore::Merge(at.epoch).next_topology(&at), Ok(None));
        let moving = at.epoch;
        finish(&mut at, 2);
        assert_eq!(Chore::Merge(moving).next_topology(&at), Ok(None));
        let merged = Chore::Merge(at.epoch).next_topology(&at).expect("possible");
        assert_eq!(merged.is_some(), number > 0);
        at = merged.unwrap_or(at);
        assert_eq!(at.assignments.len(), 2);
    }
}
