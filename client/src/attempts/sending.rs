//! How an attempt is prepared: its node, its id and its time limit.

use std::time::Duration;

use dunlin_protocol::{Action, Mark, Millis, NodeId, OpId, Tick};

use super::{Attempts, IdSource, Kind};
use crate::session::Session;

/// The shortest time that an attempt gets.
pub(super) const SHORTEST: Duration = Duration::from_millis(250);
/// The slowest link, in bytes per second, over which the first attempt with a large value arrives
/// in time.
pub(super) const SLOWEST_LINK: u32 = 1 << 20;
/// The bytes that a new connection carries in its first round trip. Each further one doubles them.
const FIRST_WINDOW: usize = 12_000;

/// Lets a write with this id store a value that expires at a time, or at once if that is past.
pub(crate) fn expire_at(action: &mut Action, time: Millis, op_id: OpId) {
    if let Action::Write { mutation, .. } = action {
        mutation.expire_new(ttl_until(time, op_id));
    }
}

/// Returns the time to live in milliseconds for [`expire_at`].
pub(crate) fn ttl_until(time: Millis, op_id: OpId) -> u64 {
    time.0.saturating_sub(op_id.wall().0).max(1)
}

impl Attempts {
    /// Returns the index of the node to ask now: the first one from `next` on that did not fail to
    /// answer recently, or the next one if all did. Returns `None` if there are no nodes.
    ///
    /// If another request is finding out whether a node answers again, this one asks it only if it
    /// found too few replicas elsewhere.
    pub(super) fn place(&self, now: Tick, session: &Session) -> Option<usize> {
        let len = self.nodes.len();
        let places = (0..len).map(|i| (self.next + i) % len);
        places.min_by_key(|place| {
            let node = self.nodes[*place];
            session.is_silent(node, now) || (!self.unavailable && session.is_tried(node, now))
        })
    }

    /// Prepares the operation for an attempt through `node`. Returns when to give up waiting for
    /// the answer, or `None` if the operation needs an id and the time of no node is known yet.
    pub(super) fn prepare(
        &mut self,
        now: Tick,
        session: &mut Session,
        node: NodeId,
    ) -> Option<Tick> {
        let round_trip = session.clock().round_trip(node);
        let doubled = 1 << (self.counted + self.too_short).min(10);
        let bytes = self.operation.byte_len().max(self.batch_bytes);
        let transfer = Duration::from_secs(1).mul_f64(bytes as f64 / f64::from(SLOWEST_LINK));
        let quorum = session.clock().quorum_round_trip(node).max(self.crossing);
        let slow_start = (round_trip + quorum) * (bytes / FIRST_WINDOW + 1).ilog2();
        let usual = session.clock().usual_duration(node);
        let mut usual = usual.max(2 * round_trip + 4 * self.crossing) + slow_start;
        if self.may_hand_over {
            usual += 2 * quorum;
        }
        let mut attempt_timeout = SHORTEST.max(usual) * doubled + transfer;
        if self.timeout > self.given {
            // A replica that lacked chunks is asked again only by the next attempt.
            attempt_timeout = attempt_timeout.min(self.given);
        }
        match self.kind {
            Kind::Write(IdSource::Coordinator) => {
                Mark::CoordinatorDraws.meet();
                self.operation.op_id = OpId::ZERO;
                // A lost answer cannot be asked for again, so this attempt gets all the remaining
                // time.
                attempt_timeout = self.deadline.since(now);
            }
            // Nothing happened under an earlier id, so it can be replaced.
            Kind::Write(IdSource::Client) if !self.is_tried() => {
                self.operation.op_id = session.generate_above(self.floor, node, now)?;
                if let Some(time) = self.expires_at {
                    expire_at(&mut self.operation.action, time, self.operation.op_id);
                }
            }
            Kind::Read | Kind::Query | Kind::Write(_) => {}
        }
        let left = self.deadline.since(now);
        // The node should give up early enough for its answer to arrive in time, because the answer
        // explains the failure.
        let timeout = attempt_timeout.min(left.saturating_sub(round_trip));
        let operation = &mut self.operation;
        operation.tried = match self.kind {
            Kind::Read => false,
            Kind::Write(IdSource::Caller) | Kind::Query => true,
            Kind::Write(_) => self.counted > 0,
        };
        if self.counted > 0 && operation.tried {
            Mark::SentAgain.meet();
        }
        operation.timeout_millis = u32::try_from(timeout.as_millis())
            .unwrap_or(u32::MAX)
            .max(1);
        operation.seen = session.seen().max(self.floor);
        Some((now + attempt_timeout + round_trip).min(self.deadline))
    }
}
