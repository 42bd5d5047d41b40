//! How fast the cluster is asked, and how often.

use std::future::IntoFuture;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dunlin_client::{Error, Retries};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::task::JoinError;
use tokio::time::{Instant, sleep_until};

/// How long a request is repeated while the cluster cannot serve it.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// How much unused time a [`Throttle`] saves up.
const BURST: Duration = Duration::from_millis(100);

/// Bounds the bytes in a second, for all tasks together.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// 0 means that there is no bound.
    bytes_per_second: u64,
    paid_until: Mutex<Instant>,
}

impl Throttle {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            paid_until: Mutex::new(Instant::now()),
        }
    }

    /// Waits for as long as these bytes take.
    pub(crate) async fn pay(&self, bytes: u64) {
        if self.bytes_per_second == 0 {
            return;
        }
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        let now = Instant::now();
        let until = {
            let mut until = self
                .paid_until
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            *until = (*until).max(now.checked_sub(BURST).unwrap_or(now)) + cost;
            *until
        };
        if until > now {
            sleep_until(until).await;
        }
    }
}

/// Sends an idempotent request, and retries transient errors for [`RETRY_TIMEOUT`].
pub(crate) fn retry<T, R>(request: impl FnMut() -> R) -> impl Future<Output = Result<T, Error>>
where
    R: IntoFuture<Output = Result<T, Error>>,
{
    Retries::within(RETRY_TIMEOUT).run(request)
}

/// Runs up to `width` requests at a time, and returns their results in order.
pub(crate) fn concurrently<'a, T: Send + 'a, E: Send + 'a>(
    width: usize,
    requests: Vec<BoxFuture<'a, Result<T, E>>>,
) -> BoxFuture<'a, Result<Vec<T>, E>> {
    Box::pin(stream::iter(requests).buffered(width).try_collect())
}

/// Returns the result of a task, and passes its panic on.
pub(crate) fn joined<T>(result: Result<T, JoinError>) -> T {
    result.unwrap_or_else(|join| std::panic::resume_unwind(join.into_panic()))
}
