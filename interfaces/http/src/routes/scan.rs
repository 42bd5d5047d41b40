//! `GET /v1/kv/{keyspace}`: lists keys, as a page or as a stream.

use std::collections::BTreeMap;
use std::str::FromStr;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use dunlin_client::Pages;
use dunlin_front::{Budget, Deadline, Pass};
use dunlin_protocol::{Right, Rights};
use serde::Serialize;
use utoipa::ToSchema;

use super::bounds::{Bounds, Range};
use super::lines::{self, LINES, Lines};
use super::openapi::{Choices, KeyspacePath, NoKeyspace, Refused};
use super::{App, TIMEOUT};
use crate::cursor::Cursor;
use crate::json::{self, Attribute};
use crate::problem::{Problem, json_line};
use crate::request::{Query, Target, prefers, session};

/// Unlike a parameter, a header is ignored by nodes that do not know it.
const FOR_DELETE: &str = "dunlin-for-delete";

/// Memory for a page and its JSON. A page has 1 MiB, and control characters take six times their
/// size in JSON.
const PAGE_BYTES: usize = 8 << 20;
const USUAL_LIMIT: u32 = 100;
const MAX_LIMIT: u32 = 1_000;

/// The order of a sorted list.
#[derive(Clone, Copy)]
enum Order {
    Ascending,
    Descending,
}

impl FromStr for Order {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match &*text.trim().to_ascii_lowercase() {
            "asc" | "ascending" => Ok(Self::Ascending),
            "desc" | "descending" => Ok(Self::Descending),
            _ => Err("use `asc` or `desc`, or leave it out for a list that is not sorted"),
        }
    }
}

/// A page of keys.
#[derive(Serialize, ToSchema)]
pub(super) struct Page {
    /// The keys in the requested `order`, or else by partition and then in byte order. A page can
    /// be empty and still have a cursor, if it timed out skipping deleted and expired keys.
    entries: Vec<Entry>,
    /// Pass it as `cursor` to get the next page. Missing on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

/// A key with its value.
#[derive(Serialize, ToSchema)]
pub(super) struct Entry {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// The value, if it is UTF-8. Missing with `keys_only=true`, and above 256 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The value in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// `true` if the value is omitted because it is large. Read it by its key.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_omitted: Option<bool>,
    /// Length of the value in bytes.
    value_len: u64,
    /// The version, which is the ETag without its quotes.
    version: String,
    /// When the value expires, in milliseconds since 1970. Missing if it never does.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_millis: Option<u64>,
    /// The attributes of the value, such as `content-type`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<String, String>,
    /// The attributes as they are stored. Only present if `attributes` joins a repeated name.
    #[serde(skip_serializing_if = "Option::is_none")]
    exact_attributes: Option<Vec<Attribute>>,
}

/// Lists the keys of a keyspace
///
/// Returns one page. With `Accept: application/x-ndjson`, streams all keys instead, one object per
/// line. If the stream fails, its last line is the error. Keys are sorted if you pass `order`, or
/// if the whole prefix is in one partition (`partition_by`). Values above 256 KiB are omitted.
#[utoipa::path(
    get,
    path = "/v1/kv/{keyspace}",
    tag = "Keyspaces",
    params(
        KeyspacePath,
        Choices,
        ("prefix" = Option<String>, Query, description = "Only keys with this prefix"),
        Range,
        (
            "order" = Option<String>, Query, pattern = "^(asc|desc)$",
            description = "Sorts the keys by their bytes: `asc`, or `desc` for the highest first"
        ),
        (
            "limit" = Option<u32>, Query, minimum = 1,
            description = "Maximum number of keys. A page has at most 1,000. Default: 100"
        ),
        ("keys_only" = Option<bool>, Query, description = "Whether to omit the values"),
        (
            "summary" = Option<bool>, Query,
            description = "Only for a stream: with `true`, its last line says that it is complete"
        ),
        (
            "Dunlin-For-Delete" = Option<bool>, Header,
            description = "With `true`, lists the keys like a delete by prefix at `consistency`"
        ),
    ),
    responses(
        (status = 200, description = "The keys", body = Page),
        NoKeyspace,
        Refused,
    )
)]
pub(super) async fn list(
    State(app): State<App>,
    Extension(rights): Extension<Rights>,
    Extension(budget): Extension<Budget>,
    request: Request,
) -> Result<Response, Problem> {
    let mut query = Query::of(request.uri().query())?;
    let target = Target::of(request.uri().path())?;
    let (level, limit) = (query.level()?, query.integer::<u32>("limit")?);
    let timeout = query.timeout(app.longest_timeout)?;
    let keys_only = query.flag("keys_only")?;
    let has_summary = query.flag("summary")?;
    let order = query.parsed("order")?;
    let bounds = match order {
        Some(_) => Bounds::of(&mut query)?,
        None => Bounds::even_backwards(&mut query)?,
    };
    query.end()?;
    let wants_lines = prefers(request.headers(), LINES);
    if !wants_lines && has_summary {
        let message = format!("only a stream has a `summary`: add `Accept: {LINES}`");
        return Err(Problem::invalid(message));
    }
    if !wants_lines && limit == Some(0) {
        let message = format!("`limit` is at least 1: a page has up to {MAX_LIMIT} keys");
        return Err(Problem::invalid(message));
    }

    let deadline = Deadline::after(timeout.unwrap_or(TIMEOUT));
    let client = app.keyspace(&target.keyspace, &rights, Right::Read);
    let client = deadline.bound(client).await??;
    let client = session::enter(request.extensions(), client);
    let pass = Pass::bind(request.extensions(), &client, Right::Read);
    bounds.check_keyspace(&client)?;
    let all = target
        .collection
        .map_or_else(|| client.scan(), |it| it.open(&client).items());
    let mut scan = bounds.narrow(all).consistency(level);
    match request.headers().get(FOR_DELETE).map(HeaderValue::as_bytes) {
        None | Some(b"false") => {}
        Some(b"true") => scan = scan.before_deletes(),
        Some(_) => return Err(Problem::invalid("Dunlin-For-Delete is `true` or `false`")),
    }
    let mut scan = match order {
        Some(Order::Ascending) => scan.sorted(),
        Some(Order::Descending) => scan.reverse(),
        None => scan,
    };
    if keys_only {
        scan = scan.keys_only();
    }
    let budget = budget.until(deadline);
    if wants_lines {
        let scan = scan.limit(limit.map_or(u64::MAX, u64::from));
        let lines = Lines {
            pages: scan.timeout(timeout.unwrap_or(TIMEOUT)).pages(),
            keys_only,
            has_summary,
            pass,
            idle_timeout: timeout.map_or(app.longest_timeout / 2, |timeout| timeout / 2),
        };
        return lines::answer(lines, &budget).await;
    }
    let reserved = budget.reserve(PAGE_BYTES).await?;
    let limit = limit.unwrap_or(USUAL_LIMIT).min(MAX_LIMIT);
    let mut pages = scan.page_size(limit).timeout(deadline.left()).pages();
    let entries = pages.advance().await?.unwrap_or_default();
    let page = Page {
        entries: entries
            .iter()
            .map(|entry| Entry::of(entry, &entry.value, keys_only))
            .collect(),
        cursor: cursor_of(&pages),
    };
    let kind = HeaderValue::from_static("application/json");
    let body = reserved.hold(json_line(&page).into());
    Ok(([(CONTENT_TYPE, kind)], body).into_response())
}

/// Returns where the next page begins, or `None` at the beginning and after the end.
pub(super) fn cursor_of(pages: &Pages) -> Option<String> {
    Cursor::of_pages(pages).map(|cursor| cursor.to_string())
}

impl Entry {
    /// Describes an entry, but with this value.
    pub(super) fn of(entry: &dunlin_client::Entry, value: &[u8], keys_only: bool) -> Self {
        let (key, key_base64) = json::write(entry.key.as_bytes());
        // A list does not bring large values.
        let is_there = !keys_only && entry.has_value();
        let (value, value_base64) = if is_there {
            json::write(value)
        } else {
            (None, None)
        };
        Self {
            key,
            key_base64,
            value,
            value_base64,
            value_omitted: (!keys_only && !is_there).then_some(true),
            value_len: entry.value_len,
            version: entry.version.to_string(),
            expires_at_millis: json::expiry(entry.expires_at),
            attributes: json::attributes(&entry.attributes),
            exact_attributes: json::exact_attributes(&entry.attributes),
        }
    }
}
