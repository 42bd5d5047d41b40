//! `/metrics`, for Prometheus.

use axum::extract::State;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use dunlin_client::Status;
use prometheus_client::encoding::prometheus_text;

use super::App;
use super::openapi::Refused;
use crate::problem::Problem;

/// Shows the metrics of this node
///
/// They are in the text format of Prometheus, version 0.0.4.
#[utoipa::path(
    get,
    path = "/metrics",
    tag = "Cluster",
    responses(
        (status = 200, description = "The metrics", body = String, content_type = "text/plain"),
        Refused,
    )
)]
pub(super) async fn show(State(app): State<App>) -> Result<Response, Problem> {
    let shown = app
        .metrics
        .show(app.budget.used(), app.budget.watches())
        .await;
    let text = shown.map_err(|error| Problem::of(Status::Local, error.to_string()))?;
    let kind = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
    Ok(([(CONTENT_TYPE, kind)], text).into_response())
}
