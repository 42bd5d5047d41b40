//! `/v1/cluster`: the cluster as this node sees it.

use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::response::Response;
use dunlin_client::{KeyspaceRepair, Topology};
use dunlin_protocol::Rights;
use serde::Serialize;
use utoipa::ToSchema;

use super::openapi::Refused;
use super::{App, json_response};
use crate::deadline::read_within;
use crate::problem::Problem;
use crate::request::Query;

/// The cluster as one of its nodes sees it.
#[derive(Serialize, ToSchema)]
pub(super) struct Cluster {
    /// Id of the cluster, 32 hex digits.
    cluster: String,
    /// Epoch of the topology, which grows with each change.
    epoch: u64,
    /// The node that answers.
    node: u64,
    /// State of this node: `ready`, `lagging`, `starting`, `suspect`, `full` or `failed`.
    health: String,
    /// Why the node is not ready, and what to do about it.
    #[serde(skip_serializing_if = "String::is_empty")]
    reason: String,
    /// Number of keys that are stored on this node.
    keys: u64,
    /// Size of the node's data on the disk.
    disk_bytes: u64,
    /// Names of the keyspaces that the client may read.
    keyspaces: Vec<String>,
    /// All nodes.
    members: Vec<Member>,
    /// Whether this node may lack older writes that live replicas have. Missing if the cluster's
    /// version has no catch-up, or if the node did not respond in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    catching_up: Option<bool>,
    /// This node's lag in each keyspace that it stores. Missing whenever `catching_up` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    lags: Option<Vec<Lag>>,
    /// The background jobs of this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    jobs: Option<Vec<Job>>,
}

/// A node's replication lag and tombstones in a keyspace.
#[derive(Serialize, ToSchema)]
pub(super) struct Lag {
    /// Name of the keyspace.
    pub(super) keyspace: String,
    /// The node has every quorum write older than this. Missing if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    fresh_millis: Option<u64>,
    /// The same for writes at any level. Up to 5 s is normal.
    #[serde(skip_serializing_if = "Option::is_none")]
    complete_millis: Option<u64>,
    /// The replica that keeps `complete_millis` above 5 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    held_back_by: Option<u64>,
    /// Number of tombstones, and of stubs of expired values.
    tombstones: u64,
    /// A replica that blocks tombstone collection.
    #[serde(skip_serializing_if = "Option::is_none")]
    collection_held_back_by: Option<u64>,
}

impl Lag {
    /// Returns `None` if the keyspace was dropped.
    pub(super) fn of(repair: &KeyspaceRepair, topology: &Topology) -> Option<Self> {
        Some(Self {
            keyspace: topology.keyspace(repair.keyspace)?.name.clone(),
            fresh_millis: repair.fresh_millis,
            complete_millis: repair.complete_millis,
            held_back_by: repair.unusual_lag_by().map(|node| node.0),
            tombstones: repair.tombstones,
            collection_held_back_by: repair.collection_held_back_by.map(|node| node.0),
        })
    }
}

/// A background job of the answering node.
#[derive(Serialize, ToSchema)]
struct Job {
    /// Name of the job.
    job: String,
    /// Number of running tasks.
    running: u64,
    /// Number of queued tasks.
    waiting: u64,
}

/// A node of the cluster.
#[derive(Serialize, ToSchema)]
struct Member {
    /// Id of the node.
    node: u64,
    /// Address for the native protocol.
    address: String,
    /// Region of the node. May be empty.
    region: String,
    /// Zone of the node. May be empty.
    zone: String,
    /// Whether the answering node thinks that it is alive.
    alive: bool,
    /// Round trip from the answering node. Missing if it is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    round_trip_micros: Option<u32>,
    /// How long the answering node has considered it down. Missing if it does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    down_millis: Option<u64>,
}

/// Shows the state of the cluster
#[utoipa::path(
    get,
    path = "/v1/cluster",
    tag = "Cluster",
    responses((status = 200, description = "The cluster", body = Cluster), Refused)
)]
pub(super) async fn status(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let limit = Query::of_cluster(query.as_deref(), app.longest_timeout)?;
    let (status, repair) = read_within(limit, app.link.status_with_repair()).await??;
    let topology = app.link.client()?.topology();
    let down_millis = |node| {
        let found = repair.as_ref()?.down.iter().find(|(down, _)| *down == node);
        found.map(|(_, millis)| *millis)
    };
    let names = || topology.live_keyspaces().map(|it| it.name.as_str());
    let lag = |it| Lag::of(it, &topology).filter(|it| rights.can_read(&it.keyspace));
    let job = |(job, running, waiting): (String, u64, u64)| Job {
        job,
        running,
        waiting,
    };
    let on = repair.as_ref().filter(|repair| repair.is_on);
    let members = status.members.into_iter().map(|member| Member {
        node: member.node.0,
        address: member.address,
        region: member.region,
        zone: member.zone,
        alive: member.alive,
        down_millis: down_millis(member.node),
        round_trip_micros: (member.round_trip_micros > 0).then_some(member.round_trip_micros),
    });
    Ok(json_response(&Cluster {
        cluster: status.cluster.to_string(),
        epoch: status.epoch.0,
        node: status.node.0,
        health: status.health.word().to_owned(),
        reason: rights.redact(status.reason, names()),
        keys: status.keys,
        disk_bytes: status.disk_bytes,
        keyspaces: names()
            .filter(|name| rights.can_read(name))
            .map(str::to_owned)
            .collect(),
        members: members.collect(),
        catching_up: on.map(|it| it.is_catching_up),
        lags: on.map(|it| it.keyspaces.iter().filter_map(lag).collect()),
        jobs: repair.map(|it| it.jobs.into_iter().map(job).collect()),
    }))
}
