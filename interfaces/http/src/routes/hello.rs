//! `GET /v1/hello/{keyspace}`: what a client needs to generate write ids.

use std::ops::RangeInclusive;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::Extension;
use axum::extract::State;
use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use dunlin_client::{Millis, Status, WriteId};
use dunlin_front::Deadline;
use dunlin_protocol::{Right, Rights, Times};
use serde::Serialize;
use utoipa::ToSchema;

use super::openapi::{Choices, KeyspacePath, NoKeyspace, Refused, WithSession};
use super::{App, TIMEOUT, json_response};
use crate::problem::Problem;
use crate::request::session::Session;
use crate::request::{Query, Target};

/// How far the machine's clock may be ahead of the estimate of the cluster's time if the two agree.
/// A delayed reply only lowers the estimate.
const ESTIMATE_ERROR_MICROS: RangeInclusive<i64> = -2_000..=10_000;

/// Timeout for reading the local node's time.
const REFRESH: std::time::Duration = std::time::Duration::from_millis(50);

/// The parts of a write id.
#[derive(Serialize, ToSchema)]
pub(super) struct Hello {
    /// The cluster's time in microseconds since 1970.
    time_micros: u64,
    /// The last part of a write id. It is opaque.
    basis: String,
}

/// Returns the time and the basis for write ids
///
/// With a session token, it waits until new ids exceed the session's versions.
#[utoipa::path(
    get,
    path = "/v1/hello/{keyspace}",
    tag = "Keyspaces",
    params(KeyspacePath, Choices, WithSession),
    responses((status = 200, description = "Valid for a second", body = Hello), NoKeyspace, Refused)
)]
pub(super) async fn hello(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let mut query = Query::of(uri.query())?;
    let deadline = Deadline::after(query.timeout(app.longest_timeout)?.unwrap_or(TIMEOUT));
    query.level()?;
    query.end()?;
    let name = Target::below("/v1/hello/", uri.path())?.keyspace;
    let client = app.keyspace_for_keys(&name, &rights, Right::Write);
    let client = deadline.bound(client).await??;
    // A greater lead comes from a wrong clock, and only the writes of its key have to fail.
    let lead = Session::resume(&client, &headers)?.lead();
    if !lead.is_zero() && lead <= Times::default().max_clock_skew {
        if lead > deadline.left() {
            let why = format!("the session is {} ms ahead of this node", lead.as_millis());
            return Err(Problem::of(Status::ClockSkew, why));
        }
        tokio::time::sleep(lead).await;
    }
    // The cluster's time may have leapt ahead since this server's last request.
    client.refresh_time(deadline.left().min(REFRESH)).await;
    let hello = Hello {
        time_micros: micros(deadline.bound(client.confirm_time()).await??),
        basis: WriteId::basis(&client),
    };
    Ok(([(CACHE_CONTROL, "no-store")], json_response(&hello)).into_response())
}

/// Prefers the machine's clock, since the estimate is too coarse to order successive writes.
#[expect(
    clippy::disallowed_methods,
    reason = "the HTTP interface is not simulated"
)]
fn micros(estimate: Millis) -> u64 {
    let (estimate, now) = (
        estimate.0 * 1_000,
        SystemTime::now().duration_since(UNIX_EPOCH),
    );
    let exact = now.ok().and_then(|it| u64::try_from(it.as_micros()).ok());
    let agrees =
        |it: &u64| ESTIMATE_ERROR_MICROS.contains(&it.wrapping_sub(estimate).cast_signed());
    exact.filter(agrees).unwrap_or(estimate)
}
