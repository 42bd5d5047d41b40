//! [`RegionLoss`]: lets a cluster go on after a region was lost for good.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_client::{Client, NodeId};
use dunlin_membership::Losses;
use dunlin_protocol::{
    Keyspace, Level, NodeList, RegionSettings, Replicas, Serial, Setting, Status, Topology,
};
use tokio::time::{Instant, sleep};

use super::members::{CHANGE_TIMEOUT, POLL_INTERVAL};
use super::recovery::{self, Damage, give_up_nodes};
use super::regions::members_of;
use super::{AdminError, Lags, Statuses};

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
}

/// What a keyspace loses with a region.
#[derive(Debug)]
#[non_exhaustive]
pub struct KeyspaceLoss {
    /// The name of the keyspace.
    pub name: String,
    /// Which acknowledged writes may be lost.
    pub loss: Loss,
    /// The number of partitions that have no replica elsewhere, and lose all their keys.
    pub empty: usize,
    /// The other replicas have the writes that were acknowledged more than this many milliseconds
    /// ago. `None` if one of them does not know.
    pub fresh_millis: Option<u64>,
    /// Whether its home was there.
    pub loses_home: bool,
}

/// Which acknowledged writes may be lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Loss {
    /// None, because the region holds nothing.
    Nothing,
    /// Only those below a quorum.
    BelowQuorum,
    /// Also those that the region confirmed by itself, in a keyspace without serial operations.
    Local,
    /// Also those at a quorum, because the home was there.
    Home,
    /// Also those at a quorum, because the majority of the replicas was there.
    Majority,
}

impl Loss {
    /// Returns a stable word for it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::BelowQuorum => "below-quorum",
            Self::Local => "local",
            Self::Home => "home",
            Self::Majority => "majority",
        }
    }
}

impl RegionLoss {
    /// Finds out what is lost. Fails if a node of the region is alive.
    pub async fn assess(
        client: &Client,
        region: &str,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let until = Instant::now() + CHANGE_TIMEOUT;
        let (damage, answering) = loop {
            match look(client, region, timeout).await {
                Err(AdminError::TopologyChanging) if Instant::now() < until => {
                    sleep(POLL_INTERVAL).await
                }
                looked => break looked?,
            }
        };
        let lags = Lags::ask(client, answering, timeout).await;
        let topology = &damage.topology;
        let gone = members_of(topology, region, |_| true);
        let keyspaces = topology.live_keyspaces().filter_map(|keyspace| {
            let mut loss = KeyspaceLoss::of(topology, keyspace, region, &gone)?;
            loss.fresh_millis = lags.of_keyspace(topology, keyspace).fresh_millis;
            Some(loss)
        });
        Ok(Self {
            region: region.to_owned(),
            keyspaces: keyspaces.collect(),
            is_given_up: is_given_up(topology, &gone),
            has_keepers: !topology.keepers.has_quorum(|node| !gone.contains(&node)),
            gone,
        })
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
        for keyspace in topology.live_keyspaces() {
            if let Some((plain, regional)) = without(&topology, keyspace, &self.region) {
                client
                    .alter_keyspace_in(&keyspace.name, &plain, &regional)
                    .await?;
            }
        }
        Ok(())
    }

    /// Looks again, because the region may have come back while the operator was thinking.
    async fn give_up(&self, client: &Client, timeout: Duration) -> Result<(), AdminError> {
        let (damage, _) = look(client, &self.region, timeout).await?;
        let topology = &damage.topology;
        let gone = members_of(topology, &self.region, |_| true);
        if !is_given_up(topology, &gone) {
            give_up_nodes(client, &damage, &gone).await?;
        }
        Ok(())
    }
}

/// Whether these members all leave, and nothing counts on them any more.
fn is_given_up(topology: &Topology, gone: &BTreeSet<NodeId>) -> bool {
    let mut members = gone.iter().filter_map(|node| topology.member(*node));
    let partitions = topology.assignments.iter().flat_map(|it| &it.partitions);
    let mut voters = partitions.flat_map(Replicas::voters);
    gone.is_empty()
        || members.all(|member| member.is_leaving)
            && topology.keepers.has_quorum(|node| !gone.contains(&node))
            && voters.all(|holder| !gone.contains(&holder.node))
}

/// Asks all members. Returns what is down, and the members that have answered. Fails unless the
/// region can be given up.
async fn look(
    client: &Client,
    region: &str,
    timeout: Duration,
) -> Result<(Damage, Vec<NodeId>), AdminError> {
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
            "the nodes that answer are no majority, and lack {} outside of {region:?}, too: start what is down, or run this where the majority is. If several regions are lost for good, use `dunlin recover` first",
            NodeList(&others)
        )));
    }
    Ok((damage, statuses.answering().map(|it| it.node).collect()))
}

impl KeyspaceLoss {
    /// Returns `None` if the keyspace has nothing to do with the region.
    fn of(
        topology: &Topology,
        keyspace: &Keyspace,
        region: &str,
        gone: &BTreeSet<NodeId>,
    ) -> Option<Self> {
        let assignment = &topology.assignments[usize::from(keyspace.assignment)];
        let (rule, is_left) = (&assignment.replication, |node| !gone.contains(&node));
        let is_hit = |it: &&Replicas| it.voters().any(|holder| !is_left(holder.node));
        let hit: Vec<_> = assignment.partitions.iter().filter(is_hit).collect();
        let loses_home = matches!(&rule.serial, Serial::Home(home) if home == region);
        let loses_quorum = hit.iter().any(|it| !it.meets_every_quorum(is_left));
        let loss = match () {
            () if hit.is_empty() && !rule.regions.contains_key(region) => return None,
            () if hit.is_empty() => Loss::Nothing,
            () if loses_quorum && loses_home => Loss::Home,
            () if loses_quorum => Loss::Majority,
            () if rule.serial == Serial::Off => Loss::Local,
            () => Loss::BelowQuorum,
        };
        let empty = hit
            .iter()
            .filter(|it| !it.voters().any(|holder| is_left(holder.node)));
        Some(Self {
            name: keyspace.name.clone(),
            loss,
            empty: empty.count(),
            fresh_millis: None,
            loses_home,
        })
    }
}

/// Returns the settings that take a region out of a keyspace, or `None` if it does not name it.
fn without(
    topology: &Topology,
    keyspace: &Keyspace,
    region: &str,
) -> Option<(Vec<Setting>, RegionSettings)> {
    let rule = topology.replication(keyspace.id)?;
    let mut regions = rule.regions.clone();
    let lost = regions.remove(region)?;
    let (mut plain, mut regional) = (Vec::new(), RegionSettings::default());
    if matches!(&rule.serial, Serial::Home(home) if home == region) {
        regional.serial = Some(Serial::Global);
    }
    if regions.is_empty() {
        plain.push(Setting::Replicas(lost));
        return Some((plain, regional));
    }
    // A default level that names more replicas than are left would be refused.
    let left = regions.values().map(|count| usize::from(*count)).sum();
    let is_too_high = |level: Level| level.need(left) > left;
    plain.extend(is_too_high(keyspace.read_level).then_some(Setting::ReadLevel(Level::All)));
    plain.extend(is_too_high(keyspace.write_level).then_some(Setting::WriteLevel(Level::All)));
    regional.regions = Some(regions);
    Some((plain, regional))
}
