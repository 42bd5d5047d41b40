//! `/v1/backups`: the last backup of each keyspace.

use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::response::Response;
use dunlin_client::{Keyspace, KeyspaceId, Level};
use dunlin_protocol::{Right, Rights, system};
use serde::Serialize;
use utoipa::ToSchema;

use crate::deadline::read_within;
use crate::problem::Problem;
use crate::request::Query;
use crate::routes::openapi::Refused;
use crate::routes::{App, json_response};

/// The last backups of the keyspaces that the client may read.
#[derive(Serialize, ToSchema)]
struct Backups {
    /// Keyspaces without a finished backup are left out.
    backups: Vec<LastBackup>,
}

/// The last finished backup of a keyspace.
#[derive(Serialize, ToSchema)]
struct LastBackup {
    /// Name of the keyspace.
    keyspace: String,
    /// When it began, in milliseconds since 1970. It contains all earlier quorum writes.
    began_at_millis: u64,
    /// The time since then, by the cluster's clock.
    age_millis: u64,
    /// Whether it was a run of `--follow`, so that the next one is due within seconds.
    follows: bool,
}

/// Shows when each keyspace was last backed up
#[utoipa::path(
    get,
    path = "/v1/backups",
    tag = "Keyspaces",
    responses((status = 200, description = "The last backups", body = Backups), Refused)
)]
pub(crate) async fn backups(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let limit = Query::of_cluster(query.as_deref(), app.longest_timeout)?;
    let client = app.link.client()?;
    // Any replica will do: this is asked most when a cluster is in trouble.
    let read = client.in_keyspace("system").get(system::Backups::KEY);
    let found = read_within(limit, read.consistency(Level::One).into_future()).await??;
    let record = found.map(|it| system::Backups::from_bytes(&it.value));
    let (record, topology) = (record.unwrap_or_default(), client.topology());
    let now = client.cluster_time().unwrap_or_default();
    let shown = |keyspace: &Keyspace| {
        rights.check(&keyspace.name, Right::Read).ok()?;
        let last = record.0.get(&keyspace.id)?;
        Some(LastBackup {
            keyspace: keyspace.name.clone(),
            began_at_millis: last.began.0,
            age_millis: last.age(now)?.as_millis() as u64,
            follows: last.follows,
        })
    };
    let of_users = topology.live_keyspaces();
    let of_users = of_users.filter(|it| it.id != KeyspaceId::SYSTEM);
    Ok(json_response(&Backups {
        backups: of_users.filter_map(shown).collect(),
    }))
}
