//! Refuses the parts of a request that no handler would heed.

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use tokio::time::timeout;

use super::App;
use crate::problem::Problem;
use crate::request::{Target, headers};

/// What some libraries send in place of no body.
const EMPTY: [&[u8]; 5] = [b"", b"{}", b"[]", b"\"\"", b"null"];
/// Maximum length of such a body, with its white space.
const EMPTY_LEN: usize = 16;

fn is_empty(body: &[u8]) -> bool {
    let marks = body.iter().filter(|byte| !byte.is_ascii_whitespace());
    EMPTY.iter().any(|empty| marks.clone().eq(*empty))
}

/// Checks the headers of every request, and that reads and deletes have no body.
pub(super) async fn refuse(app: &App, request: &mut Request) -> Result<(), Problem> {
    let method = request.method().clone();
    if method == Method::POST && Target::is_single(request.uri().path()) {
        headers::refuse_browser(request.headers())?;
        headers::check(&Method::PUT, request.headers())?;
    } else {
        headers::check(&method, request.headers())?;
    }
    let needs_none = [Method::GET, Method::HEAD, Method::DELETE].contains(&method);
    if needs_none && !request.body().is_end_stream() {
        let body = std::mem::replace(request.body_mut(), Body::empty());
        let Ok(body) = timeout(app.stall_timeout, axum::body::to_bytes(body, EMPTY_LEN)).await
        else {
            let message = "timed out waiting for the request body";
            return Err(Problem::http(StatusCode::REQUEST_TIMEOUT, message));
        };
        if !body.is_ok_and(|body| is_empty(&body)) {
            return Err(Problem::invalid(format!(
                "the body of a {method} would have no effect: use parameters and headers, or POST"
            )));
        }
    }
    Ok(())
}
