//! How connections end: by a refusal of the other side, or with its certificate.

use std::time::Duration;

use dunlin_protocol::{Millis, Status};
use quinn::{Connection, ConnectionError};
use tokio::time::sleep;

use super::frames::close;
use super::tls;
use crate::shell::wall_clock::system_time;

/// Longest time between two looks at the wall clock, which may jump.
const LOOK_AGAIN: Duration = Duration::from_secs(3_600);

/// The moment at which the certificate on the other side of a connection ends. TLS checks it only
/// in the handshake, and connections can live for years.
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

    /// Closes the connection if the certificate has ended. Returns whether it did.
    pub(super) fn closes(self, connection: &Connection) -> bool {
        let has_ended = system_time() >= self.0;
        if has_ended {
            let remote = connection.remote_address();
            tracing::info!(%remote, "closing a connection whose certificate has expired");
            let why = "the certificate that this connection began with has expired";
            close(connection, Status::Unauthenticated, why);
        }
        has_ended
    }

    /// Closes the connection when the certificate ends. Never returns, because those who read the
    /// connection notice its end.
    pub(super) async fn watch(self, connection: &Connection) -> std::convert::Infallible {
        while !self.closes(connection) {
            sleep(self.0.since(system_time()).min(LOOK_AGAIN)).await;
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
