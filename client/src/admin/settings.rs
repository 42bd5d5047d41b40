//! Sets and shows the settings that must agree on all nodes.

use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, NodeSettings, ReplyBody, SettingChange};
use dunlin_protocol::{ClusterSetting, ClusterSettings, NodeId, Status, Version};

use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Returns the cluster's settings, as of the client's topology.
    pub fn cluster_settings(&self) -> ClusterSettings {
        self.core.names().settings().clone()
    }

    /// Changes a cluster setting, and waits until the live nodes know. It needs a cluster admin.
    ///
    /// # Errors
    /// Fails unless the value is valid, and the cluster has version 4. After
    /// [`Error::Indefinite`], the setting may still change.
    pub async fn change_setting(
        &self,
        change: &SettingChange,
        timeout: Duration,
    ) -> Result<(), Error> {
        let revoked = || {
            self.core
                .names()
                .settings()
                .list(ClusterSetting::TlsRevoked)
        };
        let known = revoked();
        let value = change.canonical_value();
        let value = value.map_err(|why| Error::refused(Status::InvalidArgument, why))?;
        self.require(Version::SETTINGS, "a cluster setting").await?;
        if change.setting == ClusterSetting::TlsRevoked {
            self.require(Version::UPKEEP, "revoking a certificate")
                .await?;
        }
        let is_made = || self.core.names().settings().get(change.setting) == value.as_deref();
        let request = |epoch| {
            // The new list was made from the old one, and would undo somebody else's change.
            if change.setting == ClusterSetting::TlsRevoked && revoked() != known && !is_made() {
                let why = "the revocations have changed meanwhile: try again";
                return Err(Error::refused(Status::PreconditionFailed, why));
            }
            Ok(ClientRequest::ChangeSetting(change.clone(), epoch))
        };
        self.try_request_change(request, timeout).await?;
        self.await_change(Ok(()), |_| is_made()).await
    }

    /// Asks a node what it has read from its own files.
    ///
    /// # Errors
    /// Fails if the node does not answer in time, or if its release is too old.
    pub async fn settings_of(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<NodeSettings, Error> {
        let request = ClientRequest::Settings;
        match self.core.ask(&request, vec![node], timeout).await?.body {
            ReplyBody::Settings(settings) => Ok(*settings),
            other => Err(Error::of_reply(other, "the answer has no settings")),
        }
    }
}
