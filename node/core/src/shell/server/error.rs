//! [`ServeError`]: why a node cannot start, or had to stop.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use dunlin_membership::{FoundingError, TopologyError};
use dunlin_protocol::phrase::SECOND_BOOTSTRAP;
use dunlin_protocol::{NodeId, Status};
use dunlin_storage::{FileError, OpenError};

use crate::shell::transport::tls::TlsError;

/// Why a node cannot start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The storage engine cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A small file of the data directory cannot be used.
    #[error("the data directory: {0}")]
    File(#[from] FileError),
    /// The data directory belongs to another node or cluster.
    #[error("the data directory belongs to {found}, but the configuration says {expected}")]
    Identity {
        /// Its owner.
        found: String,
        /// The owner that the configuration names.
        expected: String,
    },
    /// The data directory lost a file. Without it the node could break its promises.
    #[error(
        "the data directory of node {node} has lost its {what}, and without it could break what it \
         promised. Check that its volumes are mounted. Put back the exact files that it had when \
         the node last ran, not an older copy"
    )]
    Lost {
        /// The node.
        node: NodeId,
        /// The missing part.
        what: &'static str,
    },
    /// A folder of the data directory has none of its files.
    #[error(
        "the folder {folder}/ in the data directory of node {node} is empty: check that its volume is mounted. Nothing was changed. If the files are \
         lost, replace the node with `dunlin node replace {node}`, or delete the file MANIFEST to start with the rest, as damaged replicas"
    )]
    EmptyFolder {
        /// The node.
        node: NodeId,
        /// The folder's name.
        folder: &'static str,
    },
    /// The data directory is empty, and the configuration forbids a bootstrap.
    #[error(
        "the data directory of node {0} is empty, and `cluster.bootstrap` is false: check that its volume is mounted. If the volume is lost, \
         replace the node with `dunlin node replace {0}`. To create a new cluster, remove the setting"
    )]
    BootstrapForbidden(NodeId),
    /// A marker says that the node has run on another data directory.
    #[error(
        "node {node} has run on another data directory before, and this one is empty: check that \
         its volume is mounted. If the volume is lost, replace the node with `dunlin node replace \
         {node}`. To abandon the old cluster and create a new one, stop all its nodes, and delete \
         the marker of each founder, here {}",
        marker.display()
    )]
    Bootstrapped {
        /// The node.
        node: NodeId,
        /// The marker's file.
        marker: PathBuf,
    },
    /// A marker says that the data directory comes from a second bootstrap.
    #[error(
        "node {node} last ran on another data directory, and this one seems to come from {SECOND_BOOTSTRAP}: check that its volume is mounted. If \
         this is the right directory, delete {}",
        marker.display()
    )]
    SecondBootstrap {
        /// The node.
        node: NodeId,
        /// The marker's file.
        marker: PathBuf,
    },
    /// The data directory is an old copy, or a new one that replaces a lost one.
    #[error(
        "this data directory of node {node} lacks what the node acknowledged and promised, so the \
         node must not run on it: {why}. Check that its volume is mounted. Put back the exact \
         directory that the node last ran on, not an older copy. If it is lost, replace the node \
         with `dunlin node replace {node}`. If the whole cluster was restored from copies, delete \
         the file LIVES from every node's data directory before you start it"
    )]
    Disowned {
        /// The node.
        node: NodeId,
        /// The evidence.
        why: String,
    },
    /// The node already runs elsewhere, on the directory that this one was copied from.
    #[error(
        "node {node} runs already: {why}. A copy of its data directory must not run beside it. To look into the copy, use `dunlin verify --data`; to \
         let it take the node's place, stop the other process first"
    )]
    AlreadyRunning {
        /// The node.
        node: NodeId,
        /// The evidence.
        why: String,
    },
    /// The node is no member any more.
    #[error("node {0} has left the cluster")]
    Left(NodeId),
    /// The node is no founder, and its data directory is not that of a member.
    #[error(
        "node {0} is not in cluster.founders, and its data directory does not belong to a member: check that its volume is mounted. For a new node, `dunlin node join` creates one"
    )]
    NoMember(NodeId),
    /// The data directory cannot become that of a new member.
    #[error("node {node} cannot join with this data directory: {why}")]
    Joining {
        /// The node.
        node: NodeId,
        /// The reason.
        why: String,
    },
    /// The stored topology is not valid.
    #[error("the stored topology: {0}")]
    Topology(#[from] TopologyError),
    /// The founders are not valid.
    #[error("the cluster cannot be bootstrapped: {0}")]
    Founding(#[from] FoundingError),
    /// The file of a certificate cannot be read.
    #[error("{}: {source}", file.display())]
    ReadTls {
        /// The file.
        file: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The certificates cannot be used.
    #[error("{}: {source}", file.display())]
    Tls {
        /// The certificate's file.
        file: PathBuf,
        /// The problem.
        source: TlsError,
    },
    /// The node cannot listen on its address.
    #[error("cannot listen on {address} (UDP): {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The system refuses to start a thread, or to use the socket.
    #[error("cannot start: {0}")]
    System(#[source] io::Error),
}

impl ServeError {
    /// The status code of this error.
    pub fn status(&self) -> Status {
        match self {
            Self::Open(error) => error.status(),
            Self::File(error) => error.status(),
            Self::Identity { .. } | Self::Joining { .. } => Status::IdentityMismatch,
            Self::Left(_) => Status::LeftCluster,
            Self::Disowned { .. }
            | Self::BootstrapForbidden(_)
            | Self::Bootstrapped { .. }
            | Self::SecondBootstrap { .. } => Status::OldCopy,
            Self::AlreadyRunning { .. } => Status::AlreadyRunning,
            Self::Topology(error) => error.status(),
            Self::Lost { .. } | Self::EmptyFolder { .. } => Status::Corruption,
            Self::Founding(_) | Self::NoMember(_) | Self::ReadTls { .. } | Self::Tls { .. } => {
                Status::InvalidConfig
            }
            Self::Bind { source, .. } if source.kind() == io::ErrorKind::AddrInUse => {
                Status::AddressInUse
            }
            Self::Bind { .. } | Self::System(_) => Status::Local,
        }
    }
}
