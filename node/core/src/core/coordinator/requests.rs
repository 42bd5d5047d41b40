//! [`Requests`]: the requests about one key that wait for the answers of its replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::RegisterCall;
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Key, KeyspaceId, Millis, NodeId, PartitionId, PreferenceList, ReplicaSet, Tick,
};
use dunlin_protocol::{RegionAnswers, Topology};
use smallvec::SmallVec;

use super::RequestId;

/// One item for each replica. The usual three need no allocation.
type PerReplica<T> = SmallVec<T, 3>;

/// The requests that a machine has sent to the replicas of a key.
pub(super) struct Requests {
    /// The number of steps in hand whose transactions only delete.
    pub(super) deleting: usize,
    pub(super) keyspace: KeyspaceId,
    pub(super) key: Key,
    pub(super) partition: PartitionId,
    pub(super) list: Arc<PreferenceList>,
    /// The latest request to each replica. Only its answer counts. A new round of the machine asks
    /// again, wherever it needs an answer.
    sent: PerReplica<Option<Sent>>,
    /// The oldest open Commit to each replica. Its answer counts although other requests have
    /// followed: on a busy key, the next Accept always leaves before that answer arrives.
    commits: Vec<Sent>,
    /// Tells the requests to one replica apart.
    sequence: u16,
    /// The replicas that were asked in the present round trip.
    asked: ReplicaSet,
    /// Number of round trips. One ends when a replica is asked again, or when all have answered.
    pub(super) round_trips: u32,
    /// Size of each replica's last answer. The machine has forgotten the earlier ones.
    answer_bytes: PerReplica<usize>,
    /// The nodes that have answered, and how long each took the last time. Only a receipt needs
    /// that.
    took: Option<Vec<(NodeId, Duration)>>,
}

/// What a receipt tells of the requests.
#[derive(Clone)]
pub(super) struct Timings {
    round_trips: u32,
    took: Option<Vec<(NodeId, Duration)>>,
}

/// A request that waits for its answer.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    id: RequestId,
    /// The machine's round, which it gets back with the answer.
    pub(super) round: u32,
    pub(super) at: Tick,
}

/// After this many requests, a proposer gives its requests another number. The ids can represent
/// twice as many.
const MOST_NAMED: u16 = 1024;

/// How long a Commit is awaited before a later one takes its place. It may have been lost.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The id of a request to a replica. Its slot has the number of the replica (5 bits), and a
/// sequence number (11 bits) that tells the requests to one replica apart.
pub(super) fn request_id(number: u64, replica: usize, sequence: u16) -> RequestId {
    debug_assert!(replica < 32, "the number of a replica has 5 bits");
    RequestId::new(number, (replica as u16) << 11 | sequence & 0x7ff)
}

/// The number of the replica that was asked with this request.
pub(super) fn replica_of(id: RequestId) -> usize {
    usize::from(id.slot() >> 11)
}

impl Requests {
    pub(super) fn new(
        keyspace: KeyspaceId,
        key: Key,
        partition: PartitionId,
        list: Arc<PreferenceList>,
    ) -> Self {
        Self {
            deleting: 0,
            keyspace,
            key,
            partition,
            sent: std::iter::repeat_n(None, list.nodes.len()).collect(),
            commits: Vec::new(),
            sequence: 0,
            asked: ReplicaSet::EMPTY,
            round_trips: 0,
            answer_bytes: std::iter::repeat_n(0, list.nodes.len()).collect(),
            took: None,
            list,
        }
    }

    /// Creates the requests that follow these once the key has other replicas. Their sequence
    /// continues. So no late answer to an earlier request passes for an answer to one of them.
    pub(super) fn moved_to(&self, list: Arc<PreferenceList>) -> Self {
        Self {
            sequence: self.sequence,
            round_trips: self.round_trips,
            took: self.took.as_ref().map(|_| Vec::new()),
            ..Self::new(self.keyspace, self.key.clone(), self.partition, list)
        }
    }

    /// Whether the sequence numbers may soon repeat, and no request of this round waits for an
    /// answer.
    pub(super) fn need_name(&self, round: u32) -> bool {
        let mut waiting = self.sent.iter().flatten();
        self.sequence >= MOST_NAMED && waiting.all(|sent| sent.round != round)
    }

    /// Begins the sequence numbers anew, because the next requests have another number.
    pub(super) fn rename(&mut self) {
        self.sequence = 0;
    }

    /// Notes a new request to a replica. Returns the replica's node and the id of the request.
    pub(super) fn ask(
        &mut self,
        number: u64,
        replica: usize,
        round: u32,
        at: Tick,
    ) -> Option<(NodeId, RequestId)> {
        let to = self.asked(replica)?;
        if self.asked.contains(replica) || self.sent.iter().all(Option::is_none) {
            self.end_round_trip();
        }
        self.round_trips += u32::from(self.asked.is_empty());
        self.asked.insert(replica);
        self.sequence = self.sequence.wrapping_add(1);
        let id = request_id(number, replica, self.sequence);
        self.sent[replica] = Some(Sent { id, round, at });
        Some((to, id))
    }

    /// Awaits the latest request to a replica, which is a Commit, unless an earlier one is awaited.
    pub(super) fn await_commit(&mut self, replica: usize) {
        let Some(latest) = self.sent[replica] else {
            return;
        };
        let is_open = |commit: &Sent| latest.at.since(commit.at) < COMMIT_TIMEOUT;
        self.commits.retain(is_open);
        if self.commits.iter().all(|it| replica_of(it.id) != replica) {
            self.commits.push(latest);
        }
    }

    /// Whether an awaited Commit has this number in its id.
    pub(super) fn awaits_commit_of(&self, number: u64) -> bool {
        self.commits.iter().any(|it| it.id.number() == number)
    }

    /// Lets the next request begin a new round trip.
    pub(super) fn end_round_trip(&mut self) {
        self.asked = ReplicaSet::EMPTY;
    }

    pub(super) fn call(&self, request: RegisterRequest, deadline: Millis) -> RegisterCall {
        // Other writes of the key must not use the reserve.
        let deletes = self.deleting > 0
            && matches!(&request, RegisterRequest::Accept { record, .. } | RegisterRequest::Fast { record, .. }
                if record.head().is_claimed() || Key::is_bookkeeping(self.key.as_bytes()));
        RegisterCall {
            deletes,
            keyspace: self.keyspace,
            partition: self.partition,
            key: self.key.clone(),
            number: self.list.number,
            deadline,
            request,
        }
    }

    /// Returns the request that an answer belongs to, unless it is a late one.
    pub(super) fn take(&mut self, id: RequestId) -> Option<Sent> {
        let sent = self.sent.get_mut(replica_of(id))?;
        let commit = self.commits.extract_if(.., |it| it.id == id).next();
        sent.take_if(|latest| latest.id == id).or(commit)
    }

    /// Returns the node that holds the replica with this number.
    pub(super) fn asked(&self, replica: usize) -> Option<NodeId> {
        self.list.nodes.get(replica).copied()
    }

    /// The request that waits for an answer from this node.
    pub(super) fn outstanding_at(&self, node: NodeId) -> Option<RequestId> {
        self.sent[self.list.number_of(node)?].map(|sent| sent.id)
    }

    /// Returns when a replica was last asked, unless it has answered.
    pub(super) fn open_since(&self, replica: usize) -> Option<Tick> {
        Some(self.sent.get(replica)?.as_ref()?.at)
    }

    /// The nodes that have not answered their latest requests, and when these were sent.
    pub(super) fn silent(&self) -> impl Iterator<Item = (NodeId, Tick)> {
        let all = self.list.nodes.iter().zip(&self.sent);
        all.filter_map(|(node, sent)| Some((*node, sent.as_ref()?.at)))
    }

    /// Size of the last answer of a replica.
    pub(super) fn answered(&self, replica: usize) -> usize {
        self.answer_bytes.get(replica).copied().unwrap_or_default()
    }

    pub(super) fn note_answer(&mut self, replica: usize, bytes: usize) {
        if let Some(answer) = self.answer_bytes.get_mut(replica) {
            *answer = bytes;
        }
    }

    /// Lets the answers be timed from now on.
    pub(super) fn time_answers(&mut self) {
        self.took.get_or_insert_default();
    }

    /// Notes how long a node took for its last answer.
    pub(super) fn note_time(&mut self, node: NodeId, time: Duration) {
        if let Some(took) = &mut self.took {
            took.retain(|(other, _)| *other != node);
            took.push((node, time));
        }
    }

    /// What a receipt tells of the requests so far.
    pub(super) fn timings(&self) -> Timings {
        Timings {
            round_trips: self.round_trips,
            took: self.took.clone(),
        }
    }

    /// Counts the requests of a shared round as if they had been these.
    pub(super) fn adopt(&mut self, timings: Timings) {
        (self.round_trips, self.took) = (timings.round_trips, timings.took);
    }

    /// The regions whose replicas have answered, the nearest first.
    pub(super) fn regions(&self, topology: &Topology) -> Vec<RegionAnswers> {
        let mut regions = BTreeMap::<&str, RegionAnswers>::new();
        for (node, time) in self.took.iter().flatten() {
            let name = topology.member(*node).map_or("", |member| &member.region);
            let answers = regions
                .entry(name)
                .or_insert_with(|| RegionAnswers::none(name));
            answers.replicas += 1;
            answers.round_trip = answers.round_trip.max(*time);
        }
        let mut regions = Vec::from_iter(regions.into_values());
        regions.sort_by_key(|answers| answers.round_trip);
        regions
    }

    /// Notes that the machine has forgotten all answers. Returns their size.
    pub(super) fn forget_answers(&mut self) -> usize {
        let bytes = self.byte_len();
        self.answer_bytes.fill(0);
        self.took = None;
        bytes
    }

    /// Size of the last answers of all replicas.
    pub(super) fn byte_len(&self) -> usize {
        self.answer_bytes.iter().sum()
    }
}
