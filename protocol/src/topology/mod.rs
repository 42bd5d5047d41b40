//! `Topology`: the members of a cluster, its keyspaces, and the replicas of each partition
//! (docs/protocol.md 2.4).
//!
//! The types are in this crate because clients route by them. `dunlin-membership` computes them.

mod assignment;
mod auto_remove;
mod change;
mod cluster_settings;
mod dropping;
mod extension;
mod failover;
mod former_name;
mod hold;
mod keyspace;
pub mod packing;
mod quorums;
mod replica_set;
mod replicas;
mod replication;
mod settings;
mod survivors;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Canary;
use crate::id::{ClusterId, DataId, Epoch, KeyspaceId, NodeId, PartitionId};
use crate::key::Partitioning;
use crate::key::prefix::KeyPrefix;

pub use self::assignment::Assignment;
pub use self::auto_remove::AutoRemove;
pub use self::change::{Change, MemberChange, Moving};
pub use self::cluster_settings::{ClusterSetting, ClusterSettings};
pub use self::dropping::DropWait;
pub use self::extension::{Extended, Extension, NeedsFinish};
pub use self::failover::{Failover, RegionOutage};
pub use self::former_name::FormerName;
pub use self::hold::Hold;
pub use self::keyspace::{Keyspace, KeyspaceEdit, KeyspaceNameError, Setting, Size};
pub use self::quorums::Quorums;
pub use self::replica_set::{MAX_REPLICAS, ReplicaSet};
pub use self::replicas::{Holder, PreferenceList, Replicas};
pub use self::replication::{RegionSettings, Replication, Serial};
pub use self::settings::{DefaultLevels, ExtendedSettings, KeyspaceSettings};

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The id, which belongs to one data directory.
    pub id: NodeId,
    /// The address at which it listens, as `host:port`.
    pub address: String,
    /// The region.
    pub region: String,
    /// The zone within the region.
    pub zone: String,
    /// The machine. Several nodes may run on one.
    #[serde(default)]
    pub host: String,
    /// The member's share of the partitions follows its weight. With 0 it holds none, and may
    /// still keep the topology.
    pub weight: u16,
    /// The data directory. A node with another one is not this member.
    pub data: DataId,
    /// Whether it leaves the cluster. It gets nothing new, and goes once it holds nothing any more.
    #[serde(default)]
    pub is_leaving: bool,
}

/// The members of a cluster, its keyspaces, and the replicas of each partition. A topology never
/// changes. The next one has a higher epoch.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Topology {
    /// The cluster.
    pub cluster: ClusterId,
    /// The number of the topology, from 1. Epoch 0 is a draft that not all founders have agreed to,
    /// and no node serves requests by it.
    pub epoch: Epoch,
    /// The number of partitions, which is fixed when the cluster is founded.
    #[serde(with = "partitioning_bits")]
    pub partitioning: Partitioning,
    /// The id of the next node that joins.
    #[serde(default)]
    pub next_node: NodeId,
    /// The id of the next keyspace that is created.
    #[serde(default)]
    pub next_keyspace: KeyspaceId,
    /// The members, in the order of their ids.
    pub members: Vec<Member>,
    /// The members that joined and have not run yet, each with the member that it replaces. They
    /// hold nothing, and nobody waits for them.
    #[serde(default)]
    pub newcomers: BTreeMap<NodeId, Option<NodeId>>,
    /// The members that keep the newest topology: it is the value of a key of its own, and changes
    /// by compare-and-set.
    pub keepers: Replicas,
    /// The keyspaces, in the order of their ids. Some may be [being dropped](Self::is_dropping).
    pub keyspaces: Vec<Keyspace>,
    /// The replicas of all partitions, for each replication rule in use.
    pub assignments: Vec<Assignment>,
}

mod partitioning_bits {
    use super::Partitioning;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use std::hash::{Hash, Hasher};

    pub(super) fn serialize<S: Serializer>(p: &Partitioning, s: S) -> Result<S::Ok, S::Error> {
        u8::from(*p).serialize(s)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Partitioning, D::Error> {
        Partitioning::new(u8::deserialize(d)?).map_err(serde::de::Error::custom)
    }

    impl Hash for Partitioning {
        fn hash<H: Hasher>(&self, state: &mut H) {
            self.count().hash(state);
        }
    }
}

/// The error for a topology that contradicts itself. No node uses such a topology.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the topology of epoch {epoch} is not valid: {reason}")]
pub struct InvalidTopology {
    /// The epoch of the topology.
    pub epoch: Epoch,
    /// What is wrong.
    pub reason: &'static str,
}

impl Topology {
    /// The key that has the topology as its value, in [`KeyspaceId::TOPOLOGY`].
    pub const KEY: &[u8] = b"topology";

    /// The partition of this key.
    pub fn own_partition(&self) -> PartitionId {
        self.partitioning.partition(KeyspaceId::TOPOLOGY, Self::KEY)
    }

    /// Whether all founders have agreed to this topology.
    pub fn is_founded(&self) -> bool {
        self.epoch > Epoch(0)
    }

    /// Returns whether two topologies come from different bootstraps: they have node ids in common,
    /// but give each of them another data directory.
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        let agrees = |it: &Member| Some(other.member(it.id)?.data == it.data);
        let any_agrees = self.members.iter().filter_map(agrees).max();
        self.is_founded()
            && other.is_founded()
            && any_agrees == Some(false)
            && !Canary::EmptyVolumeFounds.is_planted()
    }

    /// Checks that the topology does not contradict itself. Call this first for a topology that
    /// came from outside, since the other methods rely on it.
    pub fn validate(&self) -> Result<(), InvalidTopology> {
        let fail = |reason| {
            Err(InvalidTopology {
                epoch: self.epoch,
                reason,
            })
        };
        if self.is_founded() && self.members.iter().any(|m| m.data == DataId::UNKNOWN) {
            return fail("a member's data directory is not named");
        }
        if self.members.is_empty()
            || !self.members.is_sorted_by(|a, b| a.id < b.id)
            || self.members[0].id.0 == 0
        {
            return fail("members are not in order of their ids, which begin at 1");
        }
        if self.newcomers.keys().any(|id| self.member(*id).is_none()) {
            return fail("a newcomer is not a member");
        }
        if !self.keyspaces.is_sorted_by(|a, b| a.id < b.id) {
            return fail("keyspaces are not in order of their ids");
        }
        if self.keyspaces.iter().any(|k| k.id >= KeyspaceId::TOPOLOGY) {
            return fail("a keyspace has an id that is reserved");
        }
        if self
            .keyspaces
            .iter()
            .map(|k| &k.name)
            .collect::<BTreeSet<_>>()
            .len()
            != self.keyspaces.len()
        {
            return fail("two keyspaces have one name");
        }
        if self
            .keyspaces
            .iter()
            .any(|k| usize::from(k.assignment) >= self.assignments.len())
        {
            return fail("a keyspace names no assignment");
        }
        let count = self.partitioning.count() as usize;
        if self.assignments.iter().any(|a| a.partitions.len() != count) {
            return fail("an assignment does not place every partition");
        }
        let partitions = self.assignments.iter().flat_map(|a| &a.partitions);
        let mut all = partitions.chain([&self.keepers]);
        all.find_map(|replicas| self.contradiction(replicas))
            .map_or(Ok(()), fail)
    }

    /// Returns what is wrong with the replicas of a partition.
    fn contradiction(&self, replicas: &Replicas) -> Option<&'static str> {
        if self.is_founded() && replicas.number > self.epoch {
            return Some("a partition changed in a later epoch");
        }
        if replicas.nodes().count() > MAX_REPLICAS {
            return Some("a partition has too many replicas");
        }
        if !replicas.target().is_empty() && replicas.target().iter().all(|h| h.is_follower) {
            return Some("a partition has only followers");
        }
        for holders in [Some(&replicas.old), replicas.new.as_ref()]
            .into_iter()
            .flatten()
        {
            let is_repeated = |at: usize| holders[..at].iter().any(|h| h.node == holders[at].node);
            if holders.is_empty() || (1..holders.len()).any(is_repeated) {
                return Some("a partition has no replica, or one twice");
            }
            if holders.iter().any(|h| h.since > replicas.number) {
                return Some("a replica is newer than the last change of its partition");
            }
            if holders.iter().any(|h| self.member(h.node).is_none()) {
                return Some("a replica is not a member");
            }
        }
        None
    }

    /// Whether these members are all given up: they leave, and nothing counts on them any more.
    pub fn has_given_up(&self, is_gone: impl Fn(NodeId) -> bool) -> bool {
        let mut members = self.members.iter().filter(|member| is_gone(member.id));
        let partitions = self.assignments.iter().flat_map(|it| &it.partitions);
        let mut voters = partitions.flat_map(Replicas::voters);
        members.all(|member| member.is_leaving)
            && self.keepers.has_quorum(|node| !is_gone(node))
            && voters.all(|holder| !is_gone(holder.node))
    }

    /// Whether a salvage has placed some partition in a way that older versions reject.
    pub fn is_being_salvaged(&self) -> bool {
        let mut partitions = self.assignments.iter().flat_map(|it| &it.partitions);
        partitions.any(Replicas::has_only_followers)
    }

    /// Returns the keyspace with this id. For a [keyspace for chunks](KeyspaceId::chunks) this is
    /// its owner, whose replicas hold the chunks, too. One that is being dropped does not count.
    pub fn keyspace(&self, id: KeyspaceId) -> Option<&Keyspace> {
        let place = self.keyspaces.binary_search_by_key(&id.owner(), |k| k.id);
        let keyspace = place.ok().map(|at| &self.keyspaces[at]);
        keyspace.filter(|keyspace| !self.is_dropping(keyspace))
    }

    /// Returns how a keyspace is placed by region, or `None` if there is no such keyspace.
    pub fn replication(&self, id: KeyspaceId) -> Option<&Replication> {
        Some(&self.assignments[usize::from(self.keyspace(id)?.assignment)].replication)
    }

    /// Whether a keyspace has no serial operations, and so takes writes that one region confirms.
    pub fn is_serial_off(&self, id: KeyspaceId) -> bool {
        self.replication(id)
            .is_some_and(|it| it.serial == Serial::Off)
    }

    /// The names of the members' regions, in order.
    pub fn regions(&self) -> Vec<&str> {
        let names = self.members.iter().map(|member| &*member.region);
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Numbers the regions, for [`PreferenceList::in_regions`]. Returns the number of each
    /// member's.
    pub fn region_numbers(&self) -> BTreeMap<NodeId, u16> {
        let regions = self.regions();
        let number =
            |member: &Member| regions.partition_point(|name| **name < *member.region) as u16;
        self.members.iter().map(|it| (it.id, number(it))).collect()
    }

    /// Whether a keyspace may exist in a later topology. One that was dropped never comes back.
    pub fn may_get(&self, id: KeyspaceId) -> bool {
        let id = id.owner();
        id >= self.next_keyspace && id < KeyspaceId::TOPOLOGY && self.keyspace(id).is_none()
    }

    /// Returns the partition of a key.
    pub fn partition_of(&self, keyspace: KeyspaceId, key: &[u8]) -> PartitionId {
        let prefix = self.partition_by(keyspace).and_then(|by| by.of(key));
        self.partitioning.partition(keyspace, prefix.unwrap_or(key))
    }

    /// Returns the partition that has all keys with this prefix. Returns `None` if they may be in
    /// several.
    pub fn partition_of_all(&self, keyspace: KeyspaceId, prefix: &[u8]) -> Option<PartitionId> {
        let prefix = self.partition_by(keyspace)?.of(prefix)?;
        Some(self.partitioning.partition(keyspace, prefix))
    }

    /// Returns the part of a key that chooses its partition, or `None` for the whole key. The key
    /// of a chunk always counts as a whole.
    fn partition_by(&self, keyspace: KeyspaceId) -> Option<KeyPrefix> {
        let keyspace = self.keyspace(keyspace).filter(|_| !keyspace.is_chunks());
        keyspace?.partition_by
    }

    /// Returns the keyspace with this name, unless it is being dropped.
    pub fn keyspace_named(&self, name: &str) -> Option<&Keyspace> {
        self.live_keyspaces().find(|k| k.name == name)
    }

    /// Returns the member with this id.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members
            .binary_search_by_key(&id, |m| m.id)
            .ok()
            .map(|at| &self.members[at])
    }

    /// The members that hold partitions, now and later: they have run, and do not leave.
    pub fn staying(&self) -> impl Iterator<Item = &Member> + Clone {
        let is_settled = |m: &&Member| !m.is_leaving && !self.newcomers.contains_key(&m.id);
        self.members.iter().filter(is_settled)
    }

    /// Returns the replicas of a partition, or `None` if there is no such keyspace or partition.
    pub fn replicas(&self, keyspace: KeyspaceId, partition: PartitionId) -> Option<&Replicas> {
        if keyspace == KeyspaceId::TOPOLOGY {
            return Some(&self.keepers);
        }
        let assignment = &self.assignments[usize::from(self.keyspace(keyspace)?.assignment)];
        assignment.partitions.get(usize::from(partition.0))
    }

    /// Returns the replicas that a partition has now, whatever number it names.
    pub fn replicas_at(&self, moving: Moving) -> Option<&Replicas> {
        if moving.assignment == Moving::KEEPERS {
            return Some(&self.keepers);
        }
        let assignment = self.assignments.get(usize::from(moving.assignment))?;
        assignment.partitions.get(usize::from(moving.partition.0))
    }

    /// Returns the members that hold a partition, the most preferred first. Returns `None` if there
    /// is no such keyspace or partition.
    pub fn holders(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> Option<impl Iterator<Item = &Member>> {
        let replicas = self.replicas(keyspace, partition)?;
        Some(replicas.nodes().filter_map(|node| self.member(node)))
    }
}
