//! [`Coverage`]: how many partitions of a keyspace can serve a consistency level.

use std::collections::BTreeMap;

use super::reports::{Access, Report, Reports};
use crate::consistency::Consistency;
use crate::consistency::level::Level;
use crate::topology::{Keyspace, PreferenceList, Quorums, ReplicaSet, Replicas, Serial, Topology};

/// The partitions of a keyspace, and the coordinators that may serve them.
#[derive(Debug)]
pub struct Coverage<'a> {
    topology: &'a Topology,
    reports: &'a Reports,
    /// The coordinators with their regions. Those with the same view appear once.
    coordinators: Vec<(&'a str, &'a Report)>,
    /// Each distinct preference list, and the number of partitions that have it.
    lists: Vec<(PreferenceList, usize)>,
    pub(super) is_serial_off: bool,
}

impl<'a> Coverage<'a> {
    /// Prepares the counts for a keyspace of the topology.
    pub fn of(topology: &'a Topology, keyspace: &Keyspace, reports: &'a Reports) -> Self {
        let assignment = &topology.assignments[usize::from(keyspace.assignment)];
        let mut distinct = BTreeMap::<&Replicas, usize>::new();
        for replicas in &assignment.partitions {
            *distinct.entry(replicas).or_default() += 1;
        }
        let mut views = BTreeMap::new();
        for (node, report) in reports.coordinators() {
            let region = topology.member(node).map_or("", |it| &it.region);
            let view = (region, report.decides_serial, &report.reaches);
            views.insert(view, (region, report));
        }
        let regions = topology.region_numbers();
        let list = |(it, count)| (PreferenceList::new(it).in_regions(&regions), count);
        Self {
            topology,
            reports,
            coordinators: views.into_values().collect(),
            lists: distinct.into_iter().map(list).collect(),
            is_serial_off: assignment.replication.serial == Serial::Off,
        }
    }

    /// Returns the number of partitions.
    pub fn partitions(&self) -> usize {
        self.lists.iter().map(|(_, count)| count).sum()
    }

    /// Returns the number of partitions that no coordinator can serve at a level. With a region,
    /// only the coordinators there count.
    pub fn unserved(&self, level: Consistency, access: Access, region: Option<&str>) -> usize {
        let is_serial = level == Level::Serial.into();
        // A serial read may have to store a promise.
        let needed = match access {
            Access::Read if is_serial => Access::Write,
            other => other,
        };
        let is_served = |list| {
            self.coordinators.iter().any(|(own, report)| {
                let usable = || self.reports.usable(report, list, needed);
                region.is_none_or(|region| region == *own)
                    && (report.decides_serial || !is_serial)
                    && self.is_met(list, (level, access), own, usable())
            })
        };
        let unserved = self.lists.iter().filter(|(list, _)| !is_served(list));
        unserved.map(|(_, count)| count).sum()
    }

    /// Whether a region could serve a level if all nodes were healthy.
    pub fn offers(&self, level: Consistency, access: Access, region: &str) -> bool {
        let mut lists = self.lists.iter();
        lists.all(|(list, _)| self.is_met(list, (level, access), region, list.quorums.all()))
    }

    /// Returns how many replicas of the worst partition hold its data and take writes, and how
    /// many replicas it has.
    pub(super) fn fewest_replicas(&self) -> (usize, usize) {
        let count = |(list, _): &(PreferenceList, usize)| {
            let usable = self.coordinators.iter().map(|(_, report)| {
                let usable = self.reports.usable(report, list, Access::Write);
                usable.and(list.quorums.old()).len()
            });
            let wanted = list.quorums.target().len();
            (usable.max().unwrap_or(0).min(wanted), wanted)
        };
        let counts = self.lists.iter().map(count);
        counts.max_by_key(|(have, of)| of - have).unwrap_or((0, 0))
    }

    /// Whether a coordinator in `region` can serve a level with these replicas.
    fn is_met(
        &self,
        list: &PreferenceList,
        request: (Consistency, Access),
        region: &str,
        usable: ReplicaSet,
    ) -> bool {
        let is_near = |node: &_| {
            self.topology
                .member(*node)
                .is_some_and(|it| it.region == region)
        };
        let partition = Partition {
            quorums: list.quorums,
            replicas: list.replicas,
            is_serial_off: self.is_serial_off,
        };
        partition.serves(request, list.nodes.iter().position(is_near), usable)
    }
}

/// What decides which levels a partition serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Partition {
    pub(super) quorums: Quorums,
    pub(super) replicas: usize,
    pub(super) is_serial_off: bool,
}

impl Partition {
    /// Whether these replicas are enough for a level (docs/protocol.md 2.10). `neighbor` is a
    /// replica in the coordinator's region.
    pub(super) fn serves(
        &self,
        (level, access): (Consistency, Access),
        neighbor: Option<usize>,
        usable: ReplicaSet,
    ) -> bool {
        let (quorums, is_read) = (&self.quorums, access == Access::Read);
        let near = || {
            let near = quorums.region_of(neighbor?);
            let sides = [quorums.old(), quorums.target()];
            sides
                .iter()
                .all(|it| !near.and(*it).is_empty())
                .then_some(near)
        };
        let has_local_quorum = |near| {
            if quorums.is_decided_in(near) {
                quorums.is_quorum(usable)
            } else {
                let (need, have) = quorums.count_in(near, usable);
                (is_read || self.is_serial_off) && have >= need
            }
        };
        match level {
            Consistency::Level(Level::Serial) if self.is_serial_off => false,
            Consistency::Level(level) => quorums.meets(level, self.replicas, usable),
            Consistency::LocalOne => {
                near().is_some_and(|near| !near.and(quorums.old()).and(usable).is_empty())
            }
            Consistency::LocalQuorum => near().is_some_and(has_local_quorum),
            Consistency::EachQuorum => quorums.in_each_region().is_quorum(usable),
            // Without that, no replica stays fresh.
            Consistency::Bounded(_) if is_read && self.is_serial_off => {
                quorums.in_each_region().is_quorum(usable)
            }
            // A session reads its writes where it has made them.
            Consistency::Session | Consistency::Bounded(_) => {
                let near = near().filter(|_| self.is_serial_off);
                near.map_or_else(|| quorums.is_quorum(usable), has_local_quorum)
            }
        }
    }
}
