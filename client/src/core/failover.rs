//! `Failover`: takes a repeatable request from node to node, until one answers or time runs out.
//!
//! Scans, administration and chunks use it. Operations on keys must apply at most once, so they use
//! `Attempts` instead.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_protocol::{NodeId, Outcome, Status};
use tokio::time::{Instant, sleep};

use super::Core;
use super::ranking::Purpose;
use crate::error::{ConnectError, Error};
use crate::time::backoff::Backoff;
use crate::time::ticks::end_of;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(200));
/// Each attempt may carry a whole chunk, so chunks back off longer.
const CHUNK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// Minimum time that is worth another round.
const MIN_ROUND: Duration = Duration::from_millis(50);

/// What a request does when all nodes were asked, and too few replicas are alive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IfUnavailable {
    Fail,
    Wait,
}

/// Asks the candidates in rounds, best first, and backs off between rounds.
pub(super) struct Failover<'a> {
    core: &'a Core,
    purpose: Purpose,
    if_unavailable: IfUnavailable,
    deadline: Instant,
    backoff: Backoff,
    /// The rest of the current round. `None` before the first round.
    round: Option<std::vec::IntoIter<NodeId>>,
    /// Number of rounds that a quota has cut short.
    throttled: usize,
    refusal: Option<Outcome>,
    failure: Option<Arc<ConnectError>>,
}

impl<'a> Failover<'a> {
    pub(super) fn new(
        core: &'a Core,
        purpose: Purpose,
        timeout: Duration,
        if_unavailable: IfUnavailable,
    ) -> Self {
        let backoff = if purpose.is_bulk() {
            CHUNK_BACKOFF
        } else {
            BACKOFF
        };
        let seed = core.seed.load(Ordering::Relaxed) ^ core.ticks.now().0;
        Self {
            core,
            purpose,
            if_unavailable,
            deadline: end_of(timeout),
            backoff: backoff.with_jitter(seed),
            round: None,
            throttled: 0,
            refusal: None,
            failure: None,
        }
    }

    /// Returns the node to ask next, or `None` if the request has failed.
    pub(super) async fn next(&mut self, candidates: impl Fn() -> Vec<NodeId>) -> Option<NodeId> {
        while !self.left().is_zero() {
            if let Some(round) = &mut self.round {
                if let Some(node) = round.next() {
                    return Some(node);
                }
                let status = self.refusal.as_ref().map(|refusal| refusal.status);
                let fails_fast = self.if_unavailable == IfUnavailable::Fail
                    && status == Some(Status::Unavailable);
                let spare = self.left().saturating_sub(MIN_ROUND);
                if fails_fast || spare.is_zero() {
                    break;
                }
                sleep(self.backoff.next_delay().min(spare)).await;
            }
            let mut nodes = self.core.rank(candidates(), self.purpose);
            let first = self.throttled % nodes.len().max(1);
            nodes.rotate_left(first);
            self.round = Some(nodes.into_iter());
        }
        None
    }

    pub(super) fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Postpones the deadline.
    pub(super) fn extend(&mut self, by: Duration) {
        self.deadline += by;
    }

    /// Records a refusal that is worth a retry.
    pub(super) fn refused(&mut self, refusal: Outcome) {
        if self.purpose.is_bulk() && refusal.status == Status::TooManyRequests {
            // Back off before sending the chunk again. The next node may have quota left.
            self.throttled += 1;
            self.round = Some(Default::default());
        }
        self.refusal = Some(refusal);
    }

    /// Records that a node has not answered, and the error if it could not be dialed.
    pub(super) fn unanswered(&mut self, node: NodeId, error: Option<Arc<ConnectError>>) {
        self.core.session().unanswered(node, self.core.ticks.now());
        // A dead node must not hide why the other nodes reject the client.
        let errors = self.failure.take().into_iter().chain(error);
        self.failure = errors.min_by_key(|error| (!error.is_rejection(), !error.is_final()));
    }

    /// Returns the error that explains the most, or `fallback` if all nodes were just silent.
    pub(super) fn into_error(self, fallback: Outcome) -> Error {
        let failure = self.failure.map(|error| error.to_outcome());
        let refusal = self.refusal.or_else(|| self.core.rejection());
        Error::of(refusal.or(failure).unwrap_or(fallback))
    }
}
