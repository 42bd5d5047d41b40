//! `Assignment`: the replicas of all partitions, for one replication rule.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Holder, Replicas, Replication};
use crate::id::NodeId;

/// The replicas of all partitions, for one replication rule.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "Encoded", into = "Encoded")]
pub struct Assignment {
    /// The number of replicas that each partition should have. It has fewer if there are fewer
    /// members.
    pub factor: u8,
    /// The replicas of each partition, in order.
    pub partitions: Vec<Replicas>,
    /// In which regions they are, and which of them decide serial operations.
    pub replication: Replication,
}

/// What version 2 adds has fields of its own, which older clients skip. They would fail on a
/// longer tuple of [`Replicas`].
#[derive(Serialize, Deserialize)]
struct Encoded {
    factor: u8,
    partitions: Vec<Replicas>,
    #[serde(default, skip_serializing_if = "Replication::is_default")]
    replication: Replication,
    /// For each partition, a bit for each old and each new holder that is a follower.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    followers: Vec<(u32, u32)>,
}

impl Assignment {
    /// Creates an assignment that names no regions.
    pub fn new(factor: u8, partitions: Vec<Replicas>) -> Self {
        Self {
            factor,
            partitions,
            replication: Replication::default(),
        }
    }

    /// Returns the nodes that hold a partition, or shall hold one.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.partitions.iter().flat_map(Replicas::nodes).collect()
    }

    /// Leaves out what version 1 lacks, as its clients do. No node may count quorums by the rest.
    pub fn forget_regions(&mut self) {
        self.replication = Replication::default();
        let lists = self
            .partitions
            .iter_mut()
            .flat_map(|it| [Some(&mut it.old), it.new.as_mut()]);
        lists
            .flatten()
            .flatten()
            .for_each(|holder| holder.is_follower = false);
    }

    /// Whether it has something that version 1 lacks.
    pub fn is_regional(&self) -> bool {
        let mut holders = self
            .partitions
            .iter()
            .flat_map(|it| it.old.iter().chain(it.target()));
        !self.replication.is_default() || holders.any(|holder| holder.is_follower)
    }
}

impl From<Assignment> for Encoded {
    fn from(assignment: Assignment) -> Self {
        let bits = |holders: &[Holder]| {
            holders
                .iter()
                .rev()
                .fold(0, |bits, it| bits << 1 | u32::from(it.is_follower))
        };
        let of = |it: &Replicas| (bits(&it.old), it.new.as_deref().map_or(0, bits));
        let mut followers: Vec<_> = assignment.partitions.iter().map(of).collect();
        if followers.iter().all(|bits| *bits == (0, 0)) {
            followers.clear();
        }
        Self {
            factor: assignment.factor,
            partitions: assignment.partitions,
            replication: assignment.replication,
            followers,
        }
    }
}

impl TryFrom<Encoded> for Assignment {
    type Error = &'static str;

    fn try_from(encoded: Encoded) -> Result<Self, &'static str> {
        let Encoded {
            factor,
            mut partitions,
            replication,
            followers,
        } = encoded;
        if !followers.is_empty() && followers.len() != partitions.len() {
            return Err("the followers do not fit the partitions");
        }
        for (replicas, (old, new)) in partitions.iter_mut().zip(followers) {
            let new_holders = replicas.new.as_deref_mut().unwrap_or_default();
            for (holders, mut bits) in [(&mut *replicas.old, old), (new_holders, new)] {
                for holder in holders {
                    (holder.is_follower, bits) = (bits & 1 == 1, bits >> 1);
                }
            }
        }
        Ok(Self {
            factor,
            partitions,
            replication,
        })
    }
}
