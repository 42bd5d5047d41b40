//! Which errors pass, and the pauses between attempts.

use std::time::Duration;

use dunlin_protocol::Status;

use crate::client::Client;
use crate::error::Error;
use crate::jitter::Jitter;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Whether an error stays until somebody changes the request, the rights or the keyspace.
pub(super) fn is_lasting(error: &Error) -> bool {
    matches!(
        error.status(),
        Status::UnknownKeyspace
            | Status::InvalidKey
            | Status::InvalidArgument
            | Status::InvalidLevel
            | Status::ValueTooLarge
            | Status::KeyspaceFull
            | Status::Forbidden
            | Status::Unauthenticated
            | Status::VersionMismatch
            | Status::ClusterMismatch
            | Status::Local
    )
}

/// Random pauses that double, up to a second.
#[derive(Debug)]
pub(super) struct Backoff {
    pause: Duration,
    jitter: Jitter,
}

impl Backoff {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            pause: FIRST_PAUSE,
            jitter: client.core.jitter(),
        }
    }

    /// Returns the next pause.
    pub(super) fn next(&mut self) -> Duration {
        let pause = self.pause.mul_f64(0.5 + self.jitter.next() / 2.0);
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        pause
    }

    pub(super) fn reset(&mut self) {
        self.pause = FIRST_PAUSE;
    }
}
