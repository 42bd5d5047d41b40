//! The audit log of keyspace changes.

use std::net::IpAddr;

use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use dunlin_front::AuditEntry;

use super::Access;
use crate::problem::Problem;

/// The address that a request came from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Remote(pub(crate) IpAddr);

impl Remote {
    /// Returns whether the requests for a path are logged. Others are spared the extension.
    pub(crate) fn is_needed(path: &str) -> bool {
        path.starts_with("/v1/keyspaces/")
    }
}

/// Begins the entry of a request that `access` has let in.
pub(super) fn begin(
    action: &'static str,
    subject: &str,
    access: &Access,
    head: &Parts,
) -> AuditEntry {
    let address = head.extensions.get().map(|Remote(ip)| *ip);
    AuditEntry::begin("http", action, subject, &access.name_of(head), address)
}

/// Logs an entry, and returns the response.
pub(super) fn end(entry: AuditEntry, ended: Result<(), Problem>) -> Result<Response, Problem> {
    match &ended {
        Ok(()) => entry.succeed(),
        Err(problem) => entry.fail(problem.code(), problem.detail()),
    }
    ended.map(|()| StatusCode::NO_CONTENT.into_response())
}
