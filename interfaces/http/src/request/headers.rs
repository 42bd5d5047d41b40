//! Headers that would have no effect, or another one than the client expects.

use axum::http::header::{
    ALLOW, AUTHORIZATION, CONTENT_ENCODING, CONTENT_RANGE, IF_MATCH, IF_NONE_MATCH, IF_RANGE,
    ORIGIN, RANGE, TRANSFER_ENCODING,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use super::{attributes, session};
use crate::problem::Problem;
use crate::receipt;

/// The id of the last event that a client of a watch has got.
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Headers that have one value. If there are two, nobody knows which one was meant. Those that
/// are stored with a value are checked as [`attributes`].
const SINGLE: [HeaderName; 6] = [
    AUTHORIZATION,
    RANGE,
    IF_RANGE,
    LAST_EVENT_ID,
    session::HEADER,
    attributes::EXACT,
];

/// Checks what holds for the headers of all requests.
pub(crate) fn check(method: &Method, headers: &HeaderMap) -> Result<(), Problem> {
    if let Some(coding) = other_coding(headers, TRANSFER_ENCODING, &["chunked", "identity"]) {
        let message = format!(
            "the transfer coding `{coding}` is not supported: send the body as it is, or name its \
             coding in Content-Encoding, which is kept with a value"
        );
        return Err(Problem::http(StatusCode::NOT_IMPLEMENTED, message));
    }
    for name in SINGLE {
        let mut values = headers.get_all(&name).iter();
        let first = values.next();
        if values.any(|value| Some(value) != first) {
            return Err(Problem::invalid(format!("the header {name} appears twice")));
        }
    }
    let is_read = [Method::GET, Method::HEAD].contains(method);
    for name in [CONTENT_RANGE, RANGE] {
        if !is_read && headers.contains_key(&name) {
            let shown = if name == RANGE {
                "Range"
            } else {
                "Content-Range"
            };
            let message = format!("a value can only be written as a whole: leave {shown} out");
            return Err(Problem::invalid(message));
        }
    }
    let known = [receipt::HEADER, session::HEADER];
    for name in headers.keys().filter(|name| !known.contains(name)) {
        if name.as_str().starts_with(attributes::PREFIX) || *name == attributes::EXACT {
            if method == Method::POST {
                let message = format!("only PUT stores attributes: leave {name} out");
                return Err(Problem::invalid(message));
            }
        } else if name.as_str().starts_with("x-dunlin-") {
            let message = format!(
                "a request has no header {name}: `ttl`, `consistency` and `timeout` are query \
                 parameters, and attributes begin with X-Dunlin-Attr-"
            );
            return Err(Problem::invalid(message));
        }
    }
    Ok(())
}

/// Fails if a browser has sent a `POST` on a key. Any page can do that without a preflight.
pub(crate) fn refuse_browser(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(ORIGIN) {
        let message = "POST on a key is not allowed with an Origin header: use PUT";
        let problem = Problem::http(StatusCode::METHOD_NOT_ALLOWED, message);
        return Err(problem.with_header(ALLOW, HeaderValue::from_static("GET,HEAD,PUT,DELETE")));
    }
    Ok(())
}

/// Fails if a body that the interface has to read itself is compressed.
pub(crate) fn refuse_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    match other_coding(headers, CONTENT_ENCODING, &["identity", "utf-8", "utf8"]) {
        None => Ok(()),
        Some(coding) => {
            let message =
                format!("JSON cannot have `Content-Encoding: {coding}`: send it as it is");
            Err(Problem::http(StatusCode::UNSUPPORTED_MEDIA_TYPE, message))
        }
    }
}

/// Fails if a request has conditions, although it cannot check them. `instead` says what to do.
pub(crate) fn refuse_conditions(headers: &HeaderMap, instead: &str) -> Result<(), Problem> {
    let mut conditions = [IF_MATCH, IF_NONE_MATCH].into_iter();
    match conditions.find(|name| headers.contains_key(name)) {
        None => Ok(()),
        Some(name) => Err(Problem::invalid(format!(
            "this request cannot have the header {name}: {instead}"
        ))),
    }
}

/// Returns the first coding in a header that is none of the known ones.
fn other_coding(headers: &HeaderMap, name: HeaderName, known: &[&str]) -> Option<String> {
    let lines = headers.get_all(name).iter();
    let codings = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let mut codings = codings.map(|coding| coding.trim_ascii().escape_ascii().to_string());
    codings.find(|coding| {
        !coding.is_empty() && !known.iter().any(|known| coding.eq_ignore_ascii_case(known))
    })
}
