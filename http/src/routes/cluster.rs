//! `/v1/cluster`: the cluster as this node sees it.

use axum::extract::{RawQuery, State};
use axum::response::Response;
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
    /// Number of the topology, which grows with each change.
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
    /// Names of the keyspaces.
    keyspaces: Vec<String>,
    /// All nodes.
    members: Vec<Member>,
}

/// A node of the cluster.
#[derive(Serialize, ToSchema)]
struct Member {
    /// Id of the node.
    node: u64,
    /// Address for Dunlin's own protocol.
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
}

/// Tells the state of the cluster
#[utoipa::path(
    get,
    path = "/v1/cluster",
    tag = "Cluster",
    responses((status = 200, description = "The cluster", body = Cluster), Refused)
)]
pub(super) async fn status(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let limit = Query::of_cluster(query.as_deref(), app.longest_timeout)?;
    let status = read_within(limit, app.link.status()).await??;
    let topology = app.link.client()?.topology();
    let members = status.members.into_iter().map(|member| Member {
        node: member.node.0,
        address: member.address,
        region: member.region,
        zone: member.zone,
        alive: member.alive,
        round_trip_micros: (member.round_trip_micros > 0).then_some(member.round_trip_micros),
    });
    Ok(json_response(&Cluster {
        cluster: status.cluster.to_string(),
        epoch: status.epoch.0,
        node: status.node.0,
        health: status.health.word().to_owned(),
        reason: status.reason,
        keys: status.keys,
        disk_bytes: status.disk_bytes,
        keyspaces: topology
            .live_keyspaces()
            .map(|keyspace| keyspace.name.clone())
            .collect(),
        members: members.collect(),
    }))
}
