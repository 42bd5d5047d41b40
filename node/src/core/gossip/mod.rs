//! [`Gossip`]: founds the cluster, detects failures, spreads topologies and compares clocks.
//!
//! It tells the coordinator which nodes are alive, and gives it a new placement for each epoch. It
//! never touches records.

mod clocks;
mod encoded;
mod spreading;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_membership::{
    Placement, Pledge, RollCall, RollConflict, RollStep, Swim, SwimConfig, SwimEffect,
};
use dunlin_protocol::message::{Life, PeerReply, PeerReplyBody, PeerRequest};
use dunlin_protocol::{
    DataId, Epoch, Extended, Extension, Keyspace, KeyspaceId, Millis, NodeId, Now, PartitionId,
    Status, Tick, Version,
};

use self::encoded::Encoded;
use crate::core::dispatch::{Owner, RequestId};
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
const TOLD: usize = 8;

/// A node that is not ready after this logs the reason.
const WARN_AFTER: Duration = Duration::from_secs(5);
/// Time between two such warnings.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// What this node knows of its cluster.
pub(crate) struct Gossip {
    me: NodeId,
    data: DataId,
    /// The founding, or `None` once the cluster is founded.
    roll: Option<RollCall>,
    /// Conflicts among the founders that are already logged.
    told: Vec<RollConflict>,
    swim: Swim,
    pub(crate) timekeeper: Timekeeper,
    placement: Arc<Placement>,
    /// The present topology, encoded for peers and clients.
    encoded: Encoded,
    /// The extension that is stored with it. Only that of the placement is known to be whole.
    extension: Extension,
    /// What this node holds under the present topology.
    holdings: Arc<Holdings>,
    /// The next topology, which counts only once it is durable, and whether the outbox has it.
    storing: Option<(Standing, bool)>,
    /// A later topology that came while another one was being stored.
    next: Option<Extended>,
    /// The highest epoch that anybody has named.
    heard: Epoch,
    /// The epoch for which a member that has it was asked, and when to ask another one.
    fetching: (Epoch, Tick),
    /// The epoch whose members the outbox connects to.
    connected: Option<Epoch>,
    /// This node must stop, because of its data directory.
    is_disowned: bool,
    pub(crate) lives: Lives,
    /// The last two marks of the clock's reserve, the older one first. Peers hear the older one:
    /// both slots of the clock file have reached it, so a damaged slot cannot take it back.
    marks: (Millis, Millis),
    next_round: Tick,
    /// When to log next why the node is not ready.
    warn_at: Tick,
    /// Whether others have yet to hear of the present topology.
    has_news: bool,
    /// The member that was asked last.
    turn: usize,
    /// Requests that wait for a reply, by id.
    asked: BTreeMap<u64, (NodeId, Tick)>,
    /// The serial of the newest request.
    newest: u64,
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
        let Standing {
            topology,
            extension,
            holdings,
        } = standing;
        let roll = (!topology.is_founded())
            .then(|| RollCall::at_version(me, data, topology.clone(), extension.version));
        // A new member got its first topology through a client, which drops what it does not know.
        let placement = Arc::new(match topology.newcomers.contains_key(&me) {
            true => Placement::new(Arc::new(topology)),
            false => Placement::new(Arc::new(topology)).extended(extension.clone()),
        });
        let encoded = Encoded::of(&placement);
        let members = members(&placement);
        let mut swim = Swim::new(me, life.boot, seed, SwimConfig::default());
        swim.set_members(&members);
        let mut gossip = Self {
            me,
            data,
            roll,
            told: Vec::new(),
            swim,
            timekeeper,
            placement,
            encoded,
            extension,
            holdings,
            storing: None,
            next: None,
            heard: Epoch(0),
            fetching: (Epoch(0), Tick(0)),
            connected: None,
            is_disowned: false,
            lives,
            marks: (life.mark, life.mark),
            next_round: Tick(0),
            warn_at: Tick(0) + WARN_AFTER,
            has_news: false,
            // So that members with the same news do not all tell the same others.
            turn: (seed >> 32 ^ seed) as u16 as usize,
            asked: BTreeMap::new(),
            newest: 0,
        };
        gossip.count_clocks();
        gossip.advance_roll();
        gossip
    }

    /// Returns whether the cluster is founded. A node serves nothing before.
    pub(crate) fn is_founded(&self) -> bool {
        self.roll.is_none()
    }

    /// Explains why the cluster is not founded yet. Returns `None` if it is.
    pub(crate) fn founding(&self) -> Option<(Status, String)> {
        let roll = self.roll.as_ref()?;
        let waits: Vec<String> = roll.waits_for().iter().map(ToString::to_string).collect();
        Some(match roll.conflict() {
            Some(conflict @ RollConflict::Directory { .. }) => {
                (Status::IdentityMismatch, conflict.to_string())
            }
            Some(conflict @ RollConflict::Version { .. }) => {
                (Status::VersionMismatch, conflict.to_string())
            }
            Some(conflict @ RollConflict::Pledge { .. }) => {
                (Status::InvalidConfig, conflict.to_string())
            }
            None if roll.is_complete() => {
                (Status::NotReady, "the cluster is being founded".to_owned())
            }
            None => {
                let message = "the cluster is not founded yet: once, all founders must run at the same time. Still missing: node";
                (
                    Status::NotReady,
                    format!("{message} {}", waits.join(", node ")),
                )
            }
        })
    }

    /// Handles a peer's refusal of this node's data directory.
    pub(crate) fn handle_disowned(
        &mut self,
        by: NodeId,
        status: Status,
        why: &str,
        out: &mut dyn Outbox,
    ) {
        if status == Status::LeftCluster {
            // A member that was given up goes by an older topology when it comes back.
            let by = self.placement.topology().member(by);
            if by.is_some_and(|member| member.is_leaving) {
                return;
            }
            self.is_disowned = true;
            return out.stop(status, "the node has left the cluster");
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
        &self.placement
    }

    pub(crate) fn holdings(&self) -> &Arc<Holdings> {
        &self.holdings
    }

    /// Notes that the engine has given up what the node had forgotten. The next topology makes that
    /// durable. Until then it would be given up again, which does no harm.
    pub(crate) fn forget_stale(&mut self, given_up: &BTreeSet<(PartitionId, KeyspaceId)>) {
        self.holdings = self.holdings.without_stale(given_up).into();
    }

    /// The encoded topology, in the terms of a client of this version.
    pub(crate) fn encoded_topology(&self, version: Version) -> &Bytes {
        self.encoded.for_client(version)
    }

    /// The cluster's version, as far as this node knows. A cluster that is not founded has none
    /// yet, and the oldest one stands for that.
    pub(crate) fn version(&self) -> Version {
        match self.is_founded() {
            true => self.extension.version,
            false => Version::OLDEST,
        }
    }

    /// Lets the outbox store a new topology, and what changed in the members' lives.
    pub(crate) fn store(&mut self, now: Tick, out: &mut dyn Outbox) {
        if let Some((standing, is_taken)) = &mut self.storing
            && !*is_taken
        {
            *is_taken = true;
            out.store_topology(standing.encode());
        }
        if (self.is_founded() || self.lives.refusal().is_some())
            && let Some(lives) = self.lives.take_unkept(now)
        {
            out.store_lives(lives);
        }
    }

    /// Gives the outbox the members to connect to, once for each epoch.
    pub(crate) fn connect(&mut self, out: &mut dyn Outbox) {
        let epoch = self.placement.epoch();
        if self.connected.replace(epoch) != Some(epoch) {
            out.require(self.version());
            out.connect(&self.placement.topology().members);
        }
    }

    /// Notes that the topology in the outbox is durable: adopts it, or continues the founding.
    /// Returns whether there is a new placement.
    pub(crate) fn stored(&mut self) -> bool {
        let Some((standing, _)) = self.storing.take_if(|(_, taken)| *taken) else {
            return false;
        };
        let is_founded = standing.topology.is_founded();
        if is_founded {
            self.adopt(standing);
        } else if let Some(roll) = &mut self.roll {
            roll.stored();
            self.advance_roll();
        }
        if let Some(next) = self.next.take() {
            self.learn_decided(next);
        }
        // Tell the others at once, because operations wait for it.
        (self.has_news, self.next_round) = (true, Tick(0));
        is_founded
    }

    /// Makes a topology the present one.
    fn adopt(&mut self, standing: Standing) {
        let Standing {
            topology,
            extension,
            holdings,
        } = standing;
        if extension.version != self.extension.version {
            tracing::info!(version = %extension.version, "the cluster has another version");
            self.connected = None;
        }
        if topology.epoch > self.placement.epoch() {
            tracing::info!(epoch = %topology.epoch, "a newer topology is adopted");
        }
        self.roll = None;
        self.holdings = holdings;
        self.placement = Arc::new(Placement::new(Arc::new(topology)).extended(extension.clone()));
        (self.encoded, self.extension) = (Encoded::of(&self.placement), extension);
        let members = members(&self.placement);
        self.swim.set_members(&members);
        self.swim.announce_epoch(self.placement.epoch());
        self.count_clocks();
    }

    /// Takes the next step of the founding, if it is due.
    fn advance_roll(&mut self) {
        if self.storing.is_some() {
            return;
        }
        if let Some(RollStep::Pledge(topology) | RollStep::Found(topology)) =
            self.roll.as_mut().and_then(RollCall::step)
        {
            self.plan_to_store(self.extension.extend(topology));
        }
    }

    /// Lets the next [`store`](Self::store) make a topology durable, with what the node then holds.
    fn plan_to_store(&mut self, whole: Extended) {
        let Extended {
            topology,
            extension,
        } = whole;
        let holdings = self.holdings.under(self.me, &topology).into();
        self.storing = Some((
            Standing {
                topology,
                extension,
                holdings,
            },
            false,
        ));
    }

    /// When [`handle_timeout`](Self::handle_timeout) is next due.
    pub(crate) fn next_timeout(&self) -> Tick {
        self.swim
            .next_timeout()
            .map_or(self.next_round, |tick| tick.min(self.next_round))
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
        self.ask(node, now, out);
        self.flush(now, peers, out);
    }

    /// Handles the end of a life that was a copy of a running node.
    pub(crate) fn handle_withdrawn(&mut self, node: NodeId, life: &Life) {
        self.lives.withdraw(node, life);
    }

    pub(crate) fn handle_lost(&mut self, node: NodeId) {
        self.asked.retain(|_, (asked, _)| *asked != node);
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
            tracing::debug!(%from, %error, "a gossip datagram was refused");
        }
        self.flush(now, peers, out);
    }

    pub(crate) fn handle_timeout(&mut self, now: Now, peers: &mut Peers, out: &mut dyn Outbox) {
        self.swim.handle_timeout(now.tick);
        if now.tick >= self.next_round {
            self.timekeeper.expire();
            self.warn_of_delay(now);
            let settled = self.timekeeper.confirmed() && self.is_founded();
            let is_eager = !settled || self.is_behind() || !self.is_whole();
            self.next_round = now.tick + if is_eager { EAGER_ROUND } else { ROUND };
            self.asked
                .retain(|_, (_, at)| now.tick.since(*at) < ROUND * 5);
            for node in peers.review_replies(now.tick) {
                self.ask(node, now, out);
            }
            let has_regions = self.placement.topology().regions().len() > 1;
            peers.estimate_quorum(&members(&self.placement), has_regions);
            let others: Vec<NodeId> = members(&self.placement)
                .into_iter()
                .filter(|n| *n != self.me)
                .collect();
            let topology = self.placement.topology();
            let farthest = Distance::of(others.iter().copied(), self.me, topology, peers);
            self.swim.set_round_trip(farthest.0);
            let has_news = std::mem::take(&mut self.has_news);
            // The answers also say how much keyspaces with a quota hold.
            let mut keyspaces = self.placement.topology().keyspaces.iter();
            let wants_sizes = !self.is_behind() && keyspaces.any(Keyspace::has_size_quota);
            // A clock that does not follow its wall clock is steered by the samples.
            let is_steered = self.timekeeper.offset() != 0;
            let count = match has_news || wants_sizes || is_steered {
                _ if !settled => others.len(),
                true => TOLD.min(others.len()),
                // One is asked for a later topology already.
                false if self.is_behind() && now.tick < self.fetching.1 => 0,
                false => 1.min(others.len()),
            };
            for _ in 0..count {
                self.turn = (self.turn + 1) % others.len();
                self.ask(others[self.turn], now, out);
            }
        }
        self.flush(now, peers, out);
    }

    /// Logs why the node is not ready, if that lasts.
    fn warn_of_delay(&mut self, now: Now) {
        let founding = self.founding();
        if self.timekeeper.confirmed() && founding.is_none() {
            self.warn_at = now.tick + WARN_AFTER;
        } else if now.tick >= self.warn_at {
            self.warn_at = now.tick + WARN_EVERY;
            if let Some((_, why)) = founding {
                return tracing::warn!("{why}");
            }
            let offsets = self.timekeeper.offsets();
            tracing::warn!(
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
        let Some(roll) = &mut self.roll else {
            let known = self
                .placement
                .topology()
                .member(from)
                .map(|member| member.data);
            if known != Some(data) {
                tracing::warn!(%from, %data, "a node uses another data directory than the one that the cluster knows");
            }
            return topology_reply(self.encoded.for_peer());
        };
        if let Err(conflict) = roll.hear(from, data, pledge)
            && !self.told.contains(&conflict)
        {
            tracing::error!("{conflict}");
            self.told.push(conflict);
        }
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
        out: &mut dyn Outbox,
    ) {
        let Some((node, sent_at)) = self.asked.remove(&request_id) else {
            return;
        };
        if node != from || self.placement.topology().member(from).is_none() {
            return;
        }
        let round_trip = now.tick.since(sent_at);
        peers.observe(from, round_trip);
        peers.avoidance.note_distance(from, round_trip);
        self.timekeeper.sample(from, reply.now, sent_at);
        if let PeerReplyBody::Topology { topology, sizes } = &reply.body {
            peers.set_sizes(from, sizes.clone(), self.placement.topology());
            self.learn(from, reply.epoch, topology, out);
        }
    }

    /// Asks a peer for its time and topology, or for its pledge before the founding.
    fn ask(&mut self, node: NodeId, now: Now, out: &mut dyn Outbox) {
        self.newest += 1;
        let request = match &self.roll {
            Some(roll) => {
                let (data, pledge) = roll.call();
                PeerRequest::Found { data, pledge }
            }
            None => PeerRequest::Topology {
                epoch: self.whole_epoch(),
                topology: Bytes::new(),
                mark: self.marks.0,
            },
        };
        let id = RequestId::new(Owner::Gossip.number(self.newest), 0).0;
        if out.request(node, id, &request) {
            self.asked.insert(id, (node, now.tick));
        }
    }

    /// Carries out what the failure detector wants done.
    fn flush(&mut self, now: Now, peers: &mut Peers, out: &mut dyn Outbox) {
        while let Some(effect) = self.swim.poll_effect() {
            match effect {
                SwimEffect::Send { to, bytes } => out.datagram(to, &bytes),
                SwimEffect::Up(node) => {
                    tracing::info!(%node, "is up");
                    peers.set_down(node, false);
                }
                SwimEffect::Down(node) => {
                    tracing::info!(%node, "is down");
                    peers.set_down(node, true);
                    // A reply would outweigh the verdict.
                    if self.placement.topology().member(node).is_some() {
                        self.ask(node, now, out);
                    }
                }
                SwimEffect::Epoch(epoch) => {
                    self.heard = self.heard.max(epoch);
                    if self.is_behind() {
                        // Ask at once, and one after the other until somebody has it.
                        self.next_round = Tick(0);
                    }
                }
                SwimEffect::Fault(fault) => {
                    tracing::warn!(%fault, "the failure detector met a fault and continues")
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
