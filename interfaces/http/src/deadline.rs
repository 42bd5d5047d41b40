//! The time limits of requests that have a single step.

use std::time::Duration;

use dunlin_front::Deadline;

use crate::problem::Problem;

/// Runs a read within the time limit, if the request names one.
pub(crate) async fn read_within<T>(
    limit: Option<Duration>,
    read: impl Future<Output = T>,
) -> Result<T, Problem> {
    match limit {
        Some(limit) => Ok(Deadline::after(limit).bound(read).await?),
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
