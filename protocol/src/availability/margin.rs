//! [`Margin`]: how many node failures the default levels of a keyspace tolerate.

use std::collections::BTreeSet;

use super::coverage::Partition;
use super::reports::Access;
use crate::consistency::Consistency;
use crate::consistency::level::Level;
use crate::topology::{
    Assignment, DefaultLevels, Holder, Keyspace, Quorums, ReplicaSet, Serial, Topology,
};

/// The distinct layouts of replicas. Each comes with one replica of each region that serves
/// requests. A witness that is down has none to serve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Margin(Vec<(Partition, Vec<usize>)>);

impl Margin {
    /// Counts in each of these lists of replicas.
    pub(super) fn of<'a>(
        topology: &Topology,
        assignment: &Assignment,
        lists: impl Iterator<Item = &'a [Holder]>,
    ) -> Self {
        let weighted = topology.members.iter().filter(|it| it.weight > 0);
        let data_regions: BTreeSet<_> = weighted.map(|it| it.region.as_str()).collect();
        let region = |holder: &Holder| topology.member(holder.node).map_or("", |it| &it.region);
        let layouts = BTreeSet::from_iter(lists.map(|list| {
            let mut layout = Vec::from_iter(list.iter().map(|it| (region(it), it.is_follower)));
            layout.sort_unstable();
            layout
        }));
        let describe = |layout: Vec<(&str, bool)>| {
            let (regions, follows): (Vec<_>, Vec<_>) = layout.into_iter().unzip();
            let replicas = regions.len();
            let followers = ReplicaSet::from_iter((0..replicas).filter(|at| follows[*at]));
            let quorums = Quorums::majority(replicas).with_followers(followers, followers);
            let partition = Partition {
                quorums: quorums.in_regions(&regions),
                replicas,
                is_serial_off: assignment.replication.serial == Serial::Off,
            };
            let first_in = |region| regions.iter().position(|it| it == region);
            (
                partition,
                data_regions.iter().filter_map(first_in).collect(),
            )
        };
        Self(layouts.into_iter().map(describe).collect())
    }

    /// Returns the default level that tolerates the fewest node failures, and their number.
    pub(super) fn least(&self, keyspace: &Keyspace, levels: DefaultLevels) -> (Consistency, usize) {
        let (read, write) = (levels.read_in(keyspace), levels.write_in(keyspace));
        let (reads, writes) = (self.at(read, Access::Read), self.at(write, Access::Write));
        if reads < writes {
            (read, reads)
        } else {
            (write, writes)
        }
    }

    fn at(&self, level: Consistency, access: Access) -> usize {
        let margins = self.0.iter().flat_map(|(partition, neighbors)| {
            let margin = move |neighbor: &usize| tolerated(partition, level, access, *neighbor);
            neighbors.iter().map(margin)
        });
        margins.min().unwrap_or(usize::MAX)
    }
}

/// Returns how many replicas may fail while the region of `neighbor` serves a default level.
fn tolerated(partition: &Partition, level: Consistency, access: Access, neighbor: usize) -> usize {
    let (quorums, all) = (partition.quorums, partition.quorums.all());
    let serves = |level, usable| partition.serves((level, access), Some(neighbor), usable);
    // A default that the region cannot serve is strengthened.
    let level = if serves(level, all) {
        level
    } else {
        level.in_any_region()
    };
    // Failures hurt most if they are all in one region, or all among those that decide.
    let groups = all.iter().map(|it| quorums.region_of(it));
    let survived = groups.chain([quorums.deciding()]).map(|first| {
        let order = first.iter().chain(all.without(first).iter());
        let left = order.scan(all, |left, failed| {
            *left = left.without(ReplicaSet::from_iter([failed]));
            Some(*left)
        });
        left.take_while(|left| serves(level, *left)).count()
    });
    survived.min().unwrap_or(0)
}

/// Returns a warning if a keyspace's quorum will survive a node failure after rebalancing, but a
/// region-aware default level will not.
#[doc(hidden)]
pub fn level_warning(
    topology: &Topology,
    keyspace: &Keyspace,
    levels: DefaultLevels,
) -> Option<String> {
    let assignment = &topology.assignments[usize::from(keyspace.assignment)];
    let targets = assignment.partitions.iter().map(|it| it.target());
    let margin = Margin::of(topology, assignment, targets);
    let (level, spare) = margin.least(keyspace, levels);
    let has_spare = margin.at(Level::Quorum.into(), Access::Write) > 0;
    (spare == 0 && has_spare && level.level().is_none()).then(|| {
        format!(
            "`{}` defaults to {level}, but a region has so few replicas of some keys that requests fail if one node is down. Give each region three nodes and three replicas, or change the level",
            keyspace.name
        )
    })
}
