//! Messages of catch-up and collection (docs/protocol.md 2.6 and 1.10). They came with version 2.

use serde::{Deserialize, Serialize};

use crate::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use crate::key::Key;
use crate::message::block::{AskBlocks, Blocks, Ingested};
use crate::message::peer::Partitions;
use crate::record::{Content, Record, RecordHead};
use crate::register::Survey;
use crate::time::{Ballot, Millis, Stamp};

/// A partition of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Unit {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The partition.
    pub partition: PartitionId,
}

/// A moment in the history of a replica. It can list what changed after it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Cut {
    /// Every later change has a higher `stored_at`.
    pub stored_at: Millis,
    /// The end of the replica's log.
    pub position: u64,
}

/// A request of catch-up or collection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RepairRequest {
    /// Make a cut, and show roots.
    Roots(AskRoots),
    /// List what has changed since a cut.
    Changes(AskChanges),
    /// Show the root of each keyspace in the group of this unit. The receiver refuses another
    /// epoch. From version 3.
    KeyspaceRoots(Unit, Epoch),
    /// List the changes of several units, as far as they fit a page. From version 3.
    ManyChanges(Vec<AskChanges>),
    /// Name the keyspaces that hold anything in some partitions of a keyspace's assignment. From
    /// version 3.
    Occupied(Partitions),
    /// Tell which of some keys may be collected.
    Survey(AskSurvey),
    /// List records in blocks. From version 3.
    Blocks(AskBlocks),
    /// Tell how busy clients keep the node. The flag says whether the sender's background work
    /// may be delaying them. From version 3.
    Load(bool),
    /// Note what the sender cannot do, and what it needs of quotas. From version 4.
    Notice(Notice),
    /// Drop the surveyed keys, each if it still has this ballot and stamp. The reply is a survey in
    /// which the dropped keys are absent. From version 5.
    Drops(AskSurvey, Vec<(Ballot, Stamp)>),
}

/// What a node tells all members each second, unless it is the default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Notice {
    /// Its disk has failed or hangs, so it stores nothing, not even a topology.
    pub is_stuck: bool,
    /// Its disk is full.
    pub is_full: bool,
    /// The requests that it got in the last second, for keyspaces with a request quota.
    pub demand: Vec<(KeyspaceId, u64)>,
    /// It was rolled back, and some member has not run since. Needs version 5.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rolled_back: bool,
}

/// The reply to the [`RepairRequest`] of the same name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RepairReply {
    /// A cut and roots.
    Roots(Roots),
    /// A page of changes.
    Changes(Changes),
    /// The keyspaces that hold anything in the partition, with their present roots.
    KeyspaceRoots(Vec<(KeyspaceId, u128)>),
    /// A page for each of the first units, at least one. Only the last may have a next page.
    ManyChanges(Vec<Changes>),
    /// The partitions that the replica answers for, as far as they fit. Each has its keyspaces in
    /// order, including chunk keyspaces, and perhaps some from other assignments.
    Occupied(Vec<(PartitionId, Vec<KeyspaceId>)>),
    /// What the replica says of each key, in the order of the request.
    Survey(Vec<Survey>),
    /// Like `ManyChanges`, in blocks.
    Blocks(Vec<Blocks>),
    /// What the node has coordinated in the last second.
    Load(Load),
    /// What the node's own replica has stored of a page of blocks. It is never sent.
    #[serde(skip)]
    Ingested(Box<Ingested>),
}

/// The client load of one node in one second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Load {
    /// Operations of all kinds. Slow ones count several times.
    pub operations: u64,
    /// [Interactive](super::ClientRequest::is_interactive) requests.
    pub requests: u64,
    /// How many of these took much longer than they do without background work.
    pub late: u64,
}

impl Load {
    /// What the CPU time for one key of bulk work counts towards a rate, beside the key's bytes.
    pub const KEY_BYTES: u64 = 500;
}

/// Asks for the roots of the units that two nodes share. Both number these from 0, in their order.
/// From version 3, the first keyspace of each assignment stands for all its keyspaces.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AskRoots {
    /// The node that asks.
    pub from: NodeId,
    /// Its epoch. The receiver refuses another one.
    pub epoch: Epoch,
    /// Whether it is catching up, so that reads below a quorum should avoid it.
    pub is_behind: bool,
    /// The second as of which to show the roots, or `None` for that of the new cut.
    pub second: Option<u64>,
    /// The ranges of units, each with its first number and the one after its last.
    pub spans: Vec<(u32, u32)>,
}

/// A new cut of a replica, and roots.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Roots {
    /// The cut.
    pub cut: Cut,
    /// Roots as of this second have all that the replica held at the cut.
    pub second: u64,
    /// Every pending proposal that is older than this many milliseconds has given way to a record,
    /// except in the `unsettled` units. `None` if those are too many to name.
    pub pending_millis: Option<u32>,
    /// The units that have older pending proposals.
    pub unsettled: Vec<Unit>,
    /// The digest of each span's roots. `None` if the replica does not show one of them.
    pub digests: Vec<Option<u128>>,
}

/// Asks for a page of a unit's records.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AskChanges {
    /// The unit.
    pub unit: Unit,
    /// The number of its placement. The receiver refuses another one.
    pub number: Epoch,
    /// The cut after which they have changed, or `None` for all records.
    pub since: Option<Cut>,
    /// The key after which the page begins.
    pub after: Option<Key>,
}

impl AskChanges {
    /// Maximum number of units in a [`RepairRequest::ManyChanges`].
    pub const MAX_TOGETHER: usize = 64;
}

/// A page of records, each in the shortest form that fits it. It omits proposals and promises.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Changes {
    /// Small records that [`Record::plain`] makes of a stamp, a content and a time of expiry.
    pub plain: Vec<(Key, Stamp, Content, Millis)>,
    /// Other small records, with their ballots.
    pub whole: Vec<(Key, Ballot, Record)>,
    /// Large records, with their ballots. Whoever lacks one reads it.
    pub heads: Vec<(Key, Ballot, RecordHead)>,
    /// The key after which the next page begins, or `None` if this is the last one.
    pub next: Option<Key>,
}

impl Changes {
    /// Adds a small record.
    pub fn push(&mut self, key: Key, ballot: Ballot, record: Record) {
        let (stamp, expires_at) = (record.stamp, record.expires_at);
        if ballot.is_zero() && record == Record::plain(stamp, record.content.clone(), expires_at) {
            self.plain.push((key, stamp, record.content, expires_at));
        } else {
            self.whole.push((key, ballot, record));
        }
    }

    /// The number of its records.
    pub fn len(&self) -> usize {
        self.plain.len() + self.whole.len() + self.heads.len()
    }

    /// Whether it has no record. More pages may follow all the same.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The size of its keys, values and lineages in bytes.
    pub fn byte_len(&self) -> usize {
        let plain = self
            .plain
            .iter()
            .map(|(key, _, it, _)| (key, it.byte_len()));
        let of = |it: &Record| it.content.byte_len() + size_of_val(&*it.lineage);
        let whole = self.whole.iter().map(|(key, _, it)| (key, of(it)));
        let heads = self.heads.iter().map(|(key, ..)| (key, 0));
        let all = plain.chain(whole).chain(heads);
        all.map(|(key, len)| key.as_bytes().len() + len).sum()
    }
}

/// Asks what a replica holds of keys that a collector would like to drop.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AskSurvey {
    /// The unit of the keys.
    pub unit: Unit,
    /// The number of its placement. The receiver refuses another one.
    pub number: Epoch,
    /// When the collector started, by its clock.
    pub started_at: Millis,
    /// The keys.
    pub keys: Vec<Key>,
}

/// How far a node is with catch-up and collection. It has durations, and so compares no clocks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RepairStatus {
    /// Whether the cluster's version has catch-up. Without it, no lag is known.
    pub is_on: bool,
    /// Whether the node may lack older writes that live replicas can give it.
    pub is_catching_up: bool,
    /// The keyspaces of which it holds a partition.
    pub keyspaces: Vec<KeyspaceRepair>,
    /// The members that it takes for down, and for how many milliseconds it has done so.
    pub down: Vec<(NodeId, u64)>,
    /// The name of each background job, and how many of its tasks run and wait.
    pub jobs: Vec<(String, u64, u64)>,
    /// The members that it asks last, because they are slow or refuse requests. It may be one.
    pub avoided: Vec<NodeId>,
}

impl RepairStatus {
    /// The job that runs until a node knows which chunks of large values it lacks.
    pub const CHUNK_AUDIT: &str = "chunk-audit";
    /// The job that keeps what is readable of damaged replicas, after `dunlin recover`.
    pub const SALVAGE: &str = "salvage";

    /// The name of the job whose waiting tasks are the [missing chunks](Self::missing_chunks) of a
    /// keyspace.
    pub fn chunk_repair(keyspace: KeyspaceId) -> String {
        format!("chunk-repair-{}", keyspace.0)
    }

    /// Returns how many tasks of a job run or wait.
    pub fn tasks(&self, job: &str) -> u64 {
        let found = self.jobs.iter().find(|(name, ..)| name == job);
        found.map_or(0, |(_, running, waiting)| running.saturating_add(*waiting))
    }

    /// Returns how many chunks of a keyspace's values are damaged or missing on the node.
    pub fn missing_chunks(&self, keyspace: KeyspaceId) -> u64 {
        self.tasks(&Self::chunk_repair(keyspace))
    }
}

/// How far a node's replicas of one keyspace are. Each lag is that of the worst partition.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyspaceRepair {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The node holds every write that was acknowledged at a quorum more than this many
    /// milliseconds ago, or something newer. `None` if it does not know such a time.
    pub fresh_millis: Option<u64>,
    /// The same for writes at any level.
    pub complete_millis: Option<u64>,
    /// The replica with which the node was last known to be in sync longest ago.
    pub held_back_by: Option<NodeId>,
    /// The number of tombstones and of stubs of expired values.
    pub tombstones: u64,
    /// A replica that keeps them from being collected.
    pub collection_held_back_by: Option<NodeId>,
}

impl KeyspaceRepair {
    /// The longest lag that is normal, in milliseconds.
    pub const USUAL_MILLIS: u64 = 5_000;

    /// The replica that holds `complete` back, if that lags more than usual.
    pub fn unusual_lag_by(&self) -> Option<NodeId> {
        let is_usual = self
            .complete_millis
            .is_some_and(|it| it <= Self::USUAL_MILLIS);
        self.held_back_by.filter(|_| !is_usual)
    }
}
