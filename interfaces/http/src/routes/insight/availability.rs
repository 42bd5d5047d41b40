//! The part of `/v1/nodes` that says what the state of the nodes means for requests.

use std::collections::BTreeMap;

use dunlin_client::{Client, Topology};
use dunlin_protocol::Rights;
use dunlin_protocol::availability::{self, Access, Coverage, Reports};
use serde::Serialize;
use utoipa::ToSchema;

/// What the cluster cannot do, and what still works, in the keyspaces that the client may read.
#[derive(Serialize, ToSchema)]
pub(super) struct Availability {
    /// The consequences in one line. Empty if there are none.
    headline: String,
    /// The consequences, in the order of their impact.
    consequences: Vec<Consequence>,
}

/// One availability problem.
#[derive(Serialize, ToSchema)]
struct Consequence {
    /// `region_unreachable`, `no_coordinator`, `no_quorum`, `no_write_quorum`, `quorum_at_risk`,
    /// `under_replicated`, `topology_frozen`, `failed_over` or `too_few_nodes`.
    impact: &'static str,
    /// The keyspaces that are affected.
    keyspaces: Vec<String>,
    /// The keyspaces whose default levels still work for all keys, in at least one region.
    serving: Vec<String>,
    /// The region that is unreachable. Otherwise `null`.
    region: Option<String>,
    /// The levels at which all keys of these keyspaces can still be read.
    reads: Vec<WorkingLevel>,
    /// The levels at which they can still be written.
    writes: Vec<WorkingLevel>,
    /// A human-readable description.
    text: String,
}

/// A consistency level that can be served.
#[derive(Serialize, ToSchema)]
struct WorkingLevel {
    /// The name of the level.
    level: String,
    /// The regions that can serve a local level. Empty for other levels.
    regions: Vec<String>,
}

impl Availability {
    pub(super) fn new(
        topology: &Topology,
        reports: &Reports,
        rights: &Rights,
        client: &Client,
    ) -> Self {
        let found = availability::Availability::of(topology, reports, rights);
        let level = |it: availability::WorkingLevel| WorkingLevel {
            level: it.level,
            regions: it.regions,
        };
        let consequence = |it: availability::Consequence| Consequence {
            impact: it.impact.word(),
            serving: serving(&it.keyspaces, topology, reports, client),
            keyspaces: it.keyspaces,
            region: it.region,
            reads: it.reads.into_iter().map(level).collect(),
            writes: it.writes.into_iter().map(level).collect(),
            text: it.text,
        };
        Self {
            headline: found.headline,
            consequences: found.consequences.into_iter().map(consequence).collect(),
        }
    }
}

/// Returns the keyspaces whose default levels work. They all have the same replicas.
fn serving(
    names: &[String],
    topology: &Topology,
    reports: &Reports,
    client: &Client,
) -> Vec<String> {
    let (mut coverage, mut known) = (None, BTreeMap::new());
    let keyspaces = names.iter().filter_map(|it| topology.keyspace_named(it));
    let serving = keyspaces.filter(|keyspace| {
        let coverage = coverage.get_or_insert_with(|| Coverage::of(topology, keyspace, reports));
        let levels = client.default_levels(keyspace.id);
        let (read, write) = (levels.read_in(keyspace), levels.write_in(keyspace));
        let works_in = |region| {
            coverage.unserved(read, Access::Read, Some(region)) == 0
                && coverage.unserved(write, Access::Write, Some(region)) == 0
        };
        *known
            .entry([read, write].map(|it| it.to_string()))
            .or_insert_with(|| topology.regions().into_iter().any(works_in))
    });
    serving.map(|it| it.name.clone()).collect()
}
