//! `Failover`: keyspaces that run without a region until it is restored (docs/protocol.md 2.10).

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Assignment, Member, Serial, Topology};
use crate::id::{Epoch, KeyspaceId, NodeId};
use crate::time::Millis;

/// Says that an assignment has given up its replicas in a region, whose nodes stay members.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Failover {
    /// The region.
    pub region: String,
    /// The epoch of the failover, or of the last loss since. An export from before is incomplete.
    pub epoch: Epoch,
    /// When it was decided.
    pub at: Millis,
    /// The survivors have all that the region stored before this time, or something newer.
    pub complete: Millis,
    /// Whether the region was the home, and becomes the home again.
    pub was_home: bool,
    /// Whether the region has new replicas, which are still copying.
    pub is_restoring: bool,
}

impl Failover {
    /// Whether the region may have writes that the cluster lacks, and that were not exported. That
    /// happens again if the sources of a restore are lost.
    pub fn awaits_export(&self) -> bool {
        !self.is_restoring || self.complete == Millis::NONE
    }
}

impl fmt::Display for Failover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.is_restoring && self.awaits_export() {
            "left with an older copy, because its restore has lost its sources: run `dunlin region restore NAME` again"
        } else if self.is_restoring {
            "being restored: its homes move back once it has copied the data"
        } else {
            "suspended after a failover: once its nodes are back, run `dunlin region restore NAME`"
        };
        write!(f, "the region {:?} is {state}", self.region)
    }
}

/// What the outage of a region does to a keyspace, from the best case to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RegionOutage {
    /// It keeps its quorums.
    Available,
    /// It has no serial operations, and the other regions serve local levels.
    LocalLevels,
    /// It needs a failover, which loses no quorum write.
    Failover,
    /// It needs a failover, which loses the unreplicated writes.
    LossyFailover,
    /// It has to wait for the region.
    Unavailable,
}

impl RegionOutage {
    /// Whether a failover applies to the keyspace.
    pub fn needs_failover(self) -> bool {
        matches!(self, Self::Failover | Self::LossyFailover)
    }

    /// Returns a stable word for it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::LocalLevels => "local-levels",
            Self::Failover => "failover",
            Self::LossyFailover => "lossy-failover",
            Self::Unavailable => "unavailable",
        }
    }
}

impl Assignment {
    /// Returns its failover, unless the region is being restored.
    pub fn suspension(&self) -> Option<&Failover> {
        self.replication
            .failover
            .as_ref()
            .filter(|it| !it.is_restoring)
    }
}

impl Topology {
    /// Returns the latest failover whose region is suspended. At most one region is.
    pub fn suspension(&self) -> Option<&Failover> {
        let all = self.assignments.iter().filter_map(Assignment::suspension);
        all.max_by_key(|it| it.epoch)
    }

    /// Returns the failover of a keyspace, while its region is suspended.
    pub fn suspension_of(&self, keyspace: KeyspaceId) -> Option<&Failover> {
        self.assignments[usize::from(self.keyspace(keyspace)?.assignment)].suspension()
    }

    /// Returns the latest failover of a region that [awaits an export](Failover::awaits_export).
    pub fn unexported(&self, region: &str) -> Option<&Failover> {
        let all = self
            .assignments
            .iter()
            .flat_map(|it| &it.replication.failover);
        all.filter(|it| it.region == region && it.awaits_export())
            .max_by_key(|it| it.epoch)
    }

    /// Returns the failover of a keyspace, while it awaits an export.
    pub fn unexported_of(&self, keyspace: KeyspaceId) -> Option<&Failover> {
        let failover = self.replication(keyspace)?.failover.as_ref();
        failover.filter(|it| it.awaits_export())
    }

    /// The [staying](Self::staying) members outside the suspended region. If none of those can
    /// hold data, the suspended ones count too.
    pub fn active(&self) -> impl Iterator<Item = &Member> + Clone {
        let is_spare = |region: &&String| {
            self.staying()
                .any(|it| it.weight > 0 && it.region != **region)
        };
        let suspended = self.suspension().map(|it| &it.region).filter(is_spare);
        self.staying()
            .filter(move |it| Some(&it.region) != suspended)
    }

    /// Whether a node is a member in this region.
    pub fn is_in(&self, node: NodeId, region: &str) -> bool {
        self.member(node).is_some_and(|it| it.region == region)
    }

    /// Returns what the outage of a region does to an assignment, if the keepers survive it.
    pub fn outage(&self, assignment: &Assignment, region: &str) -> RegionOutage {
        let (rule, is_left) = (&assignment.replication, |node| !self.is_in(node, region));
        let is_pinned = rule.regions.keys().eq([region]);
        let lacking = assignment
            .partitions
            .iter()
            .filter(|it| !it.has_quorum(is_left));
        let each = lacking.map(|replicas| {
            if is_pinned || !replicas.voters().any(|it| is_left(it.node)) {
                RegionOutage::Unavailable
            } else if rule.serial == Serial::Off {
                RegionOutage::LocalLevels
            } else if replicas.meets_every_quorum(is_left) {
                RegionOutage::Failover
            } else {
                RegionOutage::LossyFailover
            }
        });
        each.max().unwrap_or(RegionOutage::Available)
    }
}
