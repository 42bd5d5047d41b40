//! `Retries`: lets bulk work, such as an import or a backup, outlast a short outage.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::time::backoff::Backoff;

/// The retry budget of one idempotent request. The default is five attempts, with six seconds of
/// backoff in total.
#[derive(Debug)]
pub struct Retries {
    backoff: Backoff,
    left: u32,
    timeout: Duration,
    first_failure: Option<Instant>,
}

impl Default for Retries {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(Duration::from_millis(400), Duration::MAX),
            left: 4,
            ..Self::within(Duration::MAX)
        }
    }
}

impl Retries {
    /// Allows any number of retries until `timeout` after the first failure.
    pub fn within(timeout: Duration) -> Self {
        Self {
            backoff: Backoff::default(),
            left: u32::MAX,
            timeout,
            first_failure: None,
        }
    }

    /// Sends a request until it succeeds.
    ///
    /// # Errors
    /// Fails like [`wait`](Self::wait).
    pub async fn run<T, R>(mut self, mut request: impl FnMut() -> R) -> Result<T, Error>
    where
        R: IntoFuture<Output = Result<T, Error>>,
    {
        loop {
            let error = match request().await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            self.wait(error).await?;
        }
    }

    /// Backs off after a failed attempt.
    ///
    /// # Errors
    /// Returns the error if it is not transient, or if the budget is spent.
    pub async fn wait(&mut self, error: Error) -> Result<(), Error> {
        if !error.is_transient() {
            return Err(error);
        }
        self.spend(error).await
    }

    /// Like [`wait`](Self::wait), for an error that the caller knows to be worth a retry.
    pub(crate) async fn spend(&mut self, error: Error) -> Result<(), Error> {
        let since = self.first_failure.get_or_insert_with(Instant::now);
        if self.left == 0 || since.elapsed() >= self.timeout {
            return Err(error);
        }
        self.left -= 1;
        sleep(self.backoff.next_delay()).await;
        Ok(())
    }
}

/// Sends an idempotent request with the default [`Retries`].
pub fn retry<T, R>(request: impl FnMut() -> R) -> impl Future<Output = Result<T, Error>>
where
    R: IntoFuture<Output = Result<T, Error>>,
{
    Retries::default().run(request)
}
