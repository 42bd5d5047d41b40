//! `Deadline`: the end of the time that a request has for all its steps together.

use std::time::Duration;

use dunlin_client::Status;
use tokio::time::{Instant, timeout_at};

use crate::refusal::{Error, refusal};

/// A step with a time limit of its own gets this much longer, because its error says more.
const GRACE: Duration = Duration::from_millis(50);

/// The end of a request's time limit.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    /// Starts a time limit.
    pub fn after(limit: Duration) -> Self {
        Self(Instant::now() + limit)
    }

    /// Returns the time that is left.
    pub fn left(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// Runs a step that changes nothing, and gives it up when the time is over.
    pub async fn bound<T>(self, step: impl Future<Output = T>) -> Result<T, Error> {
        let ended = timeout_at(self.0 + GRACE, step).await;
        ended.map_err(|_| refusal(Status::ReadTimeout, ""))
    }

    /// Runs a step whose time does not count, because the client sets its pace.
    pub async fn suspend<T>(&mut self, step: impl Future<Output = T>) -> T {
        let left = self.left();
        let ended = step.await;
        *self = Self::after(left);
        ended
    }
}
