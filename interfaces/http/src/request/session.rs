//! The header `X-Dunlin-Session`: what a caller has written and read, for `consistency=session`.
//!
//! The interface keeps no sessions. Each request has the one that its header brings, or a new one.

use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue};
use dunlin_client::{Client, Consistency, WriteId};
use dunlin_protocol::forms::{is_word, unquote};

use super::Query;
use crate::problem::Problem;

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-dunlin-session");

/// The session of a request whose answer has a token.
#[derive(Clone, Debug)]
pub(crate) struct Session(Client);

impl Session {
    /// Whether a request brings a session, or begins one.
    pub(crate) fn is_wanted(headers: &HeaderMap, query: Option<&str>) -> bool {
        // The handler reports what is wrong with the query.
        let level = || Query::of(query).ok()?.level().ok()?;
        headers.contains_key(HEADER) || level() == Some(Consistency::Session)
    }

    /// Continues the session of the header. An empty one, or `new`, begins a session.
    pub(crate) fn resume(client: &Client, headers: &HeaderMap) -> Result<Self, Problem> {
        let token = headers
            .get(HEADER)
            .map(|it| String::from_utf8_lossy(it.as_bytes()));
        Ok(Self(match unquote(token.as_deref().unwrap_or_default()) {
            token if token.is_empty() || is_word(token, "new") => client.new_session(),
            token => client.resume_session(token)?,
        }))
    }

    pub(crate) fn of(request: &Extensions) -> Option<&Self> {
        request.get()
    }

    /// Returns how far its versions are ahead of this node.
    pub(crate) fn lead(&self) -> std::time::Duration {
        WriteId::session_lead(&self.0)
    }

    /// Adds the token to the headers of an answer.
    pub(crate) fn show(&self, headers: &mut HeaderMap) {
        // A token consists of letters, digits, `-` and `_`.
        if let Ok(token) = HeaderValue::try_from(self.0.session_token()) {
            headers.insert(HEADER, token);
        }
    }
}

/// Returns a client of the same keyspace, in the session of the request.
pub(crate) fn enter(request: &Extensions, client: Client) -> Client {
    match Session::of(request) {
        Some(session) => client.in_session_of(&session.0),
        None => client,
    }
}
