//! The errors of operations and of connecting.

use std::io;

use dunlin_protocol::codec::DecodeError;
use dunlin_protocol::frame::FrameError;
use dunlin_protocol::message::ReplyBody;
use dunlin_protocol::phrase::{KEYSPACE_CHANGED, SUPERSEDED};
use dunlin_protocol::{
    Counts, InvalidTopology, Key, KeyError, KeyspaceId, OpId, Outcome, Stamp, Status, Topology,
};

#[cfg(feature = "context")]
use crate::context::ContextError;
use crate::net::tls::CredentialsError;
use crate::value::ValueError;
use crate::value::found::Found;

/// The error of a request.
///
/// [`status`](Self::status) returns the stable code. After [`Error::Indefinite`], a write may still
/// take effect. After any other error, it never does.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// A condition or a limit of a write does not hold. Nothing was changed.
    #[error("the condition does not hold: {}", current_text(*current))]
    Precondition {
        /// The key's current version. Zero if it has no value.
        current: Stamp,
        /// The value that made the condition fail, if
        /// [`Write::return_current`](crate::Write::return_current) asked for it. `None` if the key
        /// has no value, or one that [`Client::get`](crate::Client::get) cannot return.
        found: Option<Found>,
    },
    /// The request was refused or could not be sent. Nothing was changed.
    #[error("{}", text(*status, message))]
    Refused {
        /// The reason.
        status: Status,
        /// Details. May be empty.
        message: String,
        /// How many replicas were needed, confirmed and alive. Zero if the error has another cause.
        counts: Counts,
    },
    /// A read, a scan or an outcome query had no answer in time, or a large value could not be
    /// uploaded in time. Nothing was changed, so the request can simply be sent again.
    #[error("{}", text(Status::ReadTimeout, message))]
    TimedOut {
        /// Details. May be empty.
        message: String,
        /// How many replicas were needed, and how many answered.
        counts: Counts,
    },
    /// It is not known whether the write takes effect. [`Client::settle`](crate::Client::settle)
    /// finds out.
    #[error(transparent)]
    Indefinite(#[from] InDoubt),
    /// The value is not of the type that was asked for, or cannot be stored. Nothing was changed.
    #[error(transparent)]
    Value(#[from] ValueError),
}

/// A write that may have taken effect, or may still do so.
///
/// [`Client::settle`](crate::Client::settle) finds out which, until two minutes after the write was
/// sent.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}", text(*status, message))]
pub struct InDoubt {
    /// `Timeout`, or `OutcomeUnknown` if the cluster cannot tell any more.
    pub status: Status,
    /// Details. May be empty.
    pub message: String,
    /// How many replicas were needed and confirmed.
    pub counts: Counts,
    /// Keyspace of the write.
    pub keyspace: KeyspaceId,
    /// Key of the write.
    pub key: Key,
    /// Id of the write. Zero if the coordinator generated the id.
    pub op_id: OpId,
}

impl Error {
    /// Returns the stable code of the error.
    pub fn status(&self) -> Status {
        match self {
            Self::Precondition { .. } => Status::PreconditionFailed,
            Self::Refused { status, .. } | Self::Indefinite(InDoubt { status, .. }) => *status,
            Self::TimedOut { .. } => Status::ReadTimeout,
            Self::Value(ValueError::Number(_)) => Status::NotANumber,
            Self::Value(_) => Status::Local,
        }
    }

    /// Returns whether the write may still take effect.
    pub fn is_indefinite(&self) -> bool {
        matches!(self, Self::Indefinite(_))
    }

    /// Returns whether the request had no effect, and the same request may succeed later.
    ///
    /// Such a retry is safe even for an increment. The client has already tried other nodes, so
    /// wait first, for example with a [`Backoff`](crate::Backoff).
    pub fn is_retryable(&self) -> bool {
        !self.is_indefinite() && self.status().is_retryable()
    }

    /// Returns whether an idempotent request is worth a retry, with a new operation id.
    ///
    /// Unlike [`is_retryable`](Self::is_retryable), this includes writes that are in doubt.
    pub fn is_transient(&self) -> bool {
        self.status().is_transient()
    }

    /// Returns whether a request was refused because its name no longer means the keyspace to which
    /// the work is [pinned](crate::Client::pinned). The status is `UNKNOWN_KEYSPACE` then.
    pub fn is_keyspace_changed(&self) -> bool {
        matches!(self, Self::Refused { status: Status::UnknownKeyspace, message, .. }
            if message.ends_with(KEYSPACE_CHANGED))
    }

    /// Returns whether a plain write failed because its id, which the application chose, is older
    /// than the key's version. An earlier attempt with that id may have been applied.
    pub fn is_superseded(&self) -> bool {
        matches!(self, Self::Refused { message, .. } | Self::Indefinite(InDoubt { message, .. })
            if message.starts_with(SUPERSEDED))
    }

    pub(crate) fn keyspace_changed(name: &str) -> Self {
        Self::refused(
            Status::UnknownKeyspace,
            format!("`{name}` {KEYSPACE_CHANGED}"),
        )
    }

    pub(crate) fn no_keyspace(name: &str) -> Self {
        Self::refused(
            Status::UnknownKeyspace,
            format!("no keyspace is named `{name}`"),
        )
    }

    pub(crate) fn refused(status: Status, message: impl Into<String>) -> Self {
        Self::of(Outcome::because(status, message))
    }

    /// Returns the error of an unexpected reply: its outcome, or else `BAD_FRAME` with `message`.
    pub(crate) fn of_reply(body: ReplyBody, message: &str) -> Self {
        match body {
            ReplyBody::Outcome(outcome) => Self::of(outcome),
            _ => Self::refused(Status::BadFrame, message),
        }
    }

    /// Returns the error of a change of the topology that may have been made.
    pub(crate) fn of_change(outcome: Outcome) -> Self {
        Self::Indefinite(InDoubt {
            status: outcome.status,
            message: outcome.message,
            counts: outcome.counts,
            keyspace: KeyspaceId::TOPOLOGY,
            key: Key::new(Topology::KEY).expect("it has a few bytes"),
            op_id: OpId::ZERO,
        })
    }

    /// Returns the error of a request that can be sent again without harm.
    pub(crate) fn of(outcome: Outcome) -> Self {
        let Outcome {
            status,
            message,
            counts,
            ..
        } = outcome;
        match status {
            Status::ReadTimeout => Self::TimedOut { message, counts },
            status => Self::Refused {
                status,
                message,
                counts,
            },
        }
    }
}

impl From<KeyError> for Error {
    fn from(error: KeyError) -> Self {
        Self::refused(Status::InvalidKey, error.to_string())
    }
}

fn text(status: Status, message: &str) -> String {
    use dunlin_protocol::phrase::{HELD, IS_MERGING, LATE, NO_PLACE};
    // An error in the caller's own arguments is explained by its message alone.
    match (status, message) {
        (_, "") => status.sentence().to_owned(),
        (
            Status::InvalidArgument
            | Status::InvalidKey
            | Status::InvalidLevel
            | Status::Local
            | Status::PreconditionFailed,
            message,
        ) => message.to_owned(),
        (_, message)
            if [HELD, LATE, NO_PLACE].contains(&message) || message.contains(IS_MERGING) =>
        {
            message.to_owned()
        }
        (_, message) => format!("{} ({message})", status.sentence()),
    }
}

fn current_text(current: Stamp) -> String {
    if current.is_zero() {
        "the key has no value".to_owned()
    } else {
        format!("the current version is {current}")
    }
}

/// Why a client could not connect to a cluster.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// [`Options::contact_points`](crate::Options::contact_points) is empty.
    #[error("no contact point was given: name the address of at least one node")]
    NoContactPoints,
    /// There is no usable context file.
    #[cfg(feature = "context")]
    #[error(transparent)]
    Context(#[from] ContextError),
    /// An address is invalid, or its name cannot be resolved.
    #[error("cannot resolve the address `{address}`: {source}")]
    Address {
        /// The address as given.
        address: String,
        /// The error of the resolver.
        source: io::Error,
    },
    /// The client's certificates cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The client could not open a UDP socket.
    #[error("cannot open a UDP socket: {0}")]
    Socket(#[source] io::Error),
    /// The node does not have a certificate of the cluster's CA, or does not speak this protocol.
    #[error("{address} is not a node of this cluster: {reason}")]
    Untrusted {
        /// Address of the node.
        address: String,
        /// The error that TLS reports.
        reason: String,
    },
    /// The node's certificate has expired or is not valid yet.
    #[error("the certificate of {address} {reason}")]
    Expired {
        /// Address of the node.
        address: String,
        /// Which of the two.
        reason: &'static str,
    },
    /// The node refused this client.
    #[error("{address} refused the connection: {} ({message})", status.sentence())]
    Refused {
        /// Address of the node.
        address: String,
        /// The reason.
        status: Status,
        /// Details.
        message: String,
    },
    /// Another node answers at this address than the topology says.
    #[error("another node answers at {address}: the topology is out of date")]
    OtherNode {
        /// The address.
        address: String,
    },
    /// The node did not answer in time.
    #[error("no answer from {address}: {reason}")]
    Unreachable {
        /// Address of the node.
        address: String,
        /// What happened.
        reason: String,
    },
    /// The node's answer is not valid in this protocol.
    #[error("{address} does not speak this protocol: {source}")]
    Protocol {
        /// Address of the node.
        address: String,
        /// What is invalid.
        source: ProtocolError,
    },
}

/// An invalid message of a node.
#[derive(Debug, thiserror::Error)]
pub enum ProtocolError {
    /// The bytes are not a frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The frame is not a known message.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The topology cannot be decoded.
    #[error("cannot decode the topology: {0}")]
    Topology(#[from] rmp_serde::decode::Error),
    /// The topology contradicts itself.
    #[error(transparent)]
    InvalidTopology(#[from] InvalidTopology),
    /// The answer does not match the request.
    #[error("the answer does not match the request")]
    Unexpected,
}

impl ConnectError {
    /// Returns the stable code of the error.
    pub fn status(&self) -> Status {
        match self {
            Self::NoContactPoints | Self::Address { .. } => Status::InvalidArgument,
            #[cfg(feature = "context")]
            Self::Context(error) => error.status(),
            Self::Credentials(_) => Status::InvalidConfig,
            Self::Socket(_) => Status::Local,
            Self::Untrusted { .. } | Self::Expired { .. } => Status::Unauthenticated,
            Self::Refused { status, .. } => *status,
            Self::OtherNode { .. } | Self::Unreachable { .. } => Status::Connect,
            Self::Protocol { .. } => Status::BadFrame,
        }
    }

    /// Returns whether a retry, or another address, would end in the same way.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::OtherNode { .. } | Self::Address { .. } => false,
            Self::Refused { status, .. } => !status.is_retryable(),
            _ => true,
        }
    }

    /// Returns whether the node and this client will not accept each other until one is changed.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(
            self.status(),
            Status::Unauthenticated | Status::ClusterMismatch | Status::VersionMismatch
        )
    }

    /// Returns the outcome of a request that failed for this reason.
    pub(crate) fn to_outcome(&self) -> Outcome {
        let message = match self {
            // The request's error adds the sentence of the status.
            Self::Refused {
                address, message, ..
            } => format!("{address} refused the connection: {message}"),
            other => other.to_string(),
        };
        Outcome::because(self.status(), message)
    }

    /// Orders the errors of several addresses. The lowest one explains the most.
    pub(crate) fn vagueness(&self) -> u8 {
        match self {
            // This machine may lack only the family of this address.
            Self::Socket(_) => 2,
            error if error.is_final() => 0,
            _ => 1,
        }
    }
}

impl From<ConnectError> for Error {
    fn from(error: ConnectError) -> Self {
        Self::refused(error.status(), error.to_string())
    }
}

/// Size of the largest value that fits into a request with its key and attributes. Nodes may accept
/// less.
pub(crate) const MAX_VALUE: usize = dunlin_protocol::frame::MAX_BODY_LEN - 4 * Key::MAX_LEN;
