//! `Net`: whole nodes with disks in memory, connected by one queue of messages. A test may hold
//! messages back. It must not duplicate them: a request arrives at most once over QUIC, and
//! definite refusals rely on that (docs/protocol.md 2.1).

mod calls;
mod changes;
mod operations;

pub(crate) use changes::{joining, newcomer};
pub(crate) use operations::{increment, operation, put, put_for, read, swap, value};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use dunlin_membership::{Founders, Placement};
use dunlin_node::{
    ColdRead, Computation, Computed, Input, Lives, Node, NodeConfig, Outbox, ReplyTo, Standing,
};
use dunlin_protocol::message::{ClientReply, ClientRequest, PeerReply, PeerRequest, ReplyBody};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    DataId, Key, KeyspaceId, Member, Millis, NodeId, Now, Operation, Outcome, PartitionId,
    Partitioning, Rights, Status, Tick, Version,
};
use dunlin_storage::{Engine, MemoryDisk, Options};

use crate::transport::life;

/// Streams with this number or a higher one belong to clients. Lower ones belong to nodes.
pub(crate) const CLIENTS: u64 = 1 << 40;

/// A message between two nodes, which are named by their indexes in [`Net::nodes`].
#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) body: Body,
}

#[derive(Clone, Debug)]
pub(crate) enum Body {
    Request(u64, PeerRequest),
    Reply(u64, PeerReply),
}

impl Message {
    /// Returns the request to a replica that the message contains.
    pub(crate) fn register(&self) -> Option<&RegisterRequest> {
        match &self.body {
            Body::Request(_, PeerRequest::Register(call)) => Some(&call.request),
            _ => None,
        }
    }
}

#[derive(Default)]
struct Out {
    peers: Vec<(NodeId, Body)>,
    clients: Vec<(u64, ClientReply)>,
    /// What was stored, as inputs for the node.
    stored: Vec<Input>,
    reads: Vec<ColdRead>,
    computations: Vec<Computation>,
    standing: Option<Standing>,
    lives: Option<Lives>,
    is_stopped: bool,
}

impl Outbox for Out {
    fn request(&mut self, to: NodeId, id: u64, request: &PeerRequest) -> bool {
        self.peers.push((to, Body::Request(id, request.clone())));
        true
    }

    fn reply_peer(&mut self, to: ReplyTo, reply: &PeerReply) {
        self.peers
            .push((NodeId(to.stream), Body::Reply(to.request_id, reply.clone())));
    }

    fn reply_client(&mut self, to: ReplyTo, reply: &ClientReply) {
        self.clients.push((to.request_id, reply.clone()));
    }

    fn span(&mut self, span: dunlin_node::Span) {
        super::traces::keep(span);
    }

    fn datagram(&mut self, _: NodeId, _: &[u8]) {}

    fn connect(&mut self, _: &[Member]) {}

    fn require(&mut self, _: Version) {}

    fn store_format(&mut self, version: Version) {
        self.stored.push(Input::FormatStored(version));
    }

    fn store_reserve(&mut self, until: Millis) {
        self.stored.push(Input::Reserved { until });
    }

    fn store_topology(&mut self, standing: Bytes) {
        let standing = Standing::decode(&standing).expect("just encoded");
        self.standing = Some(standing);
        self.stored.push(Input::TopologyStored);
    }

    fn store_lives(&mut self, lives: Bytes) {
        self.lives = Lives::decode(&lives).ok();
    }

    fn read(&mut self, read: ColdRead) {
        self.reads.push(read);
    }

    fn compute(&mut self, computation: Computation) -> Option<Computed> {
        self.computations.push(computation);
        None
    }

    fn stop(&mut self, status: Status, why: &str) {
        assert_eq!(status, Status::LeftCluster, "a node is told to stop: {why}");
        self.is_stopped = true;
    }
}

type Hold = Box<dyn Fn(&Message) -> bool>;

/// A founded cluster whose time advances only when a test says so.
pub(crate) struct Net {
    pub(crate) nodes: Vec<Node>,
    pub(crate) engines: Vec<Arc<Engine>>,
    /// By how many milliseconds each node's physical clock is ahead. Negative if it is behind.
    pub(crate) skew: Vec<i64>,
    /// For how many milliseconds both clocks of a node have stood still.
    pub(crate) missed: BTreeMap<usize, u64>,
    /// Nodes whose log writer hangs, so that nothing becomes durable.
    pub(crate) stalled: Vec<bool>,
    /// Nodes whose disk does not store how far their clocks may go.
    pub(crate) unreserved: Vec<bool>,
    /// The nodes' disks.
    pub(crate) disks: Vec<Arc<MemoryDisk>>,
    /// Nodes whose disk hangs for reads.
    pub(crate) unreadable: Vec<bool>,
    /// Nodes whose reads wait until the test carries them out, with these reads.
    pub(crate) paused: Vec<Option<Vec<ColdRead>>>,
    /// If set, computations wait here with their nodes until the test runs them.
    pub(crate) computing: Option<Vec<(usize, Computation)>>,
    pub(crate) replies: Vec<(u64, ClientReply)>,
    /// Nodes that were told to stop, because they have left the cluster.
    pub(crate) stopped: BTreeSet<usize>,
    placement: Placement,
    /// The options of the engines.
    options: Options,
    /// What each node was started with.
    pub(crate) configs: Vec<NodeConfig>,
    millis: u64,
    /// The messages in flight that are not held back.
    pub(crate) queue: VecDeque<Message>,
    pub(crate) held: Vec<Message>,
    /// The effects of [`call`](Self::call), by node.
    left: Vec<Out>,
    hold: Hold,
    last_request: u64,
    /// Number of delivered messages.
    pub(crate) delivered: u64,
}

impl Net {
    pub(crate) fn new(count: usize) -> Self {
        Self::with(count, |_| {})
    }

    /// Creates a cluster. `set` changes the configuration of each node.
    pub(crate) fn with(count: usize, set: impl Fn(&mut NodeConfig)) -> Self {
        Self::replicated(count, 3, set)
    }

    /// Creates a cluster with this number of replicas per key.
    pub(crate) fn replicated(count: usize, replicas: u8, set: impl Fn(&mut NodeConfig)) -> Self {
        Self::on_disks(count, replicas, 4 << 20, set)
    }

    /// Creates a cluster whose logs have segments of this size. Small ones are made faster.
    pub(crate) fn on_disks(
        count: usize,
        replicas: u8,
        segment_bytes: u64,
        set: impl Fn(&mut NodeConfig),
    ) -> Self {
        let member = |i: usize| Member {
            id: NodeId(i as u64 + 1),
            address: format!("node-{}:7400", i + 1),
            region: "r".into(),
            zone: format!("z{}", i + 1),
            host: String::new(),
            weight: 64,
            data: DataId::UNKNOWN,
            is_leaving: false,
        };
        let founders = Founders {
            name: "schedules".into(),
            members: (0..count).map(member).collect(),
            partitioning: Partitioning::new(6).expect("a partitioning"),
        };
        let topology = founders.draft(replicas).expect("a topology");
        let disks: Vec<_> = (0..count).map(|_| Arc::new(MemoryDisk::new())).collect();
        let options = Options {
            cache_bytes: 0,
            segment_bytes,
            pending_limit_bytes: segment_bytes,
            disk_reserve_bytes: (64 << 10).min(segment_bytes / 4),
            shards: 4,
            ..Options::default()
        };
        let engines: Vec<_> = disks.iter().map(|disk| open(disk, options)).collect();
        let config = |i: usize| {
            let mut config = NodeConfig {
                node: NodeId(i as u64 + 1),
                data: DataId(7 + i as u128),
                format: Version::OLDEST,
                life: life(1),
                lives: Lives::default(),
                reserve: Millis(0),
                standing: Standing::new(NodeId(i as u64 + 1), topology.clone()),
                times: Default::default(),
                coordinator: Default::default(),
                replica: Default::default(),
                seed: i as u64,
            };
            set(&mut config);
            config
        };
        let configs: Vec<NodeConfig> = (0..count).map(config).collect();
        let node = |i: usize| Node::new(configs[i].clone(), engines[i].clone());
        let mut net = Self {
            nodes: (0..count).map(node).collect(),
            placement: Placement::new(configs[0].standing.topology.clone().into()),
            configs,
            engines,
            skew: vec![0; count],
            missed: BTreeMap::new(),
            stalled: vec![false; count],
            unreserved: vec![false; count],
            disks,
            unreadable: vec![false; count],
            paused: (0..count).map(|_| None).collect(),
            computing: None,
            replies: Vec::new(),
            stopped: BTreeSet::new(),
            millis: 0,
            queue: VecDeque::new(),
            held: Vec::new(),
            options,
            left: (0..count).map(|_| Out::default()).collect(),
            hold: Box::new(|_| false),
            last_request: 0,
            delivered: 0,
        };
        for a in 0..count {
            (0..count)
                .filter(|b| *b != a)
                .for_each(|b| net.connect(a, b));
        }
        while !net.nodes.iter().all(Node::is_ready) {
            assert!(net.millis < 10_000, "the nodes do not get ready");
            net.pass(10);
        }
        net
    }

    /// Tells node `a` that it has a connection to node `b`.
    pub(crate) fn connect(&mut self, a: usize, b: usize) {
        let (node, life) = (NodeId(b as u64 + 1), self.configs[b].life);
        self.input(a, Input::PeerConnected { node, life });
    }

    /// Tells all nodes that they have connections to all others.
    pub(crate) fn reconnect(&mut self) {
        for a in 0..self.nodes.len() {
            for b in (0..self.nodes.len()).filter(|b| *b != a) {
                self.connect(a, b);
            }
        }
    }

    /// Tells all other nodes that they have lost the connection to a node.
    pub(crate) fn lose(&mut self, node: usize) {
        let lost = NodeId(node as u64 + 1);
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.input(other, Input::PeerLost { node: lost });
        }
    }

    /// Kills the process of a node and starts it again. What was in flight from it and to it is
    /// lost.
    pub(crate) fn restart(&mut self, node: usize) {
        let config = &mut self.configs[node];
        config.life = life(config.life.boot.0 + 1);
        config.life.mark = config.reserve;
        let config = config.clone();
        let is_other = |message: &Message| message.from != node && message.to != node;
        self.queue.retain(is_other);
        self.held.retain(is_other);
        self.left[node] = Out::default();
        self.nodes[node] = Node::new(config, self.engines[node].clone());
        let lost = NodeId(node as u64 + 1);
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.input(other, Input::PeerLost { node: lost });
            self.connect(other, node);
            self.connect(node, other);
        }
    }

    /// Returns the true time.
    pub(crate) fn wall(&self) -> Millis {
        Millis(1_800_000_000_000 + self.millis)
    }

    /// Returns the time as a node sees it.
    pub(crate) fn now(&self, node: usize) -> Now {
        let wall = self.wall().0.saturating_add_signed(self.skew[node]);
        let missed = self.missed.get(&node).unwrap_or(&0);
        Now {
            tick: Tick((self.millis - missed) * 1_000_000),
            wall: Millis(wall - missed),
        }
    }

    /// Passes an input to a node, and carries out its effects.
    pub(crate) fn input(&mut self, node: usize, input: Input) {
        self.step(node, |it, now, out| it.handle(now, input, out));
    }

    /// Sends operations that arrive together. Delivers no messages.
    pub(crate) fn begin_all(&mut self, node: usize, operations: Vec<Operation>) -> Vec<u64> {
        let first = self.last_request + 1;
        let requests = operations.into_iter().map(ClientRequest::Operate);
        let mut group = Vec::from_iter(requests.map(|it| self.of_client(Version::NEWEST, it)));
        self.step(node, |it, now, out| it.handle_group(now, &mut group, out));
        (first..=self.last_request).collect()
    }

    fn step(&mut self, node: usize, handle: impl FnOnce(&mut Node, Now, &mut Out)) {
        let now = self.now(node);
        let mut out = std::mem::take(&mut self.left[node]);
        handle(&mut self.nodes[node], now, &mut out);
        while self.serve(node, now, &mut out) {}
        // A member that has not started yet gets nothing.
        let last = NodeId(self.nodes.len() as u64);
        for (to, body) in out.peers.into_iter().filter(|(to, _)| *to <= last) {
            let message = Message {
                from: node,
                to: to.0 as usize - 1,
                body,
            };
            if (self.hold)(&message) {
                self.held.push(message)
            } else {
                self.queue.push_back(message)
            }
        }
        self.replies.extend(out.clients);
        self.stopped.extend(out.is_stopped.then_some(node));
    }

    /// Passes the results of a node's disk requests to the node. Returns `false` if there were
    /// none.
    fn serve(&mut self, node: usize, now: Now, out: &mut Out) -> bool {
        let (state, engine) = (&mut self.nodes[node], &self.engines[node]);
        let mut inputs = std::mem::take(&mut out.stored);
        if let Some(standing) = out.standing.take() {
            self.configs[node].standing = standing;
        }
        if let Some(lives) = out.lives.take() {
            self.configs[node].lives = lives;
        }
        if self.unreserved[node] {
            inputs.retain(|input| !matches!(input, Input::Reserved { .. }));
        }
        for input in &inputs {
            if let Input::Reserved { until } = input {
                self.configs[node].reserve = *until;
            }
        }
        for computation in out.computations.drain(..) {
            match &mut self.computing {
                Some(waiting) => waiting.push((node, computation)),
                None => inputs.push(Input::Computed(computation.run())),
            }
        }
        for read in std::mem::take(&mut out.reads) {
            if let Some(paused) = &mut self.paused[node] {
                paused.push(read);
            } else if !self.unreadable[node] {
                inputs.push(Input::Read(read.carry_out()));
            }
        }
        if !self.stalled[node] && engine.write_pending().expect("a disk without faults") {
            inputs.push(Input::Durable);
        }
        let was_asked = !inputs.is_empty();
        inputs
            .into_iter()
            .for_each(|input| state.handle(now, input, out));
        was_asked
    }

    /// Delivers all messages that are not held back.
    pub(crate) fn run(&mut self) {
        while let Some(message) = self.queue.pop_front() {
            self.deliver(message);
        }
    }

    pub(crate) fn deliver(&mut self, Message { from, to, body }: Message) {
        self.delivered += 1;
        let node = NodeId(from as u64 + 1);
        let input = match body {
            Body::Request(request_id, request) => Input::PeerRequest {
                from: node,
                reply_to: ReplyTo {
                    stream: node.0,
                    request_id,
                },
                request,
            },
            Body::Reply(request_id, reply) => Input::PeerReply {
                from: node,
                request_id,
                reply,
            },
        };
        self.input(to, input);
    }

    /// Holds back all future messages for which `hold` returns `true`.
    pub(crate) fn hold(&mut self, hold: impl Fn(&Message) -> bool + 'static) {
        self.hold = Box::new(hold);
    }

    /// Delivers the messages that were held back, and holds back nothing any more.
    pub(crate) fn let_go(&mut self) {
        self.hold = Box::new(|_| false);
        self.queue.extend(std::mem::take(&mut self.held));
        self.run();
    }

    /// Delivers those of the held messages for which `which` returns `true`. Continues to hold
    /// messages back.
    pub(crate) fn deliver_held(&mut self, which: impl Fn(&Message) -> bool) {
        let (now, later) = std::mem::take(&mut self.held)
            .into_iter()
            .partition(|message| which(message));
        self.held = later;
        self.queue.extend::<Vec<_>>(now);
        self.run();
    }

    /// Advances the time of all nodes, and delivers all messages.
    pub(crate) fn pass(&mut self, millis: u64) {
        self.advance(millis);
        self.run();
    }

    /// Advances the time of all nodes. Delivers no messages.
    pub(crate) fn advance(&mut self, millis: u64) {
        self.millis += millis;
        (0..self.nodes.len()).for_each(|node| self.input(node, Input::Timeout));
    }

    /// Lets the log writer of a node continue.
    pub(crate) fn resume(&mut self, node: usize) {
        self.stalled[node] = false;
        self.input(node, Input::Timeout);
        self.run();
    }

    /// Sends an operation to a node, and returns the number of the request. Delivers no messages.
    pub(crate) fn begin(&mut self, node: usize, operation: Operation) -> u64 {
        self.send(node, ClientRequest::Operate(operation))
    }

    /// Sends a request to a node, and returns its number. Delivers no messages.
    pub(crate) fn send(&mut self, node: usize, request: ClientRequest) -> u64 {
        self.send_as(Version::NEWEST, node, request)
    }

    /// Makes the next request to a node part of a trace.
    pub(crate) fn announce(&mut self, node: usize, parent: dunlin_protocol::TraceParent) {
        let (stream, request_id) = (CLIENTS, self.last_request + 1);
        let reply_to = ReplyTo { stream, request_id };
        self.input(node, Input::Traced { reply_to, parent });
    }

    /// Like [`send`](Self::send), for a client of this version.
    pub(crate) fn send_as(&mut self, version: Version, node: usize, request: ClientRequest) -> u64 {
        let input = self.of_client(version, request);
        self.input(node, input);
        self.last_request
    }

    fn of_client(&mut self, version: Version, request: ClientRequest) -> Input {
        self.last_request += 1;
        let reply_to = ReplyTo {
            stream: CLIENTS,
            request_id: self.last_request,
        };
        Input::ClientRequest {
            reply_to,
            rights: Rights::all(),
            version,
            request,
        }
    }

    /// Sends an operation to a node, and delivers all messages.
    pub(crate) fn ask(&mut self, node: usize, operation: Operation) -> u64 {
        let request = self.begin(node, operation);
        self.run();
        request
    }

    /// Sends an operation to a node, and advances the time until there is an answer.
    pub(crate) fn operate(&mut self, node: usize, operation: Operation) -> Outcome {
        let request = self.ask(node, operation);
        self.wait_for(request)
    }

    /// Advances the time until there is an answer to a request.
    pub(crate) fn wait_for(&mut self, request: u64) -> Outcome {
        let until = self.millis + 10_000;
        while self.outcome(request).is_none() {
            assert!(self.millis < until, "no answer");
            self.pass(10);
        }
        self.outcome(request).expect("just seen")
    }

    /// Returns the answer to a request, if there is one.
    pub(crate) fn reply(&self, request: u64) -> Option<&ClientReply> {
        self.replies
            .iter()
            .find(|(id, _)| *id == request)
            .map(|(_, reply)| reply)
    }

    pub(crate) fn outcome(&self, request: u64) -> Option<Outcome> {
        match &self.reply(request)?.body {
            ReplyBody::Outcome(outcome) => Some(outcome.clone()),
            body => panic!("not an outcome: {body:?}"),
        }
    }

    /// Returns the partition of a key.
    pub(crate) fn partition(&self, key: &str) -> PartitionId {
        self.placement
            .partition_of(KeyspaceId::DEFAULT, &key_of(key))
    }

    /// Returns the replicas of a key, in the order of its preference list.
    pub(crate) fn replicas(&self, key: &str) -> Vec<usize> {
        let partition = self.partition(key);
        let list = self
            .placement
            .preference_list(KeyspaceId::DEFAULT, partition)
            .expect("replicas");
        list.nodes.iter().map(|node| node.0 as usize - 1).collect()
    }

    /// Returns a node without a replica of the key.
    pub(crate) fn stranger(&self, key: &str) -> usize {
        let replicas = self.replicas(key);
        (0..self.nodes.len())
            .find(|node| !replicas.contains(node))
            .expect("more nodes than replicas")
    }
}

fn open(disk: &Arc<MemoryDisk>, options: Options) -> Arc<Engine> {
    let (engine, _) = Engine::open(disk.clone(), options).expect("an engine");
    Arc::new(engine)
}

pub(crate) fn key_of(key: &str) -> Key {
    Key::new(key.to_owned()).expect("a key")
}
