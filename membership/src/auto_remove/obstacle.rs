//! [`Obstacle`]: why no node is removed, and the way out.

use std::collections::BTreeSet;

use dunlin_protocol::message::Health;
use dunlin_protocol::{NodeId, NodeList};

use crate::changing::ChangeError;

/// Why a member that is down is not removed automatically.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Obstacle {
    /// These members are down.
    #[error("{} are down at once. Start them, or replace them with `dunlin node replace`", NodeList(.0))]
    SeveralDown(BTreeSet<NodeId>),
    /// This member is in maintenance.
    #[error("node {0} was drained for maintenance. Restart it, or run `dunlin node leave {0}`")]
    Drained(NodeId),
    /// The topology is in the middle of a change.
    #[error(
        "a join, leave, rebalancing or keyspace drop is in progress. If it needs the node that is down, start or replace that node"
    )]
    Rebalancing,
    /// The cluster has shrunk too far.
    #[error(
        "more than a third of the nodes would have been removed. Add a node, or set `dunlin node auto-remove --after` again"
    )]
    Limit,
    /// The member is the last one in this region.
    #[error(
        "the whole region {0:?} is down. If it is permanently lost, use `dunlin region remove`"
    )]
    RegionDown(String),
    /// The member is the last one in this zone.
    #[error("the whole zone {0:?} is down. If it is permanently lost, use `dunlin node replace`")]
    ZoneDown(String),
    /// The survivors may lack acknowledged writes of these keyspaces, or are no quorum.
    #[error("it is needed for a quorum of {0}. Start it, or see what `dunlin recover` advises")]
    Quorum(String),
    /// These keyspaces would have fewer replicas.
    #[error("{0} would have fewer replicas. Replace it with `dunlin node replace`")]
    Replicas(String),
    /// These keyspaces would be more exposed to the loss of such a failure domain.
    #[error("{0} would be spread less evenly over {1}. Replace it with `dunlin node replace`")]
    Spread(String, &'static str),
    /// There is no valid topology without the member.
    #[error(transparent)]
    Invalid(#[from] ChangeError),
    /// This survivor has sent no recent report.
    #[error("node {0} has not confirmed the outage. Check that node and the network")]
    Unconfirmed(NodeId),
    /// This survivor is in contact with the member.
    #[error("node {0} still reaches it. Check the network")]
    Reachable(NodeId),
    /// The first survivor has no contact with the second.
    #[error("node {0} cannot reach node {1} either. Check the network")]
    Partitioned(NodeId, NodeId),
    /// This survivor is not ready.
    #[error("node {} is {}, and all other nodes must be ready", .0, .1.word())]
    NotReady(NodeId, Health),
    /// Survivors run different releases, or the upgrade is not finished.
    #[error("an upgrade is in progress. Start or replace the node, and complete the upgrade")]
    Upgrading,
    /// This survivor lacks so many bytes.
    #[error("node {} needs {} MiB more disk space. Free some, or use `dunlin node replace`", .0, .1.div_ceil(1 << 20))]
    DiskSpace(NodeId, u64),
    /// This survivor does not know its free space.
    #[error(
        "node {0} cannot measure its free disk space. Use `dunlin node leave` or `dunlin node replace`"
    )]
    DiskUnknown(NodeId),
}

impl Obstacle {
    /// Returns the obstacle's stable name.
    pub fn word(&self) -> &'static str {
        match self {
            Self::SeveralDown(_) => "several_down",
            Self::Drained(_) => "drained",
            Self::Rebalancing => "rebalancing",
            Self::Limit => "limit",
            Self::RegionDown(_) => "region_down",
            Self::ZoneDown(_) => "zone_down",
            Self::Quorum(_) => "quorum",
            Self::Replicas(_) | Self::Invalid(_) => "replicas",
            Self::Spread(..) => "spread",
            Self::Unconfirmed(_) | Self::Reachable(_) | Self::Partitioned(..) => "unconfirmed",
            Self::NotReady(..) => "not_ready",
            Self::Upgrading => "upgrading",
            Self::DiskSpace(..) | Self::DiskUnknown(_) => "disk_space",
        }
    }
}
