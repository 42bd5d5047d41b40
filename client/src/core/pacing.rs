//! Paces bulk work at the rate that the cluster grants.
//!
//! The client waits before it sends, so pacing uses up no timeout and makes no node look slow.

use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, Load, ReplyBody};
use dunlin_protocol::{Mark, Status, Tick, Version};
use tokio::time::Instant;

use super::Core;
use crate::task::boxed;

/// Time between two requests for the rate.
const RENEW_AFTER: Duration = Duration::from_millis(250);
/// How long a rate applies without a renewal.
const EXPIRES_AFTER: Duration = Duration::from_secs(5);
/// Maximum wait of one step, however many tasks share the rate.
const LONGEST_WAIT: Duration = Duration::from_secs(1);
/// A step takes the work of this much time, so that it delays few requests.
const STEP: Duration = Duration::from_millis(10);
/// The keys in a near client's step. More would hold a node's thread for over a millisecond.
const MIN_STEP_KEYS: u32 = 32;
const MAX_STEP_KEYS: u32 = 256;

#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// The limit in bytes per second, and when it expires.
    grant: Option<(u64, Tick)>,
    renew_at: Tick,
    /// The work that no node has heard of yet.
    spent_bytes: u64,
    /// When the next step may begin.
    next_at: Tick,
}

impl Pacer {
    fn rate(&self, now: Tick) -> Option<u64> {
        self.grant.filter(|it| now < it.1).map(|it| it.0)
    }

    /// Returns when a step may begin.
    fn reserve(&mut self, now: Tick, bytes: u64) -> Tick {
        self.spent_bytes += bytes;
        let Some(rate) = self.rate(now) else {
            return now;
        };
        let begins = self.next_at.clamp(now, now + LONGEST_WAIT);
        self.next_at = begins + Duration::from_secs_f64(bytes as f64 / rate as f64);
        begins
    }
}

impl Core {
    fn pacer(&self) -> MutexGuard<'_, Pacer> {
        self.pacer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports bulk work that does not wait. Returns its rate if the cluster has other clients.
    pub(super) fn note_bulk(self: &Arc<Self>, bytes: usize) -> Option<u64> {
        let is_known = self.names().version() >= Version::SCHEDULER;
        let mut pacer = is_known.then(|| self.renewed_pacer())?;
        pacer.spent_bytes += bytes as u64;
        pacer.rate(self.ticks.now())
    }

    fn renewed_pacer<'a>(self: &'a Arc<Self>) -> MutexGuard<'a, Pacer> {
        let mut pacer = self.pacer();
        if pacer.renew_at <= self.ticks.now() {
            pacer.renew_at = Tick::NEVER;
            tokio::spawn(boxed(self.clone().renew_rate()));
        }
        pacer
    }

    /// Waits until a step of bulk work may begin. A read names the size of the step before.
    pub(crate) async fn pace(self: &Arc<Self>, keys: usize, bytes: usize) {
        if self.names().version() < Version::SCHEDULER {
            return;
        }
        let now = self.ticks.now();
        let bytes = keys as u64 * Load::KEY_BYTES + bytes as u64;
        let begins = self.renewed_pacer().reserve(now, bytes);
        if begins > now {
            Mark::BulkWorkPaced.meet();
            Box::pin(tokio::time::sleep_until(self.ticks.instant(begins))).await;
        }
    }

    /// Returns when a step that is requested now would begin.
    pub(crate) fn next_step_at(&self) -> Instant {
        let now = self.ticks.now();
        self.ticks
            .instant(self.pacer().next_at.clamp(now, now + LONGEST_WAIT))
    }

    /// Returns how many small keys one step of bulk work should have at most.
    pub(crate) fn step_keys(&self) -> u32 {
        let rate = self.pacer().rate(self.ticks.now());
        rate.map_or(u32::MAX, |rate| {
            let keys_in =
                |time: Duration| ((rate / Load::KEY_BYTES) as f64 * time.as_secs_f64()) as u32;
            keys_in(STEP)
                .clamp(MIN_STEP_KEYS, MAX_STEP_KEYS)
                .saturating_add(keys_in(2 * self.distance()))
        })
    }

    async fn renew_rate(self: Arc<Self>) {
        let request = ClientRequest::Pace(std::mem::take(&mut self.pacer().spent_bytes));
        let (nodes, _) = self.members_to_follow(&self.topology());
        let reply = self.ask(&request, nodes, self.timeout()).await;
        let (now, mut pacer) = (self.ticks.now(), self.pacer());
        pacer.renew_at = now + RENEW_AFTER;
        if let Ok(ReplyBody::Outcome(outcome)) = reply.map(|it| it.body)
            && outcome.status == Status::Ok
        {
            let rate = outcome.number.map(|it| it.max(1).cast_unsigned());
            pacer.grant = rate.map(|rate| (rate, now + EXPIRES_AFTER));
        }
    }
}
