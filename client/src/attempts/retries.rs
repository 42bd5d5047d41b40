//! `Retries`: lets bulk work, such as an import or a backup, outlast a short outage.

use std::time::Duration;

use dunlin_protocol::Status;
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
    /// The last error that has left a write in doubt. A refusal says nothing about that attempt.
    doubt: Option<Box<Error>>,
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
            doubt: None,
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
    /// Returns the error if it is not transient, or if the budget is spent. If an earlier write
    /// is in doubt, it returns that error instead.
    pub async fn wait(&mut self, error: Error) -> Result<(), Error> {
        if !error.is_transient() {
            // Callers act on a false condition or a lost name, whatever came before.
            let is_answer = matches!(
                error.status(),
                Status::PreconditionFailed | Status::UnknownKeyspace
            );
            return Err(if is_answer {
                error
            } else {
                self.conclude(error)
            });
        }
        self.spend(error).await
    }

    /// Returns the error with which the request ends after this last one.
    fn conclude(&mut self, last: Error) -> Error {
        let doubt = self.doubt.take().filter(|_| !last.is_indefinite());
        doubt.map_or(last, |it| *it)
    }

    /// Like [`wait`](Self::wait), for an error that the caller knows to be worth a retry.
    pub(crate) async fn spend(&mut self, error: Error) -> Result<(), Error> {
        let since = self.first_failure.get_or_insert_with(Instant::now);
        if self.left == 0 || since.elapsed() >= self.timeout {
            return Err(self.conclude(error));
        }
        if error.is_indefinite() {
            self.doubt = Some(Box::new(error));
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

#[cfg(test)]
mod tests {
    use dunlin_protocol::{Key, KeyspaceId, OpId};

    use super::*;
    use crate::error::InDoubt;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_does_not_hide_an_earlier_doubt() {
        let mut first = Some(Error::Indefinite(InDoubt {
            status: Status::Timeout,
            message: String::new(),
            keyspace: KeyspaceId::DEFAULT,
            key: Key::new("k").expect("it is short"),
            op_id: OpId::ZERO,
            counts: Default::default(),
        }));
        let refusal = || Error::refused(Status::Unavailable, "");
        let ended =
            retry(|| std::future::ready(Err::<(), _>(first.take().unwrap_or_else(refusal))));
        assert!(ended.await.is_err_and(|it| it.is_indefinite()));
    }
}
