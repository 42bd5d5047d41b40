//! `/v1/kv/{keyspace}/{key}`: reads, stores and deletes a value.

use std::io::Cursor;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{ETAG, EXPECT};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dunlin_client::{Client, OpId, Refusal, Status, Write};
use dunlin_front::web::{Failure, STREAM_BYTES, Source, announced_len, receive};
use dunlin_front::{Budget, Deadline, Pass};
use dunlin_protocol::{Right, Rights};
use serde::Serialize;
use tokio::io::AsyncReadExt;
use utoipa::ToSchema;

use super::openapi::{
    Choices, Conditional, Elapsed, KeyPath, NotWritten, Refused, Retries, WithReceipt, WithSession,
    WithWriteId,
};
use super::value;
use super::write::{Plan, superseded};
use super::{App, TIMEOUT, json_response};
use crate::id::Id;
use crate::problem::{Problem, etag};
use crate::receipt;
use crate::request::{
    Conditions, Evaluation, Query, Target, attributes, headers, operation_id, session,
};

/// Length up to which a value is received as a whole.
const SMALL: usize = Budget::LITTLE;

/// Reads a value
///
/// `HEAD` returns only the headers. With `outcome`, the response says whether a write was applied.
#[utoipa::path(
    method(get, head),
    path = "/v1/kv/{keyspace}/{key}",
    tag = "Keys",
    params(
        KeyPath,
        Choices,
        WithReceipt,
        WithSession,
        ("outcome" = Option<String>, Query, description = "Operation id of a write, from its error"),
        (
            "attributes" = Option<bool>, Query,
            description = "With `true`, the response is an object with all attributes of the value"
        ),
        Conditional,
        ("Range" = Option<String>, Header, description = "A byte range: `bytes=0-99`"),
        ("If-Range" = Option<String>, Header, description = "The ETag for which `Range` applies"),
    ),
    responses(
        (
            status = 200,
            description = "The value, with its own type. With `outcome`, an object with `applied`",
            body = serde_json::Value,
            content_type = "*/*",
            headers(
                ("ETag" = String, description = "The version of the value, in quotes"),
                (
                    "X-Dunlin-Expires-At-Millis" = u64,
                    description = "When the value expires, in milliseconds since 1970"
                ),
                ("X-Dunlin-Session" = String, description = "The token, if there is a session"),
                (
                    "X-Dunlin-Exact-Attrs" = String,
                    description = "All attributes as `name=value&…`, if their headers alter them"
                ),
                (
                    "X-Dunlin-Attrs-Omitted" = u32,
                    description = "Number of attributes that only `attributes=true` returns"
                ),
            )
        ),
        (
            status = 206,
            description = "The requested range",
            body = serde_json::Value,
            content_type = "*/*"
        ),
        (status = 304, description = "The ETag matches `If-None-Match`"),
        (
            status = 404,
            description = "There is no value, or no such keyspace",
            body = Problem,
            content_type = "application/problem+json"
        ),
        (
            status = 412,
            description = "The ETag does not match `If-Match`",
            body = Problem,
            content_type = "application/problem+json"
        ),
        (
            status = 416,
            description = "The range starts after the end of the value",
            body = Problem,
            content_type = "application/problem+json"
        ),
        Refused,
    )
)]
pub(super) async fn get(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, _) = request.into_parts();
    let mut query = Query::of(head.uri.query())?;
    let target = Target::of(head.uri.path())?;
    let conditions = Conditions::of(&head.headers)?;
    let level = query.level()?;
    let timeout = query.timeout(app.longest_timeout)?.unwrap_or(TIMEOUT);
    let wants_receipt = query.wants_receipt()?;
    let wants_attributes = query.flag("attributes")?;
    let asked = operation_id::asked(&mut query)?;
    query.end()?;
    let deadline = Deadline::after(timeout);
    // Like the cluster itself, this takes a question for an outcome as a write.
    let needed = asked.map_or(Right::Read, |_| Right::Write);
    let client = app.client_for(&target, &rights, needed);
    let client = session::enter(&head.extensions, deadline.bound(client).await??);
    Pass::bind(&head.extensions, &client, needed);
    if let Some(op_id) = asked {
        if wants_receipt || wants_attributes {
            let message = "an outcome has no receipt and no attributes: ask for `outcome` alone";
            return Err(Problem::invalid(message));
        }
        headers::refuse_conditions(&head.headers, "an outcome has no version")?;
        return outcome(&client, &target, op_id, deadline).await;
    }
    // The time limit also holds for each chunk.
    let read = client
        .get_stream(target.key)
        .consistency(level)
        .timeout(timeout);
    let budget = budget.until(deadline);
    // Nobody knows the size of a value before it is read. Larger ones come in chunks.
    let reserved = budget.reserve(SMALL).await?;
    let (found, receipt) = if wants_receipt {
        deadline.bound(read.with_regional_receipt()).await?
    } else {
        (deadline.bound(read.into_future()).await?, None)
    };
    let answer = match found {
        Ok(Some(found)) => match conditions.judge(Some(found.version)) {
            Evaluation::Holds if wants_attributes => Ok(value::describe(&found)),
            Evaluation::Holds => value::show(found, reserved, &budget, &head).await,
            Evaluation::Known => {
                Ok((StatusCode::NOT_MODIFIED, value::validators(&found)).into_response())
            }
            Evaluation::Changed => Err(Problem::precondition(found.version)),
        },
        Ok(None) => Err(Problem::of(Status::NotFound, "")),
        Err(error) => Err(error.into()),
    };
    Ok(receipt::show(answer, receipt, &client))
}

/// Stores a value
///
/// The headers `Content-Type`, `Content-Encoding`, `Content-Language`, `Content-Disposition` and
/// `X-Dunlin-Attr-*` are kept with it. `X-Dunlin-Exact-Attrs` lists any attributes instead.
#[utoipa::path(
    put,
    path = "/v1/kv/{keyspace}/{key}",
    tag = "Keys",
    params(
        KeyPath,
        Choices,
        WithReceipt,
        WithSession,
        Retries,
        WithWriteId,
        Elapsed,
        (
            "ttl" = Option<String>,
            Query,
            description = "TTL of the value, such as `10s`, or `never`"
        ),
        (
            "expires_at_millis" = Option<u64>,
            Query,
            minimum = 1,
            description = "When the value expires, as a read reports it. Excludes `ttl`"
        ),
        Conditional,
    ),
    request_body(content = Vec<u8>, content_type = "*/*", description = "At most 2 GiB"),
    responses(
        (status = 201, description = "Stored. The key certainly had no value before"),
        (status = 204, description = "Stored"),
        NotWritten,
        Refused,
    )
)]
pub(super) async fn put(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let mut query = Query::of(head.uri.query())?;
    let (ttl, expiry) = (query.ttl()?, query.integer::<u64>("expires_at_millis")?);
    if expiry.is_some_and(|it| it == 0 || ttl.is_some()) {
        let message = "give either `ttl`, or an `expires_at_millis` above 0";
        return Err(Problem::invalid(message));
    }
    let target = Target::of(head.uri.path())?;
    let mut plan = Plan::of(&app, target.key.clone(), &head, query)?;
    let attributes = attributes::of(&head.headers)?;
    let client = app.client_for(&target, &rights, Right::Write);
    let client = session::enter(&head.extensions, plan.deadline.bound(client).await??);
    let pass = Pass::bind(&head.extensions, &client, Right::Write);
    let len = announced_len(&head.headers);
    if head.headers.contains_key(EXPECT) || len.is_none_or(|len| len > SMALL as u64) {
        plan.look_first(&client).await?;
    }
    let mut deadline = plan.deadline;
    let taking = take_value(&app, &budget, &client, &plan, &head.headers, body);
    let mut write = deadline.suspend(Box::pin(taking)).await?;
    pass.check()?;
    plan.deadline = deadline;
    for (name, value) in attributes {
        write = write.attribute(name, value);
    }
    if let Some(ttl) = ttl {
        write = write.ttl(ttl);
    }
    if let Some(time) = expiry {
        write = write.expires_at(dunlin_client::Millis(time));
    }
    let mut receipt = None;
    let done = plan.carry_out(&client, write, &mut receipt).await;
    let answer = done.map(|done| {
        let status = if done.is_new {
            StatusCode::CREATED
        } else {
            StatusCode::NO_CONTENT
        };
        let tag = [(ETAG, etag(done.written.version))];
        (status, superseded(done.written), tag).into_response()
    });
    Ok(receipt::show(answer, receipt, &client))
}

/// Receives a value, and stores its chunks if it is large. Returns the write that makes it visible.
async fn take_value(
    app: &App,
    budget: &Budget,
    client: &Client,
    plan: &Plan,
    headers: &HeaderMap,
    body: Body,
) -> Result<Write, Problem> {
    let len = announced_len(headers);
    let bounded = || budget.until(Deadline::after(plan.timeout));
    if len.is_some_and(|len| len <= SMALL as u64) {
        let (value, reserved) =
            receive(headers, body, SMALL, &bounded(), app.stall_timeout).await?;
        return Ok(client.put(&plan.key, reserved.hold(value)));
    }
    let failure = Failure::default();
    let mut source = Source::new(body, app.stall_timeout, failure.clone());
    let mut start = Bytes::new();
    if len.is_none() {
        // The value may be small all the same.
        let reserved = bounded().reserve(SMALL).await?;
        let mut bytes = Vec::new();
        let mut first = (&mut source).take(SMALL as u64 + 1);
        let read = first.read_to_end(&mut bytes).await;
        read.map_err(|error| failure.or(Problem::invalid(error.to_string())))?;
        bytes.shrink_to_fit();
        if bytes.len() <= SMALL {
            return Ok(client.put(&plan.key, reserved.hold(bytes.into())));
        }
        start = bytes.into();
    }
    let _reserved = bounded().reserve_for_transfer(STREAM_BYTES).await?;
    let put = client.put_stream(&plan.key, Cursor::new(start).chain(source));
    let mut put = put.consistency(plan.upload_level()).timeout(plan.timeout);
    if let Some(len) = len {
        put = put.len(len);
    }
    let put = match plan.id {
        Some(Id::Key(id)) => put.op_id(id),
        Some(Id::Write(id)) => put.write_id(id),
        None => put,
    };
    let refusal = Refusal::default();
    let uploaded = put.report_refusal(&refusal).upload().await;
    uploaded.map_err(|error| failure.or(Problem::of_write(error.reason, &refusal, plan.id)))
}

/// Deletes a value
#[utoipa::path(
    delete,
    path = "/v1/kv/{keyspace}/{key}",
    tag = "Keys",
    params(KeyPath, Choices, WithReceipt, WithSession, Retries, WithWriteId, Elapsed, Conditional),
    responses(
        (status = 204, description = "The key has no value now"),
        NotWritten,
        Refused,
    )
)]
pub(super) async fn delete(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, _) = request.into_parts();
    let target = Target::of(head.uri.path())?;
    let plan = Plan::of(
        &app,
        target.key.clone(),
        &head,
        Query::of(head.uri.query())?,
    )?;
    let client = app.client_for(&target, &rights, Right::Write);
    let client = session::enter(&head.extensions, plan.deadline.bound(client).await??);
    let (write, mut receipt) = (client.delete(&plan.key), None);
    let done = plan.carry_out(&client, write, &mut receipt).await;
    let answer =
        done.map(|it| (StatusCode::NO_CONTENT, superseded(it.written), ()).into_response());
    Ok(receipt::show(answer, receipt, &client))
}

/// The outcome of a write.
#[derive(Serialize, ToSchema)]
pub(super) struct Outcome {
    /// Whether it was applied. If it was not, it never will be.
    applied: bool,
    /// The version that the write created.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
}

/// Answers what became of the write with this id.
async fn outcome(
    client: &Client,
    target: &Target,
    op_id: OpId,
    deadline: Deadline,
) -> Result<Response, Problem> {
    if let Some(now) = client.confirmed_time() {
        operation_id::check(op_id, now)?;
    }
    let query = client.outcome(&target.key, op_id);
    let version = query.timeout(deadline.left()).await?;
    Ok(json_response(&Outcome {
        applied: version.is_some(),
        version: version.map(|version| version.to_string()),
    }))
}
