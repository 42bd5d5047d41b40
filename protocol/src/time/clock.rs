//! `HybridClock`: the hybrid logical clock of a node (docs/protocol.md 2.7).

use std::time::Duration;

use crate::id::NodeId;
use crate::time::{Millis, Stamp, Times};

/// Generates stamps that are unique, also across restarts, and above all that the node has seen.
///
/// The clock generates nothing beyond its reserve, which is a durable mark. When
/// [`wants_reserve`](Self::wants_reserve) returns a higher mark, the owner makes it durable and
/// then calls [`set_reserve`](Self::set_reserve). It also waits until a majority agrees with the
/// node's time, which the owner reports with [`confirm`](Self::confirm).
#[derive(Clone, Debug)]
pub struct HybridClock {
    node: NodeId,
    last: u64,
    reserve: Millis,
    /// The mark of the node's last life.
    resumes_at: Millis,
    confirmed: bool,
    confirmed_in_region: bool,
    max_skew: Duration,
}

/// The error for a stamp or ballot that is more than `max_clock_skew` ahead of the physical clock.
/// Requests and replies with such a stamp are refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a timestamp is {} ms ahead of this node's clock", ahead.as_millis())]
pub struct ClockSkew {
    /// How far ahead the stamp is.
    pub ahead: Duration,
}

/// Why the clock generates no stamp now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DrawError {
    /// The hybrid clock is too far ahead of the physical one, because of other nodes' stamps or
    /// because the physical clock was set back.
    #[error("the hybrid clock is {} ms ahead of the physical clock", ahead.as_millis())]
    Ahead {
        /// How far ahead the hybrid clock is.
        ahead: Duration,
    },
    /// No majority has confirmed this node's time since it started or its clock jumped.
    #[error("this node's time is not confirmed by a majority yet")]
    Unconfirmed,
    /// The clock has reached its durable mark. A higher one must be made durable first.
    #[error("the clock's durable reserve is used up")]
    NoReserve,
}

/// How far ahead of the clock a new mark lies.
pub const RESERVE_STEP: Duration = Duration::from_secs(1);

impl HybridClock {
    /// Creates a clock that resumes from `reserve`, the durable mark of the node's last life. It is
    /// 0 for a new node.
    pub fn new(node: NodeId, reserve: Millis, times: &Times) -> Self {
        Self {
            node,
            last: reserve.0 << 16,
            reserve,
            resumes_at: reserve,
            confirmed: false,
            confirmed_in_region: false,
            max_skew: times.max_clock_skew,
        }
    }

    /// The highest hybrid time that the clock has generated or seen.
    pub fn hlc(&self) -> u64 {
        self.last
    }

    /// Whether the physical clock has not yet passed the mark of the node's last life. The node
    /// should generate nothing until then. Its stamps would be ahead of the time, and later plain
    /// writes through other nodes would lose to them.
    ///
    /// Returns `false` if the mark is too far ahead to be explained by a restart. The physical
    /// clock was then set back, and waiting would take too long.
    pub fn is_resuming(&self, wall: Millis) -> bool {
        (1..=3 * RESERVE_STEP.as_millis()).contains(&self.resumes_at.since(wall).as_millis())
    }

    /// The durable mark, up to which the clock may generate stamps.
    pub fn reserve(&self) -> Millis {
        self.reserve
    }

    /// Returns the mark to make durable now, if the clock is close to the present one.
    pub fn wants_reserve(&self, wall: Millis) -> Option<Millis> {
        let reach = wall.max(Millis(self.last >> 16));
        (reach + RESERVE_STEP / 2 >= self.reserve).then(|| reach + RESERVE_STEP)
    }

    /// Notes that the mark `until` is durable. The clock may generate stamps up to it.
    pub fn set_reserve(&mut self, until: Millis) {
        self.reserve = self.reserve.max(until);
    }

    /// Notes whether a majority of the members agrees with this node's time.
    pub fn confirm(&mut self, confirmed: bool) {
        self.confirmed = confirmed;
    }

    /// Whether a majority of the members agrees with this node's time.
    pub fn is_confirmed(&self) -> bool {
        self.confirmed
    }

    /// Notes whether a majority of this node's region agrees with its time, while the other regions
    /// cannot be reached.
    pub fn confirm_in_region(&mut self, confirmed: bool) {
        self.confirmed_in_region = confirmed;
    }

    /// Whether the time is good enough to coordinate plain operations (docs/protocol.md 2.7).
    pub fn is_confirmed_in_region(&self) -> bool {
        self.confirmed || self.confirmed_in_region
    }

    /// Learns a stamp that came from elsewhere. All later stamps of this clock are higher, unless
    /// it is a [successor](Stamp::is_successor).
    pub fn observe(&mut self, stamp: Stamp, wall: Millis) -> Result<(), ClockSkew> {
        let ahead = stamp.wall().since(wall);
        if ahead > self.max_skew {
            return Err(ClockSkew { ahead });
        }
        if !stamp.is_successor() {
            self.last = self.last.max(stamp.hlc());
        }
        Ok(())
    }

    /// Like [`draw_above`](Self::draw_above), but `floor` may be a future stamp that the clock has
    /// not followed. The result is then its successor, and the clock stays at the present.
    pub fn draw_past(&mut self, floor: Stamp, wall: Millis) -> Result<Stamp, DrawError> {
        if floor.hlc() <= self.last || floor.wall() <= wall {
            self.draw_above(floor, wall)
        } else {
            Ok(floor.successor(self.draw(wall)?))
        }
    }

    /// Generates a stamp that is higher than all that were generated or observed.
    pub fn draw(&mut self, wall: Millis) -> Result<Stamp, DrawError> {
        self.draw_above(Stamp::ZERO, wall)
    }

    /// Generates a stamp above `floor`, and above all that were generated or observed.
    pub fn draw_above(&mut self, floor: Stamp, wall: Millis) -> Result<Stamp, DrawError> {
        if !self.confirmed {
            return Err(DrawError::Unconfirmed);
        }
        let next = self
            .last
            .max(floor.hlc())
            .saturating_add(1)
            .max(wall.0 << 16);
        let at = Millis(next >> 16);
        let ahead = at.since(wall);
        if ahead > self.max_skew / 2 {
            return Err(DrawError::Ahead { ahead });
        }
        if at >= self.reserve {
            return Err(DrawError::NoReserve);
        }
        self.last = next;
        Ok(Stamp::from_hlc(next, self.node.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn clock() -> HybridClock {
        let mut clock = HybridClock::new(NodeId(7), Millis(0), &Times::default());
        clock.confirm(true);
        clock.set_reserve(Millis(1_000_000));
        clock
    }

    proptest! {
        #[test]
        fn stamps_rise_above_all_seen(steps in prop::collection::vec((any::<bool>(), 100_000u64..104_000, 0u16..3), 1..60)) {
            let mut clock = clock();
            let (mut seen, mut drawn) = (Stamp::ZERO, Stamp::ZERO);
            for (draws, wall, counter) in steps {
                let wall = Millis(wall);
                if draws {
                    let stamp = clock.draw(wall).expect("within the skew");
                    prop_assert!(stamp > seen && stamp > drawn);
                    drawn = stamp;
                } else {
                    let stamp = Stamp::new(wall, counter, 9);
                    clock.observe(stamp, wall).expect("not ahead");
                    seen = seen.max(stamp);
                }
            }
        }
    }

    #[test]
    fn skew_reserve_and_confirmation_are_kept() {
        let mut clock = clock();
        let wall = Millis(100_000);
        let far = Stamp::new(wall + Duration::from_secs(11), 0, 1);
        assert!(clock.observe(far, wall).is_err());
        assert_eq!(clock.hlc(), 0);
        let near = Stamp::new(wall + Duration::from_secs(6), 0, 1);
        assert!(clock.observe(near, wall).is_ok());
        assert!(matches!(clock.draw(wall), Err(DrawError::Ahead { .. })));
        assert!(clock.draw(wall + Duration::from_secs(2)).is_ok());
        assert_eq!(clock.draw(Millis(1_000_000)), Err(DrawError::NoReserve));
        assert!(clock.wants_reserve(Millis(999_999)).is_some());
        clock.confirm(false);
        assert_eq!(clock.draw(wall), Err(DrawError::Unconfirmed));
    }

    #[test]
    fn successors_are_unique_and_move_no_clock() {
        let (mut clock, wall) = (clock(), Millis(100_000));
        for ahead in [3_000, 86_400_000] {
            let floor = Stamp::new(Millis(wall.0 + ahead), 0, 1);
            let [one, other] = [(); 2].map(|()| clock.draw_past(floor, wall).expect("drawn"));
            assert!(one > floor && other > floor && one != other && one.is_successor());
            assert_eq!(clock.observe(one, wall).is_ok(), ahead == 3_000);
            assert_eq!(clock.draw(wall).expect("drawn").wall(), wall);
        }
    }

    #[test]
    fn a_restart_waits_until_the_mark_is_past() {
        let clock = HybridClock::new(NodeId(7), Millis(100_500), &Times::default());
        assert!(!clock.is_resuming(Millis(97_000)), "the clock was set back");
        assert!(clock.is_resuming(Millis(99_501)) && clock.is_resuming(Millis(100_499)));
        assert!(!clock.is_resuming(Millis(100_500)));
        assert!(!HybridClock::new(NodeId(7), Millis(0), &Times::default()).is_resuming(Millis(0)));
    }

    #[test]
    fn a_restart_continues_after_the_reserve() {
        let mut clock = HybridClock::new(NodeId(7), Millis(500), &Times::default());
        clock.confirm(true);
        assert_eq!(clock.draw(Millis(100)), Err(DrawError::NoReserve));
        clock.set_reserve(clock.wants_reserve(Millis(100)).expect("used up"));
        assert!(clock.draw(Millis(100)).expect("drawn").wall() >= Millis(500));
    }
}
