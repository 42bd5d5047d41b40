//! [`Ids`]: the nodes that a configuration is for.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dunlin_protocol::NodeId;
use serde::{Deserialize, Serialize};

use super::ConfigProblem;

/// What stands for a node's id in the paths of a configuration for several nodes.
const ID: &str = "{id}";

/// The nodes that one process runs: a single id, or a list of them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected the id of a node, or a list of ids")]
pub enum Ids {
    /// A node that has the process for itself.
    One(u64),
    /// Nodes that share the process. Each has a thread of its own.
    Several(Vec<u64>),
}

impl From<&[NodeId]> for Ids {
    fn from(nodes: &[NodeId]) -> Self {
        match nodes {
            [node] => Self::One(node.0),
            nodes => Self::Several(nodes.iter().map(|node| node.0).collect()),
        }
    }
}

impl Ids {
    /// Returns the nodes in the order of their ports.
    pub(super) fn check(&self) -> Result<Vec<NodeId>, ConfigProblem> {
        let ids = match self {
            Self::One(id) => std::slice::from_ref(id),
            Self::Several(ids) => ids,
        };
        let different: BTreeSet<_> = ids.iter().collect();
        if ids.is_empty() || different.len() < ids.len() {
            return Err(ConfigProblem::Ids);
        }
        Ok(ids.iter().copied().map(NodeId).collect())
    }

    /// Returns a path that each of these nodes has for itself.
    pub fn own_path(&self, name: &str) -> PathBuf {
        match self {
            Self::One(_) => name.into(),
            Self::Several(_) => Path::new(ID).join(name),
        }
    }
}

/// Returns a node's own path. Fails if several nodes would have the same one.
pub(super) fn path_of(
    node: NodeId,
    nodes: &[NodeId],
    path: &Path,
    field: &'static str,
) -> Result<PathBuf, ConfigProblem> {
    let Some(text) = path.to_str().filter(|text| text.contains(ID)) else {
        return match nodes {
            [_] => Ok(path.to_owned()),
            _ => Err(ConfigProblem::SharedPath { field }),
        };
    };
    Ok(text.replace(ID, &node.to_string()).into())
}
