//! Gives a request for keys its session, and its answer the token.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;

use super::App;
use crate::problem::Problem;
use crate::request::session::Session;

/// Marks an answer whose headers leave before its reads and writes are done. A token there would
/// not cover them.
#[derive(Clone, Copy)]
pub(super) struct TokenInBody;

pub(super) async fn carry(
    State(app): State<App>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (uri, headers) = (request.uri(), request.headers());
    if !uri.path().starts_with("/v1/kv/") || !Session::is_wanted(headers, uri.query()) {
        return Ok(next.run(request).await);
    }
    let session = Session::resume(&app.link.client()?, headers)?;
    request.extensions_mut().insert(session.clone());
    let mut response = next.run(request).await;
    if response.extensions().get::<TokenInBody>().is_none() {
        session.show(response.headers_mut());
    }
    Ok(response)
}
