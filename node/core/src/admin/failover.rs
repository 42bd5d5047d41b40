//! [`FailoverPlan`]: lets keyspaces run without a region that is down, and may come back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::Client;
use dunlin_membership::{ChangeError, abridge};
use dunlin_protocol::message::RegionChange;
use dunlin_protocol::{Keyspace, KeyspaceId, Millis, RegionOutage, Serial, Topology};
use tokio::time::{Instant, sleep};

use super::loss::{KeyspaceLoss, Loss};
use super::members::{CHANGE_TIMEOUT, POLL_INTERVAL};
use super::recovery::{self, Damage, Undecided};
use super::regions::members_of;
use super::{AdminError, Statuses};

/// What a failover does.
#[derive(Debug)]
#[non_exhaustive]
pub struct FailoverPlan {
    region: String,
    /// The region that takes over the homes.
    pub to: String,
    /// The keyspaces that give up their replicas in the region.
    pub keyspaces: Vec<KeyspaceLoss>,
    /// The other keyspaces, by name.
    pub unchanged: BTreeMap<String, RegionOutage>,
    /// The keys whose last write may take effect although it was refused.
    pub undecided: Undecided,
    accepted: BTreeMap<KeyspaceId, (RegionOutage, Millis)>,
}

impl FailoverPlan {
    /// Plans the failover of a region that is down. `to` may be omitted if only one can take over.
    pub async fn assess(
        client: &Client,
        region: &str,
        to: Option<&str>,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let until = Instant::now() + CHANGE_TIMEOUT;
        let damage = loop {
            match look(client, region, timeout).await {
                Err(AdminError::TopologyChanging) if Instant::now() < until => {
                    sleep(POLL_INTERVAL).await
                }
                // The others take some seconds to notice that it has stopped.
                Err(AdminError::RegionUp { node, .. })
                    if Instant::now() < until && client.status_of(node, timeout).await.is_err() =>
                {
                    sleep(POLL_INTERVAL).await
                }
                looked => break looked?,
            }
        };
        let (topology, gone) = (
            &damage.topology,
            members_of(&damage.topology, region, |_| true),
        );
        let mut plan = Self {
            region: region.to_owned(),
            to: successor(topology, region, to)?,
            keyspaces: Vec::new(),
            unchanged: BTreeMap::new(),
            undecided: damage.undecided.clone(),
            accepted: BTreeMap::new(),
        };
        let outages = Vec::from_iter(
            topology
                .assignments
                .iter()
                .map(|it| topology.outage(it, region)),
        );
        let mut announced = Vec::new();
        for (keyspace, mut loss) in KeyspaceLoss::all(&damage, &gone) {
            let place = usize::from(keyspace.assignment);
            let (outage, rule) = (outages[place], &topology.assignments[place].replication);
            if !outage.needs_failover() {
                plan.undecided.keys.remove(&loss.name);
                plan.unchanged.insert(loss.name, outage);
                continue;
            }
            loss.loses_home = matches!(&rule.serial, Serial::Home(home) if home == region);
            if loss.loses_home {
                let home = if rule.regions.contains_key(&plan.to) {
                    &plan.to
                } else {
                    "global"
                };
                loss.new_options
                    .push(format!("--serial {}", home.escape_debug()));
                if loss.loss == Loss::Majority {
                    loss.loss = Loss::Home;
                }
            }
            loss.warnings = warnings(topology, keyspace, region);
            announced.push(outage);
            plan.keyspaces.push(loss);
        }
        let now = client.cluster_time().ok_or(AdminError::NoTime)?;
        KeyspaceLoss::ask_watermarks(&mut plan.keyspaces, client, &damage, &gone, timeout).await;
        for (loss, outage) in plan.keyspaces.iter().zip(announced) {
            let complete = loss
                .complete_millis
                .map(|it| now.minus(Duration::from_millis(it)));
            plan.accepted
                .insert(loss.id, (outage, complete.unwrap_or(Millis::NONE)));
        }
        Ok(plan)
    }

    /// Whether writes at a quorum may be lost.
    pub fn is_lossy(&self) -> bool {
        self.keyspaces
            .iter()
            .any(|it| matches!(it.loss, Loss::Home | Loss::Majority))
    }

    /// Whether the region has a quorum on its own, and would keep serving if it is only cut off.
    pub fn needs_fence(&self) -> bool {
        self.accepted
            .values()
            .any(|it| it.0 == RegionOutage::LossyFailover)
    }

    /// Fails the region over, unless it is back or more would be lost than the plan says.
    pub async fn accept(&self, client: &Client) -> Result<(), AdminError> {
        let change = RegionChange::FailOver {
            region: self.region.clone(),
            to: self.to.clone(),
            plan: self.accepted.clone(),
        };
        let is_made = |topology: &Topology| {
            let used = BTreeSet::from_iter(
                topology
                    .live_keyspaces()
                    .map(|it| usize::from(it.assignment)),
            );
            !used.into_iter().any(|at| {
                topology
                    .outage(&topology.assignments[at], &self.region)
                    .needs_failover()
            })
        };
        Ok(client
            .change_region(&change, CHANGE_TIMEOUT, is_made)
            .await?)
    }
}

/// Says what a failover leaves to the operator.
fn warnings(topology: &Topology, keyspace: &Keyspace, region: &str) -> Vec<String> {
    let assignment = &topology.assignments[usize::from(keyspace.assignment)];
    let others = topology
        .staying()
        .filter(|it| it.weight > 0 && it.region != region);
    let there = assignment.replication.regions.get(region).unwrap_or(&0);
    let left = others
        .count()
        .min(assignment.factor.saturating_sub(*there).into());
    let levels = [
        ("read", keyspace.read_level),
        ("write", keyspace.write_level),
    ];
    let levels = levels
        .into_iter()
        .filter(|it| it.1.need(left) > left)
        .map(|(kind, _)| format!("Its default level needs more replicas than are left: lower it with `dunlin keyspace alter --{kind}-level`"));
    let is_replaced = |node| topology.newcomers.values().any(|it| *it == Some(node));
    let leaving =
        members_of(topology, region, |it| it.is_leaving || is_replaced(it.id)).into_iter();
    levels
        .chain(leaving.map(|node| {
            format!("Node {node} is leaving, so a restore may export nothing from it. If only leaving nodes may have a write at a quorum, they stay, and need another `dunlin node leave` after the restore's export")
        }))
        .collect()
}

/// Fails unless some member is in this region.
pub(super) fn check_name(topology: &Topology, region: &str) -> Result<(), AdminError> {
    let known = topology.regions();
    if known.contains(&region) {
        return Ok(());
    }
    let why = format!("there is no region {region:?}. The regions are {known:?}");
    Err(AdminError::InvalidChange(why))
}

/// Returns what is down. Fails unless that includes the region, and leaves the keepers a majority.
async fn look(client: &Client, region: &str, timeout: Duration) -> Result<Damage, AdminError> {
    let statuses = Statuses::ask(client, client.status().await?, timeout).await?;
    let mut seen = statuses.answering().flat_map(|status| &status.members);
    if let Some(member) = seen.find(|it| it.alive && it.region == region) {
        return Err(AdminError::RegionUp {
            region: region.to_owned(),
            node: member.node,
        });
    }
    let damage = recovery::assess(client, &statuses).await?;
    let topology = &damage.topology;
    check_name(topology, region)?;
    if let Some(other) = topology.suspension().filter(|it| it.region != region) {
        return Err(AdminError::InvalidChange(
            ChangeError::Suspended(other.region.clone()).to_string(),
        ));
    }
    if !topology.keepers.has_quorum(|it| !damage.gone.contains(&it)) {
        return Err(AdminError::QuorumAtRisk(format!(
            "a failover needs a majority of the keepers, which takes a witness if there are two regions: start what is down outside of {region:?}, or run this where the majority is. If the region is permanently lost, use `dunlin region remove`"
        )));
    }
    Ok(damage)
}

/// Returns the region that takes over.
fn successor(topology: &Topology, region: &str, named: Option<&str>) -> Result<String, AdminError> {
    let others = topology
        .staying()
        .filter(|it| it.weight > 0 && it.region != region);
    let others = BTreeSet::from_iter(others.map(|it| it.region.as_str()));
    let only = others.first().copied().filter(|_| others.len() == 1);
    let chosen = named.or(only).filter(|it| others.contains(it));
    chosen.map(str::to_owned).ok_or_else(|| {
        AdminError::InvalidChange(match abridge(others.iter().map(|it| format!("{it:?}"))) {
            _ if others.is_empty() => "no other region holds data".to_owned(),
            names => format!("--to must name another region that holds data: {names}"),
        })
    })
}
