//! `Placement`: a topology, prepared for quick answers about who holds a key.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use dunlin_protocol::{Epoch, Extension, Key, KeyspaceId, PartitionId, PreferenceList, Topology};
use dunlin_protocol::{NodeId, ReplicaSet, Replicas};

/// The preference lists of one topology. A placement never changes. A new epoch has another one.
#[derive(Clone, Debug)]
pub struct Placement {
    topology: Arc<Topology>,
    extension: Option<Extension>,
    /// Each list once. With few members there are few lists, and they stay in the processor's
    /// cache.
    lists: Vec<(Arc<PreferenceList>, Replicas)>,
    /// For each assignment, the index of each partition's list.
    rows: Vec<Vec<u32>>,
    /// For each assignment, its partitions in groups. Only scans need them.
    groups: Vec<OnceLock<Vec<ReplicaGroup>>>,
    /// The list of the members that keep the topology.
    keepers: Arc<PreferenceList>,
    /// A number for the region of each member.
    regions: BTreeMap<NodeId, u16>,
}

/// Partitions whose replicas [have the same quorums](PreferenceList::has_quorums_of).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReplicaGroup {
    /// The partitions, in order.
    pub partitions: Vec<PartitionId>,
    /// The highest of their numbers.
    pub number: Epoch,
}

impl Placement {
    /// Creates the placement of a topology.
    ///
    /// # Panics
    /// If the topology is not [valid](Topology::validate). One that comes from outside is validated
    /// when it is decoded.
    pub fn new(topology: Arc<Topology>) -> Self {
        topology
            .validate()
            .expect("a topology is validated before it is adopted");
        let regions = topology.region_numbers();
        let (mut lists, mut places) = (Vec::new(), BTreeMap::new());
        let mut place = |replicas| {
            *places.entry(replicas).or_insert_with(|| {
                let list = PreferenceList::new(replicas).in_regions(&regions);
                lists.push((Arc::new(list), Replicas::clone(replicas)));
                lists.len() as u32 - 1
            })
        };
        let assignments = topology.assignments.iter();
        let rows = assignments.map(|a| a.partitions.iter().map(&mut place).collect());
        let rows = rows.collect();
        Self {
            keepers: Arc::new(PreferenceList::new(&topology.keepers).in_regions(&regions)),
            groups: vec![OnceLock::new(); topology.assignments.len()],
            regions,
            topology,
            extension: None,
            lists,
            rows,
        }
    }

    /// Adds the extension that belongs to the topology.
    #[must_use]
    pub fn extended(self, extension: Extension) -> Self {
        let extension = Some(extension);
        Self { extension, ..self }
    }

    /// The extension of the topology. Returns `None` if that is not known, because the topology
    /// came through a client.
    pub fn extension(&self) -> Option<&Extension> {
        self.extension.as_ref()
    }

    /// The epoch of the topology.
    pub fn epoch(&self) -> Epoch {
        self.topology.epoch
    }

    /// The topology.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// Whether two members are in one region.
    pub fn share_region(&self, one: NodeId, other: NodeId) -> bool {
        self.regions.get(&one) == self.regions.get(&other)
    }

    /// The replicas of a list that are in the region of a member.
    pub fn near(&self, list: &PreferenceList, member: NodeId) -> ReplicaSet {
        (0..list.nodes.len())
            .filter(|replica| self.share_region(list.nodes[*replica], member))
            .collect()
    }

    /// Prepares replicas of the topology for requests, whatever keyspaces have them.
    pub fn list_of(&self, replicas: &Replicas) -> PreferenceList {
        PreferenceList::new(replicas).in_regions(&self.regions)
    }

    /// Returns the partition of a key.
    pub fn partition_of(&self, keyspace: KeyspaceId, key: &Key) -> PartitionId {
        self.topology.partition_of(keyspace, key.as_bytes())
    }

    /// Returns the replicas of a partition, or `None` if there is no such keyspace or partition.
    pub fn preference_list(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> Option<&PreferenceList> {
        self.shared_list(keyspace, partition).map(|it| &**it)
    }

    /// Like [`preference_list`](Self::preference_list), for a caller that keeps the list.
    pub fn shared_list(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> Option<&Arc<PreferenceList>> {
        if keyspace == KeyspaceId::TOPOLOGY {
            return Some(&self.keepers);
        }
        self.shared(keyspace, partition).map(|it| &it.0)
    }

    /// Like [`Topology::replicas`], with far fewer cache misses.
    pub fn replicas(&self, keyspace: KeyspaceId, partition: PartitionId) -> Option<&Replicas> {
        if keyspace == KeyspaceId::TOPOLOGY {
            return Some(&self.topology.keepers);
        }
        self.shared(keyspace, partition).map(|it| &it.1)
    }

    /// Returns all partitions of a keyspace in groups, or `None` if there is no such keyspace.
    pub fn groups(&self, keyspace: KeyspaceId) -> Option<&[ReplicaGroup]> {
        let assignment = usize::from(self.topology.keyspace(keyspace)?.assignment);
        let row = &self.rows[assignment];
        let list_of = |it: PartitionId| &self.lists[row[usize::from(it.0)] as usize].0;
        let divide = || {
            let (mut groups, mut by_nodes) = (Vec::<ReplicaGroup>::new(), BTreeMap::new());
            for partition in self.topology.partitioning.all() {
                let list = list_of(partition);
                let mut nodes = list.nodes.to_vec();
                nodes.sort_unstable();
                let alike: &mut Vec<usize> = by_nodes.entry(nodes).or_default();
                let fits = |at: &&usize| list.has_quorums_of(list_of(groups[**at].partitions[0]));
                if let Some(&at) = alike.iter().find(fits) {
                    groups[at].partitions.push(partition);
                    groups[at].number = groups[at].number.max(list.number);
                } else {
                    alike.push(groups.len());
                    let (partitions, number) = (vec![partition], list.number);
                    groups.push(ReplicaGroup { partitions, number });
                }
            }
            groups
        };
        Some(self.groups[assignment].get_or_init(divide))
    }

    fn shared(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> Option<&(Arc<PreferenceList>, Replicas)> {
        let assignment = self.topology.keyspace(keyspace)?.assignment;
        let place = self.rows[usize::from(assignment)].get(usize::from(partition.0))?;
        self.lists.get(*place as usize)
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::{ChunkKey, KeyPrefix, UploadId};

    use super::*;
    use crate::founding::tests::founded;

    #[test]
    fn placement_says_what_the_topology_says() {
        let topology = Arc::new(founded("placement", 5));
        let placement = Placement::new(topology.clone());
        assert_eq!(placement.epoch(), Epoch(1));
        for keyspace in [KeyspaceId::SYSTEM, KeyspaceId::DEFAULT] {
            for partition in topology.partitioning.all() {
                let list = placement
                    .preference_list(keyspace, partition)
                    .expect("placed");
                let holders = topology.holders(keyspace, partition).expect("placed");
                let expected: Vec<_> = holders.map(|m| m.id).collect();
                assert_eq!(list.nodes, expected);
                let replicas = placement.replicas(keyspace, partition);
                assert_eq!(replicas, topology.replicas(keyspace, partition));
                assert_eq!(list.quorums.all().len(), 3);
            }
        }
    }

    #[test]
    fn unknown_keyspaces_and_partitions_have_no_replicas() {
        let placement = Placement::new(Arc::new(founded("placement", 3)));
        assert_eq!(
            placement.preference_list(KeyspaceId(9), PartitionId(0)),
            None
        );
        assert_eq!(
            placement.preference_list(KeyspaceId::DEFAULT, PartitionId(64)),
            None
        );
    }

    #[test]
    fn keys_go_to_the_partition_of_their_hash() {
        let placement = Placement::new(Arc::new(founded("placement", 3)));
        let key = Key::new("user:1").expect("a key");
        let partition = placement
            .topology()
            .partitioning
            .partition(KeyspaceId::DEFAULT, b"user:1");
        assert_eq!(placement.partition_of(KeyspaceId::DEFAULT, &key), partition);
    }

    #[test]
    fn keys_with_the_prefix_of_their_keyspace_share_a_partition() {
        let mut topology = founded("placement", 3);
        let id = KeyspaceId::DEFAULT;
        let keyspace = topology.keyspaces.iter_mut().find(|k| k.id == id);
        keyspace.expect("it exists").partition_by = KeyPrefix::new('/', 2).ok();
        let hash = |key: &[u8]| topology.partitioning.partition(id, key);
        for (key, hashed) in [
            ("a/b/c", "a/b"),
            ("a/b/d/e", "a/b"),
            ("a/b", "a/b"),
            ("a/c", "a/c"),
            ("a", "a"),
        ] {
            let partition = topology.partition_of(id, key.as_bytes());
            assert_eq!(partition, hash(hashed.as_bytes()), "{key}");
        }
        for (prefix, expected) in [
            ("a/b/", Some(hash(b"a/b"))),
            ("a/b/c", Some(hash(b"a/b"))),
            ("a/b", None),
            ("", None),
        ] {
            let partition = topology.partition_of_all(id, prefix.as_bytes());
            assert_eq!(partition, expected, "{prefix}");
        }
        assert_eq!(
            topology.partition_of_all(KeyspaceId::SYSTEM, b"a/b/c"),
            None
        );

        // The key of a chunk names its partition, although its hash may contain delimiters.
        let chunk = ChunkKey {
            partition: PartitionId(7),
            upload: UploadId(1),
            index: 0,
            hash: [b'/'; 32],
        };
        let chunk = chunk.to_key();
        let partition = topology.partition_of(id.chunks(), chunk.as_bytes());
        assert_eq!(partition, PartitionId(7));
        assert_eq!(
            topology.partition_of_all(id.chunks(), chunk.as_bytes()),
            None
        );
    }
}
