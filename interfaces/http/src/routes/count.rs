//! `GET /v1/count/{keyspace}`: counts keys.

use axum::Extension;
use axum::extract::{Request, State};
use axum::response::Response;
use dunlin_client::ScanCursor;
use dunlin_front::{Deadline, Pass};
use dunlin_protocol::{Right, Rights};
use serde::Serialize;
use utoipa::ToSchema;

use super::bounds::{Bounds, Range};
use super::openapi::{Choices, KeyspacePath, NoKeyspace, Refused};
use super::{App, TIMEOUT, json_response};
use crate::cursor::Cursor;
use crate::problem::Problem;
use crate::request::{Query, Target};

/// A number of keys.
#[derive(Serialize, ToSchema)]
pub(super) struct KeyCount {
    /// The number of keys that this request has counted.
    count: u64,
    /// `false` if the request timed out first. Resume from `cursor`, and add up the counts.
    complete: bool,
    /// Pass it as `cursor` to count the rest. Missing if the count is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

/// Counts the keys of a keyspace
///
/// Counts the keys that a scan would return, without transferring keys or values. On timeout, the
/// response has a partial count and a cursor.
#[utoipa::path(
    get,
    path = "/v1/count/{keyspace}",
    tag = "Keyspaces",
    params(
        KeyspacePath,
        Choices,
        ("prefix" = Option<String>, Query, description = "Only keys with this prefix"),
        Range,
    ),
    responses(
        (status = 200, description = "The number of keys", body = KeyCount),
        NoKeyspace,
        Refused,
    )
)]
pub(super) async fn count(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    request: Request,
) -> Result<Response, Problem> {
    let mut query = Query::of(request.uri().query())?;
    let target = Target::below("/v1/count/", request.uri().path())?;
    let (level, timeout) = (query.level()?, query.timeout(app.longest_timeout)?);
    let bounds = Bounds::of(&mut query)?;
    query.end()?;
    let deadline = Deadline::after(timeout.unwrap_or(TIMEOUT));
    let client = app.keyspace(&target.keyspace, &rights, Right::Read);
    let client = deadline.bound(client).await??;
    Pass::bind(request.extensions(), &client, Right::Read);
    bounds.check_keyspace(&client)?;
    let scan = bounds.scan(&client).consistency(level);
    let mut count = scan.timeout(deadline.left()).count_keys();
    let text = |at: Option<&ScanCursor>| at.map(|at| Cursor::at(at.clone(), &client).to_string());
    let began_at = text(count.cursor());
    let complete = match count.advance().await {
        Ok(complete) => complete,
        // What was counted is not lost. The next request meets the error if it lasts.
        Err(_) if text(count.cursor()) != began_at => false,
        Err(error) => return Err(error.into()),
    };
    Ok(json_response(&KeyCount {
        count: count.keys(),
        complete,
        cursor: text(count.cursor()),
    }))
}
