//! `POST /v1/locks/{keyspace}:acquire`, `:renew` and `:release`. The client keeps the timer.

use std::time::Duration;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dunlin_client::{Client, RemoteLock, Stamp, Status};
use dunlin_front::{Budget, Closing, Deadline, Pass, Reserved, refusal};
use dunlin_protocol::forms::parse_duration_or_zero;
use dunlin_protocol::{Right, Rights};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::openapi::{KeyspacePath, NotJson, NotWritten, Refused};
use super::post::receive_json;
use super::{App, TIMEOUT, json_response};
use crate::problem::Problem;
use crate::request::{Query, Target, headers};

/// Enough for the longest name and value, with every byte escaped.
const MAX_BODY_LEN: usize = 512 << 10;
/// Memory for the current holder's value.
const CLAIM_BYTES: usize = 64 << 10;
/// How often a waiter's rights are checked again.
const RIGHTS_PERIOD: Duration = Duration::from_secs(1);

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "this only describes it")]
struct Timed {
    /// Timeout, in addition to any `wait`, at most `60s`. Default: `5s`.
    #[param(pattern = "^[1-9][0-9]{0,3}ms$|^([1-9]|[1-5][0-9]|60)s$")]
    timeout: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LockAcquisition {
    /// The lock's name.
    name: String,
    /// A random id, such as a UUID. Keep it for retries, and never use it after a release.
    #[schema(min_length = 16, max_length = 128, pattern = "^[!-~]*$")]
    holder: String,
    /// Tells others who holds the lock, in at most 64 KiB.
    value: Option<String>,
    /// From `100ms` to a day. Default: `15s`.
    lease: Option<String>,
    /// How long to wait for another holder, at most `60s`. Default: `0`.
    wait: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LockRenewal {
    /// The lock's name.
    name: String,
    /// The token from `acquire`.
    token: String,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LockRelease {
    /// The lock's name.
    name: String,
    /// The token from `acquire`.
    token: Option<String>,
    /// Instead of `token`, the `holder` of an acquisition that has failed.
    holder: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct LockGrant {
    /// The fencing token. It sorts after the tokens of all earlier holders.
    token: String,
}

/// An admitted request.
struct Call<T> {
    fields: T,
    client: Client,
    pass: Pass,
    timeout: Duration,
    memory: [Reserved; 2],
}

pub(super) async fn post(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    Extension(closing): Extension<Closing>,
    request: Request,
) -> Result<Response, Problem> {
    let target = Target::below("/v1/locks/", request.uri().path())?;
    match target.keyspace.rsplit_once(':') {
        Some((keyspace, "acquire")) => {
            let call = admit(&app, keyspace, &rights, &budget, request).await?;
            Box::pin(acquire(call, &app, &budget, closing)).await
        }
        Some((keyspace, "renew")) => {
            renew(admit(&app, keyspace, &rights, &budget, request).await?).await
        }
        Some((keyspace, "release")) => {
            release(admit(&app, keyspace, &rights, &budget, request).await?).await
        }
        _ => {
            let message = "the keyspace must be followed by `:acquire`, `:renew` or `:release`";
            Err(Problem::http(StatusCode::NOT_FOUND, message))
        }
    }
}

async fn admit<T: DeserializeOwned>(
    app: &App,
    keyspace: &str,
    rights: &Rights,
    budget: &Budget,
    request: Request,
) -> Result<Call<T>, Problem> {
    let (head, body) = request.into_parts();
    let mut query = Query::of(head.uri.query())?;
    let mut deadline = Deadline::after(query.timeout(app.longest_timeout)?.unwrap_or(TIMEOUT));
    query.end()?;
    headers::refuse_conditions(&head.headers, "a lock has no conditions")?;
    let client = deadline
        .bound(app.keyspace(keyspace, rights, Right::Write))
        .await??;
    deadline
        .bound(super::clients::refuse_merging(&client, "locks"))
        .await??;
    let pass = Pass::bind(&head.extensions, &client, Right::Write);
    let bounded = budget.until(deadline);
    let receiving = receive_json(app, &bounded, &head.headers, body, MAX_BODY_LEN);
    let (fields, _, body) = deadline.suspend(receiving).await?;
    let memory = [
        body,
        budget.until(deadline).reserve_more(CLAIM_BYTES).await?,
    ];
    Ok(Call {
        fields,
        client,
        pass,
        timeout: deadline.left(),
        memory,
    })
}

/// Acquires a lock
///
/// You hold the lock for 98% of the lease, counted from before you sent your latest successful
/// `acquire` or `renew` for this token. A loss is final. The status is 412 if somebody else holds
/// the lock. Any node accepts a retry.
#[utoipa::path(
    post,
    path = "/v1/locks/{keyspace}:acquire",
    tag = "Locks",
    params(KeyspacePath, Timed),
    request_body = LockAcquisition,
    responses(
        (status = 200, description = "The lock is granted", body = LockGrant),
        NotJson,
        NotWritten,
        Refused,
    )
)]
async fn acquire(
    call: Call<LockAcquisition>,
    app: &App,
    budget: &Budget,
    mut closing: Closing,
) -> Result<Response, Problem> {
    let LockAcquisition {
        name,
        holder,
        value,
        lease,
        wait,
    } = call.fields;
    if !(16..=128).contains(&holder.len()) || !holder.bytes().all(|it| it.is_ascii_graphic()) {
        let message = "`holder` must be a random id of 16 to 128 ASCII characters, such as a UUID";
        return Err(Problem::invalid(message));
    }
    let time = |field: &str, text: Option<String>| {
        let time = text.as_deref().map(parse_duration_or_zero).transpose();
        time.map_err(|error| Problem::invalid(format!("`{field}` {error}")))
    };
    let wait = time("wait", wait)?.unwrap_or_default();
    if wait > app.longest_timeout {
        let message = format!(
            "`wait` is at most {:?}: repeat the request to wait longer",
            app.longest_timeout
        );
        return Err(Problem::invalid(message));
    }
    let len = name.len() + value.as_ref().map_or(0, String::len);
    let mut request = call.client.lock(name).value(value.unwrap_or_default());
    if let Some(lease) = time("lease", lease)? {
        request = request.ttl(lease);
    }
    let lock = RemoteLock::new(request, call.timeout)?;
    let _reserved = if wait.is_zero() {
        call.memory
    } else {
        // Waiters must not take the memory of short requests, such as renewals.
        drop(call.memory);
        [
            budget.reserve_watch()?,
            budget.reserve_for_transfer(len + CLAIM_BYTES).await?,
        ]
    };
    let interrupted = async {
        loop {
            if tokio::time::timeout(RIGHTS_PERIOD, closing.begun())
                .await
                .is_ok()
            {
                return refusal(Status::ShuttingDown, "this connection is closing");
            }
            if let Err(error) = call.pass.check() {
                return error;
            }
        }
    };
    let token = lock.acquire(&holder, wait, interrupted).await?;
    let token = token
        .ok_or_else(|| Problem::lock("Somebody else holds the lock. Try again, or pass `wait`."))?;
    Ok(json_response(&LockGrant {
        token: token.to_string(),
    }))
}

/// Renews a lock's lease
///
/// Send this after each third of the lease. The status is 412 if the lock is lost.
#[utoipa::path(
    post,
    path = "/v1/locks/{keyspace}:renew",
    tag = "Locks",
    params(KeyspacePath, Timed),
    request_body = LockRenewal,
    responses(
        (status = 204, description = "The lease is renewed"),
        NotJson,
        NotWritten,
        Refused,
    )
)]
async fn renew(call: Call<LockRenewal>) -> Result<Response, Problem> {
    let lock = RemoteLock::new(call.client.lock(call.fields.name), call.timeout)?;
    if !lock.renew(token(&call.fields.token)?).await? {
        return Err(Problem::lock(
            "The lock is lost. Stop the work that it protects.",
        ));
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Releases a lock
///
/// Releasing a lost lock is not an error, and a later holder keeps it.
#[utoipa::path(
    post,
    path = "/v1/locks/{keyspace}:release",
    tag = "Locks",
    params(KeyspacePath, Timed),
    request_body = LockRelease,
    responses(
        (status = 204, description = "The caller does not hold the lock"),
        NotJson,
        NotWritten,
        Refused,
    )
)]
async fn release(call: Call<LockRelease>) -> Result<Response, Problem> {
    let lock = RemoteLock::new(call.client.lock(call.fields.name), call.timeout)?;
    match (call.fields.token, call.fields.holder) {
        (Some(text), None) => lock.release(token(&text)?).await?,
        (None, Some(holder)) => lock.withdraw(&holder).await?,
        _ => return Err(Problem::invalid("either `token` or `holder` is required")),
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn token(text: &str) -> Result<Stamp, Problem> {
    text.parse()
        .map_err(|_| Problem::invalid("`token` is not from `acquire`: pass it on unchanged"))
}
