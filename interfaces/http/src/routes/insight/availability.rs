//! The part of `/v1/nodes` that says what the state of the nodes means for requests.

use dunlin_protocol::availability;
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
    /// `under_replicated`, `topology_frozen` or `too_few_nodes`.
    impact: &'static str,
    /// The keyspaces that are affected.
    keyspaces: Vec<String>,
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

impl From<availability::Availability> for Availability {
    fn from(found: availability::Availability) -> Self {
        let level = |it: availability::WorkingLevel| WorkingLevel {
            level: it.level,
            regions: it.regions,
        };
        let consequence = |it: availability::Consequence| Consequence {
            impact: it.impact.word(),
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
