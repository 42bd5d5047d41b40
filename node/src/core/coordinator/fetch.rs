//! Fetching: brings the chunks that this node's replica lacks from the other replicas
//! (docs/protocol.md 2.9).

use std::time::Duration;

use dunlin_protocol::message::{PeerRequest, RegisterCall};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Action, ChunkKey, Content, KeyspaceId, Level, Millis, NodeId, Outcome, Record, Stamp,
};

use super::launch::own_operation;
use super::{Context, Coordinator, Requester};

/// Maximum number of chunks that are fetched at the same time. Each may take 1 MiB of memory.
const MAX_FETCHES: usize = 4;
/// How long one replica has to send a chunk.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A chunk that is being fetched.
#[derive(Debug)]
pub(super) struct Fetch {
    /// The keyspace of the value.
    keyspace: KeyspaceId,
    chunk: ChunkKey,
    /// The replicas that were not asked yet, the nearest one last.
    others: Vec<NodeId>,
}

impl Coordinator {
    /// Fetches chunks that this node's replica lacks, a few at a time. A chunk that no replica
    /// sends is forgotten: whoever sends its manifest again has it fetched again.
    pub(crate) fn fetch_missing(&mut self, cx: &mut Context<'_>) {
        while self.fetches.len() < MAX_FETCHES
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
                .filter(|node| *node != self.me && cx.peers.is_alive(*node));
            let fetch = Fetch {
                keyspace,
                chunk,
                others: others.collect(),
            };
            self.fetch_from_next(fetch, cx);
            self.drain_inbox(cx);
        }
    }

    /// Asks the next replica for a chunk, or gives up after the last one.
    fn fetch_from_next(&mut self, mut fetch: Fetch, cx: &mut Context<'_>) {
        let Some(from) = fetch.others.pop() else {
            tracing::debug!(chunk = ?fetch.chunk, "no replica has this chunk");
            return;
        };
        let (keyspace, key) = (fetch.keyspace.chunks(), fetch.chunk.to_key());
        let action = Action::Read { value: true };
        let id = Stamp::ZERO;
        let operation = own_operation(keyspace, key, Level::One, id, action, TIMEOUT, cx);
        let number = self.draw_number();
        self.fetches.insert(number, fetch);
        self.operate(Requester::Fetch { number, from }, operation, cx);
    }

    /// Stores a chunk that another replica has sent. Its record is the same on all replicas.
    pub(super) fn fetched(&mut self, number: u64, outcome: Outcome, cx: &mut Context<'_>) {
        let Some(fetch) = self.fetches.remove(&number) else {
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
            deadline: cx.now.wall + self.times.op_lifetime,
            request: RegisterRequest::Write {
                record: Record::plain(outcome.version, content, Millis::NONE),
            },
        };
        // Nobody waits for the answer. The replica checks the hash, and if it refuses the chunk, it
        // still lacks it.
        let request = PeerRequest::Register(call);
        Self::send(
            &mut self.inbox,
            self.me,
            self.me,
            number << 16,
            &request,
            cx,
        );
    }
}
