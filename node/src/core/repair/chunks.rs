//! [`ChunkFetcher`]: brings the chunks that this node's replica lacks from the other replicas
//! (docs/protocol.md 2.9).

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::message::{PeerRequest, RegisterCall};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Action, ChunkKey, Content, KeyspaceId, Millis, NodeId, Outcome, Record, Stamp,
};

use crate::core::coordinator::{OwnOperation, Route};
use crate::core::dispatch::{JobKind, Owner, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};

/// Maximum number of chunks that are fetched at the same time. Each may take 1 MiB of memory.
const MAX_FETCHES: usize = 16;
/// The same while all come from this node's region.
const NEAR_FETCHES: usize = 4;
/// How long one replica has to send a chunk.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How many round trips more a replica in another region has. The connection may start slowly.
const TIMEOUT_TRIPS: u32 = 32;

/// The chunks on their way to this node's replica.
#[derive(Default)]
pub(crate) struct ChunkFetcher {
    fetches: BTreeMap<RequestId, Fetch>,
}

/// A chunk that is being fetched.
#[derive(Debug)]
struct Fetch {
    /// The keyspace of the value.
    keyspace: KeyspaceId,
    chunk: ChunkKey,
    /// The replica that is being asked.
    from: NodeId,
    /// The replicas that were not asked yet, the nearest one last.
    others: Vec<NodeId>,
}

impl ChunkFetcher {
    /// Begins to fetch the next chunk that this node's replica lacks. Returns `false` if there is
    /// none, or no room. A chunk that no replica sends is forgotten: whoever sends its manifest
    /// again has it fetched again.
    pub(crate) fn fetch_next(&mut self, cx: &mut JobContext<'_, '_>) -> bool {
        let factor = cx
            .distance(self.fetches.values().map(|it| it.from))
            .factor();
        while self.fetches.len() < MAX_FETCHES.min(NEAR_FETCHES * factor as usize)
            && let Some((keyspace, chunk)) = cx.replica.next_missing()
        {
            let is_same = |fetch: &Fetch| (fetch.keyspace, fetch.chunk) == (keyspace, chunk);
            let list = cx.placement.preference_list(keyspace, chunk.partition);
            let Some(list) = list.filter(|_| !self.fetches.values().any(is_same)) else {
                continue;
            };
            let nodes = cx.peers.order(list).into_iter().rev();
            let others = nodes
                .map(|replica| list.nodes[replica])
                .filter(|node| *node != cx.me && cx.peers.is_alive(*node));
            let fetch = Fetch {
                keyspace,
                chunk,
                from: cx.me,
                others: others.collect(),
            };
            self.fetch_from_next(fetch, cx);
            return true;
        }
        false
    }

    /// Asks the next replica for a chunk, or gives up after the last one.
    fn fetch_from_next(&mut self, mut fetch: Fetch, cx: &mut JobContext<'_, '_>) {
        let Some(from) = fetch.others.pop() else {
            tracing::debug!(chunk = ?fetch.chunk, "no replica has this chunk");
            return;
        };
        fetch.from = from;
        let operation = OwnOperation {
            keyspace: fetch.keyspace.chunks(),
            key: fetch.chunk.to_key(),
            action: Action::Read { value: true },
            op_id: Stamp::ZERO,
            timeout: TIMEOUT + cx.distance([from]).0 * TIMEOUT_TRIPS,
            route: Route::Only(from),
        };
        let id = RequestId::new(cx.dispatch.draw(Owner::Job(JobKind::Chunks)), 0);
        self.fetches.insert(id, fetch);
        cx.start(id, operation);
    }
}

impl Job for ChunkFetcher {
    fn status(&self) -> JobStatus {
        JobStatus {
            name: "chunks",
            running: self.fetches.len(),
            waiting: 0,
        }
    }

    /// Stores a chunk that another replica has sent. Its record is the same on all replicas.
    fn handle_outcome(&mut self, id: RequestId, outcome: Outcome, cx: &mut JobContext<'_, '_>) {
        let Some(fetch) = self.fetches.remove(&id) else {
            return;
        };
        let Some(content @ Content::Value(..)) = outcome.content else {
            return self.fetch_from_next(fetch, cx);
        };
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
            request: RegisterRequest::Write {
                record: Record::plain(outcome.version, content, Millis::NONE),
            },
        };
        // Nobody waits for the answer. The replica checks the hash, and if it refuses the chunk, it
        // still lacks it.
        let request = PeerRequest::Register(call);
        let me = cx.me;
        cx.send(me, RequestId::UNHEEDED, &request);
    }
}
