//! The step of [`Core`] that gets a time which a majority has confirmed.

use dunlin_protocol::message::ClientRequest;
use dunlin_protocol::{Millis, Status};

use super::{ANSWER_TIMEOUT, Core, Purpose};
use crate::error::Error;

impl Core {
    pub(crate) fn confirmed_time(&self) -> Option<Millis> {
        let now = self.ticks.now();
        self.session().confirmed_time(now)
    }

    /// Asks one member after the other for its status, until one has a confirmed clock.
    pub(crate) async fn confirm_time(&self) -> Result<Millis, Error> {
        if let Some(time) = self.confirmed_time() {
            return Ok(time);
        }
        let deadline = self.ticks.now() + self.timeout();
        for node in self.rank(self.nearest_first(), Purpose::Administration) {
            let left = deadline.since(self.ticks.now());
            let timeout = left.min(ANSWER_TIMEOUT + 4 * self.distance());
            let _ = self.ask(&ClientRequest::Status, vec![node], timeout).await;
            if let Some(time) = self.confirmed_time() {
                return Ok(time);
            }
        }
        let why = "no node with a confirmed clock has answered, so the cluster's time is not known";
        Err(Error::refused(Status::NotReady, why))
    }
}
