//! `Change`: what somebody wants changed in the topology.

use serde::{Deserialize, Serialize};

use crate::access::rights::Right;
use crate::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use crate::topology::{Member, Setting};

/// A change of the topology (docs/protocol.md 2.4).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// A new node joins. It gets an id that no member ever had, and holds nothing until it settles.
    Join(Member),
    /// A member leaves. It stays until others hold everything that it holds.
    Leave(NodeId),
    /// A new node takes the place of a member that will not come back, once it settles.
    Replace {
        /// The member.
        gone: NodeId,
        /// The new node, which gets an id that no member ever had.
        by: Member,
    },
    /// A member is elsewhere, or gets another share of the partitions.
    Set {
        /// The member.
        node: NodeId,
        /// What changes.
        to: MemberChange,
    },
    /// Members are lost for good, and perhaps a majority of replicas with them. The others continue
    /// with what they have. Without any member, the node that is asked gives up its damaged
    /// replicas that cannot heal.
    Recover {
        /// The members.
        gone: Vec<NodeId>,
        /// The epoch of the topology for which this was decided.
        epoch: Epoch,
    },
    /// New nodes are running, and get their share of the partitions.
    Settle(Vec<NodeId>),
    /// A member has copied partitions that it shall hold.
    Copied {
        /// The member.
        node: NodeId,
        /// The partitions.
        partitions: Vec<Moving>,
    },
    /// A member may have lost something of these partitions, and begins anew. This needs other
    /// old replicas that have a part in every quorum.
    Renew {
        /// The member.
        node: NodeId,
        /// The partitions. A replica that began after the number is a new one already.
        partitions: Vec<Moving>,
    },
    /// A keyspace is created. It gets an id that no keyspace ever had. If there is one with this
    /// name and these settings, nothing changes.
    CreateKeyspace {
        /// The name.
        name: String,
        /// The settings that differ from the defaults.
        settings: Vec<Setting>,
    },
    /// A keyspace is dropped, with all its keys. The reply comes once its name is free. It is
    /// `TIMEOUT` while the drop waits for members.
    DropKeyspace(KeyspaceId),
    /// Settings of a keyspace change. The others stay.
    AlterKeyspace {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The settings that change.
        settings: Vec<Setting>,
    },
}

impl Change {
    /// The epoch of a [`Recover`](Self::Recover) that changes no topology. It tells a member that
    /// an operator has accepted a loss, so that the member saves what it can. No topology has this
    /// epoch, so releases that would erase their damaged replicas refuse it.
    pub const ANNOUNCED: Epoch = Epoch(u64::MAX);
}

impl Change {
    /// Returns the right that a client needs for this change, and where.
    pub fn needs(&self) -> (KeyspaceId, Right) {
        match self {
            Self::DropKeyspace(keyspace) => (*keyspace, Right::Admin),
            Self::AlterKeyspace { keyspace, settings } if settings.iter().all(Setting::is_own) => {
                (*keyspace, Right::Admin)
            }
            _ => (KeyspaceId::SYSTEM, Right::Admin),
        }
    }
}

/// What changes about a member. Everything else stays as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemberChange {
    /// The new address.
    pub address: Option<String>,
    /// The new region.
    pub region: Option<String>,
    /// The new zone.
    pub zone: Option<String>,
    /// The new machine.
    pub host: Option<String>,
    /// The new weight.
    pub weight: Option<u16>,
}

impl MemberChange {
    /// Returns what becomes of a member.
    #[must_use]
    pub fn of(&self, member: &Member) -> Member {
        let text = |new: &Option<String>, old: &str| new.as_deref().unwrap_or(old).to_owned();
        Member {
            address: text(&self.address, &member.address),
            region: text(&self.region, &member.region),
            zone: text(&self.zone, &member.zone),
            host: text(&self.host, &member.host),
            weight: self.weight.unwrap_or(member.weight),
            ..member.clone()
        }
    }
}

/// A partition whose replicas change, as it was at one number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Moving {
    /// The assignment to which the partition belongs, as its index in the topology, or
    /// [`KEEPERS`](Self::KEEPERS).
    pub assignment: u16,
    /// The partition.
    pub partition: PartitionId,
    /// The number of its placement ([`Replicas::number`](crate::Replicas)).
    pub number: Epoch,
}

impl Moving {
    /// Stands for the members that keep the topology, which have no partitions.
    pub const KEEPERS: u16 = u16::MAX;
}
