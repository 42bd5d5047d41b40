//! [`ConfigError`]: why a configuration cannot be used.

use std::path::PathBuf;

use dunlin_membership::FoundingError;
use dunlin_protocol::{NodeId, PartitioningError, Status};

/// A configuration that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", file.display())]
pub struct ConfigError {
    /// The file.
    pub file: PathBuf,
    /// The problem.
    #[source]
    pub problem: ConfigProblem,
}

impl ConfigError {
    /// The status code of this error.
    pub fn status(&self) -> Status {
        Status::InvalidConfig
    }
}

/// The problem of a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigProblem {
    /// The file cannot be read.
    #[error("cannot be read: {0}")]
    Read(#[source] std::io::Error),
    /// The file is no valid TOML, or a field is unknown or has the wrong type. The message names
    /// line and field.
    #[error("{0}")]
    Syntax(String),
    /// A number is out of its range.
    #[error("{field} is {found}, but must lie between {least} and {most}")]
    Range {
        /// The field.
        field: &'static str,
        /// Its value.
        found: u64,
        /// Its minimum.
        least: u64,
        /// Its maximum.
        most: u64,
    },
    /// `id` names no node, or one of them twice.
    #[error("id: name at least one node, and each one once")]
    Ids,
    /// Several nodes have the same path.
    #[error("{field} must contain {{id}}, which stands for the id of each node")]
    SharedPath {
        /// The field.
        field: &'static str,
    },
    /// The number of partitions is not possible.
    #[error("cluster.partition_bits: {0}")]
    Partitioning(#[from] PartitioningError),
    /// The founders are not valid.
    #[error("cluster: {0}")]
    Founders(#[from] FoundingError),
    /// `listen` is missing, although other hosts have to reach the node.
    #[error(
        "`listen` is not set, but other hosts have to reach this node at {address}: set it to an address of this machine, \
         or to all of its addresses with listen = \"0.0.0.0:{port}\" (IPv4) or \"[::]:{port}\" (IPv4 and IPv6). The port is UDP"
    )]
    Listen {
        /// The node's public address.
        address: String,
        /// The port of this address.
        port: String,
    },
    /// The node is not among the founders, and does not say where it listens.
    #[error(
        "id {0} is not in cluster.founders. A node that joined later needs `listen`: `dunlin node join` writes its configuration"
    )]
    NoFounder(NodeId),
}

/// Checks that a number lies between `least` and `most`.
pub(super) fn in_range(
    field: &'static str,
    found: u64,
    least: u64,
    most: u64,
) -> Result<(), ConfigProblem> {
    if (least..=most).contains(&found) {
        Ok(())
    } else {
        Err(ConfigProblem::Range {
            field,
            found,
            least,
            most,
        })
    }
}
