//! [`RegionLoss`]: lets a cluster continue after a region was lost for good.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_client::{Client, KeyspaceSettings, NodeId};
use dunlin_membership::{Losses, without_region};
use dunlin_protocol::{NodeList, RegionSettings, Setting, Status, Version};
use tokio::time::{Instant, sleep};

pub use super::loss::{KeyspaceLoss, Loss};
use super::members::{CHANGE_TIMEOUT, POLL_INTERVAL};
use super::recovery::{self, Damage, Undecided, give_up_nodes, is_given_up};
use super::regions::members_of;
use super::{AdminError, Statuses};

/// What is lost with a region.
#[derive(Debug)]
#[non_exhaustive]
pub struct RegionLoss {
    region: String,
    /// Its members.
    pub gone: BTreeSet<NodeId>,
    /// Whether they were given up before.
    pub is_given_up: bool,
    /// The keyspaces that have replicas there, or name it.
    pub keyspaces: Vec<KeyspaceLoss>,
    /// Whether the other regions have no majority of the members that keep the topology.
    pub has_keepers: bool,
    /// The keys whose last write may take effect although it was refused.
    pub undecided: Undecided,
}

impl RegionLoss {
    /// Finds out what is lost. Fails if a node of the region is alive.
    pub async fn assess(
        client: &Client,
        region: &str,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let until = Instant::now() + CHANGE_TIMEOUT;
        let damage = loop {
            match look(client, region, timeout).await {
                Err(AdminError::TopologyChanging) if Instant::now() < until => {
                    sleep(POLL_INTERVAL).await
                }
                looked => break looked?,
            }
        };
        let mut loss = Self::of(&damage, region);
        let (keyspaces, gone) = (&mut loss.keyspaces, &loss.gone);
        KeyspaceLoss::ask_watermarks(keyspaces, client, &damage, gone, timeout).await;
        Ok(loss)
    }

    fn of(damage: &Damage, region: &str) -> Self {
        let topology = &damage.topology;
        let gone = members_of(topology, region, |_| true);
        let keyspaces = KeyspaceLoss::all(damage, &gone).filter_map(|(keyspace, mut loss)| {
            let Some((plain, regional)) = without_region(topology, keyspace, region) else {
                return (loss.loss != Loss::Nothing).then_some(loss);
            };
            loss.loses_home = regional.serial.is_some();
            if loss.loses_home && loss.loss == Loss::Majority {
                loss.loss = Loss::Home;
            }
            loss.new_options = options(&plain, &regional);
            Some(loss)
        });
        Self {
            region: region.to_owned(),
            keyspaces: keyspaces.collect(),
            is_given_up: is_given_up(topology, &gone),
            undecided: damage.undecided.clone(),
            has_keepers: !topology.keepers.has_quorum(|node| !gone.contains(&node)),
            gone,
        }
    }

    /// Whether `later` loses nothing beyond what this assessment names.
    fn covers(&self, later: &Self) -> bool {
        let is_named = |it: &KeyspaceLoss| self.keyspaces.iter().any(|own| own.covers(it));
        later.gone.is_subset(&self.gone)
            && (self.has_keepers || !later.has_keepers)
            && later.keyspaces.iter().all(is_named)
    }

    /// Gives up the members of the region, and takes it out of the rule of each keyspace. Steps
    /// that an earlier call has made are left out.
    pub async fn accept(&self, client: &Client, timeout: Duration) -> Result<(), AdminError> {
        let until = Instant::now() + CHANGE_TIMEOUT;
        while let Err(error) = self.give_up(client, timeout).await {
            // Epochs follow each other quickly while partitions move.
            let is_outdated = matches!(error, AdminError::TopologyChanging)
                || matches!(&error, AdminError::Request(it) if it.status() == Status::PreconditionFailed);
            if !is_outdated || Instant::now() >= until {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        let topology = client.refresh_topology().await?;
        let mut done = BTreeSet::new();
        for keyspace in topology.live_keyspaces() {
            let Some((plain, regional)) = without_region(&topology, keyspace, &self.region) else {
                continue;
            };
            if client.cluster_version() < Version::GROUPS {
                let settings = KeyspaceSettings::new(&plain).regions(regional);
                client
                    .alter_keyspace_with(&keyspace.name, &settings)
                    .await?;
            } else if done.insert(keyspace.assignment) {
                client.leave_region(keyspace.id, &self.region).await?;
            }
        }
        Ok(())
    }

    /// Looks again: while the operator was thinking, the region may have come back, or the cluster
    /// may have changed.
    async fn give_up(&self, client: &Client, timeout: Duration) -> Result<(), AdminError> {
        let damage = look(client, &self.region, timeout).await?;
        let now = Self::of(&damage, &self.region);
        if !self.covers(&now) {
            let why = "the cluster has changed since the plan was made, and more would be lost or changed than it names";
            return Err(AdminError::QuorumAtRisk(why.to_owned()));
        }
        if !now.is_given_up {
            give_up_nodes(client, &damage, &now.gone).await?;
        }
        Ok(())
    }
}

/// Asks all members. Returns what is down. Fails unless the region can be given up.
async fn look(client: &Client, region: &str, timeout: Duration) -> Result<Damage, AdminError> {
    let statuses = Statuses::ask(client, client.status().await?, timeout).await?;
    let mut seen = statuses.answering().flat_map(|status| &status.members);
    if let Some(member) = seen.find(|it| it.alive && it.region == region) {
        return Err(AdminError::RegionAlive {
            region: region.to_owned(),
            node: member.node,
        });
    }
    let damage = recovery::assess(client, &statuses).await?;
    let own = members_of(&damage.topology, region, |_| true);
    let others: BTreeSet<_> = damage.gone.difference(&own).copied().collect();
    let losses = Losses::with_only(&damage.topology, |node| !damage.gone.contains(&node));
    // The nodes would impose a topology, although those elsewhere may still decide their own.
    if !own.is_empty() && !others.is_empty() && (losses.keepers || losses.clocks) {
        return Err(AdminError::QuorumAtRisk(format!(
            "the nodes that answer are not a majority, and lack {} outside of {region:?}, too: start what is down, or run this where the majority is. If several regions are permanently lost, use `dunlin recover` first",
            NodeList(&others)
        )));
    }
    Ok(damage)
}

/// Names the settings from [`without_region`] as options of `dunlin keyspace alter`.
fn options(plain: &[Setting], regional: &RegionSettings) -> Vec<String> {
    let serial = regional.serial.iter().map(|_| "--serial global".to_owned());
    let regions = regional.regions.iter().map(|regions| {
        let each = regions.iter();
        let each = each.map(|(name, count)| format!("{}={count}", name.escape_debug()));
        format!("--replicas {}", each.collect::<Vec<_>>().join(","))
    });
    let plain = plain.iter().filter_map(|setting| match setting {
        Setting::Replicas(count) => Some(format!("--replicas {count}")),
        Setting::ReadLevel(level) => Some(format!("--read-level {level}")),
        Setting::WriteLevel(level) => Some(format!("--write-level {level}")),
        _ => None,
    });
    serial.chain(regions).chain(plain).collect()
}

#[cfg(test)]
mod tests;
