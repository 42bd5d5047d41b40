//! [`Reports`]: which nodes coordinate requests, and which replicas they can use.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::message::{Health, NodeSummary};
use crate::topology::{PreferenceList, ReplicaSet};

/// What a request needs of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Access {
    /// The coordinator reaches it.
    Read,
    /// Also, it is not known to refuse writes.
    Write,
    /// Also, it has reported that it stores writes in time, in all its partitions.
    CertainWrite,
}

/// What a node says about itself and its peers.
#[derive(Clone, Debug)]
pub struct Report {
    health: Health,
    is_healthy: bool,
    has_old_topology: bool,
    has_hung_disk: bool,
    has_full_disk: bool,
    /// Whether clients' writes wait there after a rollback.
    pub(super) awaits_copies: bool,
    /// Whether it also refuses plain writes as a replica.
    awaits_sync: bool,
    pub(super) decides_serial: bool,
    /// The nodes that it reaches, including itself.
    pub(super) reaches: BTreeSet<NodeId>,
}

/// The reports of the nodes that have answered.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    all: BTreeMap<NodeId, Report>,
    only_coordinator: Option<NodeId>,
}

impl Report {
    /// How a node's reason begins if only its wall clock is wrong. It serves all requests.
    pub const CLOCK_DIFFERS: &str = "its machine's clock";
    /// How a node's reason begins if it serves all requests but serial ones.
    pub const REGIONAL_CLOCK: &str = "only its own region has confirmed its clock";
    /// How a node's reason begins if it cannot route requests, although it may still serve reads.
    pub const OLD_TOPOLOGY: &str = "it has not stored the newest topology yet";
    /// How a node's reason begins if its disk hangs.
    pub const DISK_HANGS: &str = "its disk has completed no write";
    /// How a node's reason begins if its disk is full, even if it is drained.
    pub const DISK_FULL: &str = "its disk is full";
    /// How a ready node's reason begins if its disk would be full under load.
    pub const NO_SPACE: &str = "its disk has no free space";
    /// How a ready node's reason begins if it or its clients are shedding load.
    pub const OVERLOADED: &str = "it is overloaded";

    /// Creates the report of a node that reaches these nodes.
    pub fn new(health: Health, reason: &str, reaches: BTreeSet<NodeId>) -> Self {
        Self {
            health,
            is_healthy: matches!(health, Health::Ready | Health::Drained)
                || reason.starts_with(Self::CLOCK_DIFFERS),
            has_old_topology: reason.starts_with(Self::OLD_TOPOLOGY),
            has_hung_disk: reason.starts_with(Self::DISK_HANGS),
            has_full_disk: health == Health::Full || reason.starts_with(Self::DISK_FULL),
            awaits_copies: crate::phrase::awaits_rollback(reason),
            awaits_sync: reason.contains(crate::phrase::AWAITS_SYNC),
            decides_serial: !reason.starts_with(Self::REGIONAL_CLOCK),
            reaches,
        }
    }

    /// Creates a report from the fields of a node's status.
    pub fn of_status(health: Health, reason: &str, members: &[NodeSummary]) -> Self {
        let alive = members.iter().filter(|member| member.alive);
        Self::new(health, reason, alive.map(|member| member.node).collect())
    }

    /// Whether the node stores writes in time, in all its partitions.
    pub fn is_healthy(&self) -> bool {
        self.is_healthy && self.takes_writes()
    }

    /// Whether the node stores nothing, not even a topology, and so takes no part in any change.
    pub fn is_stuck(&self) -> bool {
        self.health == Health::Failed || self.has_old_topology || self.has_hung_disk
    }

    /// Whether the node is not known to refuse writes, or to leave them unanswered.
    pub fn takes_writes(&self) -> bool {
        !self.is_stuck() && !self.has_full_disk
    }

    /// Whether the node serves clients.
    pub fn coordinates(&self) -> bool {
        match self.health {
            Health::Starting | Health::Drained | Health::Failed => false,
            Health::Ready | Health::Lagging | Health::Suspect | Health::Full => {
                !self.has_old_topology
            }
        }
    }
}

impl Reports {
    /// Adds the report of a node, or replaces it.
    pub fn insert(&mut self, node: NodeId, report: Report) {
        self.all.insert(node, report);
    }

    /// Counts only what this node can serve as the coordinator.
    #[must_use]
    pub fn through(mut self, node: NodeId, report: Report) -> Self {
        self.insert(node, report);
        self.only_coordinator = Some(node);
        self
    }

    /// Whether any coordinator can use a quorum of a partition.
    pub fn has_quorum(&self, list: &PreferenceList, access: Access) -> bool {
        self.coordinators()
            .any(|(_, it)| list.quorums.is_quorum(self.usable(it, list, access)))
    }

    pub(super) fn coordinators(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        let all = self.all.iter().map(|(node, report)| (*node, report));
        all.filter(|(node, report)| {
            report.coordinates() && self.only_coordinator.is_none_or(|only| only == *node)
        })
    }

    /// Whether a node has answered, or is reached by a node that has.
    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.all.contains_key(&node) || self.all.values().any(|it| it.reaches.contains(&node))
    }

    /// Returns the replicas of a partition that a coordinator can use.
    pub(super) fn usable(&self, by: &Report, list: &PreferenceList, access: Access) -> ReplicaSet {
        let serves = |node| match (access, self.all.get(node)) {
            (Access::Write | Access::CertainWrite, _) if by.awaits_copies => false,
            (Access::Write | Access::CertainWrite, Some(own)) if own.awaits_sync => false,
            (Access::Read, _) | (Access::Write, None) => true,
            (Access::Write, Some(own)) => own.takes_writes(),
            (Access::CertainWrite, own) => own.is_some_and(Report::is_healthy),
        };
        let nodes = list.nodes.iter().enumerate();
        let usable = nodes.filter(|(_, node)| by.reaches.contains(node) && serves(*node));
        usable.map(|(replica, _)| replica).collect()
    }
}
