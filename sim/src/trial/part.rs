//! `Part`: the users, operators and faults that a seed combines.

use std::fmt;

macro_rules! parts {
    ($($(#[doc = $doc:literal])* $part:ident = $name:literal,)*) => {
        /// A feature or a kind of fault that a seed may leave out.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[non_exhaustive]
        pub enum Part {
            $($(#[doc = $doc])* $part,)*
        }

        impl Part {
            /// All parts.
            pub const ALL: &[Self] = &[$(Self::$part),*];

            /// Returns its name on the command line.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$part => $name,)*
                }
            }
        }
    };
}

parts! {
    /// Plain writes, at all levels.
    Plain = "plain",
    /// Serial writes and outcome queries.
    Serial = "serial",
    /// Values that are stored in chunks.
    LargeValues = "large-values",
    /// Values that expire.
    Ttls = "ttls",
    /// Scans.
    Scans = "scans",
    /// Reads and writes in batches.
    Batches = "batches",
    /// Sessions, which users pass to each other.
    Sessions = "sessions",
    /// Watches, some of which are often resumed.
    Watches = "watches",
    /// Clients that compete for a lock.
    Locks = "locks",
    /// Incremental backups, and their restores.
    Backups = "backups",
    /// S3 clients that race to create objects, and whose multipart uploads are interrupted.
    S3 = "s3",
    /// Redis commands, pipelines and transactions.
    Redis = "redis",
    /// Members join, leave, are replaced, or get another weight.
    Members = "members",
    /// A region is lost and removed.
    Regions = "regions",
    /// The home of a keyspace moves.
    Homes = "homes",
    /// A keyspace gets other numbers of replicas.
    Replicas = "replicas",
    /// Keyspaces are created.
    Create = "create",
    /// A keyspace is dropped while it is in use.
    Drop = "drop",
    /// Keyspaces are renamed while they are in use.
    Rename = "rename",
    /// A rolling upgrade.
    Upgrade = "upgrade",
    /// Any number of nodes is lost and given up.
    Recover = "recover",
    /// All nodes go back to disk snapshots.
    Rollback = "rollback",
    /// A machine joins with an invitation.
    Invitations = "invitations",
    /// A member renews its certificate.
    Renewal = "renewal",
    /// Auto-remove is on during an outage, which may or may not justify a removal.
    AutoRemove = "auto-remove",
    /// Nodes, clients or regions are cut off.
    Partitions = "partitions",
    /// Packets are lost, duplicated, damaged or late.
    Noise = "noise",
    /// Nodes crash.
    Crashes = "crashes",
    /// Processes are paused.
    Pauses = "pauses",
    /// Single clocks are wrong or drift.
    Clocks = "clocks",
    /// Disks are slow or full, or fail to sync.
    Disks = "disks",
    /// Bits flip on disks.
    Rot = "rot",
    /// Reads from disks fail, or return wrong bytes.
    FailedReads = "failed-reads",
    /// Reads from disks end early.
    ShortReads = "short-reads",
    /// Clocks step by an hour or a day.
    ClockSteps = "clock-steps",
    /// Virtual machines are paused with all their clocks.
    PausedVms = "paused-vms",
    /// Nodes start on empty volumes.
    EmptyVolumes = "empty-volumes",
    /// A node is away for longer than the grace period.
    Absence = "absence",
    /// Disks hang.
    HungDisks = "hung-disks",
    /// The operator works through a node whose disk hangs, and replaces it.
    SickNode = "sick-node",
    /// A client sends more than the nodes can take.
    Overload = "overload",
    /// Writes with write ids, which a proxy sends twice.
    Resends = "resends",
    /// A region is failed over while it is down or only cut off, and is then restored.
    Failover = "failover",
    /// Transfers and other transactions, beside serial operations on their keys.
    Transactions = "transactions",
    /// One more keyspace is merging, and each group of its keys is a map.
    Merging = "merging",
}

/// A set of parts.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Parts(u64);

impl Parts {
    pub(super) fn has(self, part: Part) -> bool {
        self.0 & 1 << part as u32 != 0
    }

    pub(super) fn has_any(self, parts: &[Part]) -> bool {
        parts.iter().any(|it| self.has(*it))
    }

    pub(super) fn with(self, parts: impl IntoIterator<Item = Part>) -> Self {
        Self(
            parts
                .into_iter()
                .fold(self.0, |set, it| set | 1 << it as u32),
        )
    }

    pub(super) fn without(self, parts: impl IntoIterator<Item = Part>) -> Self {
        Self(self.0 & !Self::default().with(parts).0)
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Part> {
        Part::ALL.iter().copied().filter(move |it| self.has(*it))
    }
}

impl fmt::Display for Parts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(Part::name)).join(" "))
    }
}
