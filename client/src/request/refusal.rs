//! `Refusal`: why a call whose write is in doubt has had no effect itself.

use std::sync::{Arc, Mutex, PoisonError};

use dunlin_protocol::Status;

use crate::error::Error;

/// Receives the definite refusal behind an [`Error::Indefinite`](crate::Error::Indefinite).
///
/// A write with an id of the application may have been sent before, so it stays in doubt even if
/// this call is refused. A caller that knows of no earlier call can treat the refusal as final.
/// Clones share their state, so use a new `Refusal` for each write.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client, key: &str) {
/// let refusal = dunlin_client::Refusal::default();
/// let write = client.increment("sold", 1).idempotency_key(key);
/// if write.report_refusal(&refusal).await.is_err()
///     && let Some(status) = refusal.status()
/// {
///     println!("this call was refused with {status}");
/// }
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Refusal(Arc<Mutex<Option<Error>>>);

impl Refusal {
    /// Returns the refusal, if the write is in doubt only because of earlier calls with its id.
    /// Also returns a quota or value limit error, for which the client has ruled them out.
    pub fn status(&self) -> Option<Status> {
        self.error().map(|it| it.status())
    }

    /// Like [`status`](Self::status), with the details.
    pub fn error(&self) -> Option<Error> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn set(&self, error: Option<Error>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }
}
