//! [`Driver`]: runs a node: gives it its inputs, and carries out what it wants done.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::message::{ClientReply, Hello, Joining, Life, PeerReply, PeerRequest};
use dunlin_protocol::{
    DataId, Epoch, KeyspaceId, Member, Millis, NodeId, Now, Status, Tick, Times, TraceParent,
    Version,
};
use dunlin_storage::Engine;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until, timeout};

use super::Interceptor;
use super::joining::Waiting;
use super::meter::{Meter, Questions};
use super::turn::Turn;
use crate::core::{ColdRead, Computation, Computed, Input, Node, Outbox, ReplyTo, Span};
use crate::shell::log_writer::{LogWriter, Progress};
use crate::shell::readers::Readers;
use crate::shell::transport::{Membership, Receiver, Transport};
use crate::shell::worker::Worker;

/// How long a stopping node waits until its clients have their last replies.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long it then waits for its connections to close. Lost packets are repeated meanwhile.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Both waits are longer by so many round trips of the farthest connection.
const STOP_TRIPS: u32 = 2;

/// The hooks of a simulation: see [`Server::simulate`](super::Server::simulate).
pub(super) struct Hooks {
    pub(super) frozen_for: Box<dyn Fn() -> Duration>,
    pub(super) observe: Box<dyn Fn(&mut Node)>,
}

/// A node and everything that drives it. All of this runs on one thread.
pub(super) struct Driver {
    pub(super) node: RefCell<Node>,
    pub(super) engine: Arc<Engine>,
    pub(super) transport: Transport,
    /// The founders, with the addresses that the configuration names.
    pub(super) founders: Vec<Member>,
    /// The addresses that it names for other members.
    pub(super) moved: Vec<(NodeId, String)>,
    /// The id of the data directory.
    pub(super) data: DataId,
    /// When the directory was first used, if that is known.
    pub(super) created: Millis,
    /// Until when a founder holds its pledge back, while it does.
    pub(super) pledge_at: Cell<Option<Instant>>,
    pub(super) held_pledge: Cell<Option<Bytes>>,
    /// Notified at the start, and whenever the node has adopted a topology.
    pub(super) adopted: Rc<Notify>,
    /// The same, for the task that applies the cluster's settings.
    pub(super) reconfigured: Rc<Notify>,
    pub(super) writer: LogWriter,
    pub(super) readers: Readers,
    pub(super) worker: Worker,
    pub(super) wall: Box<dyn Fn() -> Millis>,
    pub(super) suspended: fn() -> Duration,
    /// What `suspended` returned last.
    pub(super) was_suspended: Cell<Duration>,
    pub(super) watch: Option<Box<dyn Fn(bool)>>,
    pub(super) start: Instant,
    pub(super) hooks: OnceCell<Hooks>,
    pub(super) interceptor: OnceCell<Rc<dyn Interceptor>>,
    /// Takes the spans of traced requests, if the binary exports them.
    pub(super) spans: OnceCell<Box<dyn Fn(Span)>>,
    /// When the node gets its next timeout.
    pub(super) alarm: Cell<Tick>,
    /// Notified if the node needs its timeout earlier than that.
    pub(super) earlier: Notify,
    pub(super) turn: Turn,
    pub(super) meter: Meter,
    pub(super) questions: RefCell<Questions>,
    /// Takes the machines that want to join, if the binary lets any.
    pub(super) join_requests: RefCell<Option<mpsc::Sender<Waiting>>>,
    /// Why the node has to stop for good, if it does.
    pub(super) disowned: RefCell<Option<(Status, String)>>,
    /// Notified when it has to.
    pub(super) told_to_stop: Notify,
}

impl Driver {
    /// The instant from which the node's monotonic clock counts.
    fn tick_zero(&self) -> Instant {
        self.hooks
            .get()
            .map_or(self.start, |it| self.start + (it.frozen_for)())
    }

    pub(super) fn now(&self) -> Now {
        let tick = u64::try_from(self.tick_zero().elapsed().as_nanos()).unwrap_or(u64::MAX);
        Now {
            tick: Tick(tick),
            wall: (self.wall)(),
        }
    }

    /// Gives the node its timeouts.
    async fn fire_timeouts(&self) {
        loop {
            let wanted = self.node.borrow().next_timeout();
            self.alarm.set(wanted);
            // No timeout of a node is a day away. The limit keeps the instant representable.
            let wait = wanted
                .since(Tick(0))
                .min(self.tick_zero().elapsed() + Duration::from_secs(86_400));
            tokio::select! {
                biased;
                () = self.earlier.notified() => {}
                () = sleep_until(self.tick_zero() + wait) => self.receive(Input::Timeout),
            }
        }
    }

    /// Gives the node the results of its reads.
    async fn report_reads(&self) {
        loop {
            for done in self.readers.done().await {
                self.receive(Input::Read(done));
            }
        }
    }

    /// Runs everything except the transport and the busy parts. Never ends.
    pub(super) async fn run_parts(&self) {
        tokio::select! {
            biased;
            () = self.fire_timeouts() => {}
            () = self.report_reads() => {}
            () = self.worker.report(|it| self.receive(Input::Computed(it))) => {}
            () = self.release_pledge() => {}
            () = self.answer_meters() => {}
            () = self.readers.run_task() => {}
            () = self.writer.run_task() => {}
        }
    }

    /// Tells the node of the writer's progress.
    pub(super) fn take_in(&self, progress: Progress) {
        if let Some(until) = progress.reserved {
            self.receive(Input::Reserved { until });
        }
        if let Some(format) = progress.format {
            self.receive(Input::FormatStored(format));
        }
        if progress.topology {
            self.receive(Input::TopologyStored);
        }
        if let Some(space) = progress.disk_space {
            self.receive(Input::DiskSpace(space));
        }
        if let Some(bytes) = progress.disk_use {
            self.receive(Input::DiskUse { bytes });
        }
        if progress.directory_gone {
            self.receive(Input::DirectoryGone);
        }
        if progress.log {
            self.receive(Input::Durable);
        }
        if let Some(error) = progress.failed {
            let error: &(dyn std::error::Error + 'static) = &error;
            error!(
                error,
                "the disk failed and the node takes no writes: `dunlin status` says what to do"
            );
        }
    }

    /// Shuts the node down: it answers what is in flight for up to `drain_timeout`, writes the
    /// log's end, and closes its connections.
    pub(super) async fn stop(&self, drain_timeout: Duration) {
        info!("stopping");
        self.receive(Input::Stopping);
        self.transport.drain();
        tokio::select! {
            biased;
            answered = timeout(drain_timeout, self.transport.idle()) => {
                if answered.is_err() {
                    warn!("stopping before all requests are answered");
                }
            }
            () = self.run_parts() => {}
        }
        self.take_in(self.writer.stop());
        let far = self.transport.farthest() * STOP_TRIPS;
        let clients_know = timeout(REPLY_TIMEOUT + far, self.transport.finish_clients())
            .await
            .is_ok();
        let (status, why) = match &*self.disowned.borrow() {
            // Peers that accepted this copy then go back to the node's own life.
            Some((Status::AlreadyRunning, _)) => {
                (Status::DataDirInUse, "the node is running already")
            }
            _ => (Status::ShuttingDown, "the node stops"),
        };
        let all_heard = timeout(CLOSE_TIMEOUT + far, self.transport.close(status, why))
            .await
            .is_ok();
        info!(clients_know, all_heard, "stopped");
    }
}

impl Receiver for Driver {
    fn receive(&self, input: Input) {
        self.take(input);
    }

    fn epoch(&self) -> Epoch {
        self.node.borrow().placement().epoch()
    }

    fn time(&self) -> Millis {
        self.node.borrow().time(self.now())
    }

    fn ignored_step(&self) -> Duration {
        let lead = (self.wall)().since(self.time());
        if lead > Times::default().max_clock_skew {
            lead
        } else {
            Duration::ZERO
        }
    }

    fn membership(&self, node: NodeId) -> Membership {
        self.node.borrow().membership(node)
    }

    fn offer(&self, to: NodeId) -> Bytes {
        self.node.borrow().offer(to)
    }

    fn refuse_stranger(&self, hello: &Hello) -> Option<&'static str> {
        self.node.borrow_mut().refuse_stranger(hello)
    }

    fn judge(&self, node: NodeId, life: &Life) -> Result<(), String> {
        self.node.borrow().judge(node, life)
    }

    fn introduce(&self, hello: Hello, to: NodeId) -> Hello {
        self.add_bootstrap(hello, to)
    }

    fn meet(&self, hello: &Hello) -> Result<(), (Status, String)> {
        self.check_bootstrap(hello)
    }

    fn keyspace_name(&self, keyspace: KeyspaceId) -> Option<String> {
        let node = self.node.borrow();
        let mut all = node.placement().topology().keyspaces.iter();
        all.find(|it| it.id == keyspace).map(|it| it.name.clone())
    }
}

impl Outbox for &Driver {
    fn request(&mut self, to: NodeId, request_id: u64, request: &PeerRequest) -> bool {
        self.transport.request(to, request_id, request)
    }

    fn request_traced(
        &mut self,
        to: NodeId,
        request_id: u64,
        request: &PeerRequest,
        parent: TraceParent,
    ) -> bool {
        (self.transport).request_traced(to, request_id, request, Some(parent))
    }

    fn abandon(&mut self, to: NodeId, request_id: u64) {
        self.transport.abandon(to, request_id);
    }

    fn span(&mut self, span: Span) {
        if let Some(take) = self.spans.get() {
            take(span);
        }
    }

    fn reply_peer(&mut self, to: ReplyTo, reply: &PeerReply) {
        self.transport.reply_peer(to, reply);
    }

    fn reply_client(&mut self, to: ReplyTo, reply: &ClientReply) {
        let Some(interceptor) = self.interceptor.get() else {
            return self.transport.reply_client(to, reply);
        };
        let replaced = interceptor.replacement(to).map(|outcome| ClientReply {
            body: dunlin_protocol::message::ReplyBody::Outcome(outcome),
            ..*reply
        });
        let reply = replaced.as_ref().unwrap_or(reply);
        interceptor.replied(to, reply);
        self.transport.reply_client(to, reply);
    }

    fn round_trip(&self, to: ReplyTo) -> Duration {
        self.transport.client_round_trip(to)
    }

    fn datagram(&mut self, to: NodeId, bytes: &[u8]) {
        self.transport.datagram(to, bytes);
    }

    fn connect(&mut self, members: &[Member]) {
        let addresses = |member: &Member| {
            // After a move of all machines, only the configuration says where the others are.
            let configured = self.founders.iter().find(|founder| founder.id == member.id);
            let configured = configured.map(|founder| founder.address.clone());
            let moved = self.moved.iter().find(|(node, _)| *node == member.id);
            let configured = moved.map(|(_, address)| address.clone()).or(configured);
            let other = configured.filter(|address| *address != member.address);
            let addresses = [member.address.clone()].into_iter().chain(other);
            (member.id, addresses.collect())
        };
        let wanted: Vec<_> = members.iter().map(addresses).collect();
        self.transport.set_regions(members);
        self.transport.want_peers(&wanted);
        self.adopted.notify_one();
        self.reconfigured.notify_one();
    }

    fn require(&mut self, version: Version) {
        self.transport.require(version);
    }

    fn store_format(&mut self, version: Version) {
        self.writer.store_format(version);
    }

    fn store_reserve(&mut self, until: Millis) {
        self.writer.reserve(until);
    }

    fn store_topology(&mut self, topology: Bytes) {
        match self.pledge_at.get() {
            Some(_) => self.held_pledge.set(Some(topology)),
            None => self.writer.store_topology(topology),
        }
    }

    fn store_lives(&mut self, lives: Bytes) {
        self.writer.store_lives(lives);
    }

    fn read(&mut self, read: ColdRead) {
        self.readers.read(read);
    }

    fn compute(&mut self, computation: Computation) -> Option<Computed> {
        self.worker.compute(computation);
        None
    }

    fn admit(&mut self, to: ReplyTo, joining: Joining) -> bool {
        let requests = self.join_requests.borrow();
        let sent = requests.as_ref().map(|a| a.try_send((to, joining)));
        sent.is_some_and(|sent| sent.is_ok())
    }

    fn stop(&mut self, status: Status, why: &str) {
        self.disowned.replace(Some((status, why.to_owned())));
        self.told_to_stop.notify_one();
    }
}
