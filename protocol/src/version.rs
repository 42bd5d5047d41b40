//! `Version`: what a binary can read and write, on the wire and on the disk.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A version of the messages, of the topology and of the data directory (docs/upgrading.md). Each
/// one only adds to the one before. The ALPN of a connection names the major version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Version(pub u16);

impl Version {
    /// The oldest version that this binary supports.
    pub const OLDEST: Self = Self(1);
    /// The newest version that this binary supports.
    pub const NEWEST: Self = Self(5);

    /// The version that brought the [`Extension`](crate::Extension) of a topology.
    pub const EXTENSION: Self = Self(2);
    /// The version that brought compressed tables.
    pub const COMPRESSION: Self = Self(2);
    /// The version that brought catch-up and collection.
    pub const REPAIR: Self = Self(2);
    /// The version from which catch-up treats the keyspaces of an assignment as one group.
    pub const GROUPS: Self = Self(3);
    /// The version that brought replicas by region, and the levels that know of regions.
    pub const REGIONS: Self = Self(2);
    /// The version that brought the change feed, and [`KeyspaceEdit`](crate::KeyspaceEdit).
    pub const FEED: Self = Self(2);
    /// The version that brought [witnesses](crate::message::Witness), and the record of lost
    /// replicas in the topology.
    pub const WITNESSES: Self = Self(3);
    /// The first version with a compact encoding of operations and their replies.
    pub const COMPACT: Self = Self(3);
    /// The version that brought the [`Origin`](crate::message::Origin) and the callee of a hello.
    pub const ORIGINS: Self = Self(3);
    /// The version that brought [`AcceptClock`](crate::message::ClientRequest::AcceptClock).
    pub const ACCEPT_CLOCK: Self = Self(3);
    /// The version that brought [`LearnTopology`](crate::message::ClientRequest::LearnTopology).
    pub const LEARN_TOPOLOGY: Self = Self(3);
    /// The version that brought [`DiskSpace`](crate::message::DiskSpace).
    pub const DISK_SPACE: Self = Self(3);
    /// The version that brought the [fast round](crate::register::RegisterRequest::Fast), and
    /// [batches of Commits](crate::message::PeerRequest::Commits).
    pub const FAST_ROUND: Self = Self(3);
    /// The version that brought [batches](crate::message::Batch).
    pub const BATCHES: Self = Self(3);
    /// The first version that moves records in blocks.
    pub const BLOCKS: Self = Self(3);
    /// The first version that paces background work by the delay of clients.
    pub const SCHEDULER: Self = Self(3);
    /// The first version with S3 keys, internal keys, and sorted scans of attributes.
    pub const S3: Self = Self(3);
    /// The version that brought sorted scans and counts.
    pub const GATHER: Self = Self(2);
    /// The version that brought quorums that [rely on
    /// followers](crate::Replicas::relies_on_followers).
    pub const SURVIVORS: Self = Self(3);
    /// The version that brought [`FormerName`](crate::FormerName), and cursors that name their
    /// keyspace.
    pub const FORMER_NAMES: Self = Self(3);
    /// The version that brought [`DefaultLevels`](crate::DefaultLevels), and one message for all
    /// settings of a keyspace.
    pub const DEFAULT_LEVELS: Self = Self(3);
    /// The first version with [`AutoRemove`](crate::AutoRemove).
    pub const AUTO_REMOVE: Self = Self(3);
    /// The first version with [`RecoveryStatus`](crate::message::RecoveryStatus), and in which a
    /// salvage makes quorums [need all replicas](crate::Replicas::need_all).
    pub const RECOVERY: Self = Self(4);
    /// The version that brought [`Failover`](crate::Failover), and replicas on witnesses.
    pub const FAILOVER: Self = Self(4);
    /// The version that brought [transactions](crate::transaction).
    pub const TRANSACTIONS: Self = Self(4);
    /// The version that brought merging keyspaces, and a compact encoding of short pages.
    pub const MERGING: Self = Self(4);
    /// The version that brought [`Notice`](crate::message::Notice), and the requests that report an
    /// overload, charge a quota, and ask for other tenants.
    pub const OVERLOAD: Self = Self(4);
    /// The version that brought the creation times of keyspaces, conditions on tombstones, shared
    /// Redis scripts, and S3's CORS rules and completion markers.
    pub const FRONT_ENDS: Self = Self(4);
    /// The version that brought [`ClusterSettings`](crate::ClusterSettings).
    pub const SETTINGS: Self = Self(4);
    /// The version that brought typed [commands](crate::Command), and results in the lineage.
    pub const COMMANDS: Self = Self(4);
    /// The version that brought chunks below a quorum, deletes that name the version which they
    /// remove, and retries that are recognized after a change of the default TTL.
    pub const PLAIN_WRITES: Self = Self(5);
    /// The version that brought [packed](crate::packing) topologies, and merges of assignments.
    pub const PACKING: Self = Self(5);
    /// The version that added scheduled backups and revoked certificates.
    pub const UPKEEP: Self = Self(5);
    /// The version that added [rounds](crate::message::GatherTask::Partitions) for unsorted scans,
    /// and [settling](crate::message::PeerRequest::Settle) by the proposer of another node.
    pub const FAR_WORK: Self = Self(5);
    /// The version that added the [options](crate::transaction::ItemOptions) of items, the
    /// collection of decisions, and transactions that delete on a full disk.
    pub const BOOKKEEPING: Self = Self(5);
    /// The version that added [bundles](crate::message::Bundled) of calls and of votes.
    pub const BUNDLES: Self = Self(5);

    /// Returns the newest version that both sides support, or `None` if there is none. Each pair
    /// has the oldest and the newest version of one side.
    pub fn negotiate(ours: (Self, Self), theirs: (Self, Self)) -> Option<Self> {
        let newest = ours.1.min(theirs.1);
        (newest >= ours.0.max(theirs.0)).then_some(newest)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_common_version_is_used() {
        let v = Version;
        let negotiate = |theirs| Version::negotiate((Version::OLDEST, Version::NEWEST), theirs);
        assert_eq!(negotiate((v(1), v(1))), Some(v(1)));
        assert_eq!(negotiate((v(1), v(9))), Some(Version::NEWEST));
        assert_eq!(negotiate((v(0), v(0))), None);
        assert_eq!(negotiate((v(7), v(9))), None);
        assert_eq!(Version::negotiate((v(2), v(2)), (v(1), v(1))), None);
    }
}
