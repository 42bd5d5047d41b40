//! The step of [`Core`] that gets a time which a majority has confirmed.

use std::time::Duration;

use dunlin_protocol::message::ClientRequest;
use dunlin_protocol::{Millis, Status};

use super::{ANSWER_TIMEOUT, Core, Purpose};
use crate::error::Error;

/// An older confirmation is renewed, because the cluster may have adopted another time since. Front
/// ends that poll for tokens always have a newer one.
pub(super) const RENEW_AFTER: Duration = Duration::from_secs(5);

/// How far a node's time may be ahead of the confirmed one without having leapt.
const LEAP: Duration = Duration::from_millis(20);

impl Core {
    /// Asks the nearest node for its time, and has it confirmed if it has leapt ahead.
    pub(crate) async fn refresh_time(&self, timeout: Duration) {
        self.refresh_nearby(timeout).await;
        let has_leapt = {
            let (now, session) = (self.ticks.now(), self.session());
            let heard = session.clock().now(dunlin_protocol::NodeId(0), now);
            heard > session.confirmed_time(now).map(|it| it + LEAP)
        };
        if has_leapt {
            let _ = self
                .ask(&ClientRequest::Status, self.nearest_first(), timeout)
                .await;
        }
    }

    pub(crate) fn confirmed_time(&self) -> Option<Millis> {
        let now = self.ticks.now();
        self.session().confirmed_time(now)
    }

    /// Asks one member after the other for its status, until one has a confirmed clock.
    pub(crate) async fn confirm_time(&self) -> Result<Millis, Error> {
        let recent = || {
            let (now, session) = (self.ticks.now(), self.session());
            // In an outage, not every caller waits for a renewal to fail.
            if (session.unconfirmed_at).is_some_and(|at| now.since(at) < RENEW_AFTER) {
                return session.confirmed_time(now);
            }
            session.confirmed_within(RENEW_AFTER, now)
        };
        if let Some(time) = recent() {
            return Ok(time);
        }
        let deadline = self.ticks.now() + self.timeout();
        for node in self.rank(self.nearest_first(), Purpose::Administration) {
            let left = deadline.since(self.ticks.now());
            let timeout = left.min(ANSWER_TIMEOUT + 4 * self.distance());
            let _ = self.ask(&ClientRequest::Status, vec![node], timeout).await;
            if let Some(time) = recent() {
                return Ok(time);
            }
        }
        self.session().unconfirmed_at = Some(self.ticks.now());
        let why = "no node with a confirmed clock has answered, so the cluster's time is not known";
        self.confirmed_time()
            .ok_or_else(|| Error::refused(Status::NotReady, why))
    }
}
