//! `/v1/rights`: what the client may do.

use std::collections::BTreeMap;

use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::response::Response;
use dunlin_protocol::Rights;
use serde::Serialize;
use utoipa::ToSchema;

use crate::problem::Problem;
use crate::request::Query;
use crate::routes::openapi::Refused;
use crate::routes::{Access, App, json_response};

/// The rights of the client that asks.
#[derive(Serialize, ToSchema)]
struct OwnRights {
    /// `read`, `write` or `admin` for each keyspace. `*` stands for all keyspaces.
    rights: BTreeMap<String, String>,
    /// Whether authentication is disabled.
    open: bool,
}

/// Shows the rights of this token or certificate
#[utoipa::path(
    get,
    path = "/v1/rights",
    tag = "Cluster",
    responses((status = 200, description = "The rights", body = OwnRights), Refused)
)]
pub(crate) async fn rights(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    Query::of_cluster(query.as_deref(), app.longest_timeout)?;
    let named = rights.iter();
    let named = named.map(|(keyspace, right)| (keyspace.to_owned(), right.to_string()));
    Ok(json_response(&OwnRights {
        rights: named.collect(),
        open: matches!(app.access, Access::Open),
    }))
}
