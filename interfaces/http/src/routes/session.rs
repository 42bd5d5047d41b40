//! Gives a request for keys its session, and its answer the token.

use axum::extract::Request;
use axum::response::Response;

use super::App;
use crate::problem::Problem;
use crate::request::Target;
use crate::request::session::Session;

/// Marks an answer whose headers leave before its reads and writes are done. A token there would
/// not cover them.
#[derive(Clone, Copy)]
pub(super) struct TokenInBody;

/// Gives a request its session, if it wants one.
pub(super) fn begin(app: &App, request: &mut Request) -> Result<Option<Session>, Problem> {
    let (uri, headers) = (request.uri(), request.headers());
    let has_keys = Target::is_in(uri.path()) || uri.path().starts_with("/v1/transactions/");
    if !has_keys || !Session::is_wanted(headers, uri.query()) {
        return Ok(None);
    }
    let session = Session::resume(&app.link.client()?, headers)?;
    request.extensions_mut().insert(session.clone());
    Ok(Some(session))
}

/// Adds the token of a request's session to its answer.
pub(super) fn end(session: Option<Session>, mut response: Response) -> Response {
    if let Some(session) = session
        && response.extensions().get::<TokenInBody>().is_none()
    {
        session.show(response.headers_mut());
    }
    response
}
