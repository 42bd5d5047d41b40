//! [`Countdown`]: how long one member has watched another one be down.

use std::time::Duration;

use dunlin_protocol::{Mark, NodeId, Tick};

/// A longer gap between two looks means that the observer was paused.
const LONGEST_GAP: Duration = Duration::from_secs(3);
/// The time that is left at least after a disturbance. Nodes do not all return at the same moment.
const SETTLING: Duration = Duration::from_secs(60);

/// The time for which a member was seen to be the only one that is down.
///
/// It uses no wall clock and is never stored. So neither a clock step nor time in which the
/// observer did not run can count.
#[derive(Debug, Default)]
pub struct Countdown {
    after: Duration,
    node: Option<NodeId>,
    waited: Duration,
    looked_at: Tick,
    is_running: bool,
}

impl Countdown {
    /// Takes a look, about once a second. `candidate` is the member that could be removed `after`
    /// some time, and `was_heard` says whether a member has shown life since a given time.
    pub fn look(
        &mut self,
        now: Tick,
        after: Duration,
        candidate: Option<NodeId>,
        was_heard: impl Fn(NodeId, Tick) -> bool,
    ) {
        let is_same =
            |node| candidate.is_none_or(|it| it == node) && !was_heard(node, self.looked_at);
        let gap = now.since(self.looked_at);
        if after != self.after || !self.node.is_some_and(is_same) {
            (self.after, self.node, self.waited) = (after, candidate, Duration::ZERO);
        } else if candidate.is_some() && self.is_running && gap <= LONGEST_GAP {
            self.waited += gap;
        } else {
            Mark::CountdownHeld.meet();
            self.waited = self.waited.min(after.saturating_sub(SETTLING));
        }
        (self.looked_at, self.is_running) = (now, candidate.is_some());
    }

    /// Returns the time that counts against a member. It is zero if the last look is outdated.
    pub fn waited(
        &self,
        node: NodeId,
        now: Tick,
        was_heard: impl Fn(NodeId, Tick) -> bool,
    ) -> Duration {
        let is_current =
            now.since(self.looked_at) <= LONGEST_GAP && !was_heard(node, self.looked_at);
        if is_current && self.node == Some(node) {
            self.waited
        } else {
            Duration::ZERO
        }
    }
}
