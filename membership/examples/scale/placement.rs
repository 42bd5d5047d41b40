//! Placement: how even it is, how much a change moves, and how long a proposal takes.

#![expect(clippy::disallowed_methods, reason = "the time that a proposal takes")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use dunlin_membership::{Founders, HashRing, encode_topology, plan, propose, rebuilders};
use dunlin_protocol::{DataId, Member, NodeId, Partitioning};

type Lists = Vec<Vec<NodeId>>;

/// Prints a table with a row for each cluster and change.
pub(crate) fn measure(sizes: &[u64]) {
    println!(
        "| Nodes | Partitions | Change | Fullest node | Fullest primary | Copied | Of the ideal | Time |"
    );
    println!("|---:|---:|---|---:|---:|---:|---:|---:|");
    let partitionings = [12, 16].map(|bits| Partitioning::new(bits).expect("in range"));
    for count in sizes {
        for partitioning in partitionings {
            measure_size(*count, partitioning);
        }
    }
    println!(
        "\n| Nodes | Partitions | Longest arc | Rebuilders, fewest | Rebuilders, mean | Takers, mean |"
    );
    println!("|---:|---:|---:|---:|---:|---:|");
    for count in sizes {
        for partitioning in partitionings {
            measure_rebuilding(*count, partitioning);
        }
    }
    println!("\n| Nodes | Partitions | Topology |\n|---:|---:|---:|");
    for count in sizes {
        for partitioning in partitionings {
            let founders = Founders {
                name: "scale".into(),
                members: members(*count, *count),
                partitioning,
            };
            let draft = founders.draft(3).expect("drafted");
            let kib = encode_topology(&draft).len() / 1024;
            println!("| {count} | {} | {kib} KiB |", partitioning.count());
        }
    }
}

/// Creates the first members of a cluster that has 100 machines in five zones.
fn members(count: u64, cluster: u64) -> Vec<Member> {
    let on_machine = cluster.div_ceil(100);
    let member = |id: u64| {
        let machine = (id - 1) / on_machine;
        Member {
            id: NodeId(id),
            address: format!("10.1.0.{machine}:{}", 7400 + id % on_machine),
            region: "eu-west-1".into(),
            zone: format!("eu-west-1{}", machine % 5),
            host: format!("m{machine}"),
            weight: 128,
            data: DataId(u128::from(id) << 64),
            is_leaving: false,
        }
    };
    (1..=count).map(member).collect()
}

/// Prints how uneven the ring alone is, from how many nodes the partitions of a lost one are
/// copied, and to how many if it is not replaced.
fn measure_rebuilding(count: u64, partitioning: Partitioning) {
    let members = members(count, count);
    let arcs = HashRing::new(&members).arcs();
    let longest = arcs.into_values().fold(0.0, f64::max) * count as f64;
    let first = propose(partitioning, &members, 3, &[]).expect("proposed");
    let rebuilders = rebuilders(&first);
    let fewest = rebuilders.values().min().expect("there are members");
    let mean = rebuilders.values().sum::<usize>() as f64 / count as f64;
    let takers = |lost: usize| {
        let mut staying = members.clone();
        staying.remove(lost);
        let next = propose(partitioning, &staying, 3, &first).expect("proposed");
        let takers = plan(&first, &next).into_iter().filter_map(|step| step.to);
        takers.collect::<BTreeSet<_>>().len()
    };
    let takers: usize = (0..5).map(|at| takers(at * members.len() / 5)).sum();
    println!(
        "| {count} | {} | {longest:.2} | {fewest} | {mean:.0} | {:.0} |",
        partitioning.count(),
        takers as f64 / 5.0,
    );
}

fn measure_size(count: u64, partitioning: Partitioning) {
    let members = self::members(count, count);
    let first = row("first", partitioning, &members, &Lists::new());
    row(
        "join",
        partitioning,
        &self::members(count + 1, count),
        &first,
    );
    row("leave", partitioning, &members[1..], &first);
    let mut changed = members.clone();
    changed[7].id = NodeId(count + 1);
    row("replacement", partitioning, &changed, &first);
    changed = members.clone();
    changed[7].weight *= 2;
    row("weight doubled", partitioning, &changed, &first);
}

fn row(change: &str, partitioning: Partitioning, members: &[Member], present: &Lists) -> Lists {
    let propose = || propose(partitioning, members, 3, present).expect("proposed");
    let lists = propose();
    // Other programs may disturb some of the runs.
    let times = (0..5).map(|_| {
        let start = Instant::now();
        propose();
        start.elapsed()
    });
    let time = times.min().expect("several times");

    let weight: f64 = members.iter().map(|m| f64::from(m.weight)).sum();
    let fullest = |counts: &BTreeMap<NodeId, usize>| {
        let total: usize = counts.values().sum();
        let share = |m: &Member| total as f64 * f64::from(m.weight) / weight;
        members
            .iter()
            .map(|m| counts.get(&m.id).map_or(0.0, |n| *n as f64 / share(m)))
            .fold(0.0, f64::max)
    };
    let (before, loads) = (
        count(present.iter().flatten()),
        count(lists.iter().flatten()),
    );
    let fullest_primary = fullest(&count(lists.iter().map(|list| &list[0])));
    let (copied, ideal) = if present.is_empty() {
        ("-".to_owned(), "-".to_owned())
    } else {
        let copied = plan(present, &lists)
            .iter()
            .filter(|m| m.to.is_some())
            .count();
        let more = |(id, load): (&NodeId, &usize)| {
            load.saturating_sub(before.get(id).copied().unwrap_or(0))
        };
        let ideal: usize = loads.iter().map(more).sum();
        let share = 100.0 * copied as f64 / (3 * lists.len()) as f64;
        (
            format!("{share:.2}%"),
            format!("{:.2}", copied as f64 / ideal as f64),
        )
    };
    println!(
        "| {} | {} | {change} | {:.3} | {fullest_primary:.3} | {copied} | {ideal} | {} ms |",
        members.len(),
        partitioning.count(),
        fullest(&loads),
        time.as_millis(),
    );
    lists
}

fn count<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    nodes.for_each(|node| *counts.entry(*node).or_insert(0) += 1);
    counts
}
