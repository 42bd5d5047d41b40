//! Sets and shows the automatic removal of dead nodes.

use std::time::Duration;

use dunlin_protocol::message::{AutoRemoveStatus, ClientRequest, ReplyBody};
use dunlin_protocol::{AutoRemove, NodeId, Status, Version};

use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Lets the cluster remove a node that has been down for this long, and rebuild its replicas,
    /// whenever that is safe. `None` turns this off. It needs a cluster admin.
    ///
    /// # Errors
    /// Fails unless the delay is from 10 seconds to 30 days, and the cluster has version 3. After
    /// [`Error::Indefinite`], the setting may still change.
    pub async fn set_auto_remove(
        &self,
        after: Option<Duration>,
        timeout: Duration,
    ) -> Result<(), Error> {
        let checked = after.map_or(Ok(()), AutoRemove::check_delay);
        checked.map_err(|why| Error::refused(Status::InvalidArgument, why))?;
        match self.require(Version::AUTO_REMOVE, "auto-remove").await {
            Err(error) if after.is_none() && error.status() == Status::PreconditionFailed => {
                return Ok(());
            }
            allowed => allowed?,
        }
        let millis = after.unwrap_or_default().as_millis() as u64;
        let request = |epoch| ClientRequest::SetAutoRemove(millis, epoch);
        // A stale topology that shows the same setting would not prove an indefinite change.
        self.request_change(request, timeout).await?;
        self.await_change(Ok(()), |_| self.core.names().auto_remove_millis() == millis)
            .await
    }

    /// Asks a node what auto-remove will do and when, or why not.
    ///
    /// # Errors
    /// Fails if the node does not answer in time.
    pub async fn auto_remove_of(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<AutoRemoveStatus, Error> {
        if self.cluster_version() < Version::AUTO_REMOVE {
            return Ok(AutoRemoveStatus::off());
        }
        let request = ClientRequest::AutoRemove;
        match self.core.ask(&request, vec![node], timeout).await?.body {
            ReplyBody::AutoRemove(status) => Ok(*status),
            other => Err(Error::of_reply(other, "the answer has no status")),
        }
    }
}
