//! `GET /v1/watch/{keyspace}`: the changes of a key or a prefix, as Server-Sent Events.
//!
//! This file reads the request and begins the watch. [`events`](super::events) sends the stream.

use std::future::IntoFuture;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderName, Method};
use axum::response::{IntoResponse, Response};
use axum::{Extension, body::Body};
use dunlin_client::{ChangeToken, Error, Key};
use dunlin_front::{Budget, Closing, Deadline, Endless, Pass};
use dunlin_protocol::{Right, Rights};
use utoipa::IntoParams;

use super::events::{Events, Terms};
use super::openapi::{KeyPath, KeyspacePath, NoKeyspace, Refused};
use super::{App, TIMEOUT};
use crate::problem::Problem;
use crate::request::headers::LAST_EVENT_ID;
use crate::request::{Collection, Query, Target};

const ROOT: &str = "/v1/watch/";
const MIN_HEARTBEAT: Duration = Duration::from_millis(500);
const HEADERS: [(HeaderName, &str); 4] = [
    (CONTENT_TYPE, "text/event-stream"),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    // A proxy that compresses holds events back.
    (CACHE_CONTROL, "no-store, no-transform"),
    // So does nginx, without this.
    (HeaderName::from_static("x-accel-buffering"), "no"),
];

/// The parameters of every watch.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "this only describes them")]
struct Watching {
    /// With `true`, the stream begins with a `reset` and all live keys, unless it is resumed.
    initial: Option<bool>,
    /// Whether to omit the values.
    keys_only: Option<bool>,
    /// Resumes after the event with this id. `Last-Event-ID` takes precedence.
    resume: Option<String>,
    /// The stream ends after this many changes.
    #[param(minimum = 1)]
    limit: Option<u64>,
    /// The stream ends after this time, such as `30s` or `1h`. Default: never.
    #[param(example = "30s")]
    duration: Option<String>,
    /// Sends a `heartbeat` event after at most this much silence, so that the client can detect a
    /// dead connection. At least `500ms`. Default: a comment line after 15 s.
    #[param(pattern = "^[1-9][0-9]?s$", example = "1s")]
    heartbeat: Option<String>,
    /// With `true`, the stream fails with `UNAVAILABLE` once it is 20 s behind the quorum's writes,
    /// so that the client can leave an isolated node.
    require_quorum: Option<bool>,
    /// Timeout for establishing the watch, at most `60s`. Default: `5s`.
    #[param(pattern = "^[1-9][0-9]{0,3}ms$|^([1-9]|[1-5][0-9]|60)s$")]
    timeout: Option<String>,
}

/// The header of a watch that is resumed.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "this only describes it")]
struct Resuming {
    /// The id of the last event received, from any node. Browsers send it automatically.
    #[param(rename = "Last-Event-ID")]
    last_event_id: Option<String>,
}

/// Watches a key
///
/// Returns Server-Sent Events with JSON data. Every write after `ready` is observed. `put` carries
/// the same entry as a scan, and `delete` carries the key and version. After `reset`, discard your
/// copy of the keys: all live keys follow, and then a `progress`. `failure` carries an error and
/// ends the stream.
#[utoipa::path(
    get,
    path = "/v1/watch/{keyspace}/{key}",
    operation_id = "watch_key",
    tag = "Watches",
    params(KeyPath, Watching, Resuming),
    responses(
        (status = 200, description = "The events", content_type = "text/event-stream"),
        NoKeyspace,
        Refused,
    )
)]
pub(super) async fn key(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    Extension(closing): Extension<Closing>,
    request: Request,
) -> Result<Response, Problem> {
    answer(app, rights, budget, closing, request, true).await
}

/// Watches the keys that have a prefix
///
/// The events are the same as for a single key. The latest state of each changed key arrives at
/// least once. Intermediate states may be skipped, and there is no ordering across keys.
#[utoipa::path(
    get,
    path = "/v1/watch/{keyspace}",
    operation_id = "watch_prefix",
    tag = "Watches",
    params(
        KeyspacePath,
        ("prefix" = Option<String>, Query, description = "The prefix. Default: all keys"),
        ("map" = Option<String>, Query, description = "Watches the fields of this map instead"),
        ("set" = Option<String>, Query, description = "Watches the members of this set instead"),
        Watching,
        Resuming,
    ),
    responses(
        (status = 200, description = "The events", content_type = "text/event-stream"),
        NoKeyspace,
        Refused,
    )
)]
pub(super) async fn prefix(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    Extension(closing): Extension<Closing>,
    request: Request,
) -> Result<Response, Problem> {
    answer(app, rights, budget, closing, request, false).await
}

async fn answer(
    app: App,
    rights: Rights,
    budget: Budget,
    closing: Closing,
    request: Request,
    is_of_key: bool,
) -> Result<Response, Problem> {
    let mut query = Query::of(request.uri().query())?;
    let Target { keyspace, key, .. } = Target::below(ROOT, request.uri().path())?;
    let wanted = if is_of_key {
        Key::new(key).map_err(Error::from)?.to_bytes()
    } else {
        query.bytes("prefix").unwrap_or_default()
    };
    let collection = Collection::of(&mut query)?;
    if collection.is_some() && !wanted.is_empty() {
        return Err(Problem::invalid(
            "the watch of a map or set takes no key and no `prefix`",
        ));
    }
    let (is_initial, keys_only) = (query.flag("initial")?, query.flag("keys_only")?);
    let resumed = query.parsed::<ChangeToken>("resume")?;
    let resumed = last_event_id(request.headers())?.or(resumed);
    let (limit, duration) = (query.integer::<u64>("limit")?, query.duration("duration")?);
    let timeout = query.timeout(app.longest_timeout)?;
    let heartbeat = query.duration("heartbeat")?;
    let requires_quorum = query.flag("require_quorum")?;
    query.end()?;
    if heartbeat.is_some_and(|period| period < MIN_HEARTBEAT) {
        return Err(Problem::invalid("`heartbeat` is at least 500ms"));
    }
    if limit == Some(0) {
        return Err(Problem::invalid("`limit` is at least 1"));
    }
    let is_head = request.method() == Method::HEAD;

    let deadline = Deadline::after(timeout.unwrap_or(TIMEOUT));
    let generation = app.link.generation();
    let client = app.keyspace(&keyspace, &rights, Right::Read);
    let client = deadline.bound(client).await??;
    let pass = Pass::bind(request.extensions(), &client, Right::Read);
    let place = budget.reserve_watch()?;
    let mut watch = if let Some(collection) = collection {
        collection.open(&client).watch()
    } else if is_of_key {
        client.watch(wanted)
    } else {
        client.watch_prefix(wanted)
    };
    // A browser that reconnects sends the same address again, with `initial` in it.
    if is_initial && resumed.is_none() {
        watch = watch.initial();
    }
    if keys_only {
        watch = watch.keys_only();
    }
    let watch = deadline
        .bound(watch.resume(resumed).into_future())
        .await??;
    if is_head {
        return Ok((HEADERS, Body::empty()).into_response());
    }
    let terms = Terms {
        keys_only,
        limit,
        duration,
        heartbeat,
        requires_quorum,
        pass,
        generation,
    };
    let body = Events::new(app, terms, budget, closing).start(watch, place);
    Ok((HEADERS, Extension(Endless), body).into_response())
}

/// Reads the header `Last-Event-ID`. An empty one says that there was no event yet.
fn last_event_id(headers: &HeaderMap) -> Result<Option<ChangeToken>, Problem> {
    let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) else {
        return Ok(None);
    };
    let token = String::from_utf8_lossy(id.as_bytes()).parse::<ChangeToken>();
    let wrong = |error| Problem::invalid(format!("the header Last-Event-ID is wrong: {error}"));
    token.map(Some).map_err(wrong)
}
