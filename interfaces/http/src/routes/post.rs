//! `POST /v1/kv/{keyspace}:batch`, `:put`, `:delete`, `:incr`, `:append` and `:expire`: requests
//! that say more than an address and headers can.

use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dunlin_client::Refusal;
use dunlin_front::web::receive;
use dunlin_front::{Budget, Deadline, Pass, Reserved};
use dunlin_protocol::{Right, Rights};
use http_body_util::BodyExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use super::batch::{self, Batch, Results, Terms};
use super::item::{Item, Op};
use super::openapi::{
    Choices, Elapsed, KeyspacePath, NoKeyspace, NotJson, NotWritten, Refused, Retries, WithReceipt,
    WithSession, WithWriteId,
};
use super::{App, TIMEOUT, json_response, unknown};
use crate::problem::Problem;
use crate::receipt;
use crate::request::{Query, Target, headers, operation_id, session};

/// Maximum length of the JSON of a batch.
pub(super) const BATCH_LEN: usize = 8 << 20;
/// Maximum length of the JSON of a single write.
const WRITE_LEN: usize = 2 << 20;
/// What to do in place of the headers `If-Match` and `If-None-Match`.
pub(super) const IN_THE_BODY: &str = "conditions are fields of the body here, such as `if_version`";

/// A write that was applied.
#[derive(Serialize, ToSchema)]
pub(super) struct Written {
    /// The sum after an `incr`, or the length of the value after an `append`. Missing if the
    /// request was sent again and the number is no longer known.
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<i64>,
    /// The new version.
    version: String,
    /// Like the header `Dunlin-Superseded`.
    #[serde(skip_serializing_if = "Option::is_none")]
    superseded: Option<bool>,
}

/// Carries out what the end of the address names.
pub(super) async fn post(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    request: Request,
) -> Result<Response, Problem> {
    let Some((target, action)) = Target::with_action(request.uri().path())? else {
        let message = "POST needs an action after the keyspace: `:batch`, `:put`, `:delete`, \
                       `:incr`, `:append`, `:expire` or `:transact`";
        return Err(Problem::http(StatusCode::METHOD_NOT_ALLOWED, message));
    };
    match &*action {
        "batch" => batch(app, &budget, &target, &rights, request).await,
        "transact" if target.collection.is_some() => Err(Problem::invalid(
            "maps and sets have no transactions: use `:batch`",
        )),
        "transact" => {
            Box::pin(super::transact::transact(
                app,
                &budget,
                &target.keyspace,
                &rights,
                request,
            ))
            .await
        }
        name => match Op::of_write(name) {
            Some(op) => write(app, &budget, &target, &rights, op, request).await,
            None => Err(unknown(request).await),
        },
    }
}

/// Reads and writes many keys
///
/// The items run concurrently, and each succeeds or fails independently. Results are in the order
/// of the items. `timeout` applies to the whole batch. Without it, each item has five seconds, and
/// no more items start after one times out.
#[utoipa::path(
    post,
    path = "/v1/kv/{keyspace}:batch",
    tag = "Keyspaces",
    params(KeyspacePath, Choices, WithSession, Retries, Elapsed),
    request_body = Batch,
    responses(
        (status = 200, description = "The result of each item", body = Results),
        (
            status = 413,
            description = "The body is too large",
            body = Problem,
            content_type = "application/problem+json"
        ),
        (
            status = 410,
            description = "The Idempotency-Key has expired",
            body = Problem,
            content_type = "application/problem+json"
        ),
        NotJson,
        NoKeyspace,
        Refused,
    )
)]
pub(super) async fn batch(
    app: App,
    budget: &Budget,
    target: &Target,
    rights: &Rights,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let mut query = Query::of(head.uri.query())?;
    let (level, timeout) = (query.level()?, query.timeout(app.longest_timeout)?);
    let (elapsed, arrived) = (
        operation_id::elapsed(&mut query)?,
        tokio::time::Instant::now(),
    );
    query.end()?;
    headers::refuse_conditions(&head.headers, IN_THE_BODY)?;
    let op_id = operation_id::of(&head.headers)?;
    let mut deadline = Deadline::after(timeout.unwrap_or(TIMEOUT));
    let client = app.client_for(target, rights, Right::Read);
    let client = session::enter(&head.extensions, deadline.bound(client).await??);
    let pass = Pass::bind(&head.extensions, &client, Right::Read);
    let bounded = budget.until(deadline);
    let receiving = receive_json(&app, &bounded, &head.headers, body, BATCH_LEN);
    let (mut batch, _, parsed): (Batch, _, _) = deadline.suspend(receiving).await?;
    for item in &mut batch.items {
        item.collection.clone_from(&target.collection);
    }
    if batch.has_writes() {
        rights.check(&target.keyspace, Right::Write)?;
        pass.require(Right::Write);
        if let Some((op_id, now)) = op_id.zip(client.confirmed_time()) {
            operation_id::check(op_id, now)?;
        }
    }
    // The headers, which name the keyspace, leave before the first item has ended.
    // A silent node must leave time for the items. A retry may belong to a former keyspace.
    let soon = Deadline::after(deadline.left() / 4);
    if let Ok(Err(error)) = soon.bound(Box::pin(client.resolve_keyspace())).await
        && (op_id.is_none() && !batch.has_write_ids() || error.is_keyspace_changed())
    {
        return Err(error.into());
    }
    if batch.has_writes() && client.keyspace_id().is_none() {
        // A retry pins the client to the renamed keyspace, but needs only the right to this name.
        Pass::bind(
            &head.extensions,
            &client.in_keyspace(&target.keyspace),
            Right::Write,
        );
    }
    let reserved = budget.until(deadline).reserve_more(batch.memory()).await?;
    let terms = Terms {
        level,
        op_id,
        elapsed: elapsed + arrived.elapsed(),
        has_session: session::Session::of(&head.extensions).is_some(),
        deadline: timeout.map(|_| deadline),
    };
    batch::answer(client, batch, terms, pass, [parsed, reserved])
}

/// Writes a key under conditions and limits
///
/// Conditions and limits are checked atomically with the write, so you do not need to read the key
/// first. If one fails, the status is 412.
#[utoipa::path(
    post,
    path = "/v1/kv/{keyspace}:{op}",
    tag = "Keyspaces",
    params(
        KeyspacePath,
        (
            "op" = String,
            Path,
            description = "`put`, `delete`, `incr`, `append` or `expire`",
            pattern = "^(put|delete|incr|append|expire)$",
            example = "incr"
        ),
        Choices,
        WithReceipt,
        WithSession,
        Retries,
        WithWriteId,
        Elapsed,
    ),
    request_body = Item,
    responses(
        (status = 200, description = "It was applied", body = Written),
        NotJson,
        NotWritten,
        Refused,
    )
)]
pub(super) async fn write(
    app: App,
    budget: &Budget,
    target: &Target,
    rights: &Rights,
    op: Op,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body): (Parts, Body) = request.into_parts();
    let mut query = Query::of(head.uri.query())?;
    let timeout = query.timeout(app.longest_timeout)?.unwrap_or(TIMEOUT);
    let (level, wants_receipt) = (query.level()?, query.wants_receipt()?);
    let id = operation_id::of_write(&head.headers, &mut query)?;
    query.end()?;
    headers::refuse_conditions(&head.headers, IN_THE_BODY)?;
    let mut deadline = Deadline::after(timeout);
    let client = app.client_for(target, rights, Right::Write);
    let client = session::enter(&head.extensions, deadline.bound(client).await??);
    Pass::bind(&head.extensions, &client, Right::Write);
    let bounded = budget.until(deadline);
    let receiving = receive_json(&app, &bounded, &head.headers, body, WRITE_LEN);
    let (mut item, _, _parsed): (Item, _, _) = deadline.suspend(receiving).await?;
    item.collection.clone_from(&target.collection);
    let reserved = budget.until(deadline).reserve_more(item.memory()).await?;
    let mut write = item.write(op, &client)?.consistency(level);
    if let Some(id) = id {
        if let Some(now) = client.confirmed_time() {
            operation_id::check(id.op_id(), now)?;
        }
        write = id.attach(write);
    }
    let refusal = Refusal::default();
    let write = write.timeout(deadline.left()).report_refusal(&refusal);
    let (written, receipt) = receipt::send(write, wants_receipt).await;
    let answer = written.map(|written| {
        let body = json_response(&Written {
            number: written.number,
            version: written.version.to_string(),
            superseded: written.is_superseded.then_some(true),
        });
        (super::write::superseded(written), body).into_response()
    });
    let answer = answer.map_err(|error| Problem::of_write(error, &refusal, id));
    // The body keeps the memory, because a problem may show the current value.
    let hold = move |error| {
        let _ = &reserved;
        error
    };
    Ok(receipt::show(answer, receipt, &client).map(|body| Body::new(body.map_err(hold))))
}

/// Parses a body that says that it is JSON. Also returns the body, and memory for either.
///
/// Browsers send other types to any host without asking it. So a page of another host could change
/// keys without this check.
pub(super) async fn receive_json<T: DeserializeOwned>(
    app: &App,
    budget: &Budget,
    headers: &HeaderMap,
    body: Body,
    max_len: usize,
) -> Result<(T, Bytes, Reserved), Problem> {
    let kind = headers
        .get(CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok());
    let kind = kind.and_then(|kind| kind.split(';').next());
    if !kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json")) {
        let message = "the request needs `Content-Type: application/json`";
        return Err(Problem::http(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    headers::refuse_encoding(headers)?;
    let (body, reserved) = receive(headers, body, max_len, budget, app.stall_timeout).await?;
    let wrong = |error: &dyn std::fmt::Display| Problem::invalid(format!("the JSON: {error}"));
    let text = dunlin_protocol::forms::decode(&body).map_err(|error| wrong(&error))?;
    let parsed = serde_json::from_slice(&text).map_err(|error| wrong(&error))?;
    Ok((parsed, body, reserved))
}
