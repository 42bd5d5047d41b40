//! `Founders`: the members with which a cluster begins.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::{
    Assignment, ClusterId, Epoch, Keyspace, KeyspaceId, Member, NodeId, Partitioning, Replicas,
    Topology,
};

use crate::keepers::choose_keepers;
use crate::proposal::{ProposalError, propose};
use crate::topology_codec::encode_topology;

/// Founders exchange their drafts plain. This is half of the largest frame.
const MAX_DRAFT_BYTES: usize = 2 << 20;

/// The epoch in which a cluster is founded.
const FIRST: Epoch = Epoch(1);

/// The founders of a cluster, from the configuration of each of them.
///
/// Every founder computes a draft of the first topology from this list, and equal lists give equal
/// drafts. A [`RollCall`](crate::RollCall) then adds the founders' data directories and makes the
/// draft the topology of epoch 1.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Founders {
    /// The name of the cluster. Clusters with different names are different, even with the same
    /// ids.
    pub name: String,
    /// The founders, in any order.
    pub members: Vec<Member>,
    /// The number of partitions, which never changes.
    pub partitioning: Partitioning,
}

/// Why a list of founders cannot bootstrap a cluster.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FoundingError {
    /// The list is empty.
    #[error("a cluster needs at least one founder")]
    NoFounders,
    /// The name is empty, or has more than [`Founders::MAX_TEXT`] bytes.
    #[error("a cluster's name has 1 to {} bytes", Founders::MAX_TEXT)]
    Name,
    /// A founder has the id 0.
    #[error("node ids begin at 1")]
    ZeroId,
    /// Two founders have the same id.
    #[error("node id {0} is named twice")]
    DuplicateId(NodeId),
    /// An address is not `host:port`.
    #[error("the address {address:?} of node {id} is not host:port")]
    Address {
        /// The founder.
        id: NodeId,
        /// The address.
        address: String,
    },
    /// Two founders have the same address.
    #[error("address {0:?} is named twice")]
    DuplicateAddress(String),
    /// A region or zone has more than [`Founders::MAX_TEXT`] bytes.
    #[error(
        "the region, the zone and the host of node {id} have at most {} bytes",
        Founders::MAX_TEXT
    )]
    Place {
        /// The founder.
        id: NodeId,
    },
    /// No longer returned: a member of weight 0 holds no partitions, and may keep the topology.
    #[error("the weight of node {0} must be at least 1")]
    ZeroWeight(NodeId),
    /// There is no assignment of partitions to these founders.
    #[error(transparent)]
    Proposal(#[from] ProposalError),
    /// There are so many partitions and replicas that the topology would not fit into a message.
    #[error(
        "the topology would have {len} bytes or more, and the maximum is {MAX_DRAFT_BYTES}: use fewer partitions or replicas"
    )]
    TooLarge {
        /// The number of bytes that it would have, or more.
        len: usize,
    },
}

impl Founders {
    /// Maximum length of names, regions, zones and addresses, in bytes.
    pub const MAX_TEXT: usize = 255;

    /// Checks that the list can bootstrap a cluster.
    pub fn validate(&self) -> Result<(), FoundingError> {
        if self.members.is_empty() {
            return Err(FoundingError::NoFounders);
        }
        if self.name.is_empty() || self.name.len() > Self::MAX_TEXT {
            return Err(FoundingError::Name);
        }
        let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for member in &self.members {
            check_member(member)?;
            if !ids.insert(member.id) {
                return Err(FoundingError::DuplicateId(member.id));
            }
            if !addresses.insert(&member.address) {
                return Err(FoundingError::DuplicateAddress(member.address.clone()));
            }
        }
        Ok(())
    }

    /// Returns a hash of the cluster's name, the number of partitions and the founders' ids. It
    /// leaves out addresses, zones and weights, because these may change between two runs of the
    /// same cluster.
    pub fn founders_hash(&self) -> [u8; 32] {
        let ids: BTreeSet<_> = self.members.iter().map(|m| m.id).collect();
        let mut hasher = blake3::Hasher::new_derive_key("dunlin founders 1");
        // With its length in front, no part of the name can pass for ids.
        hasher
            .update(&(self.name.len() as u64).to_le_bytes())
            .update(self.name.as_bytes());
        hasher.update(&[u8::from(self.partitioning)]);
        for id in ids {
            hasher.update(&id.0.to_le_bytes());
        }
        *hasher.finalize().as_bytes()
    }

    /// Returns the id of the cluster. It comes from [`founders_hash`](Self::founders_hash), so
    /// different founders found different clusters.
    pub fn cluster(&self) -> ClusterId {
        let hash = blake3::derive_key("dunlin cluster id 1", &self.founders_hash());
        let mut first = [0; 16];
        first.copy_from_slice(&hash[..16]);
        ClusterId(u128::from_le_bytes(first))
    }

    /// Returns the draft of the first topology, with epoch 0. It has the keyspaces `system` and
    /// `default`. Each partition is on `factor` founders, or on all if there are fewer.
    pub fn draft(&self, factor: u8) -> Result<Topology, FoundingError> {
        self.validate()?;
        let mut members = self.members.clone();
        members.sort_unstable_by_key(|m| m.id);
        // Every replica takes at least a byte. If even that is too much, do not compute a proposal.
        let least = self.partitioning.count() as usize * usize::from(factor).min(members.len());
        if least >= MAX_DRAFT_BYTES {
            return Err(FoundingError::TooLarge { len: least });
        }
        let lists = propose(self.partitioning, &members, factor, &[])?;
        let founded = |list: Vec<NodeId>| Replicas::founded(FIRST, list);
        let assignment = Assignment::new(factor, lists.into_iter().map(founded).collect());
        let topology = Topology {
            cluster: self.cluster(),
            epoch: Epoch(0),
            partitioning: self.partitioning,
            next_node: NodeId(members.last().map_or(0, |m| m.id.0) + 1),
            newcomers: BTreeMap::new(),
            next_keyspace: KeyspaceId(KeyspaceId::DEFAULT.0 + 1),
            keepers: Replicas::founded(FIRST, choose_keepers(&members, &[])),
            members,
            keyspaces: vec![
                Keyspace::new(KeyspaceId::SYSTEM, "system", 0),
                Keyspace::new(KeyspaceId::DEFAULT, "default", 0),
            ],
            assignments: vec![assignment],
        };
        match encode_topology(&topology).len() {
            len if len > MAX_DRAFT_BYTES => Err(FoundingError::TooLarge { len }),
            _ => Ok(topology),
        }
    }
}

/// Checks what a member says of itself.
pub(crate) fn check_member(member: &Member) -> Result<(), FoundingError> {
    let id = member.id;
    let places = [&member.region, &member.zone, &member.host];
    if id.0 == 0 {
        Err(FoundingError::ZeroId)
    } else if !is_address(&member.address) {
        let address = member.address.clone();
        Err(FoundingError::Address { id, address })
    } else if places.iter().any(|text| text.len() > Founders::MAX_TEXT) {
        Err(FoundingError::Place { id })
    } else {
        Ok(())
    }
}

fn is_address(address: &str) -> bool {
    address.len() <= Founders::MAX_TEXT
        && address.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
        })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use dunlin_protocol::DataId;
    use proptest::prelude::*;

    /// Creates the founders 1 to `count`, each in its own zone.
    pub(crate) fn founders(name: &str, count: u64) -> Founders {
        let member = |id| Member {
            id: NodeId(id),
            address: format!("127.0.0.1:{}", 7399 + id),
            region: "local".into(),
            zone: format!("z{id}"),
            host: format!("h{id}"),
            weight: 128,
            data: DataId(1000 + u128::from(id)),
            is_leaving: false,
        };
        let partitioning = Partitioning::new(6).expect("in range");
        Founders {
            name: name.into(),
            members: (1..=count).map(member).collect(),
            partitioning,
        }
    }

    /// Creates the topology of a cluster with such founders.
    pub(crate) fn founded(name: &str, count: u64) -> Topology {
        Topology {
            epoch: Epoch(1),
            ..founders(name, count).draft(3).expect("drafted")
        }
    }

    #[test]
    fn every_founder_makes_the_same_first_epoch() {
        let one = founders("dev", 5);
        let mut other = one.clone();
        other.members.reverse();
        let (one, other) = (
            one.draft(3).expect("founded"),
            other.draft(3).expect("founded"),
        );
        assert_eq!(encode_topology(&one), encode_topology(&other));
        one.validate().expect("valid");
        assert_eq!(one.epoch, Epoch(0));
        assert_eq!(
            one.keyspace_named("default").map(|k| k.id),
            Some(KeyspaceId::DEFAULT)
        );
        assert_eq!(
            one.keyspace_named("system").map(|k| k.id),
            Some(KeyspaceId::SYSTEM)
        );
        let lengths = |topology: &Topology| {
            let lists = topology.assignments[0].partitions.iter();
            lists.map(|r| r.old.len()).collect::<BTreeSet<_>>()
        };
        assert_eq!(lengths(&one), [3].into());
        let two = founders("dev", 2).draft(3).expect("founded");
        assert_eq!(lengths(&two), [2].into());
    }

    #[test]
    fn cluster_is_the_same_for_ever() {
        assert_eq!(founders("dev", 3).cluster().to_string(), GOLDEN);
    }

    #[test]
    fn addresses_may_change_and_founders_not() {
        let list = founders("dev", 3);
        let mut moved = list.clone();
        moved.members[1].address = "[::1]:9000".into();
        moved.members[1].zone = "elsewhere".into();
        moved.members[1].weight = 7;
        assert_eq!(moved.founders_hash(), list.founders_hash());

        let mut renumbered = list.clone();
        renumbered.members[2].id = NodeId(4);
        let mut finer = list.clone();
        finer.partitioning = Partitioning::DEFAULT;
        let others = [
            renumbered,
            finer,
            founders("dew", 3),
            founders("dev", 4),
            founders("de", 3),
            founders("dev", 2),
        ];
        let mut clusters: BTreeSet<_> = others.iter().map(Founders::cluster).collect();
        clusters.insert(list.cluster());
        assert_eq!(clusters.len(), 7);
    }

    #[test]
    fn contradictory_lists_found_nothing() {
        let check = |change: fn(&mut Founders), expected: FoundingError| {
            let mut list = founders("dev", 3);
            change(&mut list);
            assert_eq!(list.draft(3).err(), Some(expected));
        };
        check(|f| f.members.clear(), FoundingError::NoFounders);
        check(|f| f.name.clear(), FoundingError::Name);
        check(|f| f.name = "x".repeat(256), FoundingError::Name);
        check(|f| f.members[0].id = NodeId(0), FoundingError::ZeroId);
        check(
            |f| f.members[0].id = NodeId(3),
            FoundingError::DuplicateId(NodeId(3)),
        );
        check(|f| f.members[0].address = f.members[1].address.clone(), {
            FoundingError::DuplicateAddress("127.0.0.1:7401".into())
        });
        check(
            |f| f.members.iter_mut().for_each(|member| member.weight = 0),
            FoundingError::Proposal(ProposalError::NoMembers),
        );
        check(
            |f| f.members[2].zone = "x".repeat(256),
            FoundingError::Place { id: NodeId(3) },
        );
        assert_eq!(
            founders("dev", 3).draft(0).err(),
            Some(FoundingError::Proposal(ProposalError::Factor(0)))
        );
        for address in [
            "",
            "host",
            ":7400",
            "host:",
            "host:0",
            "host:70000",
            "host:port",
        ] {
            let mut list = founders("dev", 3);
            list.members[0].address = address.into();
            let expected = FoundingError::Address {
                id: NodeId(1),
                address: address.into(),
            };
            assert_eq!(list.validate(), Err(expected));
        }
    }

    #[test]
    fn topology_that_could_not_be_sent_is_not_founded() {
        let mut list = founders("dev", 32);
        list.partitioning = Partitioning::new(16).expect("in range");
        assert!(matches!(
            list.draft(32),
            Err(FoundingError::TooLarge { .. })
        ));
    }

    proptest! {
        #[test]
        fn other_lists_found_other_clusters(
            a in ("[a-c]{1,3}", prop::collection::btree_set(1u64..6, 1..4)),
            b in ("[a-c]{1,3}", prop::collection::btree_set(1u64..6, 1..4)),
        ) {
            let cluster = |(name, ids): &(String, BTreeSet<u64>)| {
                let mut list = founders(name, 5);
                list.members.retain(|m| ids.contains(&m.id.0));
                list.cluster()
            };
            prop_assert_eq!(a == b, cluster(&a) == cluster(&b));
        }
    }

    const GOLDEN: &str = "f3d3d3ae04f1615bdd2834cac0554742";
}
