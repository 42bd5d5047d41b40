//! [`Trickle`]: notices that a quota lets through just enough requests to avoid a timeout.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dunlin_client::{Error, Status};
use tokio::time::Instant;

/// A request that takes this long has probably waited for the quota.
const SLOW: Duration = Duration::from_secs(1);

/// Adds up the time in which any slow request of a pass was in flight.
pub(super) struct Trickle {
    limit: Option<Duration>,
    /// That time, and the end of the last slow request.
    waited: Mutex<(Duration, Instant)>,
}

impl Trickle {
    pub(super) fn new(limit: Option<Duration>) -> Self {
        Self {
            limit,
            waited: Mutex::new((Duration::ZERO, Instant::now())),
        }
    }

    /// Counts a request that has just ended, and fails beyond the limit.
    pub(super) fn count(&self, began: Instant) -> Result<(), Error> {
        let Some(limit) = self.limit.filter(|_| began.elapsed() >= SLOW) else {
            return Ok(());
        };
        let mut waited = self.waited.lock().unwrap_or_else(PoisonError::into_inner);
        *waited = (waited.0 + began.max(waited.1).elapsed(), Instant::now());
        if waited.0 > limit {
            Err(Error::Refused {
                status: Status::TooManyRequests,
                message: "the keyspace has a quota of requests, and its slow answers would delay the other keyspaces".to_owned(),
                counts: Default::default(),
            })
        } else {
            Ok(())
        }
    }
}
