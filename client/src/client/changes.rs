//! Requests changes of the topology, and repeats those that a concurrent change has overtaken.

use std::time::Duration;

use dunlin_protocol::message::ClientRequest;
use dunlin_protocol::{Change, Epoch, NodeId, Status, Topology};
use tokio::time::{Instant, sleep};

use super::Client;
use crate::error::Error;
use crate::time::ticks::end_of;

/// Backoff before a change is sent again in the same epoch.
const BACKOFF: Duration = Duration::from_millis(20);

impl Client {
    /// Lets members join, leave or replace each other. Returns once that is decided. Partitions
    /// still move then, and the [topology](Self::refresh_topology) says which.
    ///
    /// # Errors
    /// Fails if the change is not possible. After [`Error::Indefinite`] it may still be made. The
    /// topology shows whether it was.
    pub async fn change_members(&self, change: Change, timeout: Duration) -> Result<(), Error> {
        let request = |epoch| ClientRequest::Change {
            change: change.clone(),
            epoch: Some(epoch),
        };
        self.request_change(request, timeout).await
    }

    /// Requests and awaits a change. An attempt in doubt has failed for good if the epoch right
    /// after its own lacks the change, and is then repeated.
    pub(crate) async fn make_change(
        &self,
        request: impl Fn(Epoch) -> ClientRequest,
        timeout: Duration,
        is_made: impl Fn(&Topology) -> bool,
    ) -> Result<(), Error> {
        let (deadline, mut next) = (end_of(timeout), Epoch(0));
        let left = || deadline.saturating_duration_since(Instant::now());
        loop {
            let noting = |epoch: Epoch| {
                next = Epoch(epoch.0 + 1);
                request(epoch)
            };
            let asked = self.request_change(noting, left()).await;
            let has_lost = asked.as_ref().is_err_and(Error::is_indefinite)
                && left() > 4 * BACKOFF
                && self
                    .refresh_topology()
                    .await
                    .is_ok_and(|it| it.epoch == next && !is_made(&it));
            if !has_lost {
                return self.await_change(asked, is_made).await;
            }
        }
    }

    /// Makes a change in the epoch that this client knows, or else in a later one.
    pub(crate) async fn request_change(
        &self,
        mut request: impl FnMut(Epoch) -> ClientRequest,
        timeout: Duration,
    ) -> Result<(), Error> {
        self.try_request_change(|epoch| Ok(request(epoch)), timeout)
            .await
    }

    /// Like [`request_change`](Self::request_change), for a change that a later epoch may outdate.
    pub(crate) async fn try_request_change(
        &self,
        mut request: impl FnMut(Epoch) -> Result<ClientRequest, Error>,
        timeout: Duration,
    ) -> Result<(), Error> {
        let deadline = end_of(timeout);
        loop {
            let topology = self.core.topology();
            let nodes = topology.members.iter().map(|m| m.id).collect();
            self.check_unrenamed(&topology)?;
            let request = request(topology.epoch)?;
            let left = deadline.saturating_duration_since(Instant::now());
            match self.administer(request, nodes, left).await {
                Err(error) if error.status() == Status::StaleEpoch && left > 4 * BACKOFF => {
                    if self.refresh_topology().await?.epoch == topology.epoch {
                        // The node that was asked has yet to hear of the newer one.
                        sleep(BACKOFF).await;
                    }
                }
                // The other members that the client knows may be gone, so a retry needs new ones.
                Err(error) if error.status() == Status::NotReady => {
                    _ = self.core.refresh(topology.epoch, timeout / 4).await;
                    return Err(error);
                }
                ended => return ended.map(drop),
            }
        }
    }

    /// Like [`change_members`](Self::change_members), through one node and in any epoch. This is
    /// for [`Change::Recover`], which names its epoch itself.
    ///
    /// # Errors
    /// Fails likewise.
    pub async fn change_members_by(
        &self,
        node: NodeId,
        change: Change,
        timeout: Duration,
    ) -> Result<(), Error> {
        let request = ClientRequest::Change {
            change,
            epoch: None,
        };
        self.administer(request, vec![node], timeout).await?;
        Ok(())
    }
}
