//! One schedule: clients, nodes, and a random order of everything that can happen.

mod changing;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::{Attempts, Event, Session, Step};
use dunlin_node::Standing;
use dunlin_protocol::message::{PeerReplyBody, PeerRequest};
use dunlin_protocol::{
    Action, Condition, Epoch, KeyspaceId, Level, Mutation, NodeId, OpId, Operation, Outcome,
    Replicas, SplitMix, Status, Tick,
};

use self::changing::Members;
use super::Break;
use crate::ledger::{Entry, Ledger, Task, Told};
use crate::schedules::net::{Body, Message, Net, operation, read, value};

const KEY: &str = "sum";
const NODES: usize = 5;
/// The three replicas of the key. With a list of its own, a seed gives the same schedule however
/// partitions are placed, so the seeds that catch broken rules stay valid.
const REPLICAS: [u64; 3] = [4, 1, 2];
const CLIENTS: usize = 3;
/// Each digit takes two bits of a sum.
const MOST_DIGITS: u32 = 30;

/// A client with the operation that it works on.
struct Client {
    session: Session,
    work: Option<Work>,
    /// What its next operation adds, if an earlier one depends on that.
    planned: Option<i64>,
}

struct Work {
    /// The place of the operation in the ledger.
    entry: usize,
    attempts: Attempts,
    /// The numbers of its requests, each with its node and attempt.
    requests: BTreeMap<u64, (usize, u32)>,
}

struct World {
    net: Net,
    random: SplitMix,
    broken: Break,
    clients: Vec<Client>,
    ledger: Ledger,
    /// Number of digits that were generated.
    digits: u32,
    /// Counts events, for the order in the ledger.
    moment: u64,
    /// Pairs of nodes whose messages take long, from the first to the second.
    slow: BTreeSet<(usize, usize)>,
    /// Messages that take long, and when they arrive.
    late: Vec<(Tick, Message)>,
    /// For each coordinator and operation, the nodes that it was handed to, and the requests.
    handed: BTreeMap<(usize, OpId), Vec<(usize, u64)>>,
    /// Whether a node that refuses an operation falls silent, so that it is handed over again.
    races_refusals: bool,
    /// The members that come and go, if they do.
    members: Option<Members>,
    /// What went wrong apart from what clients were told.
    failure: Option<String>,
}

/// Runs the schedule of a seed. Returns the broken promise, with what the clients were told.
pub(super) fn run(seed: u64, broken: Break) -> Result<(), (String, Ledger)> {
    let mut world = World::new(seed, broken, 3);
    world.races_refusals = seed % 4 == 2;
    explore(world, 1_500)
}

/// Like [`run`], while members come and go, and replicas lose what they hold.
pub(super) fn run_changing(seed: u64, replicas: u8) -> Result<(), (String, Ledger)> {
    let mut world = World::new(seed, Break::Nothing, replicas);
    world.members = Some(Members::default());
    explore(world, 8_000)
}

/// Whether a node says that an operation which it was handed has failed.
fn is_refusal(message: &Message) -> bool {
    let Body::Reply(_, reply) = &message.body else {
        return false;
    };
    matches!(&reply.body, PeerReplyBody::Outcome(outcome) if outcome.status != Status::Ok)
}

fn explore(mut world: World, steps: usize) -> Result<(), (String, Ledger)> {
    for _ in 0..steps {
        world.step();
    }
    world.finish();
    let (ledger, failure) = (world.ledger, world.failure);
    let checked = ledger.check().and(failure.map_or(Ok(()), Err));
    checked.map_err(|why| (why, ledger))
}

impl World {
    fn new(seed: u64, broken: Break, replicas: u8) -> Self {
        let mut random = SplitMix::new(seed);
        let lineage = [1, 1, 64][random.draw() as usize % 3];
        let mut net = Net::on_disks(NODES, replicas, 64 << 10, |config| {
            config.seed ^= seed << 8;
            config.coordinator.lineage = lineage;
            config.coordinator.round_timeout = Duration::from_millis(60);
            if usize::from(replicas) == REPLICAS.len() {
                let mut topology = config.standing.topology.clone();
                let at = usize::from(topology.partition_of(KeyspaceId::DEFAULT, KEY.as_bytes()).0);
                topology.assignments[0].partitions[at] =
                    Replicas::founded(Epoch(1), REPLICAS.map(NodeId));
                config.standing = Standing::new(config.node, topology);
            }
        });
        if seed >= super::UPGRADED {
            crate::schedules::expiry::upgrade(&mut net);
            net.replies.clear();
        }
        if seed % 2 == 1 {
            // The tracer checks its own tables, and changes no run.
            crate::schedules::traces::trace_all(&mut net);
        }
        for skew in &mut net.skew[..NODES] {
            *skew = [0, 0, 0, 40, -40][random.draw() as usize % 5];
        }
        let client = |number: usize| {
            let mut session = Session::new(0xc11e00 + number as u64);
            let now = net.now(0);
            for node in 1..=NODES as u64 {
                session.welcomed(NodeId(node), now.tick, now.tick, net.wall());
            }
            Client {
                session,
                work: None,
                planned: None,
            }
        };
        Self {
            clients: (0..CLIENTS).map(client).collect(),
            net,
            random,
            broken,
            ledger: Ledger::default(),
            digits: 0,
            moment: 0,
            slow: BTreeSet::new(),
            late: Vec::new(),
            handed: BTreeMap::new(),
            races_refusals: false,
            members: None,
            failure: None,
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.random.draw() % limit as u64) as usize
    }

    fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    fn moment(&mut self) -> u64 {
        self.moment += 1;
        self.moment
    }

    fn step(&mut self) {
        match self.below(1000) {
            // A change takes seconds, and the clients shall work during all of it.
            5..25 if self.members.is_some() => self.deliver(),
            0..25 => self.begin(),
            25..180 => {
                let millis = 1 + self.below(15) as u64;
                self.advance(millis);
            }
            // Two nodes hear each other late from now on.
            180..190 => {
                let (one, other) = (self.pick_node(), self.pick_node());
                self.slow.insert((one, other));
                if self.percent(60) {
                    self.slow.insert((other, one));
                }
            }
            190..194 => self.slow.clear(),
            194..196 => self.crash(),
            196..200 if self.members.is_some() => self.change(),
            _ => self.deliver(),
        }
        self.take_replies();
    }

    /// Delivers a random message, unless it is slow.
    fn deliver(&mut self) {
        self.drop_lost();
        self.note_hand_overs();
        let is_ready = |message: &Message| !self.slow.contains(&(message.from, message.to));
        let queue = self.net.queue.iter().enumerate();
        let ready: Vec<usize> = queue
            .filter_map(|(at, message)| is_ready(message).then_some(at))
            .collect();
        if ready.is_empty() {
            let millis = 1 + self.below(6) as u64;
            return self.advance(millis);
        }
        let at = ready[self.below(ready.len())];
        let message = self.net.queue.remove(at).expect("just seen");
        if self.races_refusals && is_refusal(&message) {
            // It stays in the queue until the operation is handed over again.
            let is_alone = |handed: &Vec<(usize, u64)>| matches!(message.body, Body::Reply(id, _) if handed[..] == [(message.from, id)]);
            if self.handed.values().any(is_alone) && self.percent(90) {
                self.slow.insert((message.from, message.to));
                return self.net.queue.push_back(message);
            }
        }
        let message = self.bend(message);
        if self.races_refusals
            && matches!(&message.body, Body::Request(_, PeerRequest::Operate(it)) if it.tried)
        {
            self.slow.clear();
            let due = self.net.now(0).tick + Duration::from_millis(300);
            return self.late.push((due, message));
        }
        if is_about_hand_over(&message) && self.percent(25) {
            let millis = 20 + self.below(600) as u64;
            let due = self.net.now(0).tick + Duration::from_millis(millis);
            return self.late.push((due, message));
        }
        self.net.deliver(message);
    }

    /// Lets time pass. What is late may arrive.
    fn advance(&mut self, millis: u64) {
        self.net.advance(millis);
        let now = self.net.now(0).tick;
        let (due, late) = std::mem::take(&mut self.late)
            .into_iter()
            .partition::<Vec<_>, _>(|(due, _)| *due <= now);
        self.late = late;
        due.into_iter()
            .for_each(|(_, message)| self.net.deliver(message));
        self.poll();
    }

    /// Notes to which nodes operations are handed.
    fn note_hand_overs(&mut self) {
        for message in &self.net.queue {
            if let Body::Request(id, PeerRequest::Operate(operation)) = &message.body {
                let place = (message.from, operation.op_id);
                let handed = self.handed.entry(place).or_default();
                if !handed.contains(&(message.to, *id)) {
                    handed.push((message.to, *id));
                }
            }
        }
    }

    /// Changes a message as the broken rule says.
    fn bend(&mut self, mut message: Message) -> Message {
        let is_refusal = is_refusal(&message);
        match &mut message.body {
            Body::Request(id, PeerRequest::Operate(operation)) => {
                let handed = &self.handed[&(message.from, operation.op_id)];
                let is_first = handed.first() == Some(&(message.to, *id));
                operation.tried &= match self.broken {
                    Break::TriedTravels => !is_first,
                    Break::AgainIsTried => is_first,
                    _ => true,
                };
            }
            Body::Reply(id, _) if self.broken == Break::LateRefusals && is_refusal => {
                let is_it = |handed: &&Vec<(usize, u64)>| handed.contains(&(message.from, *id));
                if let Some((node, latest)) =
                    self.handed.values().find(is_it).and_then(|h| h.last())
                {
                    // It passes for the answer of the node that has the operation now.
                    (message.from, *id) = (*node, *latest);
                }
            }
            _ => {}
        }
        message
    }

    fn crash(&mut self) {
        let node = self.pick_node();
        self.forget_asked(|_, asked| asked == node);
        self.net.restart(node);
        self.disconnect_lost();
        self.late
            .retain(|(_, message)| message.from != node && message.to != node);
        self.lose_connections(node);
    }

    /// Tells the clients that they have lost their connections to a node.
    fn lose_connections(&mut self, node: usize) {
        for client in 0..CLIENTS {
            let Some(work) = &self.clients[client].work else {
                continue;
            };
            let at_node = |(_, (at, _)): &(&u64, &(usize, u32))| *at == node;
            let lost: Vec<u64> = work.requests.iter().filter(at_node).map(|r| *r.0).collect();
            for request in lost {
                self.report(client, request, Event::Lost);
            }
        }
    }

    /// Lets an idle client begin an operation.
    fn begin(&mut self) {
        let plans = |client: &Client| client.planned.is_some() && client.work.is_none();
        let client = match self.clients.iter().position(plans) {
            Some(client) => client,
            None => self.below(CLIENTS),
        };
        if self.clients[client].work.is_some() || self.digits + 2 > MOST_DIGITS {
            return;
        }
        let in_doubt = |entry: &Entry| entry.told.is_none() && entry.task != Task::Read;
        let working: BTreeSet<usize> = self.working().collect();
        let doubts: Vec<usize> = (0..self.ledger.0.len())
            .filter(|at| in_doubt(&self.ledger.0[*at]) && !working.contains(at))
            .collect();
        let has_plan = self.clients[client].planned.is_some();
        if !has_plan && !doubts.is_empty() && self.percent(40) {
            let entry = doubts[self.below(doubts.len())];
            let op_id = self.ledger.0[entry].op_id;
            let query = operation(KEY, Action::Outcome, Level::Serial);
            return self.launch(client, entry, Operation { op_id, ..query });
        }
        let task = self.pick_task(client);
        let invoked = self.moment();
        self.ledger.0.push(Entry {
            task,
            op_id: OpId::ZERO,
            invoked,
            told: None,
        });
        self.launch(client, self.ledger.0.len() - 1, operation_of(task));
    }

    /// The entries that clients work on.
    fn working(&self) -> impl Iterator<Item = usize> {
        let works = self
            .clients
            .iter()
            .filter_map(|client| client.work.as_ref());
        works.map(|work| work.entry)
    }

    /// Returns a digit that no other operation adds.
    fn pick_digit(&mut self) -> i64 {
        self.digits += 1;
        1 << (2 * (self.digits - 1))
    }

    /// Returns an operation for an idle client.
    fn pick_task(&mut self, client: usize) -> Task {
        if let Some(by) = self.clients[client].planned.take() {
            return Task::Add { by, only_at: None };
        }
        let kind = self.below(10);
        if kind < 2 {
            return Task::Read;
        }
        let by = self.pick_digit();
        if kind < 4 {
            return Task::Add { by, only_at: None };
        }
        let sums = self.ledger.0.iter().map(|entry| match entry.told {
            Some((_, Told::Sum(sum) | Told::Failed(sum))) => sum,
            _ => 0,
        });
        let newest = sums.max().unwrap_or(0);
        // The condition holds now, or after the client's next increment. If it fails now, no other
        // attempt may find it true then.
        let coming = if self.percent(30) {
            0
        } else {
            self.pick_digit()
        };
        self.clients[client].planned = Some(coming).filter(|coming| *coming > 0);
        let only_at = Some(newest | coming);
        Task::Add { by, only_at }
    }

    fn launch(&mut self, client: usize, entry: usize, operation: Operation) {
        let mut nodes = self.nodes();
        let first = self.below(nodes.len());
        nodes.rotate_left(first);
        let nodes = nodes.into_iter().map(|node| NodeId(node as u64 + 1));
        let timeout = Duration::from_millis([400, 1_500, 3_000][self.below(3)]);
        let (now, seed) = (self.net.now(0).tick, self.random.draw());
        self.clients[client].work = Some(Work {
            entry,
            attempts: Attempts::new(operation, timeout, nodes.collect(), now, seed),
            requests: BTreeMap::new(),
        });
        self.poll_client(client);
    }

    fn poll(&mut self) {
        (0..CLIENTS).for_each(|client| self.poll_client(client));
    }

    /// Does what a client wants done.
    fn poll_client(&mut self, client: usize) {
        loop {
            let now = self.net.now(0).tick;
            let Client { session, work, .. } = &mut self.clients[client];
            let Some(work) = work else { return };
            match work.attempts.poll(now, session) {
                Step::Send { node, attempt } => {
                    let (node, operation) = (node.0 as usize - 1, work.attempts.operation());
                    if operation.action.is_write() {
                        self.ledger.0[work.entry].op_id = operation.op_id;
                    }
                    let request = self.net.begin(node, operation.clone());
                    work.requests.insert(request, (node, attempt));
                    self.take_replies();
                }
                Step::Wait(_) => return,
                Step::Refresh => {
                    let epoch = work.attempts.operation().epoch;
                    let nodes = self.nodes().into_iter();
                    let nodes = nodes.map(|node| NodeId(node as u64 + 1)).collect();
                    if let Some(work) = &mut self.clients[client].work {
                        work.attempts.refreshed(now, epoch, nodes);
                    }
                }
                Step::Done(outcome) => {
                    let is_query = work.attempts.operation().action == Action::Outcome;
                    let entry = work.entry;
                    self.clients[client].work = None;
                    return self.note(entry, is_query, &outcome);
                }
            }
        }
    }

    /// Brings the nodes' replies to their clients. Some are lost on the way.
    fn take_replies(&mut self) {
        for (request, reply) in std::mem::take(&mut self.net.replies) {
            self.forget_asked(|asked, _| asked == request);
            let is_asked = |client: &Client| {
                let work = client.work.as_ref();
                work.is_some_and(|work| work.requests.contains_key(&request))
            };
            if let Some(client) = self.clients.iter().position(is_asked) {
                let event = if self.percent(10) {
                    Event::Lost
                } else {
                    Event::Reply(reply)
                };
                self.report(client, request, event);
            }
        }
    }

    fn report(&mut self, client: usize, request: u64, event: Event) {
        let now = self.net.now(0).tick;
        let Client { session, work, .. } = &mut self.clients[client];
        if let Some(work) = work
            && let Some((_, attempt)) = work.requests.remove(&request)
        {
            work.attempts.handle(now, session, attempt, event);
        }
    }

    /// Notes the outcome of an operation, or of the query about it.
    fn note(&mut self, entry: usize, is_query: bool, outcome: &Outcome) {
        let at = self.moment();
        let sum = || value(outcome).map_or(0, sum_in);
        let entry = &mut self.ledger.0[entry];
        let told = match (outcome.status, entry.task) {
            (Status::Ok, _) if is_query => Told::Applied,
            (Status::Ok | Status::NotFound, Task::Read) => Told::Sum(sum()),
            (Status::Ok, Task::Add { .. }) => outcome.number.map_or(Told::Applied, Told::Sum),
            (Status::PreconditionFailed, _) => Told::Failed(sum()),
            (Status::NotApplied, _) => Told::Never,
            (_, Task::Read) => return,
            (status, _) if is_query || status.is_indefinite() => return,
            _ => Told::Never,
        };
        entry.told = Some((at, told));
    }

    /// Heals the network, lets all clients finish, and reads through two nodes.
    fn finish(&mut self) {
        self.races_refusals = false;
        self.slow.clear();
        while self.clients.iter().any(|client| client.work.is_some()) {
            while !self.net.queue.is_empty() {
                self.deliver();
                self.take_replies();
            }
            self.advance(10);
            self.take_replies();
        }
        // A node generates no stamps for a while after a crash.
        while !self
            .nodes()
            .iter()
            .all(|node| self.net.nodes[*node].is_ready())
        {
            self.net.pass(10);
        }
        if self.members.is_some() {
            self.settle();
        }
        for node in self.nodes().into_iter().take(2) {
            self.check(node, read(KEY, Level::Serial));
        }
    }

    /// Reads the key in a healthy cluster.
    fn check(&mut self, node: usize, read: Operation) {
        let invoked = self.moment();
        let found = self.net.operate(node, read);
        let is_found = matches!(found.status, Status::Ok | Status::NotFound);
        if !is_found {
            let why = format!("{} in a healthy cluster: {}", found.status, found.message);
            self.failure.get_or_insert(why);
        }
        self.ledger.0.push(Entry {
            task: Task::Read,
            op_id: OpId::ZERO,
            invoked,
            told: None,
        });
        self.note(self.ledger.0.len() - 1, false, &found);
    }
}

/// Whether the message hands an operation over, or answers that.
fn is_about_hand_over(message: &Message) -> bool {
    match &message.body {
        Body::Request(_, request) => matches!(request, PeerRequest::Operate(_)),
        Body::Reply(_, reply) => matches!(reply.body, PeerReplyBody::Outcome(_)),
    }
}

fn sum_in(text: &[u8]) -> i64 {
    let text = std::str::from_utf8(text).ok();
    text.and_then(|text| text.parse().ok()).expect("a number")
}

fn operation_of(task: Task) -> Operation {
    let (by, only_at) = match task {
        Task::Read => return read(KEY, Level::Serial),
        Task::Add { by, only_at } => (by, only_at),
    };
    let expected = |sum: i64| match sum {
        0 => Condition::Absent,
        sum => Condition::Value(sum.to_string().into()),
    };
    let action = Action::Write {
        conditions: only_at.map(expected).into_iter().collect(),
        mutation: Mutation::increment(by),
    };
    Operation {
        wants_current: true,
        ..operation(KEY, action, Level::Serial)
    }
}
