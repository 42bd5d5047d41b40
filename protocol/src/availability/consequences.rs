//! [`Availability`]: what the state of the nodes means for the users of a cluster.

use std::collections::BTreeSet;

use serde::{Serialize, Serializer};

use super::coverage::Coverage;
use super::reports::{Access, Reports};
use super::shortfalls::{by_assignment, shortfalls};
use crate::access::rights::Rights;
use crate::consistency::Consistency;
use crate::consistency::level::Level;
use crate::forms::node_list::{NodeList, abridge};
use crate::topology::{Keyspace, PreferenceList, Topology};

/// What a cluster cannot do, and what still works.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Availability {
    /// The consequences in one line. Empty if there are none.
    pub headline: String,
    /// The consequences, in the order of their impact.
    pub consequences: Vec<Consequence>,
}

/// One thing that the cluster lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Consequence {
    /// What kind of thing.
    pub impact: Impact,
    /// The keyspaces that are affected.
    pub keyspaces: Vec<String>,
    /// The region that is unreachable.
    pub region: Option<String>,
    /// The levels at which all keys of these keyspaces can still be read.
    pub reads: Vec<WorkingLevel>,
    /// The levels at which they can still be written.
    pub writes: Vec<WorkingLevel>,
    /// All of this in words.
    pub text: String,
}

/// A consistency level that can be served.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct WorkingLevel {
    /// The name of the level.
    pub level: String,
    /// The regions that can serve a local level. Empty for other levels.
    pub regions: Vec<String>,
}

/// The kind of a [`Consequence`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Impact {
    /// No node of a region is up.
    RegionUnreachable,
    /// No node serves clients.
    NoCoordinator,
    /// Some partitions have no quorum.
    NoQuorum,
    /// Some partitions have a quorum only with replicas that refuse writes.
    NoWriteQuorum,
    /// Some partitions have a quorum only with replicas that are silent, slow or damaged.
    QuorumAtRisk,
    /// All partitions have a quorum, but some lack replicas.
    UnderReplicated,
    /// The keepers of the topology have no quorum.
    TopologyFrozen,
    /// A region has been failed over, and is not yet restored.
    FailedOver,
    /// A keyspace wants more replicas than there are nodes.
    TooFewNodes,
}

impl Impact {
    /// Returns a name that never changes.
    pub fn word(self) -> &'static str {
        match self {
            Self::RegionUnreachable => "region_unreachable",
            Self::NoCoordinator => "no_coordinator",
            Self::NoQuorum => "no_quorum",
            Self::NoWriteQuorum => "no_write_quorum",
            Self::QuorumAtRisk => "quorum_at_risk",
            Self::UnderReplicated => "under_replicated",
            Self::TopologyFrozen => "topology_frozen",
            Self::FailedOver => "failed_over",
            Self::TooFewNodes => "too_few_nodes",
        }
    }
}

impl Serialize for Impact {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.word())
    }
}

impl Availability {
    /// Returns the consequences for the cluster, and for the keyspaces that `rights` may read.
    pub fn of(topology: &Topology, reports: &Reports, rights: &Rights) -> Self {
        let mut consequences = lost_regions(topology, reports);
        if reports.coordinators().next().is_none() {
            let text = "Every node that answers is starting, drained or failed";
            consequences.push(Consequence::new(Impact::NoCoordinator, text.to_owned()));
        } else if !reports.has_quorum(&PreferenceList::new(&topology.keepers), Access::Read) {
            let text = "Members and keyspaces cannot be changed until a majority of the topology's keepers is back";
            consequences.push(Consequence::new(Impact::TopologyFrozen, text.to_owned()));
        }
        let keyspaces = topology.live_keyspaces();
        let readable: Vec<_> = keyspaces.filter(|it| rights.can_read(&it.name)).collect();
        for group in by_assignment(&readable) {
            consequences.extend(of_keyspaces(topology, reports, &group));
        }
        consequences.extend(failed_over(topology, &readable));
        consequences.sort_by_key(|it| it.impact);
        Self {
            headline: headline(&consequences),
            consequences,
        }
    }
}

impl Consequence {
    fn new(impact: Impact, text: String) -> Self {
        Self {
            impact,
            keyspaces: Vec::new(),
            region: None,
            reads: Vec::new(),
            writes: Vec::new(),
            text,
        }
    }
}

fn failed_over(topology: &Topology, keyspaces: &[&Keyspace]) -> Option<Consequence> {
    let of = |it: &&Keyspace| {
        Some((
            it.name.clone(),
            topology.replication(it.id)?.failover.as_ref()?,
        ))
    };
    let (keyspaces, failovers): (_, Vec<_>) = keyspaces.iter().filter_map(of).unzip();
    let latest = failovers.into_iter().max_by_key(|it| it.epoch)?;
    Some(Consequence {
        keyspaces,
        ..Consequence::new(Impact::FailedOver, latest.to_string().replacen('t', "T", 1))
    })
}

fn lost_regions(topology: &Topology, reports: &Reports) -> Vec<Consequence> {
    let lost = |region: &str| {
        let members = topology.members.iter().filter(|it| it.region == region);
        let nodes: BTreeSet<_> = members.map(|it| it.id).collect();
        let has_run = nodes.iter().any(|it| !topology.newcomers.contains_key(it));
        (has_run && !nodes.iter().any(|it| reports.is_up(*it))).then(|| {
            let used = BTreeSet::from_iter(
                topology
                    .live_keyspaces()
                    .map(|it| usize::from(it.assignment)),
            );
            let helps = used.into_iter().any(|at| {
                topology
                    .outage(&topology.assignments[at], region)
                    .needs_failover()
            });
            let failover = if helps && topology.keepers.has_quorum(|it| reports.is_up(it)) {
                " To continue without it, see `dunlin region failover`."
            } else {
                ""
            };
            let text = format!(
                "The region {region:?} is down or cut off, with {}.{failover} If it is permanently lost, see `dunlin region remove`",
                NodeList(&nodes)
            );
            Consequence {
                region: Some(region.to_owned()),
                ..Consequence::new(Impact::RegionUnreachable, text)
            }
        })
    };
    let named = topology.regions().into_iter().filter(|it| !it.is_empty());
    named.filter_map(lost).collect()
}

/// Returns the consequences for keyspaces that have the same replicas.
fn of_keyspaces(topology: &Topology, reports: &Reports, group: &[&Keyspace]) -> Vec<Consequence> {
    let coverage = Coverage::of(topology, group[0], reports);
    let (lack, shortfalls) = (worst_lack(&coverage, reports), shortfalls(topology, group));
    if lack.is_none() && shortfalls.is_empty() {
        return Vec::new();
    }
    let [reads, writes] = [Access::Read, Access::Write].map(|it| working(topology, &coverage, it));
    let lack = lack.map(|(impact, lack)| {
        let names = abridge(group.iter().map(|it| format!("`{}`", it.name)));
        let rest = match impact {
            Impact::QuorumAtRisk => "Requests at quorum may fail".to_owned(),
            Impact::NoQuorum if !coverage.is_serial_off && !writes.is_empty() => format!(
                "{}. Locks, conditional writes and writes to serial keys need a quorum",
                what_works(&coverage, &reads, &writes)
            ),
            _ => what_works(&coverage, &reads, &writes),
        };
        (impact, format!("In {names}, {lack}. {rest}"))
    });
    let shortfalls = shortfalls.into_iter().map(|it| (Impact::TooFewNodes, it));
    let consequence = |(impact, text)| Consequence {
        keyspaces: group.iter().map(|it| it.name.clone()).collect(),
        reads: reads.clone(),
        writes: writes.clone(),
        ..Consequence::new(impact, text)
    };
    lack.into_iter()
        .chain(shortfalls)
        .map(consequence)
        .collect()
}

fn worst_lack(coverage: &Coverage<'_>, reports: &Reports) -> Option<(Impact, String)> {
    let no_writes = if reports.coordinators().any(|(_, it)| it.awaits_copies) {
        "the wait after a rollback leaves no write quorum"
    } else {
        "full or failed disks leave no write quorum"
    };
    for (access, impact, lack) in [
        (Access::Read, Impact::NoQuorum, "there is no quorum"),
        (Access::Write, Impact::NoWriteQuorum, no_writes),
        (
            Access::CertainWrite,
            Impact::QuorumAtRisk,
            "the nodes that answer and are ready do not form a quorum",
        ),
    ] {
        let count = coverage.unserved(Level::Quorum.into(), access, None);
        if count > 0 {
            return Some((impact, format!("{lack} for {}", share(count, coverage))));
        }
    }
    let (have, of) = coverage.fewest_replicas();
    let lack = format!("keys have as few as {have} of {of} replicas in service");
    (have < of).then_some((Impact::UnderReplicated, lack))
}

/// Names the keys of this many partitions.
fn share(count: usize, coverage: &Coverage<'_>) -> String {
    match coverage.partitions() {
        all if all == count => "any key".to_owned(),
        all => format!("the keys in {count} of {all} partitions"),
    }
}

/// Returns the levels that all partitions can serve.
fn working(topology: &Topology, coverage: &Coverage<'_>, access: Access) -> Vec<WorkingLevel> {
    use Consistency::{EachQuorum, LocalOne, LocalQuorum};
    let plain = [
        Level::One,
        Level::Two,
        Level::Three,
        Level::Quorum,
        Level::Serial,
        Level::All,
    ];
    let (mut levels, all) = (plain.map(Consistency::from).to_vec(), topology.regions());
    if all.len() > 1 {
        levels.extend([EachQuorum, LocalOne, LocalQuorum]);
    }
    let working = |level: Consistency| {
        let works_in = |region: Option<&str>| coverage.unserved(level, access, region) == 0;
        let regions = all
            .iter()
            .filter(|it| level.is_local() && works_in(Some(it)));
        let regions: Vec<_> = regions.map(|it| (*it).to_owned()).collect();
        let works = !regions.is_empty() || !level.is_local() && works_in(None);
        let level = level.to_string();
        works.then_some(WorkingLevel { level, regions })
    };
    levels.into_iter().filter_map(working).collect()
}

fn what_works(coverage: &Coverage<'_>, reads: &[WorkingLevel], writes: &[WorkingLevel]) -> String {
    if reads.is_empty() {
        return match coverage.unserved(Level::One.into(), Access::Read, None) {
            count if count == coverage.partitions() => "No level works".to_owned(),
            count if count == coverage.unserved(Level::Quorum.into(), Access::Write, None) => {
                let keys = share(count, coverage);
                format!("No level works for {keys}. The other keys can still be read and written")
            }
            count => format!(
                "No level works for {}. The other keys can still be read at `one`",
                share(count, coverage)
            ),
        };
    }
    let only_reads = Vec::from_iter(reads.iter().filter(|it| !writes.contains(it)).cloned());
    match (name_levels(writes), name_levels(&only_reads)) {
        (_, reads) if writes.is_empty() => format!("Reads still work {reads}"),
        (both, _) if only_reads.is_empty() => format!("Reads and writes still work {both}"),
        (both, reads) => format!("Reads and writes still work {both}. Reads also work {reads}"),
    }
}

/// Names levels: at `one`, `two`, and at `local-one` in "eu".
fn name_levels(levels: &[WorkingLevel]) -> String {
    let name = |alike: &[WorkingLevel]| {
        let names = abridge(alike.iter().map(|it| format!("`{}`", it.level)));
        match abridge(alike[0].regions.iter().map(|it| format!("{it:?}"))) {
            regions if regions.is_empty() => format!("at {names}"),
            regions => format!("at {names} in {regions}"),
        }
    };
    let groups = levels.chunk_by(|a, b| a.regions == b.regions);
    Vec::from_iter(groups.map(name)).join(", and ")
}

fn headline(consequences: &[Consequence]) -> String {
    let clause = |alike: &[Consequence]| {
        let names: BTreeSet<_> = alike.iter().flat_map(|it| &it.keyspaces).collect();
        let names = abridge(names.iter().map(|it| format!("`{it}`")));
        let regions = alike.iter().filter_map(|it| it.region.as_ref());
        let regions = abridge(regions.map(|it| format!("{it:?}")));
        Some(match alike[0].impact {
            Impact::RegionUnreachable if alike.len() == 1 => {
                format!("Region {regions} is unreachable")
            }
            Impact::RegionUnreachable => format!("Regions {regions} are unreachable"),
            Impact::NoCoordinator => "No node serves requests".to_owned(),
            Impact::NoQuorum => format!("No quorum in {names}"),
            Impact::NoWriteQuorum => format!("No quorum for writes in {names}"),
            Impact::QuorumAtRisk => format!("Quorum at risk in {names}"),
            Impact::UnderReplicated => format!("Too few replicas in {names}"),
            // The rest must not distract from what affects requests.
            minor if minor != consequences[0].impact => return None,
            Impact::TopologyFrozen => "Members and keyspaces cannot be changed".to_owned(),
            Impact::FailedOver => format!("Failover of {names}"),
            Impact::TooFewNodes => format!("More replicas than nodes in {names}"),
        })
    };
    let groups = consequences.chunk_by(|a, b| a.impact == b.impact);
    Vec::from_iter(groups.filter_map(clause)).join(". ")
}
