//! [`Survey`]: what the survivors of a loss know beyond their status.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::{Client, NodeId, boxed, join_all};
use dunlin_protocol::message::{RecoveryStatus, Unit};
use dunlin_protocol::{Key, Status, Topology};

use super::AdminError;

/// How long a member has to answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Keys whose last write was in flight at a loss of their quorum. The survivors cannot tell whether
/// the lost replicas acknowledged that write or refused it, so it may take effect either way.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Undecided {
    /// The keys, by the name of their keyspace.
    pub keys: BTreeMap<String, BTreeSet<Key>>,
    /// Whether there may be others, which a survivor cannot list.
    pub has_unlisted: bool,
}

impl Undecided {
    /// Adds the keys of another survey.
    pub fn add(&mut self, more: &Self) {
        self.has_unlisted |= more.has_unlisted;
        for (name, keys) in &more.keys {
            let own = self.keys.entry(name.clone()).or_default();
            own.extend(keys.iter().cloned());
        }
    }
}

/// The answers of some members. Older releases have none, and neither has a client that is no
/// cluster admin.
pub(super) struct Survey(BTreeMap<NodeId, Option<RecoveryStatus>>);

impl Survey {
    pub(super) async fn ask(
        client: &Client,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Result<Self, AdminError> {
        let ask = |node| boxed(async move { Ok((node, page(client, node, None).await?)) });
        let answers = join_all(nodes.map(ask).collect()).await.into_iter();
        answers.collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn any(&self, holds: impl Fn(&RecoveryStatus) -> bool) -> bool {
        self.0.values().flatten().any(holds)
    }

    /// Fails if a member is called by a running node that the topology lacks.
    pub(super) fn refuse_strangers(&self, topology: &Topology) -> Result<(), AdminError> {
        let called = self.0.values().flatten().flat_map(|it| &it.strangers);
        let strangers: BTreeSet<_> = called
            .filter(|it| topology.member(**it).is_none())
            .copied()
            .collect();
        if strangers.is_empty() {
            Ok(())
        } else {
            Err(AdminError::Strangers(strangers))
        }
    }

    /// Lists the undecided keys of the partitions in which the `healthy` nodes miss some quorum.
    pub(super) async fn undecided(
        self,
        client: &Client,
        topology: &Topology,
        is_healthy: impl Fn(NodeId) -> bool,
    ) -> Result<Undecided, AdminError> {
        let mut all = Undecided::default();
        for (node, mut answer) in self.0 {
            all.has_unlisted |= answer.as_ref().is_none_or(|it| it.has_unlisted);
            while let Some(keys) = answer.map(|it| it.undecided).filter(|it| !it.is_empty()) {
                answer = page(client, node, keys.last().cloned()).await?;
                for (unit, key) in keys {
                    if let Some(keyspace) = topology.keyspace(unit.keyspace)
                        && let Some(replicas) = topology.replicas(unit.keyspace, unit.partition)
                        && !replicas.meets_every_quorum(&is_healthy)
                    {
                        let of_keyspace = all.keys.entry(keyspace.name.clone()).or_default();
                        of_keyspace.insert(key);
                    }
                }
            }
        }
        Ok(all)
    }
}

async fn page(
    client: &Client,
    node: NodeId,
    after: Option<(Unit, Key)>,
) -> Result<Option<RecoveryStatus>, AdminError> {
    match client.recovery_status_of(node, after, TIMEOUT).await {
        Err(error) if error.status() == Status::Forbidden => Ok(None),
        answer => Ok(answer?),
    }
}
