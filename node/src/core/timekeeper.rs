//! [`Timekeeper`]: the cluster's time, and whether this node knows it (docs/protocol.md 2.7).
//!
//! A majority of the members must confirm the node's physical clock after a start and after every
//! jump, and must keep confirming it.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_protocol::Tick;
use dunlin_protocol::{Millis, NodeId, Now, Times};

/// The physical clock has jumped if it moved this much more or less than the monotonic one between
/// two readings.
const JUMP: Duration = Duration::from_millis(500);

/// How long a node waits for a majority of all members before one of its region will do.
const REGION_AFTER: Duration = Duration::from_secs(3);

/// Compares this node's clock with those of its peers.
#[derive(Debug)]
pub(crate) struct Timekeeper {
    members: usize,
    tolerance: Duration,
    /// Each peer's clock minus this node's, in milliseconds.
    offsets: BTreeMap<NodeId, i64>,
    /// Whether a majority agrees by these offsets. Cached, because it is asked with every input.
    confirmed: bool,
    /// The median of the clocks that agree, this node's included, minus this node's, in
    /// milliseconds.
    correction: i64,
    last: Option<Now>,
    /// When the clock was last confirmed, with the cluster's time then.
    trusted: Option<Now>,
    /// The other members of this node's region, or `None` if the cluster has one region.
    region: Option<Vec<NodeId>>,
    /// When the clock was first read, or last jumped.
    since: Option<Tick>,
}

impl Timekeeper {
    pub(crate) fn new(members: usize, times: &Times) -> Self {
        let (tolerance, offsets) = (times.max_clock_skew / 2, BTreeMap::new());
        let mut keeper = Self {
            members,
            tolerance,
            offsets,
            confirmed: false,
            correction: 0,
            last: None,
            trusted: None,
            region: None,
            since: None,
        };
        keeper.judge();
        keeper
    }

    /// Replaces the members, after a change of topology.
    pub(crate) fn set_members(&mut self, members: &[NodeId]) {
        self.members = members.len();
        self.offsets.retain(|node, _| members.contains(node));
        self.judge();
    }

    /// Names the other members of this node's region, or `None` if the cluster has one region.
    pub(crate) fn set_region(&mut self, region: Option<Vec<NodeId>>) {
        self.region = region;
    }

    /// Compares both clocks with their last readings. Returns `true` if the physical one jumped. It
    /// has to be confirmed again then.
    pub(crate) fn check_jump(&mut self, now: Now) -> bool {
        let jumped = self.last.is_some_and(|last| {
            let passed = now.tick.since(last.tick);
            let expected = last.wall + passed;
            now.wall.since(expected).max(expected.since(now.wall)) > JUMP
        });
        self.last = Some(now);
        self.since = self.since.filter(|_| !jumped).or(Some(now.tick));
        if jumped {
            self.offsets.clear();
            self.judge();
        }
        self.trust(now);
        jumped
    }

    /// Adds a peer's clock, which was read half a `round_trip` ago.
    pub(crate) fn sample(&mut self, peer: NodeId, theirs: Millis, round_trip: Duration, now: Now) {
        let theirs = theirs + round_trip / 2;
        let offset = i64::try_from(theirs.0)
            .unwrap_or(i64::MAX)
            .saturating_sub(i64::try_from(now.wall.0).unwrap_or(i64::MAX));
        self.offsets.insert(peer, offset);
        self.judge();
        self.trust(now);
    }

    /// Notes the cluster's time if the clock is confirmed.
    fn trust(&mut self, now: Now) {
        if self.confirmed {
            let wall = self.corrected(now.wall);
            self.trusted = Some(Now { wall, ..now });
        }
    }

    /// Returns whether a majority of the members, this node included, agrees with its clock.
    pub(crate) fn confirmed(&self) -> bool {
        self.confirmed
    }

    /// Returns whether a majority of this node's region agrees with its clock, and the other
    /// regions have had time to disagree, and have not.
    pub(crate) fn confirmed_in_region(&self, now: Tick) -> bool {
        let has_waited = self
            .since
            .is_some_and(|since| now.since(since) >= REGION_AFTER);
        let Some(region) = self.region.as_ref().filter(|_| has_waited) else {
            return false;
        };
        let (mut near, mut far) = (1, 0);
        for (node, offset) in &self.offsets {
            let agrees = u128::from(offset.unsigned_abs()) <= self.tolerance.as_millis();
            match region.contains(node) {
                true => near += usize::from(agrees),
                false => far += if agrees { 1 } else { -1 },
            }
        }
        2 * near > region.len() + 1 && far >= 0
    }

    fn judge(&mut self) {
        let tolerance = i64::try_from(self.tolerance.as_millis()).unwrap_or(i64::MAX);
        let mut agreeing: Vec<i64> = self.offsets.values().copied().collect();
        agreeing.push(0);
        agreeing.retain(|offset| offset.abs() <= tolerance);
        agreeing.sort_unstable();
        self.confirmed = agreeing.len() > self.members / 2;
        let (below, above) = ((agreeing.len() - 1) / 2, agreeing.len() / 2);
        self.correction = (agreeing[below] + agreeing[above]) / 2;
    }

    /// Each peer's clock minus this node's, in milliseconds.
    pub(crate) fn offsets(&self) -> &BTreeMap<NodeId, i64> {
        &self.offsets
    }

    /// Returns the cluster's time: the median of the clocks that agree with this node's. A single
    /// fast clock then neither ends values early nor draws stamps that other nodes have to wait
    /// for.
    ///
    /// While no majority confirms the clock, this is the last confirmed time, carried on by the
    /// monotonic clock.
    pub(crate) fn time(&self, now: Now) -> Millis {
        match self.trusted {
            Some(trusted) if !self.confirmed => trusted.wall + now.tick.since(trusted.tick),
            Some(_) => self.corrected(now.wall),
            None => now.wall,
        }
    }

    fn corrected(&self, wall: Millis) -> Millis {
        Millis(wall.0.saturating_add_signed(self.correction))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_protocol::Tick;

    fn at(millis: u64, wall: u64) -> Now {
        Now {
            tick: Tick(millis * 1_000_000),
            wall: Millis(wall),
        }
    }

    #[test]
    fn a_majority_confirms_the_clock_until_it_jumps() {
        let mut keeper = Timekeeper::new(3, &Times::default());
        assert!(!keeper.check_jump(at(0, 100_000)) && !keeper.confirmed());
        keeper.sample(NodeId(2), Millis(120_000), Duration::ZERO, at(1, 100_001));
        assert!(!keeper.confirmed(), "twenty seconds off");
        keeper.sample(
            NodeId(3),
            Millis(100_003),
            Duration::from_millis(2),
            at(2, 100_002),
        );
        assert!(keeper.confirmed());
        assert!(
            !keeper.check_jump(at(1_000, 101_100)),
            "a tenth of a second is drift"
        );
        assert!(keeper.check_jump(at(1_100, 161_200)), "a minute is a jump");
        assert!(!keeper.confirmed());
        assert_eq!(keeper.time(at(1_200, 161_300)), Millis(101_301));
    }

    #[test]
    fn a_clock_that_is_ahead_goes_by_the_others() {
        let mut keeper = Timekeeper::new(5, &Times::default());
        let now = at(0, 104_000);
        keeper.check_jump(now);
        assert_eq!(keeper.time(now), Millis(104_000), "nobody was heard yet");
        for (peer, wall) in [(2, 100_010), (3, 99_990), (4, 900_000), (5, 100_000)] {
            keeper.sample(NodeId(peer), Millis(wall), Duration::ZERO, now);
        }
        assert!(keeper.confirmed());
        // Of -4,010, -4,000, -3,990 and 0 the two in the middle count.
        assert_eq!(keeper.time(now), Millis(100_005));
    }

    #[test]
    fn a_single_node_trusts_itself() {
        let mut keeper = Timekeeper::new(1, &Times::default());
        keeper.check_jump(at(0, 5));
        assert!(keeper.confirmed());
    }
}
