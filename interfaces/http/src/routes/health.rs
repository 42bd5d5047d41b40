//! `/healthz`, for whoever restarts the node.

use axum::extract::State;
use axum::http::StatusCode;

use super::App;
use super::openapi::Refused;
use crate::problem::Problem;

/// Liveness probe
///
/// Fails if a node in this process is stuck, in which case you should restart the process. A node
/// that is waiting for its peers is not stuck.
#[utoipa::path(
    get,
    path = "/healthz",
    tag = "Cluster",
    security(()),
    responses((status = 200, description = "The node runs"), Refused)
)]
pub(super) async fn alive(State(app): State<App>) -> Result<StatusCode, Problem> {
    app.link
        .check_liveness()
        .map_err(|why| Problem::stuck(&why))?;
    Ok(StatusCode::OK)
}
