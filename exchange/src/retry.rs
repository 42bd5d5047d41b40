//! [`Patience`]: when a request that has failed is sent again.

use std::time::Duration;

use dunlin_client::Error;
use dunlin_protocol::Status;

/// Maximum number of attempts in a row.
const TRIES: u32 = 5;
const PAUSE: Duration = Duration::from_millis(200);

/// Counts the failed attempts of one request.
#[derive(Default)]
pub(crate) struct Patience {
    failures: u32,
}

impl Patience {
    /// Pauses before the next attempt. Returns the error if there should be none.
    pub(crate) async fn wait(&mut self, error: Error) -> Result<(), Error> {
        self.failures += 1;
        // This exit code says that the cluster cannot serve the request now.
        let is_passing = error.is_indefinite()
            || error.status().exit_code() == 5
            || matches!(error.status(), Status::Overloaded | Status::TooManyRequests);
        if !is_passing || self.failures >= TRIES {
            return Err(error);
        }
        tokio::time::sleep(PAUSE * (1 << self.failures)).await;
        Ok(())
    }
}
