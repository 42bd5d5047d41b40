//! [`Survey`]: the state of each region, and what depends on it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::{Client, KeyspaceRepair, NodeId};
use dunlin_protocol::{
    Keyspace, KeyspaceId, Member, Replicas, Serial, Tokens, Topology, availability,
};

use super::{AdminError, Lags, Statuses};

/// How long the node that was contacted has to answer, before any other one is asked.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);

/// All regions, as the nodes see them that one node reaches.
#[derive(Debug)]
#[non_exhaustive]
pub struct Survey {
    /// That node.
    pub by: NodeId,
    /// The regions, in the order of their names.
    pub regions: Vec<Region>,
    /// Sentences on what an operator may want to change.
    pub warnings: Vec<String>,
}

/// The state of a region.
#[derive(Debug)]
#[non_exhaustive]
pub struct Region {
    /// Its name.
    pub name: String,
    /// Its members.
    pub nodes: BTreeSet<NodeId>,
    /// Those that have answered.
    pub alive: BTreeSet<NodeId>,
    /// Those of weight 0.
    pub witnesses: BTreeSet<NodeId>,
    /// Those that keep the topology.
    pub keepers: BTreeSet<NodeId>,
    /// The keyspaces that have replicas there, once all partitions have moved.
    pub shares: Vec<Share>,
    /// Writes at a quorum that are older than this many milliseconds are on all its replicas that
    /// answer. `None` if one of them does not know.
    pub fresh_millis: Option<u64>,
    /// The same for writes at any level.
    pub complete_millis: Option<u64>,
    /// The median round trip to each other region that it reaches.
    pub round_trips: BTreeMap<String, Duration>,
}

/// What a region has of a keyspace.
#[derive(Debug)]
#[non_exhaustive]
pub struct Share {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The lowest number of replicas that a key has there.
    pub least: usize,
    /// The highest number.
    pub most: usize,
    /// Whether the region is the home of the keyspace.
    pub is_home: bool,
}

impl Survey {
    /// Asks the nodes that are thought alive, so that a region that is down costs no time.
    pub async fn take(client: &Client, timeout: Duration) -> Result<Self, AdminError> {
        let first = client.status_of(client.contacted_node(), timeout.min(FIRST_TIMEOUT));
        let mut seen = match first.await {
            Ok(seen) => seen,
            Err(_) => client.status().await?,
        };
        let (by, mut topology) = (seen.node, client.topology());
        if topology.epoch < seen.epoch {
            topology = client.refresh_topology().await?;
        }
        seen.members.retain(|member| member.alive);
        let alive = seen.members.iter().map(|member| member.node).collect();
        let (statuses, lags) = tokio::join!(
            Statuses::ask(client, seen, timeout),
            Lags::ask(client, alive, timeout)
        );
        let statuses = statuses?;
        let regions = topology.regions().into_iter();
        let regions = regions.map(|name| Region::of(name, &topology, &statuses, &lags));
        let regions: Vec<_> = regions.collect();
        let mut warnings = Vec::new();
        if !topology
            .keepers
            .has_quorum(|node| statuses.is_working(node))
        {
            warnings.push(format!(
                "node {by} reaches no majority of the keepers, so members and keyspaces cannot be changed now"
            ));
        }
        warnings.extend(dependencies(&topology));
        warnings.extend(without_tokens(&topology));
        warnings.extend(topology.suspension().map(ToString::to_string));
        warnings.extend(shortfalls(&topology, topology.live_keyspaces()));
        Ok(Self {
            by,
            regions,
            warnings,
        })
    }
}

impl Region {
    fn of(name: &str, topology: &Topology, statuses: &Statuses, lags: &Lags) -> Self {
        let nodes = members_of(topology, name, |_| true);
        let answers = statuses.answering().filter(|it| nodes.contains(&it.node));
        let mut samples = BTreeMap::<&str, Vec<u32>>::new();
        for peer in answers.clone().flat_map(|it| &it.members) {
            if peer.alive && peer.region != name && peer.round_trip_micros > 0 {
                samples
                    .entry(&peer.region)
                    .or_default()
                    .push(peer.round_trip_micros);
            }
        }
        let median = |(region, mut micros): (&str, Vec<u32>)| {
            micros.sort_unstable();
            (
                region.to_owned(),
                Duration::from_micros(micros[micros.len() / 2].into()),
            )
        };
        let worst = |lag: fn(&KeyspaceRepair) -> Option<u64>| {
            let told = nodes.iter().filter_map(|node| lags.of(*node));
            let all: Option<Vec<u64>> = told.flat_map(|it| &it.keyspaces).map(lag).collect();
            all?.into_iter().max()
        };
        let share = |keyspace: &Keyspace| {
            let assignment = &topology.assignments[usize::from(keyspace.assignment)];
            let here = |it: &Replicas| {
                it.target()
                    .iter()
                    .filter(|h| nodes.contains(&h.node))
                    .count()
            };
            let counts = assignment.partitions.iter().map(here);
            Some(Share {
                keyspace: keyspace.name.clone(),
                least: counts.clone().min()?,
                most: counts.max().filter(|most| *most > 0)?,
                is_home: matches!(&assignment.replication.serial, Serial::Home(it) if it == name),
            })
        };
        let keepers = topology.keepers.target().iter().map(|holder| holder.node);
        Self {
            name: name.to_owned(),
            alive: answers.map(|it| it.node).collect(),
            witnesses: members_of(topology, name, |member| member.weight == 0),
            keepers: keepers.filter(|node| nodes.contains(node)).collect(),
            shares: topology.live_keyspaces().filter_map(share).collect(),
            fresh_millis: worst(|it| it.fresh_millis),
            complete_millis: worst(|it| it.complete_millis),
            round_trips: samples.into_iter().map(median).collect(),
            nodes,
        }
    }
}

/// Returns the members of a region that `is_wanted` accepts.
pub(super) fn members_of(
    topology: &Topology,
    region: &str,
    is_wanted: impl Fn(&Member) -> bool,
) -> BTreeSet<NodeId> {
    let members = topology
        .members
        .iter()
        .filter(|it| it.region == region && is_wanted(it));
    members.map(|member| member.id).collect()
}

/// Says for each region what the cluster as a whole cannot do without it, once all has moved.
pub(super) fn dependencies(topology: &Topology) -> Vec<String> {
    let regions: BTreeSet<&str> = topology.staying().map(|it| it.region.as_str()).collect();
    let mut sentences = Vec::new();
    for region in regions
        .iter()
        .filter(|_| regions.len() > 1 && topology.suspension().is_none())
    {
        let nodes = members_of(topology, region, |it| !it.is_leaving);
        let needs_it = |replicas: &Replicas| {
            let there = replicas
                .target()
                .iter()
                .filter(|it| nodes.contains(&it.node));
            2 * there.count() >= replicas.target().len()
        };
        if needs_it(&topology.keepers) {
            sentences.push(format!(
                "without the region {region:?}, members and keyspaces cannot be changed. Add a witness in a third region: `dunlin node invite --witness HOST`"
            ));
        } else if 2 * nodes.len() >= topology.staying().count() {
            sentences.push(format!(
                "the region {region:?} has half of all nodes or more. Without it, nodes that restart serve no serial operations and change no members. Add nodes or witnesses elsewhere"
            ));
        }
        if records(topology).any(needs_it) {
            sentences.push(format!(
                "without the region {region:?}, tokens or invitations cannot be changed. With a witness in a third region, run `dunlin keyspace alter system --survive region`"
            ));
        }
    }
    sentences
}

/// The replicas of the records in `system`.
fn records(topology: &Topology) -> impl Iterator<Item = &Replicas> {
    let keys = dunlin_protocol::system::WRITABLE.into_iter();
    keys.filter_map(|key| replicas_of(topology, key))
}

fn replicas_of<'a>(topology: &'a Topology, key: &[u8]) -> Option<&'a Replicas> {
    topology.replicas(
        KeyspaceId::SYSTEM,
        topology.partition_of(KeyspaceId::SYSTEM, key),
    )
}

/// Names the regions that hold data, and could not check a token on their own.
fn without_tokens(topology: &Topology) -> impl Iterator<Item = String> {
    let holders = replicas_of(topology, Tokens::KEY).map_or(&[][..], Replicas::target);
    let lacks = move |region: &&str| {
        let nodes = members_of(topology, region, |it| it.weight > 0 && !it.is_leaving);
        !nodes.is_empty() && !holders.iter().any(|it| nodes.contains(&it.node))
    };
    topology.regions().into_iter().filter(lacks).map(|region| {
        format!(
            "the region {region:?} has no replica of the tokens, which HTTP needs while it is cut off. Name it in `dunlin keyspace alter system --replicas`"
        )
    })
}

/// Names the keyspaces that want more replicas than a region or the cluster has nodes.
pub fn shortfalls<'a>(
    topology: &Topology,
    keyspaces: impl IntoIterator<Item = &'a Keyspace>,
) -> Vec<String> {
    availability::shortfalls(topology, &Vec::from_iter(keyspaces))
}
