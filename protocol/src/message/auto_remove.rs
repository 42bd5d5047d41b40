//! The messages of auto-remove (docs/protocol.md 2.4). They came with version 3.

use serde::{Deserialize, Serialize};

use crate::id::{Epoch, NodeId};
use crate::message::client::Health;

/// A member's evidence for the removal of a node, and its own fitness for the rebalancing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OutageReport {
    /// The member's epoch.
    pub epoch: Epoch,
    /// The members that it cannot reach.
    pub down: Vec<NodeId>,
    /// How far its countdown is, if that is a single member.
    pub waited_millis: u64,
    /// Its state, unless it is ready.
    pub trouble: Option<Health>,
    /// The release that it runs.
    pub release: String,
    /// Whether that release knows a newer version than the cluster's.
    pub awaits_upgrade: bool,
    /// The size of its data directory.
    pub used_bytes: u64,
    /// The free space on its disk, if that can be measured.
    pub free_bytes: Option<u64>,
    /// How many bytes each member would copy of the partitions whose first surviving replica is
    /// here. `None` until the removal is planned.
    pub transfers: Option<Vec<(NodeId, u64)>>,
}

/// What auto-remove is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AutoRemoveState {
    /// It is turned off.
    #[default]
    Off,
    /// No node is down.
    Idle,
    /// A node is down, and will be removed unless it returns.
    Waiting,
    /// Nodes are down, and none can be removed safely.
    Blocked,
    /// The replicas of a removed node are being rebuilt.
    Removing,
}

impl AutoRemoveState {
    /// All states.
    pub const ALL: &[Self] = &[
        Self::Off,
        Self::Idle,
        Self::Waiting,
        Self::Blocked,
        Self::Removing,
    ];

    /// Returns the state's stable name.
    pub fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Idle => "idle",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
            Self::Removing => "removing",
        }
    }
}

/// What auto-remove will do and when, or why not, as one node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AutoRemoveStatus {
    /// The state.
    pub state: AutoRemoveState,
    /// How long a node must be down. `None` if auto-remove is off.
    pub after_millis: Option<u64>,
    /// The node that is being removed, or else the only one that is down.
    pub node: Option<NodeId>,
    /// The time until its removal, while waiting.
    pub remaining_millis: Option<u64>,
    /// A stable name for what blocks the removal, such as `several_down` or `disk_space`.
    pub reason: Option<String>,
    /// The automatically removed nodes that no new node has replaced.
    pub removed: Vec<NodeId>,
    /// A description for operators.
    pub text: String,
}

impl AutoRemoveStatus {
    /// Returns the status of a cluster that removes no nodes.
    pub fn off() -> Self {
        Self {
            text: "auto-remove is off".to_owned(),
            ..Self::default()
        }
    }
}
