//! `Backoff`: the delays between retries.

use std::time::Duration;

use dunlin_protocol::SplitMix;

use crate::time::jitter::Jitter;

/// Exponential backoff: each delay is twice the previous delay, up to a maximum.
///
/// ```no_run
/// # use std::time::Duration;
/// # use dunlin_client::{Backoff, Client, Error};
/// # async fn example(client: Client, seed: u64) -> Result<(), Error> {
/// let mut backoff =
///     Backoff::new(Duration::from_millis(50), Duration::from_secs(1)).with_jitter(seed);
/// while let Err(error) = client.increment("visits", 1).await {
///     if !error.is_retryable() {
///         return Err(error);
///     }
///     tokio::time::sleep(backoff.next_delay()).await;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    next: Duration,
    jitter: Option<Jitter>,
}

impl Backoff {
    /// Creates a backoff without jitter.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self {
            initial,
            max,
            next: initial,
            jitter: None,
        }
    }

    /// Shortens each delay randomly by up to half, so that clients with different seeds do not
    /// retry in lockstep.
    #[must_use]
    pub fn with_jitter(mut self, seed: u64) -> Self {
        self.jitter = Some(Jitter(SplitMix::new(seed)));
        self
    }

    /// Returns the delay before the next retry.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next.min(self.max);
        self.next = delay.saturating_mul(2);
        match &mut self.jitter {
            Some(jitter) => delay / 2 + delay.mul_f64(jitter.next() / 2.0),
            None => delay,
        }
    }

    /// Returns to the initial delay, typically after a success.
    pub fn reset(&mut self) {
        self.next = self.initial;
    }
}

/// From 50 ms to 1 s, without jitter.
impl Default for Backoff {
    fn default() -> Self {
        Self::new(Duration::from_millis(50), Duration::from_secs(1))
    }
}
