//! Shows how far an upgrade of the cluster is, and finishes it (docs/upgrading.md).

use std::time::Duration;

use dunlin_protocol::message::{ClientRequest, ReplyBody, Upgrade};
use dunlin_protocol::{Epoch, NodeId, Status, Version};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::Error;
use crate::task::boxed;
use crate::time::ticks::end_of;

/// Delay before the members are asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How far an upgrade of the cluster is.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct UpgradeStatus {
    /// The cluster's version.
    pub version: u16,
    /// The newest version that a member or this client knows. The finish raises the cluster to it.
    pub newest: u16,
    /// Each member with its answer, in the order of their ids.
    pub members: Vec<(NodeId, Result<MemberVersion, Error>)>,
    /// The epoch of the topology that has these members.
    epoch: Epoch,
    /// The members that need not answer.
    skipped: Vec<NodeId>,
}

/// The versions of one member.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MemberVersion {
    /// The release of its binary. Binaries of version 1 do not tell it.
    pub program: Option<String>,
    /// The newest version that its binary knows.
    pub newest: u16,
    /// The version that a binary needs to open its data directory.
    pub format: u16,
    /// The cluster's version, as far as the member knows.
    pub cluster: u16,
}

impl UpgradeStatus {
    /// Whether the cluster has the newest version.
    pub fn is_finished(&self) -> bool {
        self.version >= self.newest
    }

    /// Lets members that do not answer be no obstacle, like those that are leaving.
    #[must_use]
    pub fn skipping_down(mut self) -> Self {
        self.skipped = self.members.iter().map(|it| it.0).collect();
        self
    }

    /// Says for each member that keeps the upgrade from being finished why, and what to do.
    pub fn obstacles(&self) -> Vec<String> {
        let obstacle = |(node, answer): &(NodeId, Result<MemberVersion, Error>)| match answer {
            Ok(member) if member.newest >= self.newest => None,
            Ok(member) => Some(format!(
                "node {node} knows versions up to {}: start it with the newer release",
                member.newest
            )),
            // Its removal may need the new version. It must be upgraded if it ever returns.
            Err(_) if self.skipped.contains(node) => None,
            Err(error) => Some(format!(
                "node {node} does not answer ({}): start it, or remove it from the cluster",
                error.status().code()
            )),
        };
        self.members.iter().filter_map(obstacle).collect()
    }

    /// The members that have answered.
    fn answers(&self) -> impl Iterator<Item = (NodeId, &MemberVersion)> {
        let members = self.members.iter();
        members.filter_map(|(node, answer)| Some((*node, answer.as_ref().ok()?)))
    }
}

impl Client {
    /// Asks every member for its versions.
    ///
    /// # Errors
    /// Fails if no member answers.
    pub async fn upgrade_status(&self) -> Result<UpgradeStatus, Error> {
        self.refresh_topology().await?;
        self.survey(Upgrade::Show).await
    }

    /// Raises the cluster to the newest version, and returns that. No node can go back to an older
    /// binary afterwards. Does nothing if the cluster has that version.
    ///
    /// # Errors
    /// Fails with [`Status::PreconditionFailed`] if a member runs an older binary, or does not
    /// answer and is not leaving. After any error, it is safe to call this again.
    pub async fn finish_upgrade(&self, timeout: Duration) -> Result<u16, Error> {
        self.raise_version(timeout, |it| it).await
    }

    /// Like [`finish_upgrade`](Self::finish_upgrade), without the members that do not answer. They
    /// can return only with the newer release.
    ///
    /// # Errors
    /// Fails with [`Status::PreconditionFailed`] if a member runs an older binary.
    pub async fn finish_upgrade_skipping_down(&self, timeout: Duration) -> Result<u16, Error> {
        self.raise_version(timeout, UpgradeStatus::skipping_down)
            .await
    }

    async fn raise_version(
        &self,
        timeout: Duration,
        judge: fn(UpgradeStatus) -> UpgradeStatus,
    ) -> Result<u16, Error> {
        let deadline = end_of(timeout);
        let left = || deadline.saturating_duration_since(Instant::now());
        loop {
            let status = judge(self.upgrade_status().await?);
            if status.is_finished() {
                // So that what the caller does next finds all members ready for it.
                let is_told = status.answers().all(|(_, m)| m.cluster >= status.version);
                if is_told || left() <= POLL_INTERVAL {
                    return Ok(status.version);
                }
                sleep(POLL_INTERVAL).await;
                continue;
            }
            let obstacles = status.obstacles();
            if !obstacles.is_empty() {
                let why = format!("the upgrade cannot be finished: {}", obstacles.join("; "));
                return Err(Error::refused(Status::PreconditionFailed, why));
            }
            let unlocked = status.answers().find(|(_, m)| m.format < status.newest);
            let version = Version(status.newest);
            let failure = match unlocked {
                Some((node, _)) => {
                    self.lock_out(version).await?;
                    let why = format!(
                        "node {node} cannot write its data directory: its log says why. Fix that, and finish the upgrade again"
                    );
                    Error::refused(Status::PreconditionFailed, why)
                }
                None => {
                    let epoch = status.epoch;
                    let finish = ClientRequest::Upgrade(Upgrade::Finish { version, epoch });
                    let nodes = status.answers().map(|(node, _)| node).collect();
                    match self.administer(finish, nodes, left()).await {
                        // There may be a new member, which has to be locked first.
                        Err(error) if error.status() == Status::StaleEpoch => error,
                        Err(error) => return Err(error),
                        Ok(_) if left() <= POLL_INTERVAL => return Ok(version.0),
                        Ok(_) => continue,
                    }
                }
            };
            if left() <= POLL_INTERVAL {
                return Err(failure);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks one member which versions it has.
    ///
    /// # Errors
    /// Fails if the node does not answer in time.
    pub async fn member_version(&self, node: NodeId) -> Result<MemberVersion, Error> {
        self.version_of(node, Upgrade::Show).await
    }

    /// Tells all members to lock older binaries out. A later look shows which of them have done it.
    async fn lock_out(&self, version: Version) -> Result<(), Error> {
        self.survey(Upgrade::Lock(version)).await.map(drop)
    }

    /// Sends a step to all members at once. Fails if none of them takes it.
    async fn survey(&self, step: Upgrade) -> Result<UpgradeStatus, Error> {
        let (topology, mut asked) = (self.topology(), JoinSet::new());
        for node in topology.members.iter().map(|member| member.id) {
            let client = self.clone();
            asked.spawn(boxed(
                async move { (node, client.version_of(node, step).await) },
            ));
        }
        let mut members = asked.join_all().await;
        members.sort_by_key(|(node, _)| *node);
        let answers = || {
            members
                .iter()
                .filter_map(|(_, answer)| answer.as_ref().ok())
        };
        let version = answers().map(|member| member.cluster).max();
        let newest = answers().map(|member| member.newest);
        let newest = newest.fold(Version::NEWEST.0, u16::max);
        let leaving = topology.members.iter().filter(|it| it.is_leaving);
        match (version, members.first()) {
            (None, Some((_, Err(error)))) => Err(error.clone()),
            _ => Ok(UpgradeStatus {
                version: version.unwrap_or_default(),
                newest,
                members,
                epoch: topology.epoch,
                skipped: leaving.map(|it| it.id).collect(),
            }),
        }
    }

    async fn version_of(&self, node: NodeId, step: Upgrade) -> Result<MemberVersion, Error> {
        let (request, timeout) = (ClientRequest::Upgrade(step), self.core.timeout());
        match self.core.ask(&request, vec![node], timeout).await?.body {
            ReplyBody::Versions(versions) => Ok(MemberVersion {
                program: Some(versions.program),
                newest: versions.newest.0,
                format: versions.format.0,
                cluster: versions.cluster.0,
            }),
            // Only version 1 lacks this request.
            ReplyBody::Outcome(outcome)
                if outcome.status == Status::VersionMismatch && step == Upgrade::Show =>
            {
                let first = Version::OLDEST.0;
                Ok(MemberVersion {
                    program: None,
                    newest: first,
                    format: first,
                    cluster: first,
                })
            }
            other => Err(Error::of_reply(other, "the answer names no versions")),
        }
    }
}
