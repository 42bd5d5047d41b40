//! `Problem`: an error as HTTP shows it (RFC 9457).

use axum::http::header::{CONTENT_TYPE, ETAG, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use dunlin_client::{Counts, Error, FailedItem, Refusal, Stamp, Status};
use dunlin_front::web::BodyError;
use dunlin_protocol::Forbidden;
use dunlin_protocol::phrase::CLIENT_OVERLOADED;
use serde::Serialize;
use utoipa::ToSchema;

use crate::binary;
use crate::id::Id;

/// Seconds after which a refused request may be sent again.
const RETRY_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// An error. The body of the response is this object, as `application/problem+json`.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Problem {
    /// The HTTP status.
    status: u16,
    /// The stable code, which all interfaces share.
    code: &'static str,
    /// What happened, and what to do about it.
    detail: String,
    /// Whether the write may have been applied, or may be applied later. `false` covers only this
    /// request, and not an earlier attempt whose response was lost, or whose outcome it queries.
    /// With `refused_with`, only such an earlier attempt can have been applied.
    in_doubt: bool,
    /// `same` if another attempt may succeed, with the same id for a write. `new` if the write can
    /// start over with a new id. Never retry a write in doubt that has no id.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry: Option<&'static str>,
    /// `true` if no attempt with this write's id has taken effect, or ever will.
    #[serde(skip_serializing_if = "Option::is_none")]
    settled: Option<bool>,
    /// Number of replicas that the consistency level needs.
    #[serde(skip_serializing_if = "Option::is_none")]
    need: Option<u8>,
    /// Number of replicas that confirmed in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    got: Option<u8>,
    /// Number of replicas that were thought alive.
    #[serde(skip_serializing_if = "Option::is_none")]
    alive: Option<u8>,
    /// Id of a write that may still take effect. Ask for its outcome with `?outcome=`.
    #[serde(skip_serializing_if = "Option::is_none")]
    operation_id: Option<String>,
    /// The code with which this request was refused. Present if it had no effect, and the outcome
    /// is unknown only because an earlier request may have used the same `Idempotency-Key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    refused_with: Option<&'static str>,
    /// `true` if a plain write has met a higher version, and may have lost to a write that ended
    /// before it began. In an error, that is why its id was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    superseded: Option<bool>,
    /// The current value, if a condition failed and the request asked for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<Current>,
    /// The items that have kept a transaction from committing.
    #[serde(skip_serializing_if = "Option::is_none")]
    failed: Option<Vec<Failed>>,
    /// Pass this as `cursor` to resume a failed scan.
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    /// `true` if the name no longer refers to the keyspace identified by `Dunlin-Keyspace-Id` or
    /// the cursor, or changed its keyspace during the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    keyspace_changed: Option<bool>,
    #[serde(skip)]
    #[schema(ignore)]
    headers: HeaderMap,
}

/// An item of a transaction that has failed.
#[derive(Clone, Debug, Serialize, ToSchema)]
struct Failed {
    /// Its position, from 0.
    index: usize,
    /// Why it has failed.
    code: &'static str,
    /// The current version, if a condition failed and the key has a value.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    /// The current value, if a condition failed and the item has `return_current`.
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<Current>,
}

/// The value that made a condition fail.
#[derive(Clone, Debug, Serialize, ToSchema)]
struct Current {
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The value in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The version.
    version: String,
}

impl Current {
    fn of(error: &Error) -> Option<Self> {
        let Error::Precondition {
            found: Some(found), ..
        } = error
        else {
            return None;
        };
        let (value, value_base64) = binary::write(&found.value);
        Some(Self {
            value,
            value_base64,
            version: found.version.to_string(),
        })
    }
}

impl Problem {
    /// Creates a problem from a status of the cluster. `message` adds the details.
    pub(crate) fn of(status: Status, message: impl Into<String>) -> Self {
        Self::from(dunlin_front::refusal(status, message))
    }

    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::of(Status::InvalidArgument, detail)
    }

    /// Creates the problem of an invalid request for which HTTP has a status of its own.
    pub(crate) fn http(status: StatusCode, detail: impl Into<String>) -> Self {
        Self {
            status: status.as_u16(),
            ..Self::invalid(detail)
        }
    }

    /// Creates the problem of a node that is stuck. The usual advice, to wait, does not fit.
    pub(crate) fn stuck(why: &str) -> Self {
        Self {
            detail: format!("{why}. If this persists, restart the process."),
            ..Self::of(Status::NotReady, "")
        }
    }

    /// Creates the problem of a readiness probe for requests that this node cannot serve.
    pub(crate) fn unserved(detail: String) -> Self {
        Self {
            detail,
            ..Self::of(Status::Unavailable, "")
        }
    }

    /// Creates the problem of a condition that does not hold. `current` is zero if the key has no
    /// value.
    pub(crate) fn precondition(current: Stamp) -> Self {
        Self::from(Error::Precondition {
            current,
            found: None,
        })
    }

    /// Creates the problem of a lock that is not the caller's.
    pub(crate) fn lock(detail: &str) -> Self {
        Self {
            detail: detail.to_owned(),
            settled: None,
            ..Self::of(Status::PreconditionFailed, "")
        }
    }

    /// Says where the mistake is.
    pub(crate) fn at(mut self, place: &str) -> Self {
        self.detail = format!("{place}: {}", self.detail);
        self
    }

    /// Creates the problem of a write that has reported to `refusal`.
    pub(crate) fn of_write(error: Error, refusal: &Refusal, id: Option<Id>) -> Self {
        match (refusal.error(), id) {
            (None, _) => error.into(),
            // The client has ruled out all attempts with the id.
            (Some(_), _) if !error.is_indefinite() => Self {
                settled: Some(true),
                ..error.into()
            },
            (Some(refusal), Some(Id::Write(_))) => refusal.into(),
            (Some(refusal), _) => {
                let problem = Self::from(error);
                Self {
                    // The Python package matches these words.
                    detail: format!("{} The refusal: {}", problem.detail, detail_of(&refusal)),
                    retry: problem.retry.filter(|_| refusal.is_retryable()),
                    refused_with: Some(refusal.status().code()),
                    ..problem
                }
            }
        }
    }

    /// Creates the problem of a request that was not sent. A write with an idempotency key stays
    /// in doubt, because an earlier request may have had that key.
    pub(crate) fn not_sent(status: Status, id: Option<Id>, message: &str) -> Self {
        let Some(Id::Key(op_id)) = id else {
            return Self::of(status, message);
        };
        let message = format!("{message}, but an earlier attempt may have been applied");
        Self {
            operation_id: Some(op_id.to_string()),
            refused_with: Some(status.code()),
            ..Self::of(Status::Timeout, message)
        }
    }

    /// Creates the problem of a change of the topology that ran out of time. The usual advice names
    /// an operation id, which such a change lacks.
    pub(crate) fn late_change() -> Self {
        let detail =
            "the change was not confirmed in time. It may still take effect: send it again";
        Self {
            detail: detail.to_owned(),
            ..Self::of(Status::Timeout, "")
        }
    }

    /// Creates the problem of a cursor from another keyspace than the one that has the name.
    pub(crate) fn foreign_cursor() -> Self {
        let message =
            "the cursor belongs to another keyspace, which may have had this name: start again";
        Self {
            keyspace_changed: Some(true),
            ..Self::of(Status::UnknownKeyspace, message)
        }
    }

    /// Lists the failed items of a transaction. If there are any, it is decided.
    pub(crate) fn with_failed(mut self, failed: Vec<FailedItem>) -> Self {
        let Some(first) = failed.first().map(|it| it.index) else {
            return self;
        };
        let failed = failed.into_iter().map(|it| Failed {
            index: it.index,
            code: it.error.status().code(),
            current: Current::of(&it.error),
            version: match it.error {
                Error::Precondition { current, .. } if !current.is_zero() => {
                    Some(current.to_string())
                }
                _ => None,
            },
        });
        (self.failed, self.settled) = (Some(failed.collect()), Some(true));
        self.headers.remove(ETAG);
        self.current = None;
        self.at(&format!("items[{first}]"))
    }

    /// Says where a list resumes.
    pub(crate) fn with_cursor(self, cursor: Option<String>) -> Self {
        Self { cursor, ..self }
    }

    pub(crate) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    /// Returns what happened, and what to do about it.
    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    pub(crate) fn code(&self) -> &'static str {
        self.code
    }
}

/// Returns the ETag of a version: its text in quotes.
pub(crate) fn etag(version: Stamp) -> HeaderValue {
    let tag = format!("\"{version}\"");
    // A version consists of digits and capital letters.
    HeaderValue::from_str(&tag).unwrap_or(HeaderValue::from_static("\"\""))
}

/// Returns an object as a line, which reads well in a terminal, too.
pub(crate) fn json_line(object: &impl Serialize) -> Vec<u8> {
    // Only maps with keys that are no text would fail.
    let mut line = serde_json::to_vec(object).unwrap_or_default();
    line.push(b'\n');
    line
}

/// Returns the text of an error. Where the Rust client or the command line has a way out that HTTP
/// has not, this names the one of HTTP.
fn detail_of(error: &Error) -> String {
    let text = error.to_string();
    let status = error.status();
    match status {
        Status::UnknownKeyspace => text.replace(
            status.sentence(),
            "There is no such keyspace. GET /v1/keyspaces shows them all.",
        ),
        Status::Overloaded | Status::Timeout if text.contains(CLIENT_OVERLOADED) => format!(
            "{} (the HTTP interface has too many requests in flight)",
            status.sentence()
        ),
        _ => text,
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = error.status();
        let mut headers = HeaderMap::new();
        if [503, 429].contains(&status.http()) {
            headers.insert(RETRY_AFTER, RETRY_SECONDS);
        }
        if status == Status::Unauthenticated {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        let (mut counts, mut operation_id) = (Counts::default(), None);
        match &error {
            Error::Precondition { current, .. } if !current.is_zero() => {
                headers.insert(ETAG, etag(*current));
            }
            Error::Precondition { .. } | Error::Value(_) => {}
            Error::Refused { counts: told, .. } | Error::TimedOut { counts: told, .. } => {
                counts = *told;
            }
            Error::Indefinite(doubt) => {
                counts = doubt.counts;
                operation_id = (!doubt.op_id.is_zero()).then(|| doubt.op_id.to_string());
            }
        }
        let is_counted = counts != Counts::default();
        Self {
            status: status.http(),
            code: status.code(),
            detail: detail_of(&error),
            in_doubt: status.is_indefinite(),
            retry: match status {
                Status::NotApplied => Some("new"),
                Status::Timeout | Status::Replaced => Some("same"),
                _ => status.is_retryable().then_some("same"),
            },
            settled: matches!(
                status,
                Status::NotApplied | Status::PreconditionFailed | Status::NotANumber
            )
            .then_some(true),
            need: is_counted.then_some(counts.need),
            got: is_counted.then_some(counts.got),
            alive: is_counted.then_some(counts.alive),
            operation_id,
            refused_with: None,
            superseded: error.is_superseded().then_some(true),
            current: Current::of(&error),
            failed: None,
            cursor: None,
            keyspace_changed: error.is_keyspace_changed().then_some(true),
            headers,
        }
    }
}

impl From<BodyError> for Problem {
    fn from(error: BodyError) -> Self {
        let status = match error {
            BodyError::Refused(error) => return error.into(),
            BodyError::Stalled => StatusCode::REQUEST_TIMEOUT,
            BodyError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::http(status, error.to_string())
    }
}

impl From<Forbidden> for Problem {
    fn from(missing: Forbidden) -> Self {
        Self::of(Status::Forbidden, missing.to_string())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = json_line(&self);
        let mut response = (status, self.headers, body).into_response();
        let kind = HeaderValue::from_static("application/problem+json");
        response.headers_mut().insert(CONTENT_TYPE, kind);
        response
    }
}
