//! The first message in each direction of a connection.

use serde::{Deserialize, Serialize};

use crate::id::{BootNumber, ClusterId, Epoch, NodeId};
use crate::time::Millis;
use crate::version::Version;

/// One life of a data directory, from opening to closing. Peers remember the last life of each
/// node, so that they can refuse an old copy of the directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Life {
    /// How often the directory was opened, with this time.
    pub boot: BootNumber,
    /// A random number. Without it, an old copy could reach the boot number of the original and
    /// pass for it.
    pub id: u64,
    /// The mark of the hybrid clock in the directory when it was opened. The mark rises while a
    /// node runs.
    pub mark: Millis,
}

/// The first message of the side that opens a stream. It is read before a version is agreed on, so
/// neither it nor [`Welcome`] can ever get another field.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest and the newest version that the sender supports.
    pub versions: (Version, Version),
    /// The cluster that the sender expects, or `None` if a client does not know it yet.
    pub cluster: Option<ClusterId>,
    /// The sender's id, or `None` if it is a client.
    pub node: Option<NodeId>,
    /// The present life of a node's data directory. All zero for a client.
    pub life: Life,
    /// The binary and its version, for logs. Tokens such as the [origin](Self::origin) may follow.
    pub agent: String,
}

impl Hello {
    /// Creates a hello that offers all versions of this binary.
    pub fn new(cluster: Option<ClusterId>, node: Option<(NodeId, Life)>) -> Self {
        Self {
            versions: (Version::OLDEST, Version::NEWEST),
            cluster,
            node: node.map(|(id, _)| id),
            life: node.map(|(_, life)| life).unwrap_or_default(),
            agent: concat!("dunlin/", env!("CARGO_PKG_VERSION")).to_owned(),
        }
    }
}

/// A node's answer to a [`Hello`]. If the node refuses, it closes the connection instead, with the
/// status as error code.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Welcome {
    /// The version that both sides use from here on.
    pub version: Version,
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The id of the node.
    pub node: NodeId,
    /// The present life of its data directory.
    pub life: Life,
    /// The node's epoch.
    pub epoch: Epoch,
    /// The node's physical clock.
    pub now: Millis,
    /// Maximum length in bytes of a value. So a client can refuse a larger one before it sends it.
    pub max_value_len: u64,
}
