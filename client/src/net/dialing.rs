//! `Dialing`: a dial for which several requests may wait.

use std::pin::pin;
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use super::connection::Connection;
use crate::error::ConnectError;

/// The result of a dial. `Err(None)` means that it was abandoned.
pub(crate) type Dialed = Result<Arc<Connection>, Option<Arc<ConnectError>>>;

/// A dial that is in progress, or has ended.
///
/// Those who wait for it proceed in the order in which they came. A `watch` channel would wake them
/// in a random order, and then the same seed of a simulation would give different runs.
#[derive(Debug, Default)]
pub(crate) struct Dialing {
    dialed: OnceLock<Dialed>,
    ended: Notify,
}

impl Dialing {
    /// Waits until the dial ends.
    pub(crate) async fn dialed(self: Arc<Self>) -> Dialed {
        let mut ended = pin!(self.ended.notified());
        // From here on no notification is missed.
        ended.as_mut().enable();
        if self.dialed.get().is_none() {
            ended.await;
        }
        self.dialed.get().cloned().unwrap_or(Err(None))
    }

    /// Returns the part that ends the dial.
    pub(crate) fn ending(self: Arc<Self>) -> Ending {
        Ending(self)
    }
}

/// Ends a dial. Dropping it abandons the dial.
pub(crate) struct Ending(Arc<Dialing>);

impl Ending {
    pub(crate) fn end(self, dialed: Dialed) {
        self.0.dialed.get_or_init(|| dialed);
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.dialed.get_or_init(|| Err(None));
        self.0.ended.notify_waiters();
    }
}
