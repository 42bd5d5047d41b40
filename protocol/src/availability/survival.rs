//! [`Survival`]: which failures a keyspace survives with its present replicas.

use std::collections::BTreeMap;
use std::fmt;

use super::margin::Margin;
use crate::consistency::Consistency;
use crate::topology::{
    Assignment, DefaultLevels, Keyspace, PreferenceList, RegionOutage, Replicas, Topology,
};

/// Which failures a keyspace survives, if all other members are up.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Survival {
    /// How many nodes may fail, whichever they are, while every key keeps its quorum. In a
    /// keyspace's status, its default levels must keep working too.
    pub nodes: usize,
    /// What the outage of each region does.
    pub regions: BTreeMap<String, RegionOutage>,
    margin: Margin,
    /// The default level that has lowered `nodes`.
    limited_by: Option<Consistency>,
}

impl Survival {
    /// Returns what the keyspaces of an assignment survive.
    pub fn of(topology: &Topology, assignment: &Assignment) -> Self {
        let spare = |replicas: &Replicas| {
            let quorums = PreferenceList::new(replicas).quorums;
            let (need, have) = quorums.count_quorum(quorums.all());
            have.saturating_sub(need)
        };
        let outage = |region: &str| {
            let can_change = topology
                .keepers
                .has_quorum(|it| !topology.is_in(it, region))
                && topology.suspension().is_none_or(|it| it.region == region);
            match topology.outage(assignment, region) {
                it if it.needs_failover() && !can_change => RegionOutage::Unavailable,
                it => it,
            }
        };
        let regions = topology.regions().into_iter();
        let partitions = assignment.partitions.iter();
        let lists = partitions.flat_map(|it| [&it.old[..], it.target()]);
        Self {
            margin: Margin::of(topology, assignment, lists),
            limited_by: None,
            nodes: assignment.partitions.iter().map(spare).min().unwrap_or(0),
            regions: regions.map(|it| (it.to_owned(), outage(it))).collect(),
        }
    }

    /// Lowers [`nodes`](Self::nodes) to what the default levels of a keyspace survive.
    #[doc(hidden)]
    #[must_use]
    pub fn at_defaults(mut self, keyspace: &Keyspace, levels: DefaultLevels) -> Self {
        let (level, nodes) = self.margin.least(keyspace, levels);
        if nodes < self.nodes {
            (self.nodes, self.limited_by) = (nodes, Some(level));
        }
        self
    }

    /// Returns [`regions`](Self::regions) in stable words.
    pub fn words(&self) -> BTreeMap<String, &'static str> {
        let all = self.regions.iter();
        all.map(|(name, it)| (name.clone(), it.word())).collect()
    }

    /// Describes the failures of nodes, and then of each group of regions. Every phrase continues
    /// after "survives".
    pub fn phrases(&self) -> Vec<String> {
        let mut phrases = vec![match self.nodes {
            0 => "no node failure".to_owned(),
            1 => "any node".to_owned(),
            nodes => format!("any {nodes} nodes"),
        }];
        if let Some(level) = self.limited_by {
            phrases[0] += &format!(" at the default level `{level}`");
        }
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (name, outage) in self.regions.iter().filter(|_| self.regions.len() > 1) {
            groups.entry(outage).or_default().push(format!("{name:?}"));
        }
        for (outage, names) in &groups {
            let names = match groups.len() {
                1 => "any region".to_owned(),
                _ => format!("region {}", names.join(" or ")),
            };
            phrases.push(match outage {
                RegionOutage::Available => names,
                RegionOutage::LocalLevels => format!("{names} at local levels"),
                RegionOutage::Failover => format!("{names} after a failover"),
                RegionOutage::LossyFailover => {
                    format!("{names} after a failover that loses recent writes")
                }
                RegionOutage::Unavailable => format!("not {names}"),
            });
        }
        phrases
    }
}

impl fmt::Display for Survival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.phrases().join("; "))
    }
}
