//! [`AdminError`]: why an operation on a cluster failed.

use std::collections::BTreeSet;

use dunlin_client::{ConnectError, Error};
use dunlin_protocol::phrase::STOP_NODE;
use dunlin_protocol::{NodeId, Status, TokenError};

use crate::core::Strangers;
use crate::shell::transport::tls::TlsError;

/// Why an operation on a cluster failed. The message says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// A request failed.
    #[error("{}", of_request(.0))]
    Request(#[from] Error),
    /// No node could be reached.
    #[error("{}", of_connect(.0))]
    Connect(#[from] ConnectError),
    /// A certificate cannot be created or used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A token of the HTTP interface cannot be created or read.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// Something failed on this machine.
    #[error("{0}")]
    Local(String),
    /// No node has told the cluster's time.
    #[error("no node reports the cluster time")]
    NoTime,
    /// No node has told its state.
    #[error("no node answers")]
    NoAnswer,
    /// A record of the keyspace `system` cannot be decoded.
    #[error("{record} is damaged: {why}")]
    Damaged {
        /// What the record holds.
        record: &'static str,
        /// The decoder's error.
        why: String,
    },
    /// The cluster has no issuer.
    #[error("the cluster cannot issue certificates: run `dunlin certificate delegate`")]
    NoIssuer,
    /// The issuer was deleted right after it was installed.
    #[error("somebody has deleted the cluster's issuer")]
    IssuerDeleted,
    /// No token has this name.
    #[error("there is no token `{0}`")]
    NoToken(String),
    /// The invitation is unknown, or has expired.
    #[error("{}", Status::InvitationEnded.sentence())]
    InvitationEnded,
    /// Another machine has used the invitation.
    #[error("{}", Status::InvitationUsed.sentence())]
    InvitationUsed,
    /// A new machine has presented the invitation of this member.
    #[error("the invitation is for node {0}: name its configuration with --config")]
    InvitationForMember(NodeId),
    /// A member has presented the invitation of a new machine.
    #[error("the invitation is for a new node: name its --address")]
    InvitationForNewNode,
    /// The member that was invited to fetch a certificate has left since.
    #[error("it is not a member")]
    InviteeLeft,
    /// The machine is a member already, under another address.
    #[error(
        "this machine has joined as node {node} with the address {address}: name that one, or let it leave with `dunlin node leave {node}` first"
    )]
    JoinedAlready {
        /// The member.
        node: NodeId,
        /// Its address.
        address: String,
    },
    /// Another member has the address of a new one.
    #[error(
        "node {node} has the address {address} already: if it is lost, let it leave with `dunlin node leave {node}` first"
    )]
    AddressTaken {
        /// The member that has it.
        node: NodeId,
        /// The address.
        address: String,
    },
    /// The node that was named is no member.
    #[error("node {0} is not a member of the cluster")]
    NoMember(NodeId),
    /// The node that should be replaced is alive.
    #[error(
        "node {0} is alive, or was a moment ago: let a new node join first, and then node {0} leave. If it has just failed, wait some \
         seconds, or add --force"
    )]
    StillAlive(NodeId),
    /// The node that should be given up is silent, but its peers reach it.
    #[error(
        "node {0} does not answer, but other nodes still reach it: wait some seconds, {STOP_NODE}"
    )]
    StillReached(NodeId),
    /// These nodes run as members, and the topology that would be recovered lacks them.
    #[error("{}", Strangers::explain(.0))]
    Strangers(BTreeSet<NodeId>),
    /// The region that should be given up has a node that is alive.
    #[error(
        "the region {region:?} is not lost: node {node} is alive, or was a moment ago. To retire a running region, take it out of each keyspace with `dunlin keyspace alter NAME --replicas`, and remove each of its nodes with `dunlin node leave`. That loses nothing"
    )]
    RegionAlive {
        /// The region.
        region: String,
        /// The node.
        node: NodeId,
    },
    /// The region that should be failed over has a node that is alive.
    #[error(
        "the region {region:?} is not down: node {node} answers, or other nodes still reach it. Stop all its nodes first. If it is healthy, `dunlin keyspace alter NAME --serial REGION` moves a home without loss"
    )]
    RegionUp {
        /// The region.
        region: String,
        /// The node.
        node: NodeId,
    },
    /// A node cannot show what a failover has abandoned there.
    #[error(
        "the writes on node {0} cannot be exported: {1}. Start or reconnect it, or give up what only it has with `--without-node {0}`"
    )]
    Unexported(NodeId, Box<Error>),
    /// The topology does not allow the change.
    #[error("{0}")]
    InvalidChange(String),
    /// The change would leave something without a quorum. The text says what, and the way out.
    #[error("{0}")]
    QuorumAtRisk(String),
    /// The nodes have different topologies at the moment.
    #[error("the topology is changing: try again in a moment")]
    TopologyChanging,
    /// What was asked for is in progress, but has not ended in time.
    #[error("{0}")]
    Unfinished(String),
}

impl AdminError {
    /// Returns the status code of this error.
    pub fn status(&self) -> Status {
        match self {
            Self::Request(error) => error.status(),
            Self::Connect(error) => error.status(),
            Self::Tls(_) | Self::Local(_) => Status::Local,
            Self::NoTime => Status::NotReady,
            Self::NoAnswer => Status::Connect,
            Self::Damaged { .. } | Self::Token(TokenError::Damaged(_)) => Status::Corruption,
            Self::NoIssuer => Status::InvalidConfig,
            Self::IssuerDeleted | Self::NoToken(_) => Status::NotFound,
            Self::InvitationEnded => Status::InvitationEnded,
            Self::InvitationUsed => Status::InvitationUsed,
            Self::InviteeLeft => Status::LeftCluster,
            Self::Token(TokenError::Name)
            | Self::InvitationForMember(_)
            | Self::InvitationForNewNode
            | Self::JoinedAlready { .. }
            | Self::AddressTaken { .. }
            | Self::NoMember(_)
            | Self::InvalidChange(_) => Status::InvalidArgument,
            Self::Token(TokenError::Taken)
            | Self::StillAlive(_)
            | Self::StillReached(_)
            | Self::Strangers(_)
            | Self::RegionUp { .. }
            | Self::RegionAlive { .. } => Status::PreconditionFailed,
            Self::Token(TokenError::TooMany) => Status::ValueTooLarge,
            Self::QuorumAtRisk(_) | Self::Unexported(..) => Status::Unavailable,
            Self::TopologyChanging => Status::StaleEpoch,
            Self::Unfinished(_) => Status::ReadTimeout,
        }
    }

    pub(super) fn local(error: impl ToString) -> Self {
        Self::Local(error.to_string())
    }
}

/// A write that may still take effect is named by its id, under which it can be repeated.
fn of_request(error: &Error) -> String {
    match error {
        Error::Indefinite(doubt) if !doubt.op_id.is_zero() => {
            format!("{error} Operation id: {}", doubt.op_id)
        }
        _ => error.to_string(),
    }
}

fn of_connect(error: &ConnectError) -> String {
    match error {
        ConnectError::Untrusted { .. }
        | ConnectError::OtherNode { .. }
        | ConnectError::Unreachable { .. } => format!("{error}. {}", error.status().sentence()),
        ConnectError::Expired { .. } => {
            format!(
                "{error}: create a new one with `dunlin certificate node`, or correct the clocks"
            )
        }
        // The message of each other error already says what to do.
        _ => error.to_string(),
    }
}
