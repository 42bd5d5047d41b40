//! `Deadline`: the end of the time that a request has for all its steps together.

use std::time::Duration;

use dunlin_client::Status;
use tokio::time::{Instant, timeout_at};

use crate::problem::Problem;

/// A step with a time limit of its own gets this much longer, because its error says more.
const GRACE: Duration = Duration::from_millis(50);

/// Runs a read within the time limit, if the request names one.
pub(crate) async fn read_within<T>(
    limit: Option<Duration>,
    read: impl Future<Output = T>,
) -> Result<T, Problem> {
    match limit {
        Some(limit) => Deadline::after(limit).bound(read).await,
        None => Ok(read.await),
    }
}

/// Runs a change of the topology within the time limit, if the request names one.
pub(crate) async fn change_within<T>(
    limit: Option<Duration>,
    change: impl Future<Output = T>,
) -> Result<T, Problem> {
    let ended = read_within(limit, change).await;
    ended.map_err(|_| Problem::late_change())
}

/// The end of a request's time limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    pub(crate) fn after(limit: Duration) -> Self {
        Self(Instant::now() + limit)
    }

    /// Returns the time that is left.
    pub(crate) fn left(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// Runs a step that changes nothing, and gives it up when the time is over.
    pub(crate) async fn bound<T>(self, step: impl Future<Output = T>) -> Result<T, Problem> {
        let ended = timeout_at(self.0 + GRACE, step).await;
        ended.map_err(|_| Problem::of(Status::ReadTimeout, ""))
    }

    /// Runs a step whose time does not count, because the client sets its pace.
    pub(crate) async fn suspend<T>(&mut self, step: impl Future<Output = T>) -> T {
        let left = self.left();
        let ended = step.await;
        *self = Self::after(left);
        ended
    }
}
