//! `ClusterClock`: a client's estimate of the nodes' time.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::{Millis, NodeId, Tick};

/// Maximum round trip that is taken into account. Longer ones come from queues, not from the
/// network.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(2);
/// Nanoseconds per millisecond.
const NANOS: i128 = 1_000_000;
/// How far two right clocks may drift apart between replies, in nanoseconds.
const MAX_DRIFT: i128 = 100 * NANOS;

/// The estimate of one node's time.
#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The node's physical time at tick 0, in nanoseconds, if replies took no time.
    origin: i128,
    /// The shortest round trip, which slowly rises in case the route has changed.
    path: Duration,
    heard: Tick,
    round_trip: Duration,
    quorum: Duration,
}

/// An estimate of the nodes' physical time.
///
/// It takes the time from the nodes' replies, adds half a round trip, and advances it with the
/// client's monotonic clock. It never reads the client's wall clock (docs/protocol.md 2.1).
///
/// The clocks of two nodes may differ by seconds, and each node judges operation ids by its own
/// one. So there is an estimate for each node.
///
/// ```
/// use std::time::Duration;
/// use dunlin_client::ClusterClock;
/// use dunlin_protocol::{Millis, NodeId, Tick};
///
/// let mut clock = ClusterClock::default();
/// let sent = Tick(0);
/// let received = sent + Duration::from_millis(20);
/// clock.observe(NodeId(1), sent, received, Millis(1_000_000), Duration::ZERO);
/// assert_eq!(clock.now(NodeId(1), received), Some(Millis(1_000_010)));
/// assert_eq!(clock.now(NodeId(2), received + Duration::from_secs(1)), Some(Millis(1_001_010)));
/// ```
#[derive(Clone, Debug, Default)]
pub struct ClusterClock {
    samples: BTreeMap<NodeId, Sample>,
    latest: Option<NodeId>,
}

impl ClusterClock {
    /// Learns from a reply of `node` to a request that was sent at `sent`. `theirs` is the node's
    /// time when it answered, and `quorum` its round trip to a quorum of nodes.
    pub fn observe(
        &mut self,
        node: NodeId,
        sent: Tick,
        received: Tick,
        theirs: Millis,
        quorum: Duration,
    ) {
        let measured = received.since(sent).min(MAX_ROUND_TRIP);
        let before = self.samples.get(&node);
        let round_trip = match before {
            Some(old) if measured > old.round_trip => {
                old.round_trip + (measured - old.round_trip) / 8
            }
            _ => measured,
        };
        // A request that has waited in a queue must not put the estimate ahead.
        let path = before.map_or(measured, |old| {
            measured.min(old.path + received.since(old.heard) / 1_000)
        });
        let origin = i128::from(theirs.0) * NANOS - i128::from(received.0);
        // A delayed reply makes the estimate too low, never too high. So a higher one stays, as far
        // as the delay and the rounding explain the difference.
        let delay = received.since(sent).saturating_sub(path);
        let highest = origin + delay.as_nanos().cast_signed() + NANOS;
        let origin = match before {
            Some(old) if old.origin < highest + MAX_DRIFT => old.origin.clamp(origin, highest),
            // The clock is new, or was set back.
            _ => origin,
        };
        self.samples.insert(
            node,
            Sample {
                origin,
                path,
                heard: received,
                round_trip,
                quorum: quorum.min(MAX_ROUND_TRIP),
            },
        );
        self.latest = Some(node);
    }

    /// Returns the time of `node` at `tick`. Uses the clock of the node heard last if `node` was
    /// not heard yet. Returns `None` if no node was.
    pub fn now(&self, node: NodeId, tick: Tick) -> Option<Millis> {
        let sample = self.sample(node)?;
        let nanos = sample.origin + i128::from(tick.0) + (sample.path / 2).as_nanos().cast_signed();
        Some(Millis(u64::try_from(nanos / NANOS).unwrap_or(0)))
    }

    /// Returns how long an attempt through `node` should be given: twice the round trip to the
    /// node, and four times the node's round trip to a quorum.
    pub fn usual_duration(&self, node: NodeId) -> Duration {
        self.sample(node)
            .map_or(Duration::ZERO, |s| 2 * s.round_trip + 4 * s.quorum)
    }

    /// Returns the round trip to `node`, or zero if it is unknown.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.samples
            .get(&node)
            .map_or(Duration::ZERO, |s| s.round_trip)
    }

    /// Returns the round trip from `node` to a quorum, or zero if it is unknown.
    pub(crate) fn quorum_round_trip(&self, node: NodeId) -> Duration {
        self.sample(node).map_or(Duration::ZERO, |s| s.quorum)
    }

    /// Forgets all nodes that are no longer members.
    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.samples.retain(|node, _| is_member(*node));
        if self
            .latest
            .is_some_and(|node| !self.samples.contains_key(&node))
        {
            self.latest = self.samples.keys().next().copied();
        }
    }

    fn sample(&self, node: NodeId) -> Option<&Sample> {
        self.samples
            .get(&node)
            .or_else(|| self.samples.get(&self.latest?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> Tick {
        Tick(n * 1_000_000)
    }

    #[test]
    fn a_delayed_reply_does_not_set_the_time_back() {
        let mut clock = ClusterClock::default();
        let node = NodeId(1);
        assert_eq!(clock.now(node, ms(0)), None);
        clock.observe(node, ms(0), ms(2), Millis(10_000), Duration::ZERO);
        assert_eq!(clock.now(node, ms(2)), Some(Millis(10_001)));
        // The node's clock showed 10,100 when it answered, and the answer took 500 ms to arrive.
        clock.observe(node, ms(100), ms(600), Millis(10_100), Duration::ZERO);
        assert_eq!(clock.now(node, ms(600)), Some(Millis(10_599)));
        // An idle client has no recent estimate to prefer.
        clock.observe(node, ms(4_000), ms(4_400), Millis(14_000), Duration::ZERO);
        assert!(clock.now(node, ms(4_400)) >= Some(Millis(14_395)));
        // A prompt reply shows that the clock was set back.
        clock.observe(node, ms(5_000), ms(5_002), Millis(14_950), Duration::ZERO);
        assert!(clock.now(node, ms(5_002)) <= Some(Millis(14_952)));
    }

    #[test]
    fn a_delayed_request_does_not_set_the_time_ahead() {
        let (mut clock, node) = (ClusterClock::default(), NodeId(1));
        clock.observe(node, ms(0), ms(20), Millis(20), Duration::ZERO);
        for (sent, received) in [(20, 20), (20, 100), (100, 180)] {
            clock.observe(
                node,
                ms(sent),
                ms(received),
                Millis(received),
                Duration::ZERO,
            );
            assert_eq!(clock.now(node, ms(received)), Some(Millis(received)));
        }
    }

    #[test]
    fn a_corrected_clock_is_believed_immediately() {
        let (mut clock, node) = (ClusterClock::default(), NodeId(1));
        clock.observe(node, ms(0), ms(0), Millis(3_600_000), Duration::ZERO);
        clock.observe(node, ms(300), ms(300), Millis(300), Duration::ZERO);
        assert_eq!(clock.now(node, ms(300)), Some(Millis(300)));
    }

    #[test]
    fn nodes_have_their_own_time() {
        let mut clock = ClusterClock::default();
        clock.observe(
            NodeId(1),
            ms(0),
            ms(0),
            Millis(10_000),
            Duration::from_millis(3),
        );
        clock.observe(NodeId(2), ms(0), ms(0), Millis(13_000), Duration::ZERO);
        assert_eq!(clock.now(NodeId(1), ms(5)), Some(Millis(10_005)));
        assert_eq!(clock.now(NodeId(3), ms(5)), Some(Millis(13_005)));
        assert_eq!(clock.usual_duration(NodeId(1)), Duration::from_millis(12));
        clock.retain(|node| node == NodeId(1));
        assert_eq!(clock.now(NodeId(3), ms(5)), Some(Millis(10_005)));
    }

    #[test]
    fn absurd_times_do_not_panic() {
        let mut clock = ClusterClock::default();
        clock.observe(
            NodeId(1),
            Tick(0),
            Tick::NEVER,
            Millis(u64::MAX),
            Duration::MAX,
        );
        assert!(clock.now(NodeId(1), Tick::NEVER).is_some());
        clock.observe(
            NodeId(2),
            Tick::NEVER,
            Tick::NEVER,
            Millis(0),
            Duration::ZERO,
        );
        assert_eq!(clock.now(NodeId(2), Tick(0)), Some(Millis(0)));
    }
}
