//! `Driver`: what the SWIM library calls back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Epoch, NodeId, Tick};
use foca::{BroadcastHandler, Invalidates, Notification, Runtime, Timer};

use super::datagram::{DatagramError, decode_epoch};
use super::identity::Identity;
use super::{SwimEffect, SwimError};

/// What the SWIM library calls back. It collects effects and timers.
pub(super) struct Driver {
    pub(super) me: NodeId,
    pub(super) now: Tick,
    /// The other members of the cluster.
    pub(super) members: BTreeSet<NodeId>,
    /// The other members that are alive.
    pub(super) alive: BTreeSet<NodeId>,
    pub(super) epoch: Epoch,
    pub(super) renewed: bool,
    pub(super) effects: VecDeque<SwimEffect>,
    /// The timers by time. Those of the same time fire in the order in which they were set, which
    /// the library relies on.
    pub(super) timers: BTreeMap<(Tick, u64), Timer<Identity>>,
    pub(super) timers_set: u64,
    /// How many times as long as configured a probe may take. The library cannot change these times
    /// while it runs.
    pub(super) stretch: f64,
}

impl Driver {
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            me,
            now: Tick(0),
            members: BTreeSet::new(),
            alive: BTreeSet::new(),
            epoch: Epoch(0),
            renewed: false,
            effects: VecDeque::new(),
            timers: BTreeMap::new(),
            timers_set: 0,
            stretch: 1.0,
        }
    }

    pub(super) fn is_known(&self, node: NodeId) -> bool {
        node == self.me || self.members.contains(&node)
    }

    pub(super) fn due(&mut self, now: Tick) -> Option<Timer<Identity>> {
        let first = self.timers.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    pub(super) fn up(&mut self, node: NodeId) {
        if self.members.contains(&node) && self.alive.insert(node) {
            self.effects.push_back(SwimEffect::Up(node));
        }
    }

    pub(super) fn down(&mut self, node: NodeId) {
        if self.alive.remove(&node) {
            self.effects.push_back(SwimEffect::Down(node));
        }
    }

    pub(super) fn learn(&mut self, epoch: Epoch) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.effects.push_back(SwimEffect::Epoch(epoch));
        }
    }

    pub(super) fn note(&mut self, result: Result<(), foca::Error>) {
        if let Err(error) = result {
            self.effects
                .push_back(SwimEffect::Fault(SwimError::Protocol(error)));
        }
    }
}

impl Runtime<Identity> for Driver {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::MemberUp(id) => self.up(id.node),
            Notification::MemberDown(id) => self.down(id.node),
            Notification::Rejoin(_) => self.renewed = true,
            // A renamed member came back before it was missed. The others concern this node's own
            // state in the library.
            Notification::Rename(..)
            | Notification::Active
            | Notification::Idle
            | Notification::Defunct => (),
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        if self.members.contains(&to.node) {
            self.effects.push_back(SwimEffect::Send {
                to: to.node,
                bytes: Bytes::copy_from_slice(data),
            });
        }
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        let after = match event {
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                after.mul_f64(self.stretch)
            }
            _ => after,
        };
        self.timers_set += 1;
        self.timers
            .insert((self.now + after, self.timers_set), event);
    }
}

/// Passes epochs on to other members, as long as they are news.
pub(super) struct EpochRelay {
    pub(super) highest: Epoch,
}

/// An epoch that is being passed on. A higher one replaces it.
pub(super) struct EpochNews(Epoch);

impl Invalidates for EpochNews {
    fn invalidates(&self, other: &Self) -> bool {
        self.0 >= other.0
    }
}

impl BroadcastHandler<Identity> for EpochRelay {
    type Key = EpochNews;
    type Error = DatagramError;

    fn receive_item(
        &mut self,
        data: &[u8],
        _: Option<&Identity>,
    ) -> Result<Option<EpochNews>, DatagramError> {
        let epoch = decode_epoch(data)?;
        if epoch <= self.highest {
            return Ok(None);
        }
        self.highest = epoch;
        Ok(Some(EpochNews(epoch)))
    }
}
