//! `POST /v1/kv/{keyspace}:transact`, and the outcome of a transaction.

use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use dunlin_client::{Client, Consistency, Level, Refusal, Status, TransactionItem};
use dunlin_front::{Budget, Deadline, Pass, Reserved};
use dunlin_protocol::transaction::{MAX_BYTES, MAX_KEYS};
use dunlin_protocol::{Right, Rights};
use http_body_util::BodyExt;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::batch::read_at_most;
use super::item::{Item, ItemResult, Op};
use super::openapi::{
    Choices, Elapsed, KeyspacePath, NotJson, NotWritten, Refused, Retries, WithSession, WithWriteId,
};
use super::post::{BATCH_LEN, IN_THE_BODY, receive_json};
use super::{App, TIMEOUT, json_response};
use crate::id::Id;
use crate::problem::Problem;
use crate::request::{Query, Target, headers, operation_id, session};

/// Maximum number of transactions that wait for a backup. More would take the memory and the
/// connections of other requests.
pub(super) const MAX_HELD: usize = 32;

/// Checks, reads and writes that take effect together, or not at all.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Transaction {
    /// One item for each key.
    #[schema(min_items = 1, max_items = 100)]
    #[serde(deserialize_with = "read_items")]
    items: Vec<Item>,
}

fn read_items<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Item>, D::Error> {
    read_at_most(from, "transaction", MAX_KEYS)
}

/// The outcome of a transaction.
#[derive(Serialize, ToSchema)]
pub(super) struct TransactionOutcome<'a> {
    /// Whether it has committed. If it has not, it never will.
    applied: bool,
    /// After a commit, a result for each item. Its status is 404 if it has found no value.
    results: Vec<ItemResult<'a>>,
}

/// Parses the JSON of an item of a transaction.
///
/// # Errors
/// Says what is wrong with it.
pub fn parse_transaction_item(client: &Client, json: &[u8]) -> Result<TransactionItem, String> {
    let item: Item = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    item.in_transaction(client)
        .map_err(|problem| problem.detail().to_owned())
}

/// Returns the result of an item of a transaction as JSON.
pub fn transaction_result(result: &dunlin_client::ItemResult) -> serde_json::Value {
    serde_json::json!(ItemResult::of_transaction(result))
}

/// Checks, reads and writes several keys atomically
///
/// If any item fails, nothing changes, and the error lists the items in `failed`. A transaction is
/// always serial. One that has only gets needs only the right `read`, and ignores its id.
#[utoipa::path(
    post,
    path = "/v1/kv/{keyspace}:transact",
    tag = "Keyspaces",
    params(KeyspacePath, Choices, WithSession, Retries, WithWriteId, Elapsed),
    request_body = Transaction,
    responses(
        (status = 200, description = "It has committed", body = TransactionOutcome<'_>),
        NotJson,
        NotWritten,
        Refused,
    )
)]
pub(super) async fn transact(
    app: App,
    budget: &Budget,
    keyspace: &str,
    rights: &Rights,
    request: Request,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let mut query = Query::of(head.uri.query())?;
    let mut deadline = Deadline::after(query.timeout(app.longest_timeout)?.unwrap_or(TIMEOUT));
    check_level(&mut query)?;
    let id = operation_id::of_write(&head.headers, &mut query)?;
    query.end()?;
    headers::refuse_conditions(&head.headers, IN_THE_BODY)?;
    let client = app.keyspace_for_keys(keyspace, rights, Right::Read);
    let client = session::enter(&head.extensions, deadline.bound(client).await??);
    let pass = Pass::bind(&head.extensions, &client, Right::Read);
    let bounded = budget.until(deadline);
    let receiving = receive_json(&app, &bounded, &head.headers, body, BATCH_LEN);
    let (Transaction { items }, _, _parsed) = deadline.suspend(receiving).await?;
    // A retry may belong to a former keyspace of the name.
    if !client.has_former_keyspace() {
        deadline
            .bound(super::clients::refuse_merging(&client, "transactions"))
            .await??;
    }
    let gets = items.iter().filter(|it| it.op == Some(Op::Get)).count();
    // A check claims its key like a write.
    let writes = gets < items.len();
    if writes {
        rights.check(keyspace, Right::Write)?;
        pass.require(Right::Write);
    }
    // Otherwise a reader could use up the id of a writer.
    let id = id.filter(|_| writes);
    if let Some((id, now)) = id.zip(client.confirmed_time()) {
        operation_id::check(id.op_id(), now)?;
    }
    let is_held = writes && client.keyspace_id().is_some_and(|it| client.is_held(it));
    let _waiting = is_held
        .then(|| app.held.try_acquire())
        .transpose()
        .map_err(|_| {
            Problem::not_sent(
                dunlin_client::Status::Overloaded,
                id,
                "a backup holds transactions back, for at most 30 seconds",
            )
        })?;
    let has_values = gets > 0 || items.iter().any(|it| it.return_current);
    let memory = items.len() * size_of::<TransactionItem>() + usize::from(has_values) * MAX_BYTES;
    let reserved = budget.until(deadline).reserve_more(memory).await?;
    let mut checked = Vec::with_capacity(items.len());
    for (at, item) in items.into_iter().enumerate() {
        checked.push(
            item.in_transaction(&client)
                .map_err(|it| it.at(&format!("items[{at}]")))?,
        );
    }
    let refusal = Refusal::default();
    let transaction = client
        .transact(checked)
        .may_claim(rights.check(client.keyspace(), Right::Write).is_ok())
        .timeout(deadline.left())
        .report_refusal(&refusal);
    let transaction = match id {
        None => transaction,
        Some(Id::Key(id)) => transaction.op_id(id),
        Some(Id::Write(id)) => transaction.write_id(id),
    };
    let ended = transaction.await;
    // A write that was sent has to report its outcome.
    if !writes {
        pass.check()?;
    }
    match ended {
        Ok(results) => Ok(answer(Some(&results), reserved)),
        Err(it) => Err(Problem::of_write(it.error, &refusal, id).with_failed(it.failed)),
    }
}

/// Finds out whether a transaction has committed
///
/// Ask within two minutes. A transaction that has not committed by then never will, so this needs
/// the right `write`.
#[utoipa::path(
    get,
    path = "/v1/transactions/{keyspace}",
    tag = "Keyspaces",
    params(
        KeyspacePath,
        ("outcome" = String, Query, description = "Its Idempotency-Key, or the operation id from its error"),
        Choices,
        WithSession,
    ),
    responses(
        (status = 200, description = "The outcome", body = TransactionOutcome<'_>),
        NotWritten,
        Refused,
    )
)]
pub(super) async fn transaction_outcome(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    request: Request,
) -> Result<Response, Problem> {
    let (head, _) = request.into_parts();
    let target = Target::below("/v1/transactions/", head.uri.path())?;
    let mut query = Query::of(head.uri.query())?;
    let deadline = Deadline::after(query.timeout(app.longest_timeout)?.unwrap_or(TIMEOUT));
    query.level()?;
    let id = operation_id::asked(&mut query)?;
    query.end()?;
    let id = id.ok_or_else(|| Problem::invalid("name the transaction with `?outcome=ID`"))?;
    headers::refuse_conditions(&head.headers, "an outcome has no version")?;
    let client = app.keyspace_for_keys(&target.keyspace, &rights, Right::Write);
    let client = session::enter(&head.extensions, deadline.bound(client).await??);
    Pass::bind(&head.extensions, &client, Right::Write);
    if let Some(now) = client.confirmed_time() {
        operation_id::check(id, now)?;
    }
    let reserved = budget.until(deadline).reserve(MAX_BYTES).await?;
    let results = deadline
        .bound(Box::pin(client.transaction_outcome(id)))
        .await??;
    Ok(answer(results.as_deref(), reserved))
}

/// Allows the levels that a write with conditions may have.
fn check_level(query: &mut Query) -> Result<(), Problem> {
    match query.level()? {
        None
        | Some(
            Consistency::Level(Level::Serial) | Consistency::Session | Consistency::Bounded(_),
        ) => Ok(()),
        Some(_) => Err(Problem::of(
            Status::InvalidLevel,
            "a transaction is always serial: leave `consistency` out",
        )),
    }
}

/// The body keeps the memory of its values.
fn answer(results: Option<&[dunlin_client::ItemResult]>, reserved: Reserved) -> Response {
    let response = json_response(&TransactionOutcome {
        applied: results.is_some(),
        results: results
            .into_iter()
            .flatten()
            .map(ItemResult::of_transaction)
            .collect(),
    });
    let hold = move |error| {
        let _ = &reserved;
        error
    };
    response.map(|body| Body::new(body.map_err(hold)))
}
