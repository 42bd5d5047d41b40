//! The response that brings a value, a part of it, or what is known about it.

use axum::body::Body;
use axum::http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, RANGE,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use dunlin_client::Download;
use dunlin_front::web::{Selected, body_of, isolate, select};
use dunlin_front::{Budget, Pass, Reserved};
use serde::Serialize;

use super::json_response;
use crate::json;
use crate::problem::{Problem, etag};
use crate::request::session::Session;
use crate::request::{allow_range, attributes};

/// Says which pages may load a value, for example as a script of theirs.
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
/// When the value expires. `Expires` would tell caches how long they may keep it.
const EXPIRY: HeaderName = HeaderName::from_static("x-dunlin-expires-at-millis");
/// Number of headers that the answer with a value has, unless it has attributes.
const USUAL_HEADERS: usize = 12;

/// All that is known about a value but its bytes.
#[derive(Serialize)]
struct Description {
    version: String,
    value_len: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_millis: Option<u64>,
    attributes: Vec<json::Attribute>,
}

/// Returns the headers that a value and the news that it is unchanged have in common.
pub(super) fn validators(found: &Download) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(USUAL_HEADERS);
    headers.insert(ETAG, etag(found.version));
    // Caches may keep a value, but have to ask whether it is still the present one.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if let Some(millis) = json::expiry(found.expires_at) {
        headers.insert(EXPIRY, millis.into());
    }
    headers
}

/// Answers with all attributes of a value, exactly as they are stored.
pub(super) fn describe(found: &Download) -> Response {
    let description = Description {
        version: found.version.to_string(),
        value_len: found.len,
        expires_at_millis: json::expiry(found.expires_at),
        attributes: json::attribute_list(&found.attributes),
    };
    (validators(found), json_response(&description)).into_response()
}

/// Answers with a value, or with the part of it that the request names. `reserved` is the memory of
/// a value that came whole.
pub(super) async fn show(
    found: Download,
    reserved: Reserved,
    budget: &Budget,
    request: &Parts,
) -> Result<Response, Problem> {
    let mut headers = validators(&found);
    if let Some(session) = Session::of(&request.extensions) {
        // The attributes get the space that the token leaves.
        session.show(&mut headers);
    }
    let is_proxied = attributes::is_proxied(request.version, &request.headers);
    attributes::show(&found.attributes, is_proxied, &mut headers);
    let unknown = HeaderValue::from_static(attributes::NO_TYPE);
    headers.entry(CONTENT_TYPE).or_insert(unknown);
    isolate(&mut headers);
    headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-site"));
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    let (len, is_get) = (found.len, request.method == Method::GET);
    let range = request
        .headers
        .get(RANGE)
        .and_then(|range| range.to_str().ok());
    // Only GET knows ranges.
    let range = range.filter(|_| is_get && allow_range(&request.headers, found.version));
    let of_all = |part: String| HeaderValue::from_str(&format!("bytes {part}/{len}"));
    let (status, part) = match select(range, len) {
        Selected::All => (StatusCode::OK, 0..len),
        Selected::Part(part) => {
            if let Ok(place) = of_all(format!("{}-{}", part.start, part.end - 1)) {
                headers.insert(CONTENT_RANGE, place);
            }
            (StatusCode::PARTIAL_CONTENT, part)
        }
        Selected::Nothing => {
            let message = format!("the value has {len} bytes, and the range starts after its end");
            let problem = Problem::http(StatusCode::RANGE_NOT_SATISFIABLE, message);
            return Err(match of_all("*".to_owned()) {
                Ok(length) => problem.with_header(CONTENT_RANGE, length),
                Err(_) => problem,
            });
        }
    };
    headers.insert(CONTENT_LENGTH, (part.end - part.start).into());
    let body = if is_get {
        body_of(found, part, reserved, budget).await?
    } else {
        Body::empty()
    };
    let mut response = Response::new(Pass::of(&request.extensions).guard(body));
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Ok(response)
}
