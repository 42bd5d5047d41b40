//! The ids and numbers of nodes, clusters, epochs, keyspaces and partitions.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// The id of a member. It belongs to one data directory and is never reused. 0 is no node.
    NodeId(u64)
);
number!(
    /// The number of a topology. It only rises. 0 means that none is known.
    Epoch(u64)
);
number!(
    /// The id of a keyspace. It is never reused.
    KeyspaceId(u32)
);
number!(
    /// The number of a partition, one of the equal parts of the hash space.
    PartitionId(u16)
);
number!(
    /// How often a node has started. It is durable before the node uses it.
    BootNumber(u64)
);

impl KeyspaceId {
    /// The keyspace for state of the cluster itself.
    pub const SYSTEM: Self = Self(0);
    /// The keyspace named `default`, which exists from the first epoch.
    pub const DEFAULT: Self = Self(1);
    /// The keyspace that has the topology as its only value. It is in no topology, and all others
    /// have lower ids.
    pub const TOPOLOGY: Self = Self((1 << 24) - 1);
    /// The bit that marks a keyspace for chunks.
    const CHUNKS: u32 = 1 << 31;

    /// Returns the keyspace that holds the chunks of this keyspace's large values. It is in no
    /// topology: it has the replicas of its owner, and nobody scans it.
    pub const fn chunks(self) -> Self {
        Self(self.0 | Self::CHUNKS)
    }

    /// Whether this is a keyspace for chunks.
    pub const fn is_chunks(self) -> bool {
        self.0 & Self::CHUNKS != 0
    }

    /// Returns the keyspace whose chunks this one holds, or this keyspace itself if it holds none.
    pub const fn owner(self) -> Self {
        Self(self.0 & !Self::CHUNKS)
    }

    /// Returns the id under which a node stores data of this keyspace after it has forgotten a
    /// partition this many times, modulo 128. No other node sees this id.
    pub const fn in_generation(self, generation: u8) -> Self {
        Self(self.0 | (generation as u32 & 127) << 24)
    }

    /// Returns the keyspace whose data are stored under this id.
    pub const fn without_generation(self) -> Self {
        Self(self.0 & !(127 << 24))
    }
}

macro_rules! wide_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({self})", stringify!($name))
            }
        }
    };
}

wide_id!(
    /// The id of a cluster. Nodes of different clusters refuse each other.
    ClusterId
);
wide_id!(
    /// The id of a data directory, generated at random when the directory is made. A node that lost
    /// its directory has lost its promises, too. It comes back with another id, and so does not
    /// pass for the member that it was (docs/protocol.md 2.4). 0 means that the id is not known.
    DataId
);

wide_id!(
    /// The id of an upload of a large value, which a client generates at random. An interrupted
    /// upload resumes under the same id.
    UploadId
);

impl DataId {
    /// No id.
    pub const UNKNOWN: Self = Self(0);
}
