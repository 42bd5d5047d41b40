//! [`Gossip`]: bootstraps the cluster, detects failures, spreads topologies and compares clocks.
//!
//! It tells the coordinator which nodes are alive, and gives it a new placement for each epoch. It
//! never touches records.

mod clocks;
mod founding;
mod leaving;
mod outsiders;
mod polls;
mod spreading;
mod topology_store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_membership::{Placement, Pledge, RollStep, Swim, SwimConfig, SwimEffect};
use dunlin_protocol::message::{Life, PeerReply, PeerReplyBody, PeerRequest};
use dunlin_protocol::{DataId, Epoch, Extended, Keyspace, Millis, NodeId, Now, Status, Tick};

use self::founding::Founding;
pub use self::outsiders::Membership;
pub(crate) use self::outsiders::Strangers;
use self::polls::Polls;
use self::spreading::Received;
use self::topology_store::TopologyStore;
use crate::core::distance::Distance;
use crate::core::holdings::{Holdings, Standing};
use crate::core::lives::Lives;
use crate::core::outbox::Outbox;
use crate::core::peers::Peers;
use crate::core::timekeeper::Timekeeper;

/// Time between two requests for a peer's time and topology.
const ROUND: Duration = Duration::from_secs(1);
/// The same while the clock is not confirmed or the cluster not founded.
const EAGER_ROUND: Duration = Duration::from_millis(100);

/// Number of members that a node tells at once of a topology that it has adopted. They ask it for
/// that, and then tell as many.
const FANOUT: usize = 8;

/// A node that is not ready after this logs the reason.
const WARN_AFTER: Duration = Duration::from_secs(5);
/// Time between two such warnings.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// What this node knows of its cluster.
pub(crate) struct Gossip {
    me: NodeId,
    data: DataId,
    /// The founding, or `None` once the cluster is founded.
    founding: Option<Founding>,
    swim: Swim,
    pub(crate) timekeeper: Timekeeper,
    pub(crate) topologies: TopologyStore,
    pub(crate) polls: Polls,
    /// The highest epoch that any peer has reported.
    heard: Epoch,
    /// The topology that is being decoded, with the epoch that this node had at the start.
    decoding: Option<(Received, Epoch)>,
    /// The latest topology that has arrived meanwhile.
    undecoded: Option<Received>,
    /// A decided topology without this node, which no remaining member is known to have.
    removal: Option<Extended>,
    /// This node must stop, because of its data directory.
    is_disowned: bool,
    pub(crate) lives: Lives,
    /// The directories of the callers that a rollback has left out.
    left_out: BTreeMap<DataId, NodeId>,
    /// The last two marks of the clock's reserve, the older one first. Peers hear the older one:
    /// both slots of the clock file have reached it, so a damaged slot cannot take it back.
    marks: (Millis, Millis),
    /// When to log next why the node is not ready.
    warn_at: Tick,
}

impl Gossip {
    pub(crate) fn new(
        me: NodeId,
        data: DataId,
        life: Life,
        lives: Lives,
        standing: Standing,
        timekeeper: Timekeeper,
        seed: u64,
    ) -> Self {
        let founding = Founding::new(me, data, &standing);
        let topologies = TopologyStore::new(me, standing);
        let mut swim = Swim::new(me, life.boot, seed, SwimConfig::default());
        swim.set_members(&members(topologies.placement()));
        let mut gossip = Self {
            me,
            data,
            founding,
            swim,
            timekeeper,
            topologies,
            polls: Polls::new(seed),
            heard: Epoch(0),
            decoding: None,
            undecoded: None,
            removal: None,
            is_disowned: false,
            left_out: BTreeMap::new(),
            lives,
            marks: (life.mark, life.mark),
            warn_at: Tick(0) + WARN_AFTER,
        };
        gossip.count_clocks();
        gossip.advance_roll();
        gossip
    }

    /// Returns whether the cluster is founded. A node serves nothing before.
    pub(crate) fn is_founded(&self) -> bool {
        self.founding.is_none()
    }

    /// Explains why the cluster is not founded yet. Returns `None` if it is.
    pub(crate) fn founding(&self) -> Option<(Status, String)> {
        self.founding.as_ref().map(Founding::obstacle)
    }

    /// Handles a peer's refusal of this node's data directory.
    pub(crate) fn handle_disowned(
        &mut self,
        by: NodeId,
        status: Status,
        why: &str,
        peers: &Peers,
        out: &mut dyn Outbox,
    ) {
        if status == Status::LeftCluster {
            return self.handle_removed(by, why, peers);
        }
        let why = format!("node {by} refuses it, because {why}");
        // An old copy stays an old copy. A copy beside the running node may be needed later.
        if status == Status::OldCopy {
            self.lives.refuse(why.clone());
        }
        self.is_disowned = true;
        out.stop(status, &why);
    }

    /// Returns the reason if a peer runs on an old copy of its data directory and must be refused.
    /// Before the founding nothing was promised, so any directory is accepted.
    pub(crate) fn judge(&self, node: NodeId, life: &Life) -> Result<(), String> {
        if self.is_founded() {
            self.lives.judge(node, life)
        } else {
            Ok(())
        }
    }

    /// Notes a new mark of the clock's reserve, which is durable.
    pub(crate) fn reserved(&mut self, mark: Millis) {
        self.marks = (self.marks.1, mark.max(self.marks.1));
        self.timekeeper.reserved(mark);
    }

    pub(crate) fn placement(&self) -> &Arc<Placement> {
        self.topologies.placement()
    }

    pub(crate) fn holdings(&self) -> &Arc<Holdings> {
        &self.topologies.current.holdings
    }

    /// Lets the outbox store what changed in the members' lives.
    pub(crate) fn store(&mut self, now: Tick, out: &mut dyn Outbox) {
        if (self.is_founded() || self.lives.refusal().is_some())
            && let Some(lives) = self.lives.take_unkept(now)
        {
            out.store_lives(lives);
        }
    }

    /// Notes that the topology in the outbox is durable: adopts it, or continues the founding.
    /// Returns whether there is a new placement.
    pub(crate) fn stored(&mut self) -> bool {
        let Some(prepared) = self.topologies.take_submitted() else {
            return false;
        };
        let is_founded = prepared.placement.topology().is_founded();
        if is_founded {
            self.founding = None;
            self.topologies.adopt(prepared);
            self.swim.set_members(&members(self.placement()));
            self.swim.announce_epoch(self.placement().epoch());
            self.count_clocks();
        } else if let Some(founding) = &mut self.founding {
            founding.roll.stored();
            self.advance_roll();
        }
        if let Some(next) = self.topologies.next.take() {
            self.topologies.learn_decided(next);
        }
        // Tell the others at once, because operations wait for it.
        (self.polls.has_news, self.polls.next_round) = (true, Tick(0));
        is_founded
    }

    /// Takes the next step of the founding, if it is due.
    fn advance_roll(&mut self) {
        if !self.topologies.is_storing()
            && let Some(founding) = &mut self.founding
            && let Some(RollStep::Pledge(topology) | RollStep::Found(topology)) =
                founding.roll.step()
        {
            self.topologies
                .stage(self.topologies.extension.extend(topology));
        }
    }

    /// When [`handle_timeout`](Self::handle_timeout) is next due.
    pub(crate) fn next_timeout(&self) -> Tick {
        let swim = self.swim.next_timeout().unwrap_or(Tick::NEVER);
        swim.min(self.polls.next_round)
    }

    pub(crate) fn handle_connected(
        &mut self,
        node: NodeId,
        life: Life,
        now: Now,
        peers: &mut Peers,
        out: &mut dyn Outbox,
    ) {
        self.lives.see(node, life);
        self.swim.join(&[node]);
        if self.timekeeper.seeks_time() {
            // This reply comes first, so a slow clock never sets the time at which the node starts.
            self.polls.send(node, &PeerRequest::Time, now.tick, out);
        }
        if self.topologies.is_whole() || self.is_fetching(now.tick) {
            self.ask(node, now, out);
        } else {
            self.fetch(node, self.placement().epoch(), now, peers, out);
        }
        self.flush(now, peers, out);
    }

    pub(crate) fn handle_datagram(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        now: Now,
        peers: &mut Peers,
        out: &mut dyn Outbox,
    ) {
        if let Err(error) = self.swim.handle_datagram(now.tick, from, bytes) {
            debug!(%from, %error, "a gossip datagram was refused");
        }
        self.flush(now, peers, out);
    }

    pub(crate) fn handle_timeout(&mut self, now: Now, peers: &mut Peers, out: &mut dyn Outbox) {
        self.swim.handle_timeout(now.tick);
        if now.tick >= self.polls.next_round {
            self.timekeeper.expire();
            self.warn_of_delay(now);
            let settled = self.timekeeper.confirmed() && self.is_founded();
            let is_eager = !settled || self.is_behind() || !self.topologies.is_whole();
            self.polls.begin_round(now.tick, is_eager);
            self.announce_removal(now, out);
            for node in peers.review_replies(now.tick) {
                self.ask(node, now, out);
            }
            let has_regions = self.placement().topology().regions().len() > 1;
            peers.estimate_quorum(&members(self.placement()), has_regions);
            let mut others = members(self.placement());
            others.retain(|node| *node != self.me);
            let topology = self.placement().topology();
            let farthest = Distance::of(others.iter().copied(), self.me, topology, peers);
            self.swim.set_round_trip(farthest.0);
            let has_news = std::mem::take(&mut self.polls.has_news);
            // The answers also say how much keyspaces with a quota hold.
            let mut keyspaces = self.placement().topology().keyspaces.iter();
            let wants_sizes = !self.is_behind() && keyspaces.any(Keyspace::has_size_quota);
            // A clock that does not follow its wall clock is steered by the samples.
            let is_steered = self.timekeeper.offset() != 0;
            let count = match has_news || wants_sizes || is_steered {
                _ if !settled => others.len(),
                true => FANOUT.min(others.len()),
                // One is asked for a later topology already.
                false if self.is_behind() && self.polls.has_just_fetched(now.tick) => 0,
                false => 1.min(others.len()),
            };
            for _ in 0..count {
                let peer = self.polls.next_peer(&others);
                self.ask(peer, now, out);
            }
            self.ask_newcomers(now, peers, out);
            self.ask_for_passed_time(now, out);
        }
        self.flush(now, peers, out);
    }

    /// Keepers need a new member's time before they assign partitions to it.
    fn ask_newcomers(&mut self, now: Now, peers: &Peers, out: &mut dyn Outbox) {
        let topology = self.placement().topology();
        if topology.keepers.nodes().any(|node| node == self.me) {
            let newcomers = topology.newcomers.keys().copied();
            for node in Vec::from_iter(newcomers.filter(|it| peers.takes_writes(*it))) {
                self.ask(node, now, out);
            }
        }
    }

    /// Logs why the node is not ready, if that lasts.
    fn warn_of_delay(&mut self, now: Now) {
        let founding = self.founding();
        if self.timekeeper.confirmed() && founding.is_none() {
            self.warn_at = now.tick + WARN_AFTER;
        } else if now.tick >= self.warn_at {
            self.warn_at = now.tick + WARN_EVERY;
            if let Some((_, why)) = founding {
                return warn!("{why}");
            }
            let offsets = self.timekeeper.offsets();
            warn!(
                ?offsets,
                "no majority confirms this node's clock, so it coordinates no operations: check that all hosts run NTP and reach each other over UDP. The offsets are the other nodes' clocks minus this one, in ms"
            );
        }
    }

    /// Answers a founder that does not know of the founding yet, or waits for this node.
    pub(crate) fn answer_founder(
        &mut self,
        from: NodeId,
        data: DataId,
        pledge: Pledge,
    ) -> PeerReplyBody {
        let Some(founding) = &mut self.founding else {
            let member = self.placement().topology().member(from);
            if member.is_none_or(|member| member.data != data) {
                warn!(%from, %data, "a node uses another data directory than the one that the cluster knows");
            }
            return topology_reply(self.topologies.for_peer());
        };
        founding.hear(from, data, pledge);
        self.advance_roll();
        topology_reply(Bytes::new())
    }

    /// Handles a peer's reply: its clock, and its topology if that is newer.
    pub(crate) fn handle_reply(
        &mut self,
        from: NodeId,
        request_id: u64,
        reply: &PeerReply,
        now: Now,
        peers: &mut Peers,
    ) {
        let Some((node, sent_at)) = self.polls.in_flight.remove(&request_id) else {
            return;
        };
        if node != from || self.placement().topology().member(from).is_none() {
            return;
        }
        let round_trip = now.tick.since(sent_at);
        peers.observe(from, round_trip);
        peers.avoidance.note_distance(from, round_trip);
        if let PeerReplyBody::Time(passed) = reply.body {
            self.timekeeper.hear_passed_time(passed);
        }
        self.timekeeper.sample(from, reply.now, sent_at);
        if self.timekeeper.agrees_with(reply.now, round_trip) {
            peers.agreeing_clocks.insert(from);
        } else {
            peers.agreeing_clocks.remove(&from);
        }
        if let PeerReplyBody::Topology { topology, sizes } = &reply.body {
            peers.set_sizes(from, sizes.clone(), self.placement().topology());
            self.learn(from, reply.epoch, topology);
        }
    }

    /// Asks a peer for its time and topology, or for its pledge before the founding.
    fn ask(&mut self, node: NodeId, now: Now, out: &mut dyn Outbox) {
        let request = match &self.founding {
            Some(founding) => {
                let (data, pledge) = founding.roll.call();
                PeerRequest::Found { data, pledge }
            }
            // Each reply would carry another copy of the topology.
            None if self.is_fetching(now.tick) => PeerRequest::Ping,
            None => self.topology_request(),
        };
        self.polls.send(node, &request, now.tick, out);
    }

    /// Carries out what the failure detector wants done.
    fn flush(&mut self, now: Now, peers: &mut Peers, out: &mut dyn Outbox) {
        while let Some(effect) = self.swim.poll_effect() {
            match effect {
                SwimEffect::Send { to, bytes } => out.datagram(to, &bytes),
                SwimEffect::Up(node) => {
                    info!(%node, "is up");
                    peers.set_down(node, false);
                }
                SwimEffect::Down(node) => {
                    info!(%node, "is down");
                    peers.set_down(node, true);
                    // A reply would outweigh the verdict.
                    if self.placement().topology().member(node).is_some() {
                        self.ask(node, now, out);
                    }
                }
                SwimEffect::Epoch(epoch) => {
                    self.heard = self.heard.max(epoch);
                    if self.is_behind() {
                        // Ask at once, and one after the other until somebody has it.
                        self.polls.next_round = Tick(0);
                    }
                }
                SwimEffect::Fault(fault) => {
                    warn!(%fault, "the failure detector met a fault and continues")
                }
            }
        }
    }
}

/// The reply to a founder.
fn topology_reply(topology: Bytes) -> PeerReplyBody {
    let sizes = Vec::new();
    PeerReplyBody::Topology { topology, sizes }
}

fn members(placement: &Placement) -> Vec<NodeId> {
    placement.topology().members.iter().map(|m| m.id).collect()
}
