//! [`Statuses`]: what each member says of itself.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::boxed;
use dunlin_client::{Client, ClusterStatus, Error, NodeId};
use dunlin_protocol::availability::Report;
use dunlin_protocol::{Epoch, Version};
use tokio::task::JoinSet;

use super::AdminError;

/// How long a near member has to answer.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How many round trips more it has: two to connect, one to answer, and one for a lost packet.
const TRIPS: u32 = 4;

/// The state of the cluster as one node sees it, and as each member does.
#[derive(Debug)]
#[non_exhaustive]
pub struct Statuses {
    /// The view of the node that was asked first. It decides who counts as alive.
    pub seen: ClusterStatus,
    /// The answer of each member.
    pub answers: BTreeMap<NodeId, Result<ClusterStatus, Error>>,
    /// The cluster version, as the client knows it.
    pub(crate) version: Version,
    /// The older of the epochs that `seen` and the client had when the members were asked.
    pub(crate) epoch: Epoch,
}

impl Statuses {
    /// Asks all members that `seen` names at once. Each has a second and four round trips to
    /// answer, or `timeout` if that is shorter. A node that cannot store newer topologies may lack
    /// members, so another one's view replaces its own.
    pub async fn ask(
        client: &Client,
        seen: ClusterStatus,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let first = Self::ask_listed(client, seen, timeout).await?;
        let newest = first.answering().max_by_key(|it| it.epoch);
        match newest.filter(|it| it.epoch > first.seen.epoch && report(&first.seen).is_stuck()) {
            Some(newest) => {
                // Without it, new members count as silent.
                _ = boxed(client.refresh_topology_from(newest.node)).await;
                Self::ask_listed(client, newest.clone(), timeout).await
            }
            None => Ok(first),
        }
    }

    async fn ask_listed(
        client: &Client,
        seen: ClusterStatus,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let (mut asked, epoch) = (JoinSet::new(), seen.epoch.min(client.topology().epoch));
        for member in &seen.members {
            let onward = Duration::from_micros(member.round_trip_micros.into());
            let timeout = timeout.min(ANSWER_TIMEOUT + (client.distance() + onward) * TRIPS);
            let (client, node) = (client.clone(), member.node);
            asked.spawn(boxed(async move {
                (node, client.status_of(node, timeout).await)
            }));
        }
        let mut answers = BTreeMap::new();
        while let Some(joined) = asked.join_next().await {
            let (node, answer) = joined.map_err(AdminError::local)?;
            answers.insert(node, answer);
        }
        Ok(Self {
            seen,
            answers,
            epoch,
            version: client.cluster_version(),
        })
    }

    /// Returns whether the node that was asked first reaches `node`.
    pub fn is_alive(&self, node: NodeId) -> bool {
        is_alive(&self.seen, node)
    }

    /// Returns whether `node` is alive, and can take part in a change. One that has not answered
    /// may only be far away.
    pub fn is_working(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.report_of(node).is_none_or(|it| !it.is_stuck())
    }

    /// Returns whether `node` is working, and its disk is not full.
    pub fn takes_writes(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.report_of(node).is_none_or(|it| it.takes_writes())
    }

    /// Returns what a member says of itself, if it has answered.
    fn report_of(&self, node: NodeId) -> Option<Report> {
        Some(report(self.answers.get(&node)?.as_ref().ok()?))
    }

    /// Returns the states of the members that have answered.
    pub fn answering(&self) -> impl Iterator<Item = &ClusterStatus> + Clone {
        self.answers.values().flatten()
    }
}

pub(super) fn report(status: &ClusterStatus) -> Report {
    Report::of_status(status.health, &status.reason, &status.members)
}

pub(super) fn is_alive(seen: &ClusterStatus, node: NodeId) -> bool {
    seen.members.iter().any(|m| m.node == node && m.alive)
}
