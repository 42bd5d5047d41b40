//! [`DaemonError`]: why the process cannot serve, or one of its tasks failed.

use std::io;
use std::net::SocketAddr;

use dunlin_protocol::Status;

use crate::ServeError;
use crate::admin::AdminError;
use crate::config::FrontEnd;

/// Why the process cannot serve, or one of its tasks failed. The message has all causes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DaemonError {
    /// A node cannot start, or had to stop.
    #[error("{}", of_node(.0))]
    Node(#[from] ServeError),
    /// An operation on the cluster failed.
    #[error(transparent)]
    Admin(#[from] AdminError),
    /// The HTTP interface cannot start.
    #[error("cannot serve HTTP on {address} (tcp): {source}")]
    Http {
        /// The address to listen on.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// Another front end cannot start.
    #[error("cannot serve {} on {address} (tcp): {source}", front_end.name())]
    FrontEnd {
        /// Which one.
        front_end: FrontEnd,
        /// The address to listen on.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The configuration file has become invalid, or names files that cannot be used.
    #[error("{0}")]
    Config(String),
    /// Something failed on this machine.
    #[error("{0}")]
    Local(String),
}

impl DaemonError {
    /// Returns the status code of this error.
    pub fn status(&self) -> Status {
        match self {
            Self::Node(error) => error.status(),
            Self::Admin(error) => error.status(),
            Self::Http { source, .. } | Self::FrontEnd { source, .. }
                if source.kind() == io::ErrorKind::AddrInUse =>
            {
                Status::AddressInUse
            }
            Self::Http { .. } | Self::FrontEnd { .. } | Self::Local(_) => Status::Local,
            Self::Config(_) => Status::InvalidConfig,
        }
    }

    /// Returns whether a node that has failed with this error may simply be started again. If its
    /// data is in doubt, an operator has to look first.
    pub(super) fn is_transient(&self) -> bool {
        use Status::{AddressInUse, DataDirInUse, DiskFull, Local};
        match self {
            Self::Node(ServeError::ReadTls { .. } | ServeError::Tls { .. }) => true,
            _ => [AddressInUse, DataDirInUse, DiskFull, Local].contains(&self.status()),
        }
    }

    pub(super) fn listen(front_end: FrontEnd, address: SocketAddr, source: io::Error) -> Self {
        match front_end {
            FrontEnd::Http => Self::Http { address, source },
            _ => Self::FrontEnd {
                front_end,
                address,
                source,
            },
        }
    }

    pub(super) fn local(error: impl ToString) -> Self {
        Self::Local(error.to_string())
    }
}

fn of_node(error: &ServeError) -> String {
    match error.status() {
        Status::Local | Status::InvalidConfig => with_causes(error),
        status => format!("{}. {}", with_causes(error), status.sentence()),
    }
}

/// Formats an error with its causes, but leaves out those that its message already contains.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut message = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let words = error.to_string();
        if !message.contains(&words) {
            message = format!("{message}: {words}");
        }
        cause = error.source();
    }
    message
}
