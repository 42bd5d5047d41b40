//! How connections end: by a refusal of the other side, or with its certificate.

use std::time::Duration;

use dunlin_protocol::{Millis, Status};
use quinn::{Connection, ConnectionError};
use tokio::time::sleep;

use super::carrier::Shared;
use super::frames::close;
use super::tls;
use crate::shell::wall_clock::system_time;

/// Longest time between two looks at the wall clock, which may jump.
const LOOK_AGAIN: Duration = Duration::from_secs(3_600);
/// Shortest time between two looks.
const SHORTEST_WAIT: Duration = Duration::from_millis(250);

/// The moment at which the certificate on the other side of a connection expires. TLS checks it
/// only in the handshake, and connections can live for years.
#[derive(Clone, Copy, Debug)]
pub(super) struct CertificateEnd(Millis);

impl CertificateEnd {
    pub(super) fn of(connection: &Connection) -> Self {
        // A certificate is valid throughout its last second.
        Self(tls::valid_until(connection) + Duration::from_secs(1))
    }

    pub(super) fn later_by(self, grace: Duration) -> Self {
        Self(self.0 + grace)
    }

    /// Closes the connection if the certificate has expired. Returns whether it did.
    pub(super) fn closes(self, connection: &Connection, shared: &Shared) -> bool {
        let ignored = || {
            shared
                .receiver()
                .map_or(Duration::ZERO, |it| it.ignored_step())
        };
        // The clock is read again, because the step may have ended in between.
        let has_ended = system_time() >= self.0 && self.0 + ignored() <= system_time();
        if has_ended {
            let remote = connection.remote_address();
            info!(%remote, "closing a connection whose certificate has expired");
            let why = "the certificate that this connection began with has expired";
            close(connection, Status::Unauthenticated, why);
        }
        has_ended
    }

    /// Closes the connection when the certificate expires. Never returns, because those who read
    /// the connection notice its end.
    pub(super) async fn watch(
        self,
        connection: &Connection,
        shared: &Shared,
    ) -> std::convert::Infallible {
        while !self.closes(connection, shared) {
            let left = self.0.since(system_time());
            sleep(left.clamp(SHORTEST_WAIT, LOOK_AGAIN)).await;
        }
        std::future::pending().await
    }
}

/// Returns the status and reason with which the other side closed the connection, if it gave one.
pub fn refusal(error: &ConnectionError) -> Option<(Status, String)> {
    let ConnectionError::ApplicationClosed(closed) = error else {
        return None;
    };
    let number = u16::try_from(closed.error_code.into_inner()).ok()?;
    Some((
        Status::try_from(number).ok()?,
        String::from_utf8_lossy(&closed.reason).into_owned(),
    ))
}
