//! [`Margin`]: how many node failures the default levels of a keyspace tolerate.

use std::collections::{BTreeMap, BTreeSet};

use crate::consistency::Consistency;
use crate::topology::{Assignment, DefaultLevels, Holder, Keyspace, Serial, Topology};

/// The fewest replicas that any key has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Margin {
    total: usize,
    /// In one of the regions that store the key.
    regional: usize,
    /// The same without witnesses: one that is down has no requests to serve.
    local: usize,
    is_serial_off: bool,
}

impl Margin {
    /// Counts in each of these lists of replicas.
    pub(super) fn of<'a>(
        topology: &Topology,
        assignment: &Assignment,
        lists: impl Iterator<Item = &'a [Holder]>,
    ) -> Self {
        let weighted = topology.members.iter().filter(|it| it.weight > 0);
        let data_regions: BTreeSet<_> = weighted.map(|it| &it.region).collect();
        let (mut total, mut regional, mut local) = (usize::MAX, usize::MAX, usize::MAX);
        for list in lists {
            let mut counts = BTreeMap::<_, usize>::new();
            for member in list.iter().filter_map(|it| topology.member(it.node)) {
                *counts.entry(&member.region).or_default() += 1;
            }
            total = total.min(list.len());
            for (region, count) in counts {
                regional = regional.min(count);
                if data_regions.contains(region) {
                    local = local.min(count);
                }
            }
        }
        Self {
            total,
            regional,
            local,
            is_serial_off: assignment.replication.serial == Serial::Off,
        }
    }

    /// Returns the default level that tolerates the fewest node failures, and their number.
    pub(super) fn least(self, keyspace: &Keyspace, levels: DefaultLevels) -> (Consistency, usize) {
        let (read, write) = (levels.read_in(keyspace), levels.write_in(keyspace));
        let (reads, writes) = (self.at(read, false), self.at(write, true));
        if reads < writes {
            (read, reads)
        } else {
            (write, writes)
        }
    }

    /// Follows the rules in docs/protocol.md 2.10.
    fn at(self, level: Consistency, is_write: bool) -> usize {
        let minority = |replicas: usize| replicas.saturating_sub(1) / 2;
        match level {
            Consistency::Level(it) => self.total.saturating_sub(it.need(self.total)),
            Consistency::LocalOne => self.local.saturating_sub(1),
            Consistency::LocalQuorum if self.is_serial_off || !is_write => minority(self.local),
            Consistency::Session | Consistency::Bounded(_) if !self.is_serial_off => {
                minority(self.total)
            }
            Consistency::Session => minority(self.local),
            _ => minority(self.regional),
        }
    }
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
    (spare == 0 && margin.total >= 3 && level.level().is_none()).then(|| {
        format!(
            "`{}` defaults to {level}, but a region has so few replicas of some keys that requests fail if one node is down. Give each region three nodes and three replicas, or change the level",
            keyspace.name
        )
    })
}
