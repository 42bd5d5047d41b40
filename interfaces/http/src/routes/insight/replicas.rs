//! `/v1/replicas/{keyspace}/{key}`: what each replica holds of a key.

use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::http::Uri;
use axum::response::Response;
use dunlin_client::{Holding, KeyReplica};
use dunlin_front::Deadline;
use dunlin_protocol::{Right, Rights};
use serde::Serialize;
use utoipa::ToSchema;

use super::node_timeout;
use crate::problem::Problem;
use crate::request::{Query, Target};
use crate::routes::openapi::{KeyPath, NoKeyspace, Refused};
use crate::routes::{App, TIMEOUT, json_response};

/// The replicas of a key.
#[derive(Serialize, ToSchema)]
struct KeyReplicas {
    /// The partition of the key.
    partition: u32,
    /// The replicas, the most preferred first.
    replicas: Vec<Replica>,
}

/// What a replica holds of a key.
#[derive(Default, Serialize, ToSchema)]
struct Replica {
    /// Id of the node.
    node: u64,
    /// Whether it is outside the keyspace's home region, and so does not vote in Paxos.
    follower: bool,
    /// Whether it is still copying the partition.
    copying: bool,
    /// `value`, `deleted`, `expired` or `nothing`, or `unknown` if it did not report its state.
    holds: &'static str,
    /// The version of its last write. For a value, this is the ETag without its quotes.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    /// When that write was made, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    written_at_millis: Option<u64>,
    /// Length of the value in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_len: Option<u64>,
    /// When the value expires, in milliseconds since 1970. Missing if it never does.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_millis: Option<u64>,
    /// The version of a pending Paxos proposal: accepted, but not known to be committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending_version: Option<String>,
    /// Whether it lacks a write that another replica has shown. The write may still be in flight.
    #[serde(skip_serializing_if = "Option::is_none")]
    behind: Option<bool>,
    /// Why it did not report its state.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

impl From<Holding> for Replica {
    fn from(held: Holding) -> Self {
        Self {
            holds: match (held.version, held.value_len, held.expires_at) {
                (None, ..) => "nothing",
                (_, Some(_), _) => "value",
                (_, None, Some(_)) => "expired",
                (_, None, None) => "deleted",
            },
            version: held.version.map(|it| it.to_string()),
            written_at_millis: held.version.map(|it| it.wall().0),
            value_len: held.value_len,
            expires_at_millis: held.expires_at.map(|at| at.0),
            pending_version: held.pending.map(|it| it.to_string()),
            behind: Some(held.is_behind),
            ..Self::default()
        }
    }
}

impl From<KeyReplica> for Replica {
    fn from(replica: KeyReplica) -> Self {
        let unknown = |error: dunlin_client::Error| Self {
            holds: "unknown",
            error: Some(error.into()),
            ..Self::default()
        };
        Self {
            node: replica.node.0,
            follower: replica.is_follower,
            copying: replica.is_copying,
            ..replica.holding.map_or_else(unknown, Self::from)
        }
    }
}

/// Shows each replica's state of a key
///
/// Unlike a read, this needs no quorum and repairs nothing. It needs the right to read the
/// keyspace.
#[utoipa::path(
    get,
    path = "/v1/replicas/{keyspace}/{key}",
    tag = "Keys",
    params(KeyPath),
    responses((status = 200, description = "The replicas", body = KeyReplicas), NoKeyspace, Refused)
)]
pub(crate) async fn replicas(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    uri: Uri,
) -> Result<Response, Problem> {
    let limit = Query::of_cluster(uri.query(), app.longest_timeout)?;
    let target = Target::below("/v1/replicas/", uri.path())?;
    let deadline = Deadline::after(limit.unwrap_or(TIMEOUT));
    let client = app.keyspace(&target.keyspace, &rights, Right::Read);
    let client = deadline.bound(client).await??;
    let node_timeout = node_timeout(&client, Duration::ZERO, Some(deadline.left()));
    let found = client.replicas_of(target.key, node_timeout);
    let found = deadline.bound(found).await??;
    Ok(json_response(&KeyReplicas {
        partition: found.partition.0.into(),
        replicas: found.replicas.into_iter().map(Replica::from).collect(),
    }))
}
