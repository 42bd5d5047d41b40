//! Messages between clients and nodes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::rights::Right;
use crate::consistency::Consistency;
use crate::consistency::level::Level;
use crate::id::{BootNumber, ClusterId, Epoch, KeyspaceId, NodeId, PartitionId};
use crate::key::Key;
use crate::message::activity::{Activity, DiskSpace};
use crate::message::auto_remove::AutoRemoveStatus;
use crate::message::batch::{Batch, BatchReply};
use crate::message::feed::{AskFeed, FeedReply, Witness};
use crate::message::gather::{Counted, Direction};
use crate::message::hot::{AskHot, HotReport};
use crate::message::joining::{Admission, Joining};
use crate::message::peer::{ReplicaPage, ReplicaScan};
use crate::message::recovery::RecoveryStatus;
use crate::message::repair::{RepairStatus, Unit};
use crate::message::settings::{NodeSettings, SettingChange};
use crate::message::upgrade::{Upgrade, Versions};
use crate::operation::receipt::RegionalReceipt;
use crate::operation::{Action, Operation, Outcome, Terms};
use crate::record::Content;
use crate::time::{Millis, Stamp};
use crate::topology::{Change, ExtendedSettings, KeyspaceEdit, RegionSettings, Size};

/// The place where a scan continues. Users do not look inside. It stays valid when the topology
/// changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScanCursor {
    /// The partition.
    pub partition: PartitionId,
    /// The last key that was seen in the partition, or `None` to begin with its first key.
    pub after: Option<Key>,
}

/// A request for a page of live keys, in the order of partition and key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScanRequest {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The level at which each key is read, or `None` for the default of the keyspace. `serial`
    /// counts as `quorum`.
    pub level: Option<Level>,
    /// Where the page begins, or `None` for the beginning of the keyspace.
    pub cursor: Option<ScanCursor>,
    /// The prefix that all keys must have.
    pub prefix: Bytes,
    /// The lowest key, or empty for no limit.
    pub start: Bytes,
    /// The key before which the page ends, or empty for no limit.
    pub end: Bytes,
    /// Maximum number of entries. 0 counts as 1.
    pub limit: u32,
    /// Whether to leave out the values.
    pub keys_only: bool,
    /// How long the client waits for the page, in milliseconds.
    pub timeout_millis: u32,
    /// The highest stamp that the client has seen. A value that it saw expire does not come back.
    pub seen: Stamp,
}

/// One key of a page.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryView {
    /// The key.
    pub key: Key,
    /// The version of the value.
    pub version: Stamp,
    /// When the value expires.
    pub expires_at: Millis,
    /// The length of the value in bytes.
    pub value_len: u64,
    /// The value, if it was asked for.
    pub content: Option<Content>,
}

impl EntryView {
    /// The expiry time of a key that [`ClientRequest::ScanToDelete`] lists without a value.
    pub const DELETED: Millis = Millis(1);
}

/// A page of live keys. It may be empty although more keys follow.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScanPage {
    /// The keys.
    pub entries: Vec<EntryView>,
    /// Where the next page begins, or `None` if there is none.
    pub next: Option<ScanCursor>,
    /// The stamp by whose time values were judged to have expired. The client sends it as `seen`
    /// with its next request.
    pub seen: Stamp,
}

/// A request from a client to a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientRequest {
    /// Carry out an operation on one key.
    Operate(Operation),
    /// Show a page of keys.
    Scan(ScanRequest),
    /// Send the topology, if it is newer than the client's.
    Topology {
        /// The client's epoch, or 0 if it has no topology.
        epoch: Epoch,
    },
    /// Tell how the node and its cluster are.
    Status,
    /// Change the topology. The reply comes once that is decided, and data may still move then.
    Change {
        /// The change.
        change: Change,
        /// The only epoch in which it may be made. In any other one it gets `STALE_EPOCH`, unless
        /// nothing is left to change. So an attempt that is late undoes no later change.
        epoch: Option<Epoch>,
    },
    /// Let a new machine join. Its invitation is all that it needs.
    Join(Joining),
    /// Serve no clients from now on, because the node is about to be stopped, or serve them again.
    /// The outcome's number says how many requests are still in flight.
    Drain(bool),
    /// Take the machine's clock for right. The outcome's number says by how many milliseconds it
    /// was ahead of the node's clock.
    AcceptClock,
    /// Adopt this topology if it is newer. These are the unchanged bytes of an established member.
    LearnTopology(Bytes),
    /// Take a step of an upgrade.
    Upgrade(Upgrade),
    /// Tell how far the node is with catch-up and collection.
    RepairStatus,
    /// Tell what the node has counted.
    Activity,
    /// Tell which keys and partitions get the most operations at this node.
    Hot(AskHot),
    /// Show a page of the node's own replica, or its digest. The node sets the deadline, and shows
    /// only the heads of records.
    ReplicaScan(ReplicaScan),
    /// Show a page of the node's replicas that a failover has given up. Keys that the survivors are
    /// known to have are omitted, except for an absent view of the page's last key.
    Abandoned(ReplicaScan),
    /// Fail a region over or restore it, in this epoch only.
    ChangeRegion(super::RegionChange, Epoch),
    /// Carry out an operation on one key, with the terms of version 2.
    OperateAt(Operation, Terms),
    /// Show a page of keys at this consistency, which takes the place of the request's level.
    ScanAt(ScanRequest, Consistency),
    /// Show a page of keys in the order of their bytes. Otherwise like [`ScanAt`](Self::ScanAt).
    ScanSorted(ScanRequest, Option<Consistency>, Direction),
    /// Count the keys that a scan would show, as far as the time goes. The request's limit does not
    /// matter.
    Count(ScanRequest, Option<Consistency>),
    /// Create or alter a keyspace, and place it by region. Otherwise like [`Change`](Self::Change).
    ChangeRegions {
        /// [`Change::CreateKeyspace`] or [`Change::AlterKeyspace`].
        change: Change,
        /// The settings that a [`Change`] cannot name.
        regions: RegionSettings,
        /// The only epoch in which it may be made.
        epoch: Option<Epoch>,
    },
    /// Tell what has changed in the node's own replicas.
    Feed(AskFeed),
    /// Like [`Feed`](Self::Feed), with the witness of the last page that the reader got from this
    /// node. Without sets of partitions, the node only checks the witness.
    Follow(AskFeed, Option<Witness>),
    /// Edit a keyspace, in this epoch only. Otherwise like [`Change`](Self::Change).
    EditKeyspace(KeyspaceId, KeyspaceEdit, Epoch),
    /// Tell the capacity of the node's disk.
    DiskSpace,
    /// Create or alter a keyspace with any settings, atomically and in this epoch only.
    ConfigureKeyspace(Change, ExtendedSettings, Epoch),
    /// Make the first attempt of many plain operations.
    Batch(Batch),
    /// Note so many bytes of bulk work since the last report. The outcome's number is the client's
    /// limit in bytes per second, if it has one.
    Pace(u64),
    /// Like [`ScanSorted`](Self::ScanSorted), with attributes and empty values.
    ScanAttributes(ScanRequest, Option<Consistency>, Direction),
    /// Tell what auto-remove is doing.
    AutoRemove,
    /// Set the delay of auto-remove in milliseconds, or turn it off with 0, in this epoch only.
    SetAutoRemove(u64, Epoch),
    /// Tell what bears on a recovery, with the undecided keys after this one.
    Recovery(Option<(Unit, Key)>),
    /// Says that the client has refused requests, because the cluster does not keep up.
    Overloaded,
    /// Count up to so many requests towards a keyspace's quota. The outcome's number says how many
    /// were counted.
    Charge(KeyspaceId, u32),
    /// Tell whether other keyspaces than this one are in use. If so, the outcome's number is 1.
    Neighbors(KeyspaceId),
    /// Tell what the node has read from its own files.
    Settings,
    /// Change a cluster setting, in this epoch only.
    ChangeSetting(SettingChange, Epoch),
    /// Show a page of keys that are to be deleted at this consistency, sorted or not. It also has
    /// deleted keys whose tombstones are on too few replicas for that.
    ScanToDelete(ScanRequest, Consistency, Option<Direction>),
}

impl ClientRequest {
    /// Returns whether background work yields to the latency of this request.
    pub fn is_interactive(&self) -> bool {
        match self {
            Self::Operate(it) | Self::OperateAt(it, _) => {
                !it.keyspace.is_chunks() && it.byte_len() <= Batch::MAX_ITEM_BYTES
            }
            Self::Batch(batch) => !batch.is_background,
            _ => false,
        }
    }

    /// Returns what a request of the change feed asks for.
    pub fn feed(&self) -> Option<&AskFeed> {
        match self {
            Self::Feed(asked) | Self::Follow(asked, _) => Some(asked),
            _ => None,
        }
    }

    /// Returns the right that the request needs, and where. Returns `None` if every client of the
    /// cluster may send it, and for [`Join`](Self::Join), which needs all rights or none.
    pub fn needs(&self) -> Option<(KeyspaceId, Right)> {
        match self {
            Self::Operate(operation) | Self::OperateAt(operation, _) => {
                let right = match operation.action {
                    Action::Read { .. } => Right::Read,
                    // The query keeps a write that was not applied from ever being applied.
                    Action::Write { .. } | Action::Outcome => Right::Write,
                };
                Some((operation.keyspace.owner(), right))
            }
            Self::Batch(batch) if batch.is_write() => Some((batch.keyspace.owner(), Right::Write)),
            Self::Batch(batch) => Some((batch.keyspace.owner(), Right::Read)),
            Self::Scan(scan)
            | Self::ScanAt(scan, _)
            | Self::ScanSorted(scan, ..)
            | Self::ScanAttributes(scan, ..)
            | Self::ScanToDelete(scan, ..)
            | Self::Count(scan, _) => Some((scan.keyspace.owner(), Right::Read)),
            Self::Feed(asked) | Self::Follow(asked, _) => {
                Some((asked.keyspace.owner(), Right::Read))
            }
            Self::Upgrade(Upgrade::Show) | Self::Activity | Self::DiskSpace | Self::Pace(_) => None,
            // The node checks each keyspace that it would show.
            Self::Hot(_) | Self::AutoRemove | Self::Settings => None,
            Self::Overloaded => None,
            Self::Charge(keyspace, _) | Self::Neighbors(keyspace) => {
                Some((keyspace.owner(), Right::Read))
            }
            Self::ConfigureKeyspace(change, extended, _) if extended.is_own() => {
                Some(change.needs())
            }
            Self::Drain(_)
            | Self::ConfigureKeyspace(..)
            | Self::AcceptClock
            | Self::SetAutoRemove(..)
            | Self::LearnTopology(_)
            | Self::ChangeSetting(..)
            | Self::Recovery(_)
            | Self::Upgrade(_)
            | Self::ReplicaScan(_)
            | Self::Abandoned(_)
            | Self::ChangeRegion(..)
            | Self::EditKeyspace(..)
            | Self::ChangeRegions { .. } => Some((KeyspaceId::SYSTEM, Right::Admin)),
            Self::Change { change, .. } => Some(change.needs()),
            Self::Topology { .. } | Self::Status | Self::RepairStatus | Self::Join(_) => None,
        }
    }
}

/// What a node knows of a member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeSummary {
    /// The member's id.
    pub node: NodeId,
    /// The address.
    pub address: String,
    /// The region.
    pub region: String,
    /// The zone.
    pub zone: String,
    /// Whether the answering node thinks that it is alive.
    pub alive: bool,
    /// The boot number, or 0 if it is not known.
    pub boot: BootNumber,
    /// The round trip from the answering node in microseconds, or 0 if it is not known.
    pub round_trip_micros: u32,
}

/// The state of a node. Only a node that is [`Ready`](Self::Ready) does all its work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Health {
    /// The node serves all its partitions.
    Ready,
    /// The disk does not keep up with the writes, the node does not have the newest topology yet,
    /// or its machine's clock differs from the cluster's time.
    Lagging,
    /// The cluster is not founded, or no majority has confirmed the node's clock.
    Starting,
    /// The node serves no clients, because it is about to be stopped. It still holds its data.
    Drained,
    /// Some partitions may have lost data on this node. It does not answer for them.
    Suspect,
    /// The disk is full. The node refuses writes.
    Full,
    /// The storage has failed, or the data directory was deleted. The node accepts no writes.
    Failed,
}

impl Health {
    /// The state in one word, which never changes.
    pub fn word(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Lagging => "lagging",
            Self::Starting => "starting",
            Self::Drained => "drained",
            Self::Suspect => "suspect",
            Self::Full => "full",
            Self::Failed => "failed",
        }
    }
}

/// What a client asked for, or the reason why not.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReplyBody {
    /// The reply to an operation, and to any request that was refused.
    Outcome(Outcome),
    /// The reply to a scan.
    Page(ScanPage),
    /// The reply to a topology request: the topology, encoded by the membership crate, or nothing
    /// if the client's is as new.
    Topology(Bytes),
    /// The reply to a status request.
    Status {
        /// The cluster.
        cluster: ClusterId,
        /// The answering node.
        node: NodeId,
        /// All members.
        members: Vec<NodeSummary>,
        /// The number of keys that users have stored on the answering node.
        keys: u64,
        /// How much each keyspace holds. A node counts the partitions of which it has the first
        /// replica that is alive. So the sizes of all nodes add up to that of the cluster.
        keyspaces: Vec<(KeyspaceId, Size)>,
        /// The size of its data directory on the disk, in bytes.
        disk_bytes: u64,
        /// The number of partitions that it does not answer for, because they may have lost data.
        suspect_partitions: u32,
        /// How many bytes a second it copies at most, when it gets partitions from other nodes.
        copy_rate: u64,
        /// The state of the answering node.
        health: Health,
        /// Why the node is not ready, and what to do about it. Empty if it is ready.
        reason: String,
    },
    /// The reply to a machine that may join.
    Admission(Admission),
    /// The reply to [`Upgrade::Show`] and [`Upgrade::Lock`].
    Versions(Versions),
    /// The reply to [`ClientRequest::RepairStatus`].
    Repair(RepairStatus),
    /// The reply to [`ClientRequest::Activity`].
    Activity(Box<Activity>),
    /// The reply to [`ClientRequest::Hot`].
    Hot(HotReport),
    /// The reply to [`ClientRequest::ReplicaScan`].
    ReplicaPage(ReplicaPage),
    /// The reply to [`ClientRequest::OperateAt`] that has a receipt.
    Receipted(Outcome, Box<RegionalReceipt>),
    /// The reply to [`ClientRequest::Feed`].
    Feed(Box<FeedReply>),
    /// The reply to [`ClientRequest::Count`].
    Counted(Counted),
    /// The reply to [`ClientRequest::DiskSpace`]. `None` if the disk cannot be measured.
    DiskSpace(Option<DiskSpace>),
    /// The reply to [`ClientRequest::AutoRemove`].
    AutoRemove(Box<AutoRemoveStatus>),
    /// The reply to [`ClientRequest::Recovery`].
    Recovery(Box<RecoveryStatus>),
    /// The reply to [`ClientRequest::Settings`].
    Settings(Box<NodeSettings>),
    /// The reply to [`ClientRequest::Batch`].
    #[serde(skip)]
    Batch(BatchReply),
}

/// A node's reply to a client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClientReply {
    /// The node's physical clock.
    pub now: Millis,
    /// How long the node held the request before it answered, in microseconds.
    pub held_micros: u32,
    /// An estimate of the node's round trip to a quorum, in microseconds.
    pub quorum_micros: u32,
    /// The node's epoch.
    pub epoch: Epoch,
    /// What was asked for, or the reason why not.
    pub body: ReplyBody,
}
