//! [`Window`]: how many Paxos rounds the settler has in flight.
//!
//! The window is a bandwidth-delay product, so throughput does not fall with distance. On a
//! saturated node, throughput follows concurrency. So the window also grows while clients store
//! serial values faster than they are expired.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{NodeId, PreferenceList};

use crate::core::context::Context;

/// The window for a quorum nearby, and its growth with each millisecond of the round trip.
const NEAR_ROUNDS: u64 = 16;
const ROUNDS_PER_MILLI: u64 = 8;
/// Limits of the rounds in flight and of their values, which proposers hold in memory.
const MAX_ROUNDS: usize = 4_096;
const MAX_BYTES: u64 = 32 << 20;
/// The sum of the shares that fill the window.
const WHOLE: u64 = 1 << 20;
/// Maximum number of times that write load doubles the window.
const MAX_DOUBLINGS: u32 = 8;

/// What a round takes of the window.
#[derive(Clone, Copy)]
pub(super) struct Permit {
    share: u64,
    bytes: u64,
    replicas: u64,
}

#[derive(Default)]
pub(super) struct Window {
    /// The shortest round trip to each member since the window was empty. The latest one would
    /// include the queueing that the window itself causes.
    round_trips: BTreeMap<NodeId, Duration>,
    rounds: usize,
    shares: u64,
    bytes: u64,
    doublings: u32,
    /// The rounds that have ended since the last adjustment. Each counts once per replica, because
    /// the other replicas decide as many.
    decided: u64,
    failed: u64,
}

impl Window {
    pub(super) fn is_open(&self) -> bool {
        self.shares < WHOLE << self.doublings && self.rounds < MAX_ROUNDS && self.bytes < MAX_BYTES
    }

    /// Admits a round with these replicas, for a value of this length.
    pub(super) fn admit(&mut self, list: &PreferenceList, len: u32, cx: &Context<'_>) -> Permit {
        let alive = cx.peers.alive(list);
        let of = |replica: usize| self.round_trips.get(&list.nodes[replica]).copied();
        let reaches_quorum = |time: &Option<Duration>| {
            let reached = alive.iter().filter(|replica| of(*replica) <= *time);
            list.quorums.is_quorum(reached.collect())
        };
        let round_trip = alive.iter().map(of).filter(reaches_quorum).min().flatten();
        let millis = round_trip.unwrap_or_default().as_millis() as u64;
        let permit = Permit {
            share: WHOLE / (NEAR_ROUNDS + ROUNDS_PER_MILLI * millis),
            bytes: len.into(),
            replicas: list.quorums.deciding().len() as u64,
        };
        self.rounds += 1;
        self.shares += permit.share;
        self.bytes += permit.bytes;
        permit
    }

    pub(super) fn release(&mut self, permit: Permit, is_decided: bool) {
        self.rounds -= 1;
        self.shares -= permit.share;
        self.bytes -= permit.bytes;
        if is_decided {
            self.decided += permit.replicas;
        } else {
            self.failed += permit.replicas;
        }
    }

    /// Samples the round trips. Call it every second.
    pub(super) fn measure(&mut self, cx: &Context<'_>) {
        if self.rounds == 0 {
            self.round_trips.clear();
        }
        for member in &cx.placement.topology().members {
            let latest = cx.peers.round_trip(member.id);
            if !latest.is_zero() {
                let least = self.round_trips.entry(member.id).or_insert(latest);
                *least = latest.min(*least);
            }
        }
    }

    /// Adjusts the window to the number of values with a TTL that were stored since the last call.
    pub(super) fn adjust(&mut self, stored: u64) {
        let decided = std::mem::take(&mut self.decided);
        let is_failing = std::mem::take(&mut self.failed) * 8 >= decided;
        if is_failing || decided > stored * 3 {
            self.doublings = self.doublings.saturating_sub(1);
        } else if decided * 2 < stored * 3 && !self.is_open() {
            self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_only_while_writes_outrun_rounds_that_succeed() {
        let mut window = Window::default();
        let mut after = |stored, decided, failed| {
            window.shares = WHOLE << window.doublings;
            (window.decided, window.failed) = (decided, failed);
            window.adjust(stored);
            window.doublings
        };
        assert_eq!(after(0, 100, 0), 0);
        assert_eq!([100, 200, 400].map(|it| after(250, it, 0)), [1, 2, 2]);
        assert_eq!(after(250, 100, 50), 1);
        assert_eq!(after(0, 100, 0), 0);
    }
}
