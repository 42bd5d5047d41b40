//! [`HandshakeError`]: why a connection to or from a peer failed.

use std::io;

use dunlin_protocol::frame::FrameError;
use dunlin_protocol::{ClusterId, Status};
use quinn::{Connection, ConnectionError, WriteError};
use rustls::AlertDescription;

use crate::shell::transport::ending::refusal;
use crate::shell::transport::frames::{ReadError, close};

/// Why a connection to or from a peer failed before it was usable.
#[derive(Debug, thiserror::Error)]
pub(in super::super) enum HandshakeError {
    #[error("cannot resolve its address: {0}")]
    Resolve(#[source] io::Error),
    #[error("its address resolves to nothing")]
    NoAddress,
    #[error("cannot open a UDP socket for its family of addresses: {0}")]
    Socket(#[source] io::Error),
    #[error(
        "no answer in time: check that it runs and listens on this address, and that firewalls let UDP through to its port"
    )]
    Silent,
    #[error(transparent)]
    Dial(#[from] quinn::ConnectError),
    #[error("refused by the peer: {} ({})", .0.code(), .1)]
    Refused(Status, String),
    #[error("{}", refused_certificate(*.0))]
    Certificate(AlertDescription),
    #[error(
        "the peer's certificate has expired or is not valid yet: replace it (`dunlin certificate node`), or set the clocks (NTP)"
    )]
    Expired,
    #[error(transparent)]
    Lost(ConnectionError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("no answer in time")]
    Timeout,
    #[error("{1}")]
    Refuse(Status, String),
    #[error("{}", other_cluster(*.theirs, *.ours))]
    Cluster { theirs: ClusterId, ours: ClusterId },
}

impl HandshakeError {
    /// Returns whether the peer gave up the attempt because there is another connection, or because
    /// it stops. Nobody has to act then.
    pub(in super::super) fn is_withdrawn(&self) -> bool {
        let told = match self {
            Self::Refused(status, _) => Some(*status),
            Self::Read(ReadError::Lost(quinn::ReadError::ConnectionLost(error)))
            | Self::Write(WriteError::ConnectionLost(error)) => {
                refusal(error).map(|(status, _)| status)
            }
            _ => None,
        };
        matches!(told, Some(Status::Ok | Status::ShuttingDown))
    }

    pub(in super::super) fn close(&self, connection: &Connection) {
        match self {
            Self::Refuse(status, sentence) => close(connection, *status, sentence),
            Self::Cluster { .. } => close(connection, Status::ClusterMismatch, &self.to_string()),
            Self::Read(error) => error.close(connection),
            other => close(connection, Status::Connect, &other.to_string()),
        }
    }
}

impl From<ConnectionError> for HandshakeError {
    fn from(error: ConnectionError) -> Self {
        match (refusal(&error), &error) {
            (Some((status, reason)), _) => Self::Refused(status, reason),
            // The original text names the present time, so each attempt would log a new warning.
            (None, ConnectionError::TransportError(error))
                if error.code
                    == quinn::TransportErrorCode::crypto(
                        AlertDescription::CertificateExpired.into(),
                    ) =>
            {
                Self::Expired
            }
            (None, ConnectionError::ConnectionClosed(closed)) => match u64::from(closed.error_code)
            {
                // A TLS alert (RFC 9001, section 4.8).
                code @ 0x100..0x200 => Self::Certificate(AlertDescription::from(code as u8)),
                _ => Self::Lost(error),
            },
            (None, _) => Self::Lost(error),
        }
    }
}

/// Explains a peer's TLS alert about this node's certificate.
fn refused_certificate(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateExpired => {
            "the peer refuses this node's certificate, which has expired or is not valid yet: replace it \
             (`dunlin certificate node`), or set the clocks (NTP)"
                .to_owned()
        }
        other => format!("the peer refuses this node's certificate: {other:?}"),
    }
}

/// Explains that two nodes belong to different clusters. Both log it, as either may be wrong.
pub(in super::super) fn other_cluster(one: ClusterId, other: ClusterId) -> String {
    format!(
        "the two nodes are configured for different clusters ({one} and {other}): compare `name`, `partition_bits` and the \
         founders' ids under [cluster] in their configurations"
    )
}
