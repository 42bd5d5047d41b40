//! [`Polls`]: when and whom gossip asks for the time and the topology.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Epoch, NodeId, Tick};

use super::{EAGER_ROUND, ROUND};
use crate::core::dispatch::{Owner, RequestId};
use crate::core::outbox::Outbox;

#[derive(Default)]
pub(crate) struct Polls {
    pub(super) next_round: Tick,
    /// Whether the current topology has yet to be announced.
    pub(super) has_news: bool,
    fetch: Option<Fetch>,
    round_robin: usize,
    /// The recipient and send time of each unanswered request, by id.
    pub(super) in_flight: BTreeMap<u64, (NodeId, Tick)>,
    serial: u64,
}

/// The last request to a peer that is known to have a topology which this node needs.
#[derive(Clone, Copy)]
struct Fetch {
    id: u64,
    epoch: Epoch,
    sent_at: Tick,
    /// When the reply is overdue.
    deadline: Tick,
}

impl Polls {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            // So that members with the same news do not all tell the same peers.
            round_robin: (seed >> 32 ^ seed) as u16 as usize,
            ..Self::default()
        }
    }

    /// Schedules the next round, and forgets requests that have timed out.
    pub(super) fn begin_round(&mut self, now: Tick, is_eager: bool) {
        self.next_round = now + if is_eager { EAGER_ROUND } else { ROUND };
        self.in_flight
            .retain(|_, (_, at)| now.since(*at) < ROUND * 5);
    }

    /// Brings the next round forward.
    pub(super) fn expedite(&mut self, now: Tick) {
        self.next_round = self.next_round.min(now + EAGER_ROUND);
    }

    /// Whether the reply to a fetch is expected.
    pub(super) fn is_fetching(&self, now: Tick) -> bool {
        self.fetch
            .is_some_and(|it| now < it.deadline && self.in_flight.contains_key(&it.id))
    }

    pub(super) fn has_just_fetched(&self, now: Tick) -> bool {
        self.fetch.is_some_and(|it| now < it.sent_at + EAGER_ROUND)
    }

    /// Returns whether to fetch this epoch from a peer that needs at most `timeout` to send it.
    pub(super) fn is_fetch_due(&self, epoch: Epoch, timeout: Duration, now: Tick) -> bool {
        match self.fetch.filter(|it| it.epoch >= epoch) {
            None => true,
            Some(fetch) if self.is_fetching(now) => now + 2 * timeout < fetch.deadline,
            Some(_) => !self.has_just_fetched(now),
        }
    }

    /// Notes that the last request is a fetch. If it is lost, a later round retries.
    pub(super) fn note_fetch(&mut self, epoch: Epoch, timeout: Duration, now: Tick) {
        self.fetch = Some(Fetch {
            id: self.last_id(),
            epoch,
            sent_at: now,
            deadline: now + timeout,
        });
        self.expedite(now);
    }

    fn last_id(&self) -> u64 {
        RequestId::new(Owner::Gossip.number(self.serial), 0).0
    }

    pub(super) fn next_peer(&mut self, peers: &[NodeId]) -> NodeId {
        self.round_robin = (self.round_robin + 1) % peers.len();
        peers[self.round_robin]
    }

    pub(super) fn send(&mut self, to: NodeId, poll: &PeerRequest, now: Tick, out: &mut dyn Outbox) {
        self.serial += 1;
        let id = self.last_id();
        if out.request(to, id, poll) {
            self.in_flight.insert(id, (to, now));
        }
    }

    pub(crate) fn handle_lost(&mut self, node: NodeId) {
        self.in_flight.retain(|_, (to, _)| *to != node);
    }
}
