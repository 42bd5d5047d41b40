//! Messages between nodes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{DataId, Epoch, KeyspaceId, NodeId, PartitionId};
use crate::key::Key;
use crate::message::auto_remove::OutageReport;
use crate::message::batch::{BatchCall, KeyReplies};
use crate::message::bundle::{Bundled, Vote};
use crate::message::commits::Commits;
use crate::message::gather::{Gather, Gathered};
use crate::message::repair::{RepairReply, RepairRequest};
use crate::operation::receipt::RegionalReceipt;
use crate::operation::{Operation, Outcome, Terms};
use crate::register::{Register, RegisterReply, RegisterRequest, View, Want};
use crate::status::Status;
use crate::time::{Millis, Stamp};
use crate::topology::{Change, Size};

/// A request to a replica about one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegisterCall {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The key's partition, so that the replica does not have to hash the key.
    pub partition: PartitionId,
    /// The key.
    pub key: Key,
    /// The number of the partition's placement, by the coordinator's topology
    /// ([`Replicas::number`](crate::Replicas)). The replica refuses another one.
    pub number: Epoch,
    /// The time after which the replica refuses the request, by its own clock (docs/protocol.md
    /// 1.2).
    pub deadline: Millis,
    /// What the replica should do.
    pub request: RegisterRequest,
    /// Whether it leads to a delete, and may use the reserve of a full disk. The kind of its frame
    /// says so, from version 5.
    #[serde(skip)]
    pub deletes: bool,
}

/// A chunk for all replicas of a far region (docs/protocol.md 2.9).
///
/// It stands for a [`PeerRequest::Register`] to each of them, and gets a reply for each. That of
/// the receiver has the id of the frame. [`Status::Unavailable`] means that a replica did not
/// answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Relay {
    /// The write of the chunk.
    pub call: RegisterCall,
    /// The other replicas, each with the request id under which its answer is returned.
    pub others: Vec<(NodeId, u64)>,
}

/// A request to a replica for a page of keys from a range of partitions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaScan {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The coordinator's epoch.
    pub epoch: Epoch,
    /// The highest number that the placements of these partitions have in this epoch.
    pub number: Epoch,
    /// The time after which the replica refuses the request, by its own clock.
    pub deadline: Millis,
    /// The first partition.
    pub first: PartitionId,
    /// The last partition, which is included.
    pub last: PartitionId,
    /// The key after which the page begins, in the first partition.
    pub after: Option<Key>,
    /// The prefix that all keys must have.
    pub prefix: Bytes,
    /// The lowest key, or empty for no limit.
    pub start: Bytes,
    /// The key before which the page ends, or empty for no limit.
    pub end: Bytes,
    /// Maximum number of entries.
    pub limit: u32,
    /// Maximum number of bytes, approximately.
    pub limit_bytes: u32,
    /// How much to show of each record.
    pub want: Want,
    /// Whether to send only the [digest](ReplicaPage::into_digest) of the page.
    pub digest_only: bool,
    /// Whether to leave out the keys that users do not see. Needs version 5.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hides_internal: bool,
}

/// One key in the page of a replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageEntry {
    /// The partition.
    pub partition: PartitionId,
    /// The key.
    pub key: Key,
    /// What the replica holds for the key.
    pub view: View,
}

/// A page of keys from one replica, in the order of partition and key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaPage {
    /// The entries, tombstones included.
    pub entries: Vec<PageEntry>,
    /// Whether the page reaches the end of the range.
    pub done: bool,
    /// The digest of all entries, if that was asked for. Only the last entry is sent then.
    pub digest: Option<PageDigest>,
}

/// What tells whether two replicas hold the same in a page, without its entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageDigest {
    /// The number of entries.
    pub keys: u32,
    /// A cryptographic hash of their keys, stamps, ballots and promises.
    #[serde(with = "serde_bytes")]
    pub hash: [u8; 32],
    /// Whether a key has a pending proposal, or a promise and no ballot. Only a proposer can tell
    /// what it holds, even if all replicas agree.
    pub is_undecided: bool,
}

/// Computes a [`PageDigest`] key by key.
#[derive(Debug, Default)]
pub struct PageHasher {
    hasher: blake3::Hasher,
    buffer: Vec<u8>,
    keys: u32,
    is_undecided: bool,
}

impl PageHasher {
    /// BLAKE3 uses SIMD only on long, aligned inputs.
    const STEP_BYTES: usize = 16 << 10;

    /// Adds the next key.
    pub fn add<P>(&mut self, key: &[u8], register: &Register<P>) {
        let stamp = register.record.as_ref().map(|held| held.head.stamp);
        let stamps = [
            stamp.unwrap_or(Stamp::ZERO),
            register.ballot,
            register.promised,
        ];
        self.push(key, stamps, register.pending.is_some());
    }

    fn push(&mut self, key: &[u8], stamps: [Stamp; 3], has_pending: bool) {
        let [_, ballot, promised] = stamps;
        self.is_undecided |= has_pending || ballot.is_zero() && !promised.is_zero();
        self.keys += 1;
        self.buffer
            .extend_from_slice(&(key.len() as u32).to_le_bytes());
        self.buffer.extend_from_slice(key);
        for stamp in stamps {
            self.buffer
                .extend_from_slice(&stamp.to_bits().to_le_bytes());
        }
        if self.buffer.len() >= Self::STEP_BYTES {
            self.hasher
                .update(self.buffer.drain(..Self::STEP_BYTES).as_slice());
        }
    }

    /// Returns the digest.
    pub fn finish(mut self) -> PageDigest {
        PageDigest {
            keys: self.keys,
            hash: self.hasher.update(&self.buffer).finalize().into(),
            is_undecided: self.is_undecided,
        }
    }
}

impl ReplicaPage {
    /// Replaces all entries but the last by their digest.
    #[must_use]
    pub fn into_digest(mut self) -> Self {
        let mut hasher = PageHasher::default();
        for PageEntry { key, view, .. } in &self.entries {
            let stamps = [view.record.head.stamp, view.ballot, view.promised];
            hasher.push(key.as_bytes(), stamps, view.pending.is_some());
        }
        Self {
            entries: Vec::from_iter(self.entries.pop()),
            done: self.done,
            digest: Some(hasher.finish()),
        }
    }

    /// The number of bytes that the page takes in memory.
    pub fn byte_len(&self) -> usize {
        let of = |entry: &PageEntry| {
            size_of::<PageEntry>() + entry.key.as_bytes().len() + entry.view.byte_len()
        };
        self.entries.iter().map(of).sum()
    }
}

/// Some partitions of a keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Partitions {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The partitions, and the number of each one's placement.
    pub partitions: Vec<(PartitionId, Epoch)>,
}

/// A request from one node to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerRequest {
    /// Read or change one key.
    Register(RegisterCall),
    /// Commit proposals that the receiver has accepted. It gets no reply.
    Commits(Commits),
    /// Read or write many keys.
    Batch(BatchCall),
    /// Show a page of keys.
    Scan(ReplicaScan),
    /// Compare topologies. The reply carries the receiver's if it is newer.
    Topology {
        /// The sender's epoch.
        epoch: Epoch,
        /// The sender's topology, encoded by the membership crate. Empty if the sender only asks.
        topology: Bytes,
        /// The durable mark of the sender's hybrid clock. No later life of its data directory
        /// begins below this.
        mark: Millis,
    },
    /// Tell in which partitions the receiver holds nothing.
    FindEmpty(Partitions),
    /// Tell the time, which is a part of every reply.
    Ping,
    /// Decide a serial operation. Its coordinator hands it over to the node on which the serial
    /// operations on the key meet (docs/protocol.md 2.1).
    Operate(Operation),
    /// Change the topology. Nobody waits for the reply: the new topology says enough.
    Change(Change),
    /// Bootstrap a cluster. One founder sends this to another, which replies as to a
    /// [`Topology`](Self::Topology) request with epoch 0.
    Found {
        /// The id of the sender's data directory.
        data: DataId,
        /// The hash of the list of data directories to which the sender has pledged itself durably,
        /// or zero if it has not yet.
        pledge: [u8; 32],
    },
    /// Take a step of catch-up or collection.
    Repair(RepairRequest),
    /// Like [`Operate`](Self::Operate), with the terms of version 2.
    OperateAt(Operation, Terms),
    /// Store a chunk, and pass it on within the region.
    Relay(Relay),
    /// Show the first keys of many partitions, or tally them.
    Gather(Gather),
    /// Report which members are down. The reply echoes this reading of the sender's monotonic
    /// clock, which bounds its age.
    Outage(u64),
    /// Asks for a time that has certainly passed (docs/protocol.md 2.7). Needs version 5.
    Time,
    /// Decide a serial read without a shortcut, and so settle its key (docs/protocol.md 1.9). Needs
    /// version 5.
    Settle(Operation),
    /// The sender is running the transaction with the first id, in the try with the second (X7 of
    /// docs/protocol.md 2.13). Needs version 5.
    Running((KeyspaceId, Stamp, Stamp)),
    /// Operations wait for a claim on this key, so all regions should use its first replica as the
    /// proposer. Needs version 5.
    Contended((KeyspaceId, Key)),
    /// Several [`Register`](Self::Register) requests. Each gets its own reply, and the frame gets
    /// none. Needs version 5.
    Calls(Vec<Bundled<RegisterCall>>),
}

/// A node's reply to another node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerReply {
    /// The replying node's physical clock.
    pub now: Millis,
    /// The replying node's epoch.
    pub epoch: Epoch,
    /// What was asked for, or the reason why not.
    pub body: PeerReplyBody,
}

/// What a node asked for, or the reason why not.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PeerReplyBody {
    /// The reply to [`PeerRequest::Register`].
    Register(RegisterReply),
    /// The reply to [`PeerRequest::Scan`].
    Page(ReplicaPage),
    /// The reply to [`PeerRequest::Topology`] and [`PeerRequest::Found`].
    Topology {
        /// The topology, or nothing if the sender's is as new.
        topology: Bytes,
        /// How much the keyspaces with a quota for that hold, in the partitions that this node
        /// counts.
        sizes: Vec<(KeyspaceId, Size)>,
    },
    /// The reply to [`PeerRequest::Ping`].
    Pong,
    /// The reply to [`PeerRequest::Operate`].
    Outcome(Outcome),
    /// The reply to [`PeerRequest::FindEmpty`]: the partitions in which the node holds nothing.
    Empty(Vec<PartitionId>),
    /// The node refused, so the request does not count. [`Answer::Refused`](crate::Answer::Refused)
    /// says when it may have stored something all the same.
    Refused {
        /// The reason.
        status: Status,
        /// Details for logs.
        message: String,
        /// The highest stamp that the node has seen, if that helps the sender.
        seen: Stamp,
    },
    /// The reply to [`PeerRequest::Repair`].
    Repair(RepairReply),
    /// The reply to [`PeerRequest::OperateAt`] that has a receipt.
    Receipted(Outcome, Box<RegionalReceipt>),
    /// The reply to [`PeerRequest::Gather`].
    Gathered(Box<Gathered>),
    /// The reply to [`PeerRequest::Outage`].
    Outage(u64, Box<OutageReport>),
    /// The reply to [`PeerRequest::Time`].
    Time(Millis),
    /// The reply to [`PeerRequest::Batch`].
    #[serde(skip)]
    Batch(KeyReplies),
    /// Several [`Register`](Self::Register) replies. Needs version 5.
    #[serde(skip)]
    Votes(Vec<Bundled<Vote>>),
}
