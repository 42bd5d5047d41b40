//! What `dunlin recover` asks the survivors (docs/protocol.md 2.5). It came with version 4.

use serde::{Deserialize, Serialize};

use super::Unit;
use crate::id::NodeId;
use crate::key::Key;

/// What a node knows that bears on a recovery.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecoveryStatus {
    /// The nodes that keep calling it as members of this cluster, and that its topology lacks.
    pub strangers: Vec<NodeId>,
    /// Whether it has started too recently to know all strangers, or all undecided keys.
    pub is_starting: bool,
    /// Whether it has damaged replicas that cannot heal, and that it is not salvaging.
    pub is_stuck: bool,
    /// A page of the keys that have a pending proposal here, in order. Only the last is empty.
    pub undecided: Vec<(Unit, Key)>,
    /// Whether it has more such keys than it can list.
    pub has_unlisted: bool,
}
