//! How long a proposer waits, and what it does when that time is over.

use std::time::Duration;

use dunlin_protocol::Tick;

use super::Proposer;
use super::state::State;
use crate::config::Context;

/// How often the timeout of a round may double.
const MAX_DOUBLINGS: u32 = 3;

impl Proposer {
    /// The time at which to call [`handle_timeout`](Self::handle_timeout), or `None` if the
    /// proposer waits only for operations.
    pub fn poll_timeout(&self) -> Option<Tick> {
        let timers = self.round_timer().into_iter().chain(self.recheck_at());
        timers.chain(self.turns.poll_timeout()).min()
    }

    fn round_timer(&self) -> Option<Tick> {
        match self.state {
            State::Rest(None) => None,
            _ => Some(self.timer),
        }
    }

    /// Call this when the time of [`poll_timeout`](Self::poll_timeout) has come. Earlier calls do
    /// nothing.
    pub fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        self.handle_turn_timeout(cx);
        self.recheck(cx);
        if self.round_timer().is_none_or(|at| cx.now.tick < at) {
            return;
        }
        match self.state {
            State::Rest(_) => self.stop_waiting(cx),
            // Refusals have left no quorum, and the wait for the remaining answers is over.
            State::Accept { .. } if !self.tally.is_possible(&self.quorums) => self.conclude(cx),
            State::Prepare { .. } | State::Accept { .. } => self.retry_after_timeout(cx),
            State::Guess { .. } | State::Fast(_) => self.fast_timeout(cx),
            State::BackOff => self.prepare(cx),
            State::Fetch { .. } => self.fetch_next(cx),
        }
    }

    pub(super) fn retry_after_timeout(&mut self, cx: &mut Context<'_>) {
        self.timeouts = (self.timeouts + 1).min(MAX_DOUBLINGS);
        self.prepare(cx);
    }

    /// How long the present round waits for the answers that it needs.
    pub(super) fn round_timeout(&self) -> Duration {
        let (quorum, farthest) = self.round_trips;
        let usual = if matches!(self.state, State::Rest(_)) {
            farthest
        } else {
            quorum
        };
        self.config.round_timeout.max(usual * 3)
    }

    /// When a round that begins now times out.
    pub(super) fn round_ends_at(&self, cx: &Context<'_>) -> Tick {
        cx.now.tick + self.round_timeout() * (1 << self.timeouts)
    }
}
