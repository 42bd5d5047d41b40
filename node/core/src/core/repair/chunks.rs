//! [`ChunkFetcher`]: brings the chunks that this node's replica lacks from the other replicas
//! (docs/protocol.md 2.9).
//!
//! Of the replicas in one region, only the first live one fetches from other regions. The later
//! ones ask it until it has the chunk, which also makes it fetch that chunk next.
//!
//! Chunks that only an Install needs are throttled, and come last.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dunlin_protocol::message::{PeerRequest, RegisterCall};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Action, ChunkKey, Content, KeyspaceId, Millis, NodeId, Outcome, PartitionId, Record, Stamp,
    Status, Tick, UploadId,
};

use super::neighbours::Neighbours;
use crate::core::context::Context;
use crate::core::coordinator::{OwnOperation, Route};
use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::distance::Distance;
use crate::core::job::{Job, JobContext, JobStatus};

const OWNER: Owner = Owner::Job(JobKind::Chunks);
/// Maximum number of chunks that are fetched at the same time. Each may take 1 MiB of memory.
const MAX_FETCHES: usize = 16;
/// The same while all their replicas are in this node's region.
const NEAR_FETCHES: usize = 4;
/// How long one replica has to send a chunk.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How many round trips more a replica in another region has. The connection may start slowly.
const TIMEOUT_TRIPS: u32 = 32;
/// The backoff before the region is asked again for a chunk that is on its way there.
const BACKOFF: Duration = Duration::from_millis(100);
/// How long each earlier replica of the region has to get a chunk, beside [`TIMEOUT_TRIPS`].
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_secs(2);
/// How long nobody waits for a replica that has not got one in that time.
const DISTRUST: Duration = Duration::from_secs(30);
/// Chunks of an upload may still be on their way for so many round trips after the last one came.
/// Its manifest overtakes them.
const ARRIVAL_TRIPS: u32 = 6;
/// How long an upload is remembered, and how many are.
const UPLOAD_TTL: Duration = Duration::from_secs(60);
const MAX_UPLOADS: usize = 1_024;
/// Maximum number of chunks that later replicas wait for, and nobody fetches yet.
const MAX_WANTED: usize = 256;

/// The chunks on their way to this node's replica.
#[derive(Default)]
pub(crate) struct ChunkFetcher {
    fetches: BTreeMap<RequestId, Fetch>,
    /// The chunks that later replicas of the region have asked for. They come first.
    wanted: VecDeque<(KeyspaceId, ChunkKey)>,
    /// When a coordinator last sent a chunk of each recent upload, or else first sent its manifest.
    uploads: BTreeMap<UploadId, Tick>,
    /// When this node last waited in vain for each replica of its region.
    distrusted: BTreeMap<NodeId, Tick>,
    /// When the throttle allows the next fetch for a repair.
    repair_at: Tick,
}

/// A chunk that is being fetched.
#[derive(Debug)]
struct Fetch {
    /// The keyspace of the value.
    keyspace: KeyspaceId,
    chunk: ChunkKey,
    /// The distance to the farthest replica, or `None` if all live ones are in this region.
    distance: Option<Distance>,
    began: Tick,
    is_throttled: bool,
    /// The replica that is being asked.
    from: NodeId,
    /// The replicas of this region that were not asked yet, the nearest one last.
    near: Vec<NodeId>,
    /// Those that have answered that they lack the chunk.
    lacking: Vec<NodeId>,
    /// The replicas of other regions that were not asked yet, the nearest one last.
    far: Vec<NodeId>,
}

impl ChunkFetcher {
    /// Whether later replicas wait for chunks that nobody fetches yet.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Begins to fetch the next chunk that this node's replica lacks. Returns `false` if there is
    /// none, or no capacity. A chunk that no replica sends is forgotten, until the audit or its
    /// manifest asks for it again.
    pub(crate) fn fetch_next(&mut self, cx: &mut JobContext<'_, '_>) -> bool {
        let distances = self.fetches.values().filter_map(|fetch| fetch.distance);
        let factor = distances.map(Distance::factor).max().unwrap_or(1);
        // More than a second's worth of chunks would hold up the other jobs for long.
        let burst = (cx.throttle.rate() >> 20).max(1);
        let throttled = self.fetches.values().filter(|it| it.is_throttled).count();
        let may_repair = self.repair_at <= cx.now.tick && (throttled as u64) < burst;
        while self.fetches.len() < MAX_FETCHES.min(NEAR_FETCHES * factor as usize) {
            let audit = &mut cx.replica.audit;
            let urgent = self.wanted.pop_front().or_else(|| audit.next_missing());
            let next = urgent.or_else(|| may_repair.then(|| audit.next_for_repair())?);
            let Some((keyspace, chunk)) = next else { break };
            if !self.is_fetching(keyspace, chunk) {
                let fetch = Fetch {
                    keyspace,
                    chunk,
                    distance: None,
                    began: cx.now.tick,
                    is_throttled: urgent.is_none(),
                    from: cx.me,
                    near: Vec::new(),
                    lacking: Vec::new(),
                    far: Vec::new(),
                };
                self.begin(fetch, cx);
                return true;
            }
        }
        false
    }

    fn is_fetching(&self, keyspace: KeyspaceId, chunk: ChunkKey) -> bool {
        let mut fetches = self.fetches.values();
        fetches.any(|fetch| (fetch.keyspace, fetch.chunk) == (keyspace, chunk))
    }

    /// Whether a call is about a large value.
    pub(crate) fn learns_from(call: &RegisterCall) -> bool {
        match &call.request {
            _ if call.keyspace.is_chunks() => true,
            RegisterRequest::Write { record } | RegisterRequest::Accept { record, .. } => {
                record.content.manifest().is_some()
            }
            _ => false,
        }
    }

    /// Learns from a peer's call which chunks are on their way, and which ones the peer waits for.
    pub(crate) fn note_call(&mut self, from: NodeId, call: &RegisterCall, cx: &Context<'_>) {
        let (now, keyspace) = (cx.now.tick, call.keyspace.owner());
        let chunk = ChunkKey::from_bytes(call.key.as_bytes()).filter(|_| call.keyspace.is_chunks());
        if self.uploads.len() >= MAX_UPLOADS {
            self.uploads.retain(|_, at| now.since(*at) < UPLOAD_TTL);
        }
        let has_capacity = self.uploads.len() < MAX_UPLOADS;
        match (&call.request, chunk) {
            (RegisterRequest::Write { .. }, Some(chunk)) if has_capacity => {
                self.uploads.insert(chunk.upload, now);
            }
            (RegisterRequest::Write { record } | RegisterRequest::Accept { record, .. }, None) => {
                if let Some(manifest) = record.content.manifest().filter(|_| has_capacity) {
                    self.uploads.entry(manifest.upload()).or_insert(now);
                }
            }
            // Only later replicas are served, so no two make each other look for a lost chunk.
            (RegisterRequest::Read { want }, Some(chunk)) if want.value_upto > 0 => {
                let neighbours = Neighbours::of(keyspace, chunk.partition, cx);
                let is_new =
                    !self.is_fetching(keyspace, chunk) && !self.wanted.contains(&(keyspace, chunk));
                let has_capacity =
                    self.wanted.len() < MAX_WANTED && !cx.replica.engine().is_disk_full();
                if neighbours.has_far && neighbours.later.contains(&from) && is_new && has_capacity
                {
                    self.wanted.push_back((keyspace, chunk));
                }
            }
            _ => {}
        }
    }

    /// Begins to ask the live replicas, or begins again.
    fn begin(&mut self, fetch: Fetch, cx: &mut JobContext<'_, '_>) {
        let (keyspace, chunk) = (fetch.keyspace, fetch.chunk);
        let (far, mut near): (Vec<_>, Vec<_>) = others(keyspace, chunk.partition, cx)
            .into_iter()
            .partition(|node| cx.is_remote(*node));
        let distance = (!far.is_empty()).then(|| cx.distance(far.iter().copied()));
        // The chunk may have come since it was missed, and shall not cross the WAN, or
        // hold up other repairs, for nothing.
        let is_damaged = cx.replica.store.is_damaged_chunk(keyspace, &chunk);
        let is_costly = distance.is_some() || fetch.is_throttled;
        near.extend((is_costly && !is_damaged).then_some(cx.me));
        let fetch = Fetch {
            distance,
            from: cx.me,
            near,
            lacking: Vec::new(),
            far,
            ..fetch
        };
        self.fetch_from_next(fetch, cx);
    }

    /// Asks the next replica for a chunk, or gives up after the last one.
    fn fetch_from_next(&mut self, mut fetch: Fetch, cx: &mut JobContext<'_, '_>) {
        let id = RequestId::new(cx.dispatch.allocate(OWNER), 0);
        if fetch.near.is_empty() && !cx.is_remote(fetch.from) && self.is_coming(&fetch, cx) {
            let at = cx.now.tick + BACKOFF;
            cx.dispatch.set_timer(at, id.number());
            self.fetches.insert(id, fetch);
            return;
        }
        let Some(from) = fetch.near.pop().or_else(|| fetch.far.pop()) else {
            debug!(chunk = ?fetch.chunk, "no replica has this chunk");
            return;
        };
        fetch.from = from;
        let operation = OwnOperation {
            keyspace: fetch.keyspace.chunks(),
            key: fetch.chunk.to_key(),
            action: Action::Read {
                value: from != cx.me,
            },
            op_id: Stamp::ZERO,
            timeout: TIMEOUT + cx.distance([from]).0 * TIMEOUT_TRIPS,
            route: Route::Only(from),
        };
        self.fetches.insert(id, fetch);
        cx.start(id, operation);
    }

    /// Returns whether a chunk that the region lacks is probably on its way there: from its upload,
    /// or to an earlier replica.
    fn is_coming(&mut self, fetch: &Fetch, cx: &Context<'_>) -> bool {
        let (Some(Distance(round_trip)), now) = (fetch.distance, cx.now.tick) else {
            return false;
        };
        let (waited, timeout) = (
            now.since(fetch.began),
            NEIGHBOUR_TIMEOUT + round_trip * TIMEOUT_TRIPS,
        );
        let last = self.uploads.get(&fetch.chunk.upload);
        if last.is_some_and(|at| now.since(*at) < BACKOFF + round_trip * ARRIVAL_TRIPS) {
            return true;
        }
        self.distrusted.retain(|_, at| now.since(*at) < DISTRUST);
        let earlier = Neighbours::of(fetch.keyspace, fetch.chunk.partition, cx).earlier;
        let mut is_coming = false;
        for (turn, node) in (1..).zip(earlier) {
            if fetch.lacking.contains(&node) && !self.distrusted.contains_key(&node) {
                if waited < timeout * turn {
                    is_coming = true
                } else {
                    self.distrusted.insert(node, now);
                }
            }
        }
        is_coming
    }

    /// Stores a chunk that another replica has sent. Its record is the same on all replicas.
    fn store(&mut self, id: RequestId, fetch: Fetch, record: Record, cx: &mut Context<'_>) {
        let keyspace = fetch.keyspace.chunks();
        let list = cx
            .placement
            .preference_list(keyspace, fetch.chunk.partition);
        let Some(placed) = list.map(|list| list.number) else {
            return;
        };
        let call = RegisterCall {
            keyspace,
            partition: fetch.chunk.partition,
            key: fetch.chunk.to_key(),
            number: placed,
            deadline: cx.now.wall + cx.times.op_lifetime,
            request: RegisterRequest::Write { record },
            deletes: false,
        };
        // Until the replica has it, it could be missed and fetched again.
        if fetch.distance.is_some() || fetch.is_throttled {
            self.fetches.insert(id, fetch);
        }
        cx.send(cx.me, id, &PeerRequest::Register(call));
    }
}

/// Returns the other live replicas of a partition: the nearest one last, and stuck ones first.
fn others(keyspace: KeyspaceId, partition: PartitionId, cx: &Context<'_>) -> Vec<NodeId> {
    let Some(list) = cx.placement.preference_list(keyspace, partition) else {
        return Vec::new();
    };
    let nodes = cx.peers.order(list).into_iter().rev();
    let nodes = nodes.map(|replica| list.nodes[replica]);
    let mut live = Vec::from_iter(nodes.filter(|node| *node != cx.me && cx.peers.is_alive(*node)));
    live.sort_by_key(|node| cx.peers.is_working(*node));
    live
}

impl Job for ChunkFetcher {
    fn status(&self) -> JobStatus {
        JobStatus {
            name: "chunks",
            running: self.fetches.len(),
            waiting: self.wanted.len(),
        }
    }

    /// Ends a fetch. The replica has checked the hash, and if it has refused the chunk, it still
    /// lacks it.
    fn handle_reply(&mut self, id: RequestId, _: Reply, _: &mut JobContext<'_, '_>) {
        self.fetches.remove(&id);
    }

    fn handle_timeout(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        if let Some(fetch) = self.fetches.remove(&RequestId::new(number, 0)) {
            self.begin(fetch, cx);
        }
    }

    fn handle_outcome(&mut self, id: RequestId, outcome: Outcome, cx: &mut JobContext<'_, '_>) {
        let Some(mut fetch) = self.fetches.remove(&id) else {
            return;
        };
        match (outcome.status, outcome.content) {
            (Status::Ok, _) if fetch.from == cx.me => {}
            (_, Some(content @ Content::Value(..))) => {
                if fetch.is_throttled {
                    let now = cx.now.tick;
                    self.repair_at = cx.throttle.charge(now, content.byte_len());
                    // The node looks for the next fetch after every input.
                    cx.dispatch.set_timer(self.repair_at, OWNER.number(0));
                }
                let record = Record::plain(outcome.version, content, Millis::NONE);
                self.store(id, fetch, record, cx);
            }
            (status, _) => {
                if status == Status::NotFound {
                    fetch.lacking.push(fetch.from);
                }
                self.fetch_from_next(fetch, cx);
            }
        }
    }
}
