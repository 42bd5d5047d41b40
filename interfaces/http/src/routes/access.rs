//! Who may send requests, and with which [`Rights`].
//!
//! This finds out who a client is. Each request then checks its right where it gets the client of
//! its keyspace: [`App::keyspace`](super::App::keyspace). Its [`Pass`] repeats
//! the check while it is in flight.

use std::sync::{Arc, LazyLock};

use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use dunlin_client::Status;
use dunlin_front::{Certified, Credential, Deadline, Pass, Slot, TokenCache, web};
use dunlin_protocol::Rights;

use crate::problem::Problem;
use crate::request::Query;

/// What programs need before they know any token.
const PUBLIC: [&str; 3] = ["/healthz", "/readyz", "/openapi.json"];
static ALL_RIGHTS: LazyLock<Rights> = LazyLock::new(Rights::all);

/// How the interface knows its clients.
#[derive(Clone, Debug)]
pub(crate) enum Access {
    /// Everybody is a cluster admin.
    Open,
    /// A client needs a token or a certificate.
    Checked(TokenCache),
}

impl Access {
    /// Names the client of a request that was let in, for the log.
    pub(super) fn name_of(&self, head: &Parts) -> String {
        match (self, head.headers.get(AUTHORIZATION)) {
            // The token was found valid, so its second part is its name and no secret.
            (Self::Checked(_), Some(shown)) => {
                let name = bearer(shown).and_then(|token| token.split('.').nth(1));
                format!("token:{}", name.unwrap_or_default())
            }
            _ => match head.extensions.get::<Certified>() {
                Some(certified) => format!("certificate:{}", certified.name),
                None => "anonymous".to_owned(),
            },
        }
    }
}

/// Finds out the rights and the budget of a client for the handlers. Refuses clients that the
/// cluster does not know.
pub(super) async fn check(access: &Access, request: &mut Request) -> Result<(), Problem> {
    let slot = request.extensions_mut().remove::<Arc<Slot>>();
    let slot = slot.expect("the connection adds it");
    let mut budget = slot.budget.clone();
    let rights = match access {
        Access::Open => {
            web::check_host(request.uri(), request.headers(), |_| false)
                .map_err(|why| Problem::http(StatusCode::MISDIRECTED_REQUEST, why))?;
            ALL_RIGHTS.clone()
        }
        Access::Checked(_) if is_public(request.uri().path()) => Rights::default(),
        Access::Checked(tokens) => match request.headers().get(AUTHORIZATION) {
            Some(shown) => {
                let token = bearer(shown).ok_or_else(|| {
                    stranger("the header must have the form `Authorization: Bearer TOKEN`")
                })?;
                let rights = match deadline_of(request) {
                    Some(deadline) => deadline.bound(tokens.rights_of(token)).await??,
                    None => tokens.rights_of(token).await?,
                };
                let unknown = || stranger("there is no such token, or it has expired");
                let rights = rights.ok_or_else(unknown)?;
                budget = slot.enter(token)?;
                let pass = Pass::new(Credential::Token(tokens.clone(), token.to_owned()));
                request.extensions_mut().insert(pass);
                rights
            }
            None => {
                let shown = request.extensions().get::<Certified>().cloned();
                let shown = shown.ok_or_else(|| stranger("the request has neither"))?;
                budget = slot.enter(&shown.name)?;
                let shown = Credential::Certificate(shown);
                let rights = shown.rights()?;
                request.extensions_mut().insert(Pass::new(shown));
                rights
            }
        },
    };
    request.extensions_mut().insert(rights);
    request.extensions_mut().insert(budget);
    Ok(())
}

fn is_public(path: &str) -> bool {
    PUBLIC.contains(&path) || super::console::has(path)
}

/// Returns the end of the time limit that a request names. Its handler reports mistakes.
fn deadline_of(request: &Request) -> Option<Deadline> {
    let mut query = Query::of(request.uri().query()).ok()?;
    query.duration("timeout").ok()?.map(Deadline::after)
}

fn stranger(message: &str) -> Problem {
    Problem::of(Status::Unauthenticated, message)
}

/// Returns the token of an `Authorization` header.
fn bearer(header: &HeaderValue) -> Option<&str> {
    let (scheme, token) = str::from_utf8(header.as_bytes()).ok()?.split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then(|| dunlin_protocol::forms::unquote(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_after_its_scheme() {
        let token = |text| bearer(&HeaderValue::from_static(text)).map(str::to_owned);
        assert_eq!(token("Bearer a.b").as_deref(), Some("a.b"));
        assert_eq!(token("bearer  a.b ").as_deref(), Some("a.b"));
        assert_eq!(token("Basic YTpi"), None);
        assert_eq!(token("a.b"), None);
    }
}
