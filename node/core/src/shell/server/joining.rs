//! [`Admissions`]: the machines that ask a node to let them join.

use std::convert::Infallible;
use std::rc::Weak;

use dunlin_protocol::Outcome;
use dunlin_protocol::message::{Admission, Joining, ReplyBody};
use tokio::sync::mpsc;

use super::driver::Driver;
use crate::core::{Input, ReplyTo};
use crate::shell::transport::Receiver;

/// Maximum number of machines that wait. Others have to ask another node.
const MAX_WAITING: usize = 16;

/// A machine that waits for its reply.
pub(super) type Waiting = (ReplyTo, Joining);

/// The machines that ask a node to let them join. The node itself has no CA, so the binary around
/// it decides.
pub struct Admissions {
    driver: Weak<Driver>,
    waiting: mpsc::Receiver<Waiting>,
}

impl Admissions {
    pub(super) fn new(driver: Weak<Driver>) -> (mpsc::Sender<Waiting>, Self) {
        let (sender, waiting) = mpsc::channel(MAX_WAITING);
        (sender, Self { driver, waiting })
    }

    /// Decides about one machine after the other. Never returns.
    pub async fn decide(
        mut self,
        mut decide: impl AsyncFnMut(Joining) -> Result<Admission, Outcome>,
    ) -> Infallible {
        while let Some((reply_to, joining)) = self.waiting.recv().await {
            let decided = decide(joining).await;
            let body = decided.map_or_else(ReplyBody::Outcome, ReplyBody::Admission);
            if let Some(driver) = self.driver.upgrade() {
                driver.receive(Input::Admitted { reply_to, body });
            }
        }
        // The node is gone.
        std::future::pending().await
    }
}
