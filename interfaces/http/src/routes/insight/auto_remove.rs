//! The part of `/v1/nodes` that says whether a dead node will be removed.

use dunlin_client::{AutoRemoveStatus, Topology};
use dunlin_protocol::Rights;
use serde::Serialize;
use utoipa::ToSchema;

/// What auto-remove will do and when, or why not.
#[derive(Serialize, ToSchema)]
pub(super) struct AutoRemove {
    /// `off`, `idle`, `waiting`, `blocked` or `removing`.
    state: &'static str,
    /// How long a node must be down. `null` if auto-remove is off.
    after_millis: Option<u64>,
    /// The node that is being removed, or else the only one that is down.
    node: Option<u64>,
    /// The time until its removal, while `waiting`.
    remaining_millis: Option<u64>,
    /// Why it is `blocked`, such as `several_down` or `disk_space`.
    reason: Option<String>,
    /// The automatically removed nodes that no new node has replaced.
    removed: Vec<u64>,
    /// A human-readable description.
    text: String,
}

impl AutoRemove {
    pub(super) fn new(status: AutoRemoveStatus, topology: &Topology, rights: &Rights) -> Self {
        let names = topology.live_keyspaces().map(|it| it.name.as_str());
        Self {
            state: status.state.word(),
            after_millis: status.after_millis,
            node: status.node.map(|it| it.0),
            remaining_millis: status.remaining_millis,
            reason: status.reason,
            removed: status.removed.iter().map(|it| it.0).collect(),
            text: rights.redact(status.text, names),
        }
    }
}
