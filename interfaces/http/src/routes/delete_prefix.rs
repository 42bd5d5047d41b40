//! `DELETE /v1/kv/{keyspace}?prefix=`: deletes the keys with a prefix, some with each request.

use axum::Extension;
use axum::extract::{Request, State};
use axum::response::Response;
use dunlin_client::{DeleteHooks, DeleteReport, ScanCursor};
use dunlin_front::{Budget, Deadline, Pass};
use dunlin_protocol::message::Direction;
use dunlin_protocol::{Right, Rights};
use serde::Serialize;
use utoipa::ToSchema;

use super::bounds::{Bounds, Range};
use super::openapi::{Choices, KeyspacePath, NotWritten, Refused, WithSession};
use super::{App, TIMEOUT, json_response};
use crate::cursor::Cursor;
use crate::problem::Problem;
use crate::request::{Query, Target, headers, operation_id, session};

const USUAL_DELETED: u32 = 1_000;
const MAX_DELETED: u32 = 10_000;
/// Memory for a page of keys.
const PAGE_BYTES: usize = 2 << 20;

/// What a request has deleted.
#[derive(Serialize, ToSchema)]
pub(super) struct DeletedKeys {
    /// The number of keys that this request has deleted.
    deleted: u64,
    /// `false` if `limit`, the timeout or an error stopped the request, so keys may remain.
    complete: bool,
    /// Pass it as `cursor` to continue. Missing if the deletion is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

/// Deletes the keys with a prefix
///
/// Deletes keys in ascending order until it reaches `limit` or is about to time out. Repeat the
/// request with the returned `cursor` until `complete` is true. A request that fails after deleting
/// some keys also returns a partial result, and the next request reports the error if it persists.
/// After an error, retry with the error's `cursor`, if any. Keys written concurrently may or may
/// not be deleted.
#[utoipa::path(
    delete,
    path = "/v1/kv/{keyspace}",
    tag = "Keyspaces",
    params(
        KeyspacePath,
        Choices,
        WithSession,
        ("prefix" = String, Query, min_length = 1, description = "Only keys with this prefix"),
        ("confirm" = bool, Query, description = "Nothing is deleted unless this is `true`"),
        Range,
        (
            "limit" = Option<u32>, Query, minimum = 1, maximum = 10000,
            description = "Maximum number of keys that this request deletes. Default: 1,000"
        ),
    ),
    responses(
        (status = 200, description = "Some or all of the keys are deleted", body = DeletedKeys),
        NotWritten,
        Refused,
    )
)]
pub(super) async fn delete_prefix(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, _) = request.into_parts();
    let mut query = Query::of(head.uri.query())?;
    let target = Target::of(head.uri.path())?;
    let (level, limit) = (query.level()?, query.integer::<u32>("limit")?);
    let timeout = query.timeout(app.longest_timeout)?.unwrap_or(TIMEOUT);
    let empty = ["prefix", "start", "end"]
        .into_iter()
        .find(|it| query.clone().bytes(it).is_some_and(|it| it.is_empty()));
    let names_confirm = query.clone().bytes("confirm").is_some();
    let (mut bounds, mut is_confirmed) = (Bounds::of(&mut query)?, query.consent("confirm")?);
    query.end()?;
    headers::refuse_conditions(&head.headers, "delete each key with its own condition")?;
    operation_id::refuse(&head.headers)?;
    let limit = limit.unwrap_or(USUAL_DELETED);
    if let Some(collection) = &target.collection {
        // A script may have filled it in from a variable that is not set.
        if let Some(name) = empty {
            return Err(Problem::invalid(format!(
                "`{name}` is empty: leave it out to delete the whole map or set"
            )));
        }
        if names_confirm && !is_confirmed {
            return Err(Problem::invalid(
                "`confirm` is not `true`: leave it out to delete from the map or set",
            ));
        }
        (bounds, is_confirmed) = (bounds.within(collection)?, true);
    }
    check(&bounds, is_confirmed, limit)?;

    let deadline = Deadline::after(timeout);
    let client = app.keyspace(&target.keyspace, &rights, Right::Write);
    let client = session::enter(&head.extensions, deadline.bound(client).await??);
    bounds.check_keyspace(&client)?;
    let _reserved = budget.until(deadline).reserve(PAGE_BYTES).await?;
    let pass = Pass::bind(&head.extensions, &client, Right::Write);
    let deletion = match &target.collection {
        Some(collection) => collection.open(&client).delete(),
        None => client.delete_prefix(bounds.prefix.clone()),
    };
    let narrow = |scan| bounds.narrow(scan).limit(limit.into());
    let report = deletion
        .consistency(level)
        .run_slice(narrow, deadline.left(), &mut WhileAllowed(&pass))
        .await;
    let text = |at: ScanCursor| Cursor::at(at, &client).to_string();
    // Once a key is deleted, an error status would wrongly say that nothing was done.
    if report.deleted == 0 {
        if let Some(error) = report.error().cloned() {
            return Err(Problem::from(error).with_cursor(report.cursor.map(text)));
        }
        pass.check()?;
    }
    // The first key may have failed while others were deleted.
    let at = (report.cursor).unwrap_or_else(|| Direction::Ascending.cursor(None));
    Ok(json_response(&DeletedKeys {
        deleted: report.deleted,
        complete: report.is_complete,
        cursor: (!report.is_complete).then(|| text(at)),
    }))
}

/// Refuses a request that may be a mistake, or too large.
fn check(bounds: &Bounds, is_confirmed: bool, limit: u32) -> Result<(), Problem> {
    Err(Problem::invalid(if bounds.prefix.is_empty() {
        "DELETE needs a key after the keyspace, or a `prefix` that is not empty. To delete all \
         keys, drop the keyspace: DELETE /v1/keyspaces/KEYSPACE"
            .to_owned()
    } else if !is_confirmed {
        "this would delete all keys with the prefix: add `confirm=true`. \
         GET /v1/count/KEYSPACE?prefix=PREFIX tells how many there are"
            .to_owned()
    } else if !(1..=MAX_DELETED).contains(&limit) {
        format!("`limit` is 1 to {MAX_DELETED}: repeat the request with its `cursor` for more keys")
    } else {
        return Ok(());
    }))
}

/// Stops a deletion at its first failure, or when its client loses the right.
struct WhileAllowed<'a>(&'a Pass);

impl DeleteHooks for WhileAllowed<'_> {
    fn may_continue(&self, report: &DeleteReport) -> bool {
        report.failed.is_empty() && self.0.check().is_ok()
    }
}
