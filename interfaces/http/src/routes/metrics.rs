//! `/metrics`, for Prometheus.

use axum::Extension;
use axum::extract::State;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use dunlin_client::Status;
use dunlin_protocol::Rights;
use prometheus_client::encoding::prometheus_text;

use super::App;
use super::openapi::Refused;
use crate::problem::Problem;

/// Shows the metrics of this node
///
/// They are in the text format of Prometheus, version 0.0.4. A client with rights for some
/// keyspaces does not get the series of the others.
#[utoipa::path(
    get,
    path = "/metrics",
    tag = "Cluster",
    responses(
        (status = 200, description = "The metrics", body = String, content_type = "text/plain"),
        Refused,
    )
)]
pub(super) async fn show(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
) -> Result<Response, Problem> {
    let shown = app.metrics.show(app.budget.watches()).await;
    let text = shown.map_err(|error| Problem::of(Status::Local, error.to_string()))?;
    let text: String = text
        .split_inclusive('\n')
        .filter(|line| is_shown(line, &rights))
        .collect();
    let kind = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
    Ok(([(CONTENT_TYPE, kind)], text).into_response())
}

/// Whether a client gets this line. A token without rights is for monitoring, and its alerts need
/// the series of all keyspaces.
fn is_shown(line: &str, rights: &Rights) -> bool {
    let label = line
        .split_once("keyspace=\"")
        .and_then(|(_, rest)| rest.split_once('"'));
    rights.are_none() || label.is_none_or(|(name, _)| name == "system" || rights.can_read(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_gets_no_series_of_other_keyspaces() {
        let lines = [
            "up 1",
            r#"n{keyspace="a"} 1"#,
            r#"n{node="1",keyspace="b"} 1"#,
        ];
        let tenant = Rights::default().with("a", dunlin_protocol::Right::Read);
        assert_eq!(lines.map(|it| is_shown(it, &tenant)), [true, true, false]);
        assert!(lines.iter().all(|it| is_shown(it, &Rights::default())));
    }
}
