//! [`Lags`]: how far the members are with catch-up and collection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::boxed;
use dunlin_client::{Client, Keyspace, KeyspaceRepair, NodeId, RepairStatus, Topology};
use tokio::task::JoinSet;

/// How long each member has to answer at most, beside four round trips.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// What the members that answer say of catch-up and collection.
#[derive(Debug)]
pub struct Lags(pub(super) BTreeMap<NodeId, RepairStatus>);

/// How far the replicas of a keyspace are. Each lag is that of the worst replica that answers, and
/// `None` if one of them does not know it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyspaceLag {
    /// Writes at a quorum that are older than this many milliseconds are on these replicas.
    pub fresh_millis: Option<u64>,
    /// The same for writes at any level.
    pub complete_millis: Option<u64>,
    /// The replicas that do not answer, or else those that make the lag longer than usual.
    pub held_back_by: BTreeSet<NodeId>,
    /// The number of tombstones and stubs, added up over the replicas.
    pub tombstones: u64,
    /// The replicas that keep them from being collected.
    pub collection_held_back_by: BTreeSet<NodeId>,
}

impl Lags {
    /// Asks these members at once. Those that do not answer in time are left out.
    pub async fn ask(client: &Client, nodes: Vec<NodeId>, timeout: Duration) -> Self {
        let timeout = timeout.min(ANSWER_TIMEOUT + client.distance() * 4);
        let mut asked = JoinSet::new();
        for node in nodes {
            let client = client.clone();
            asked.spawn(boxed(async move {
                Some((node, client.repair_status_of(node, timeout).await.ok()?))
            }));
        }
        Self(asked.join_all().await.into_iter().flatten().collect())
    }

    /// Returns whether the cluster's version has catch-up, or `None` if no member has answered.
    pub fn is_on(&self) -> Option<bool> {
        self.0.values().map(|status| status.is_on).max()
    }

    /// Returns the answer of a member.
    pub fn of(&self, node: NodeId) -> Option<&RepairStatus> {
        self.0.get(&node)
    }

    /// Returns whether a member says that it is catching up.
    pub fn is_catching_up(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|status| status.is_catching_up)
    }

    /// Returns the longest time in milliseconds for which a member has taken this one for down.
    pub fn down_millis(&self, node: NodeId) -> Option<u64> {
        let down = self.0.values().flat_map(|status| &status.down);
        let times = down.filter(|(down, _)| *down == node);
        times.map(|(_, millis)| *millis).max()
    }

    /// Returns the members that ask this one last, because it is slow or refuses requests.
    pub fn avoided_by(&self, node: NodeId) -> BTreeSet<NodeId> {
        let avoiding = self.0.iter().filter(|(_, it)| it.avoided.contains(&node));
        avoiding.map(|(by, _)| *by).collect()
    }

    /// Returns how far a keyspace is.
    pub fn of_keyspace(&self, topology: &Topology, keyspace: &Keyspace) -> KeyspaceLag {
        let assignment = &topology.assignments[usize::from(keyspace.assignment)];
        self.among(&assignment.nodes(), keyspace)
    }

    /// Returns how far each live keyspace is, in order.
    pub fn of_keyspaces(&self, topology: &Topology) -> Vec<KeyspaceLag> {
        let nodes = Vec::from_iter(topology.assignments.iter().map(|it| it.nodes()));
        let lag = |it: &Keyspace| self.among(&nodes[usize::from(it.assignment)], it);
        topology.live_keyspaces().map(lag).collect()
    }

    fn among(&self, replicas: &BTreeSet<NodeId>, keyspace: &Keyspace) -> KeyspaceLag {
        let told = self.0.iter().filter_map(|(node, status)| {
            let at = status
                .keyspaces
                .binary_search_by_key(&keyspace.id, |it| it.keyspace);
            Some((*node, &status.keyspaces[at.ok()?]))
        });
        let told: Vec<_> = told.collect();
        let worst = |lag: fn(&KeyspaceRepair) -> Option<u64>| {
            let lags: Option<Vec<u64>> = told.iter().map(|(_, it)| lag(it)).collect();
            lags?.into_iter().max()
        };
        let replicas = replicas.iter().copied();
        let mut held_back_by: BTreeSet<_> = replicas.filter(|it| self.of(*it).is_none()).collect();
        if held_back_by.is_empty() {
            // A node that catches up names the peer whose writes it lacks, but is the cause itself.
            let cause = |(node, it): &(NodeId, &KeyspaceRepair)| {
                let named = it.unusual_lag_by()?;
                Some(if self.is_catching_up(*node) {
                    *node
                } else {
                    named
                })
            };
            held_back_by = told.iter().filter_map(cause).collect();
        }
        let collection = told.iter().filter_map(|(_, it)| it.collection_held_back_by);
        KeyspaceLag {
            fresh_millis: worst(|it| it.fresh_millis),
            complete_millis: worst(|it| it.complete_millis),
            held_back_by,
            tombstones: told.iter().map(|(_, it)| it.tombstones).sum(),
            collection_held_back_by: collection.collect(),
        }
    }

    /// Returns for each background job how many of its tasks run and wait, on all members.
    pub fn jobs(&self) -> BTreeMap<&str, (u64, u64)> {
        let mut jobs = BTreeMap::<_, (u64, u64)>::new();
        for (name, running, waiting) in self.0.values().flat_map(|status| &status.jobs) {
            let sum = jobs.entry(name.as_str()).or_default();
            *sum = (sum.0 + running, sum.1 + waiting);
        }
        jobs
    }
}
