//! [`Node`]: a node without its disk, its network and its clocks.

mod activity;
mod auto_remove;
mod bundles;
mod computations;
mod damage;
mod feed;
mod hot;
mod inputs;
mod machines;
mod metrics;
mod observation;
mod peer_requests;
mod recovery;
mod repair;
mod replica_scan;
mod requests;
mod status;
mod time;
mod upgrade;
mod visibility;

use std::io;
use std::sync::Arc;

use dunlin_membership::Placement;
use dunlin_protocol::message::Life;
use dunlin_protocol::message::{DiskSpace, PeerReply, PeerReplyBody};
use dunlin_protocol::{
    DataId, Epoch, HybridClock, KeyspaceId, Mark, Millis, NodeId, Now, PartitionId, Status, Tick,
    Times, Version,
};
use dunlin_storage::Engine;

use crate::core::context::Context;
use crate::core::coordinator::{Coordinator, CoordinatorConfig};
use crate::core::counters::Counters;
use crate::core::delays::Delays;
use crate::core::dispatch::{Dispatch, Owner, RequestId};
use crate::core::gossip::Gossip;
use crate::core::holdings::Standing;
use crate::core::input::Input;
use crate::core::job::JobContext;
use crate::core::lives::Lives;
use crate::core::outbox::Outbox;
use crate::core::peers::Peers;
use crate::core::repair::Healing;
use crate::core::replica::{Parked, ParkedCalls, Replica, ReplicaConfig, Store};
use crate::core::shedding::Shedding;
use crate::core::timekeeper::Timekeeper;
use crate::core::tracer::{Tracer, TracerConfig};

use feed::Feed;
use machines::{Jobs, Machines};
pub use metrics::{NodeMetrics, PeerMetrics};
use status::Backlog;
use time::Moment;

/// The state that a node starts with, and its settings.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's id.
    pub node: NodeId,
    /// Id of its data directory.
    pub data: DataId,
    /// The version that a binary needs to open the directory.
    pub format: Version,
    /// The life that begins.
    pub life: Life,
    /// What the node stored of its members' lives.
    pub lives: Lives,
    /// The durable reserve of its hybrid clock.
    pub reserve: Millis,
    /// The newest topology that it knows, and what it holds under it.
    pub standing: Standing,
    /// The cluster's durations.
    pub times: Times,
    /// Settings of its coordinator.
    pub coordinator: CoordinatorConfig,
    /// Settings of its replica.
    pub replica: ReplicaConfig,
    /// Seed of all its random choices.
    pub seed: u64,
}

/// A node as a state machine: a coordinator and background jobs, the replica beneath them, and
/// gossip beside them.
///
/// The driver calls [`handle`](Self::handle) with each event and the present time, and with
/// [`Input::Timeout`] when [`next_timeout`](Self::next_timeout) has come. Everything that the node
/// wants done goes to the driver's [`Outbox`]. The node itself only uses the engine's memory. Other
/// threads wait for the disk.
pub struct Node {
    id: NodeId,
    /// The version that a binary needs to open the data directory.
    format: Version,
    /// The newest version that its binary knows.
    newest: Version,
    life: Life,
    times: Times,
    clock: HybridClock,
    /// The end of the clock's reserve that the outbox was last asked to store.
    reserve_asked: Millis,
    /// When a node without live peers wakes up to extend the reserve. If only its rounds woke it,
    /// each of them would find the reserve used up.
    extend_at: Tick,
    peers: Peers,
    gossip: Gossip,
    dispatch: Dispatch,
    machines: Machines,
    replica: Replica,
    parked: ParkedCalls,
    /// The time of the last input, if that cannot have changed what the node knows of the time.
    moment: Option<Moment>,
    /// Whether the node was ready at the last input.
    was_ready: bool,
    counters: Counters,
    delays: Delays,
    shedding: Shedding,
    /// Bytes that the data directory occupies.
    disk_bytes: u64,
    /// The capacity of its file system, as last measured.
    disk_space: Option<DiskSpace>,
    /// Whether the data directory was deleted or moved away.
    directory_gone: bool,
    /// Whether the process is about to stop.
    is_stopping: bool,
    /// Whether the node serves no clients, because an operator is about to stop it.
    is_drained: bool,
    backlog: Backlog,
    unstored: Backlog,
    unreserved: Backlog,
    healing: Healing,
    tracer: Tracer,
    feed: Feed,
}

impl Node {
    /// Creates a node over a recovered engine. It does nothing before its first input.
    pub fn new(config: NodeConfig, engine: Arc<Engine>) -> Self {
        let NodeConfig {
            node,
            data,
            format,
            life,
            lives,
            reserve,
            standing,
            times,
            coordinator,
            replica,
            seed,
        } = config;
        engine.expect_retries();
        let store = Store {
            engine,
            holdings: standing.holdings.clone(),
            dropped: Arc::default(),
        };
        let timekeeper = Timekeeper::new(reserve, lives.clock(), &times);
        let gossip = Gossip::new(node, data, life, lives, standing, timekeeper, seed);
        let mut replica = Replica::new(node, replica, store, times, reserve);
        replica.recall_pendings(gossip.placement());
        replica.unsynced = gossip.lives.is_unsynced().then(Box::default);
        let healing = Healing::new(node);
        let mut machines = Machines::new(node, coordinator, times, seed);
        machines.jobs.topology.first_look_at = (life.boot.0 > 1).then_some(Tick(0));
        Self {
            id: node,
            format,
            newest: Version::NEWEST,
            life,
            times,
            clock: HybridClock::new(node, reserve, &times),
            reserve_asked: Millis::NONE,
            extend_at: Tick::NEVER,
            peers: Peers::new(node),
            gossip,
            dispatch: Dispatch::default(),
            machines,
            replica,
            moment: None,
            was_ready: false,
            counters: Counters::default(),
            delays: Delays::default(),
            shedding: Shedding::default(),
            disk_bytes: 0,
            disk_space: None,
            directory_gone: false,
            parked: ParkedCalls::default(),
            is_stopping: false,
            is_drained: false,
            backlog: Backlog::default(),
            unstored: Backlog::default(),
            unreserved: Backlog::default(),
            healing,
            tracer: Tracer::new(seed ^ life.id),
            feed: Feed::default(),
        }
    }

    /// Says what the node traces, and logs as slow. Call it before the first input.
    pub fn configure_tracer(&mut self, config: TracerConfig) {
        self.tracer.configure(config);
    }

    /// Lets the node give the spans of sampled requests to [`Outbox::span`] from now on.
    pub fn record_spans(&mut self) {
        self.tracer.turn_on();
    }

    /// The node's id.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The placement of the present epoch.
    pub fn placement(&self) -> &Arc<Placement> {
        self.gossip.placement()
    }

    /// Returns the keyspace id under which the engine keeps what the node holds of a partition.
    pub fn stored(&self, keyspace: KeyspaceId, partition: PartitionId) -> KeyspaceId {
        self.gossip.holdings().stored(keyspace, partition)
    }

    /// Returns whether the node knows its replica of a partition to be damaged. Such a replica
    /// answers nobody (docs/protocol.md 2.5).
    pub fn is_damaged(&self, keyspace: KeyspaceId, partition: PartitionId) -> bool {
        let suspects = self.replica.engine().suspect_partitions();
        suspects.contains(partition) || self.gossip.holdings().is_damaged(keyspace, partition)
    }

    /// Returns whether the node coordinates operations. Its cluster must be founded, and a majority
    /// must have confirmed its clock. In a region that is cut off, a majority of that will do.
    pub fn is_ready(&self) -> bool {
        let has_time = if self.clock.is_confirmed() {
            self.reserve_asked.is_some()
        } else {
            self.clock.is_confirmed_in_region()
        };
        self.gossip.is_founded() && has_time
    }

    /// The node's present life, as it tells its peers.
    pub fn life(&self) -> Life {
        self.life
    }

    /// Judges a peer's life before [`Input::PeerConnected`]. Returns the reason if the peer runs on
    /// an old copy of its data directory and must be refused.
    pub fn judge(&self, node: NodeId, life: &Life) -> Result<(), String> {
        self.gossip.judge(node, life)
    }

    /// Number of operations that are not answered yet, and of replies that wait for the disk.
    pub fn in_flight(&self) -> usize {
        self.machines.coordinator.in_flight() + self.replica.waiting()
    }

    /// What the node has counted.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The cluster's time, as this node knows it. Clients generate operation ids from it.
    pub fn time(&self, now: Now) -> Millis {
        self.gossip.timekeeper.time(now)
    }

    /// The time at which the node next needs [`Input::Timeout`]. Any input may change it.
    pub fn next_timeout(&self) -> Tick {
        let own = self
            .gossip
            .next_timeout()
            .min(self.replica.reclaimer.next_at())
            .min(self.replica.commits_due())
            .min(self.feed.next_timeout())
            .min(self.extend_at)
            .min(self.next_round());
        self.dispatch
            .next_timeout()
            .map_or(own, |tick| tick.min(own))
    }

    /// When the members next report what they have copied.
    fn next_round(&self) -> Tick {
        if self.gossip.is_founded() {
            self.machines.jobs.topology.next_round()
        } else {
            Tick::NEVER
        }
    }

    /// Hands an event to the part that it concerns.
    #[inline(always)]
    fn route(&mut self, now: Now, judging: Now, input: Input, out: &mut dyn Outbox) {
        if let Input::PeerRequest { from, .. }
        | Input::PeerReply { from, .. }
        | Input::Datagram { from, .. } = &input
        {
            self.peers.hear(*from, now.tick);
            self.counters.peer_messages += 1;
        }
        match input {
            Input::PeerRequest {
                from,
                reply_to,
                request,
            } => self.serve_peer(now, judging, from, reply_to, request, out),
            Input::PeerReply {
                from,
                request_id,
                reply,
            } => self.take_peer_reply(now, judging, from, RequestId(request_id), reply, out),
            Input::PeerConnected { node, life } => {
                self.peers.connect(node, life.boot);
                self.gossip
                    .handle_connected(node, life, now, &mut self.peers, out);
                if self.gossip.is_founded() {
                    self.with_machines(judging, out, |it, cx| it.handle_connected(node, cx));
                    // A peer that had never started must learn of a rollback before it serves.
                    if self.gossip.lives.is_rolled_back() {
                        self.send_notice(judging, out);
                    }
                }
            }
            Input::Disowned { by, status, why } => {
                self.gossip
                    .handle_disowned(by, status, &why, &self.peers, out)
            }
            Input::Stranger { node } => self.machines.jobs.topology.strangers.note(node, now.tick),
            Input::PeerWithdrawn { node, life } => self.gossip.lives.withdraw(node, &life),
            Input::PeerLost { node } => {
                self.peers.disconnect(node);
                self.gossip.polls.handle_lost(node);
                self.with_machines(judging, out, |machines, cx| machines.handle_lost(node, cx));
            }
            Input::ClientRequest {
                reply_to,
                rights,
                version,
                request,
            } => {
                self.counters.client_requests += 1;
                self.serve_client(judging, reply_to, &rights, version, request, out);
            }
            Input::Traced { .. } => {}
            Input::FormatStored(format) => self.format = self.format.max(format),
            Input::Datagram { from, bytes } => {
                self.gossip
                    .handle_datagram(from, &bytes, now, &mut self.peers, out)
            }
            Input::Durable => {
                self.backlog.progressed();
                self.release(judging, out);
                if self.machines.jobs.catch_up.waits_for_log() {
                    self.with_jobs(judging, out, |jobs, cx| jobs.catch_up.handle_durable(cx));
                }
            }
            Input::Admitted { reply_to, body } => self.reply_client(judging, reply_to, body, out),
            Input::DiskUse { bytes } => self.disk_bytes = bytes,
            Input::DiskSpace(space) => self.disk_space = Some(space),
            Input::DirectoryGone => {
                self.directory_gone = true;
                let cause = io::Error::new(
                    io::ErrorKind::NotFound,
                    "the data directory was deleted or moved away",
                );
                self.replica.engine().give_up(&cause);
            }
            Input::Read(done) => self.read_done(judging, done, out),
            Input::Computed(computed) => self.take_computed(judging, computed, out),
            Input::Reserved { until } => {
                self.unreserved.progressed();
                self.clock.set_reserve(until);
                self.gossip.reserved(until);
                self.replica.cuts.reserved(until);
            }
            Input::TopologyStored => {
                self.unstored.progressed();
                if self.gossip.stored() {
                    self.move_in(now, judging, out);
                }
            }
            Input::Timeout => self.handle_timeout(now, judging, out),
            Input::Stopping => self.is_stopping = true,
        }
    }

    fn take_peer_reply(
        &mut self,
        now: Now,
        judging: Now,
        from: NodeId,
        id: RequestId,
        reply: PeerReply,
        out: &mut dyn Outbox,
    ) {
        self.peers.hear_reply(from, now.tick);
        let epoch = reply.epoch;
        if id.owner() == Owner::Gossip {
            self.gossip
                .handle_reply(from, id.0, &reply, now, &mut self.peers);
            self.confirm_clock(now);
        } else if let PeerReplyBody::Outage(asked_at, report) = reply.body {
            let outage = &mut self.machines.jobs.topology.outage;
            outage.take_report(from, Tick(asked_at), *report);
        } else {
            if self.gossip.timekeeper.check_reply(from, reply.now) {
                self.moment = None;
                self.confirm_clock(now);
            }
            self.with_machines(judging, out, |machines, cx| match reply.body {
                PeerReplyBody::Votes(votes) => machines.take_votes(from, votes, cx),
                body => machines.take_reply(from, id, body, cx),
            });
        }
        // If the reply has brought the topology, there is no need to ask for it.
        self.gossip.hear_epoch(from, epoch, now, &self.peers, out);
        self.hear_epoch(judging, from, epoch, out);
    }

    fn handle_timeout(&mut self, now: Now, judging: Now, out: &mut dyn Outbox) {
        self.backlog.note(now.tick, self.replica.replies.len() > 0);
        (self.unstored).note(now.tick, self.gossip.topologies.is_outdated());
        if self.gossip.next_timeout() <= now.tick {
            self.gossip.handle_timeout(now, &mut self.peers, out);
        }
        self.with_machines(judging, out, Machines::handle_timeout);
        if self.next_round() <= now.tick {
            self.shedding.handle_round(now.tick);
            self.review_rollback(judging);
            self.send_notice(judging, out);
            self.with_machines(judging, out, Machines::handle_round);
            self.heal(judging, out);
            self.inspect(judging, out);
            self.watch_outage(judging, out);
        }
        // Nothing is removed by a time that no majority has confirmed.
        if self.clock.is_confirmed() {
            let (store, reads) = (&self.replica.store, &mut self.replica.reads);
            self.replica
                .reclaimer
                .advance(judging, self.gossip.placement(), store, reads);
            self.replica.forget_promises(judging.wall);
        } else {
            self.replica.reclaimer.postpone(now.tick);
        }
    }

    /// Notes that a peer has an epoch. The drop of a keyspace may wait for that.
    fn hear_epoch(&mut self, now: Now, peer: NodeId, epoch: Epoch, out: &mut dyn Outbox) {
        if self.peers.hear_epoch(peer, epoch) {
            self.with_jobs(now, out, |jobs, cx| jobs.topology.advance_drops(cx));
        }
    }

    /// Resumes under a new placement.
    fn move_in(&mut self, now: Now, judging: Now, out: &mut dyn Outbox) {
        Mark::TopologyAdopted.meet();
        self.replica.hold(self.gossip.holdings().clone());
        let topology = self.gossip.placement().topology();
        let is_member = |node| topology.member(node).is_some();
        self.peers.avoidance.retain(is_member);
        let exists = |keyspace| topology.keyspace(keyspace).is_some();
        self.replica.watchers.retain(exists);
        self.feed.answer_all(now.tick);
        if !is_member(self.id) {
            return out.stop(Status::LeftCluster, "the node has left the cluster");
        }
        self.heal(judging, out);
        self.with_machines(judging, out, Machines::handle_placement);
        for Parked { from, to, request } in self.parked.unpark() {
            self.serve_peer(now, judging, from, to, request, out);
        }
    }

    fn with_coordinator<T>(
        &mut self,
        now: Now,
        out: &mut dyn Outbox,
        act: impl FnOnce(&mut Coordinator, &mut Context<'_>) -> T,
    ) -> T {
        self.with_machines(now, out, |machines, cx| act(&mut machines.coordinator, cx))
    }

    fn with_jobs<T>(
        &mut self,
        now: Now,
        out: &mut dyn Outbox,
        act: impl FnOnce(&mut Jobs, &mut JobContext<'_, '_>) -> T,
    ) -> T {
        self.with_machines(now, out, |machines, cx| machines.with_jobs(cx, act))
    }

    /// Calls the machines with all that they need, and then hands out the replies that follow.
    fn with_machines<T>(
        &mut self,
        now: Now,
        out: &mut dyn Outbox,
        act: impl FnOnce(&mut Machines, &mut Context<'_>) -> T,
    ) -> T {
        let mut cx = Context {
            me: self.id,
            now,
            times: &self.times,
            placement: self.gossip.placement(),
            clock: &mut self.clock,
            replica: &mut self.replica,
            peers: &mut self.peers,
            counters: &mut self.counters,
            delays: &mut self.delays,
            shedding: &mut self.shedding,
            dispatch: &mut self.dispatch,
            tracer: &mut self.tracer,
            out,
        };
        let result = act(&mut self.machines, &mut cx);
        self.machines.drain(&mut cx);
        result
    }
}
