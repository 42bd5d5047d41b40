//! [`Founding`]: this node's part in the bootstrap of a new cluster.

use dunlin_membership::{Pledge, RollCall, RollConflict};
use dunlin_protocol::{DataId, NodeId, Status};

use crate::core::holdings::Standing;

pub(super) struct Founding {
    pub(super) roll: RollCall,
    logged: Vec<RollConflict>,
}

impl Founding {
    /// Returns `None` if the cluster is already founded.
    pub(super) fn new(me: NodeId, data: DataId, standing: &Standing) -> Option<Self> {
        let topology = &standing.topology;
        (!topology.is_founded()).then(|| Self {
            roll: RollCall::at_version(me, data, topology.clone(), standing.extension.version),
            logged: Vec::new(),
        })
    }

    /// Records a founder's pledge. Logs each conflict once.
    pub(super) fn hear(&mut self, from: NodeId, data: DataId, pledge: Pledge) {
        if let Err(conflict) = self.roll.hear(from, data, pledge)
            && !self.logged.contains(&conflict)
        {
            error!("{conflict}");
            self.logged.push(conflict);
        }
    }

    /// Explains why the bootstrap has not finished.
    pub(super) fn obstacle(&self) -> (Status, String) {
        if let Some(conflict) = self.roll.conflict() {
            let status = match conflict {
                RollConflict::Directory { .. } => Status::IdentityMismatch,
                RollConflict::Version { .. } => Status::VersionMismatch,
                RollConflict::Pledge { .. } => Status::InvalidConfig,
            };
            return (status, conflict.to_string());
        }
        if self.roll.is_complete() {
            return (Status::NotReady, "the cluster is bootstrapping".to_owned());
        }
        let missing = Vec::from_iter(self.roll.waits_for().iter().map(ToString::to_string));
        let message = "the cluster is not bootstrapped yet: all founders must run at the same time for that. Still missing: node";
        let message = format!("{message} {}", missing.join(", node "));
        (Status::NotReady, message)
    }
}
