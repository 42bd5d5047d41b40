//! `Swim`: which members are alive.
//!
//! The protocol itself comes from the `foca` crate. This folder checks what arrives, keeps the
//! time, and lets only members of the topology take part. It never decides who holds which data.

mod config;
mod datagram;
mod driver;
mod identity;
mod random;

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{BootNumber, Epoch, NodeId, SplitMix, Tick};
use foca::{Foca, Message, State, Timer};

use self::datagram::{Codec, Datagram, DatagramError, encode_epoch};
use self::driver::{Driver, EpochRelay};
use self::identity::Identity;
use self::random::Random;

pub use self::config::SwimConfig;

/// What a [`Swim`] tells or asks its owner.
#[derive(PartialEq, Debug)]
#[must_use]
pub enum SwimEffect {
    /// Send a datagram. It may be lost.
    Send {
        /// The member to send it to.
        to: NodeId,
        /// The datagram.
        bytes: Bytes,
    },
    /// A member that was not alive is alive.
    Up(NodeId),
    /// A member is no longer alive, or no longer a member.
    Down(NodeId),
    /// A member has a newer topology, with this epoch. Fetch it.
    Epoch(Epoch),
    /// An internal fault, for the logs. Failure detection continues.
    Fault(SwimError),
}

/// The reason why a datagram was refused, or an internal fault.
#[derive(PartialEq, Debug, thiserror::Error)]
pub enum SwimError {
    /// The bytes are no datagram of this format.
    #[error("the datagram of node {from} cannot be read: {reason}")]
    Malformed {
        /// The sender.
        from: NodeId,
        /// The cause.
        reason: String,
    },
    /// The datagram is larger than a node sends.
    #[error("the datagram of node {from} has {len} bytes, more than ours")]
    TooLarge {
        /// The sender.
        from: NodeId,
        /// The number of bytes.
        len: usize,
    },
    /// The sender is no member, as far as this node knows.
    #[error("node {0} is not a member")]
    Stranger(NodeId),
    /// The datagram names another sender than the transport.
    #[error("a datagram of node {from} claims to be from node {claimed}")]
    Forged {
        /// The sender.
        from: NodeId,
        /// The node that it names.
        claimed: NodeId,
    },
    /// The datagram is for another node.
    #[error("a datagram of node {from} is meant for node {meant}")]
    Misdirected {
        /// The sender.
        from: NodeId,
        /// The node that it is for.
        meant: NodeId,
    },
    /// The SWIM library reported an error.
    #[error("SWIM: {0}")]
    Protocol(foca::Error),
}

/// The members that a node thinks are alive: SWIM with suspicion, after Das, Gupta and Motivala.
///
/// Call [`set_members`](Self::set_members) first. Then call
/// [`handle_datagram`](Self::handle_datagram) for each datagram, and
/// [`handle_timeout`](Self::handle_timeout) when the time of [`next_timeout`](Self::next_timeout)
/// has come. After each call, drain [`poll_effect`](Self::poll_effect). Call
/// [`announce_epoch`](Self::announce_epoch) when the node has a newer topology.
///
/// Only members take part. Datagrams from other nodes are refused, and news about them is ignored.
/// A member that is down stays a member.
pub struct Swim {
    foca: Foca<Identity, Codec, Random, EpochRelay>,
    driver: Driver,
    config: SwimConfig,
    /// When to call absent members next. The first time is at once.
    announce_at: Tick,
    /// Where the member that was called last stands in the order of calls.
    announced: u64,
    seed: u64,
    left: bool,
}

impl Swim {
    /// Creates the failure detector of a node that has just started. `boot` must be higher than at
    /// all earlier starts. Otherwise others take the node for its dead predecessor for a while. The
    /// same seed and the same input give the same effects.
    pub fn new(me: NodeId, boot: BootNumber, seed: u64, config: SwimConfig) -> Self {
        let identity = Identity::at_boot(me, boot);
        let foca = Foca::with_custom_broadcast(
            identity,
            config.to_foca(1),
            Random(SplitMix::new(seed)),
            Codec,
            EpochRelay { highest: Epoch(0) },
        );
        Self {
            foca,
            driver: Driver::new(me),
            config,
            announce_at: Tick(0),
            announced: 0,
            seed,
            left: false,
        }
    }

    /// Sets the members of the cluster. This node may be among them. A member that is left out is
    /// down at once.
    pub fn set_members(&mut self, members: &[NodeId]) {
        let me = self.driver.me;
        let resized = self.foca.set_config(self.config.to_foca(members.len()));
        self.driver.note(resized);
        self.driver.members = members.iter().copied().filter(|m| *m != me).collect();
        let gone: Vec<_> = self
            .driver
            .alive
            .difference(&self.driver.members)
            .copied()
            .collect();
        gone.into_iter().for_each(|node| self.driver.down(node));
        if !self.left {
            let mut known: Vec<_> = self.foca.iter_members().map(|m| m.id().node).collect();
            known.sort_unstable();
            known.into_iter().for_each(|node| self.driver.up(node));
        }
    }

    /// Lets probes take longer if members are so far away that they need it. What remains of a
    /// period after the first probe must hold the two round trips of an indirect one.
    pub fn set_round_trip(&mut self, farthest: Duration) {
        let rest = self.config.probe_period - self.config.probe_reply;
        let needed = 2.5 * farthest.div_duration_f64(rest.min(self.config.probe_reply));
        self.driver.stretch = needed.clamp(1.0, MOST_STRETCH);
    }

    /// Calls these members now. Absent members are called in turn anyway, so this only saves time.
    pub fn join(&mut self, peers: &[NodeId]) {
        for peer in peers {
            if *peer != self.driver.me && !self.left {
                let result = self
                    .foca
                    .announce(Identity::unknown(*peer), &mut self.driver);
                self.driver.note(result);
            }
        }
    }

    /// Takes a datagram. The transport must have proven that it comes from the node `from`. After
    /// an error, the whole datagram is ignored.
    pub fn handle_datagram(
        &mut self,
        now: Tick,
        from: NodeId,
        bytes: &[u8],
    ) -> Result<(), SwimError> {
        if self.left {
            return Ok(());
        }
        if bytes.len() > self.config.max_datagram_bytes {
            return Err(SwimError::TooLarge {
                from,
                len: bytes.len(),
            });
        }
        if !self.driver.members.contains(&from) {
            return Err(SwimError::Stranger(from));
        }
        let malformed = |e: DatagramError| SwimError::Malformed {
            from,
            reason: e.to_string(),
        };
        let mut datagram = Datagram::decode(bytes).map_err(malformed)?;
        let (claimed, meant) = (datagram.header.src.node, datagram.header.dst.node);
        if claimed != from {
            return Err(SwimError::Forged { from, claimed });
        }
        if meant != self.driver.me {
            return Err(SwimError::Misdirected { from, meant });
        }
        // Ignore news about nodes that are no members, and take the rest. The sender may have a
        // newer topology, and refusing the whole datagram would make it look dead.
        datagram
            .updates
            .retain(|m| self.driver.is_known(m.id().node));
        // The library ignores what is sent to an earlier generation. A sender that has missed the
        // renewal would then get no answer, and take this node for dead. Only a verdict on that
        // generation is out of date.
        let (own, header) = (*self.foca.identity(), &mut datagram.header);
        if header.dst.generation < own.generation && header.message != Message::TurnUndead {
            header.dst = own;
        }
        let mut trusted = Vec::with_capacity(bytes.len());
        datagram.encode(&mut trusted).map_err(malformed)?;
        self.driver.now = now;
        let result = self
            .foca
            .handle_data(&trusted, &mut self.driver)
            .map_err(SwimError::Protocol);
        for epoch in datagram.epochs {
            self.driver.learn(epoch);
        }
        self.after_change(now);
        result
    }

    /// Call this when the time of [`next_timeout`](Self::next_timeout) has come.
    pub fn handle_timeout(&mut self, now: Tick) {
        if self.left {
            return;
        }
        self.driver.now = now;
        while let Some(timer) = self.driver.due(now) {
            if !self.is_refuted(&timer) {
                let result = self.foca.handle_timer(timer, &mut self.driver);
                self.driver.note(result);
            }
        }
        if self.announce_at <= now {
            self.announce_to_absent();
            self.announce_at = now + self.announce_period();
        }
        self.after_change(now);
    }

    /// Whether a timer ends a suspicion that its member has refuted. The library would still tell
    /// that member that it is down, and so make it take a new generation.
    fn is_refuted(&self, timer: &Timer<Identity>) -> bool {
        let Timer::ChangeSuspectToDown {
            member_id,
            incarnation,
            ..
        } = timer
        else {
            return false;
        };
        let mut members = self.foca.iter_members();
        members.any(|it| it.id() == member_id && it.incarnation() > *incarnation)
    }

    /// The time at which to call [`handle_timeout`](Self::handle_timeout), or `None` if the node
    /// has left.
    pub fn next_timeout(&self) -> Option<Tick> {
        let next = self
            .driver
            .timers
            .first_key_value()
            .map_or(Tick::NEVER, |((at, _), _)| *at);
        (!self.left).then(|| next.min(self.announce_at))
    }

    /// Returns the next effect, if there is one.
    pub fn poll_effect(&mut self) -> Option<SwimEffect> {
        let mut effect = self.driver.effects.pop_front()?;
        if let SwimEffect::Send { to, bytes } = &mut effect
            && let Some(told) = self.with_suspicion(*to, bytes)
        {
            *bytes = told;
        }
        Some(effect)
    }

    /// Returns a datagram to a suspected member that also tells it so. Gossip ends within a second,
    /// so a member that was cut off for that long would never learn that it has to refute.
    fn with_suspicion(&self, to: NodeId, bytes: &[u8]) -> Option<Bytes> {
        let mut members = self.foca.iter_members();
        let suspect = members.find(|it| it.id().node == to && it.state() == State::Suspect)?;
        let mut datagram = Datagram::decode(bytes).ok()?;
        let takes_updates = matches!(
            datagram.header.message,
            Message::Ping(_) | Message::Ack(_) | Message::Gossip
        );
        if !takes_updates || datagram.updates.contains(suspect) {
            return None;
        }
        datagram.updates.push(suspect.clone());
        let mut told = Vec::new();
        datagram.encode(&mut told).ok()?;
        (told.len() <= self.config.max_datagram_bytes).then(|| told.into())
    }

    /// Tells the members which epoch this node has. An epoch that is not higher than an earlier one
    /// is not told again.
    pub fn announce_epoch(&mut self, epoch: Epoch) {
        self.driver.epoch = self.driver.epoch.max(epoch);
        let result = self
            .foca
            .add_broadcast(&encode_epoch(epoch))
            .and_then(|is_news| {
                if is_news && !self.left {
                    self.foca.broadcast(&mut self.driver)
                } else {
                    Ok(())
                }
            });
        self.driver.note(result);
    }

    /// Whether a member is thought to be alive. This node is, until it leaves.
    pub fn is_alive(&self, node: NodeId) -> bool {
        if node == self.driver.me {
            !self.left
        } else {
            self.driver.alive.contains(&node)
        }
    }

    /// The members that are alive, with this node, in the order of their ids.
    pub fn alive(&self) -> impl Iterator<Item = NodeId> + '_ {
        let me = self.driver.me;
        let below = self.driver.alive.range(..me);
        let above = self.driver.alive.range(me..);
        below
            .copied()
            .chain((!self.left).then_some(me))
            .chain(above.copied())
    }

    /// Tells some members that this node stops, so that they do not have to find out. After that,
    /// it takes and sends nothing.
    pub fn leave(&mut self, now: Tick) {
        if self.left {
            return;
        }
        self.driver.now = now;
        let result = self.foca.leave_cluster(&mut self.driver);
        self.driver.note(result);
        self.left = true;
        self.driver.timers.clear();
        self.driver.alive.clear();
    }

    /// Calls the next few members that are not alive, in turn. Each node has an order of its own.
    /// Otherwise all nodes of a cluster that starts would call the same members.
    fn announce_to_absent(&mut self) {
        let place = |node: &NodeId| SplitMix::new(self.seed ^ node.0).draw();
        let absent = self.driver.members.difference(&self.driver.alive);
        let mut called: Vec<_> = absent.copied().collect();
        called.sort_by_key(place);
        let next = called.partition_point(|node| place(node) <= self.announced);
        called.rotate_left(next);
        called.truncate(
            called
                .len()
                .div_ceil(8)
                .max(self.config.announce_fanout.get()),
        );
        self.announced = called.last().map_or(self.announced, place);
        self.join(&called);
    }

    fn announce_period(&self) -> Duration {
        if self.driver.alive.is_empty() {
            self.config.lonely_announce_period
        } else {
            self.config.announce_period
        }
    }

    /// Calls absent members sooner if this node has a new generation, or if no other member is
    /// alive. It still waits a little, so that two nodes that disagree do not call each other in a
    /// loop.
    fn after_change(&mut self, now: Tick) {
        debug_assert!(
            self.driver.alive.is_subset(&self.driver.members),
            "only members are alive"
        );
        debug_assert!(
            !self.driver.members.contains(&self.driver.me),
            "a node does not watch itself"
        );
        if std::mem::take(&mut self.driver.renewed) {
            self.announce_at = self.announce_at.min(now + RENEWED_ANNOUNCE_DELAY);
            // The library stops probing at a renewal, until it next applies updates.
            let resumed = self
                .foca
                .apply_many(std::iter::empty(), false, &mut self.driver);
            self.driver.note(resumed);
        }
        self.announce_at = self.announce_at.min(now + self.announce_period());
    }
}

/// How many times as long as configured a probe may take at most.
const MOST_STRETCH: f64 = 4.0;

/// How soon a node with a new generation calls absent members.
const RENEWED_ANNOUNCE_DELAY: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests;
