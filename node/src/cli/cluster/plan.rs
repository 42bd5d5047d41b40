//! [`Plan`]: what a change of the members would move.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_client::NodeId;
use dunlin_membership::{Losses, next_topology, plan};
use dunlin_node::config::{LISTED_KEY_BYTES, host_of};
use dunlin_protocol::{Change, DataId, Keyspace, Member, Replicas, Status, Topology};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Answers, Obstacles, or_dash};
use crate::cli::failure::Failure;
use crate::cli::output::{Output, counted, human_bytes};

/// The share of a member that names none. It is the default of founders, too.
const WEIGHT: u16 = 256;

#[derive(clap::Args, Debug)]
pub(crate) struct RawPlace {
    /// Region of the new node
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Zone of the new node. The replicas of a key are spread over zones
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// Machine of the new node. The replicas of a key are spread over machines, too [default: the
    /// host in its address]
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// Share of the data, relative to the other nodes [default: 256]
    #[arg(long, value_name = "N")]
    weight: Option<u16>,
}

/// Where a new node is, and its share of the data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Place {
    region: Option<String>,
    zone: Option<String>,
    host: Option<String>,
    weight: Option<u16>,
}

impl TryFrom<RawPlace> for Place {
    type Error = Failure;

    fn try_from(raw: RawPlace) -> Result<Self, Failure> {
        let RawPlace {
            region,
            zone,
            host,
            weight,
        } = raw;
        if weight == Some(0) {
            return Err(Failure::usage("--weight must be at least 1"));
        }
        Ok(Self {
            region,
            zone,
            host,
            weight,
        })
    }
}

impl Place {
    /// Returns the new member, for which the cluster chooses the id. What was not named is as in
    /// `like`.
    pub(crate) fn member(self, address: &str, data: DataId, like: Option<&Member>) -> Member {
        let region = self.region.or_else(|| like.map(|m| m.region.clone()));
        let zone = self.zone.or_else(|| like.map(|m| m.zone.clone()));
        Member {
            id: NodeId(0),
            address: address.to_owned(),
            region: region.unwrap_or_default(),
            zone: zone.unwrap_or_default(),
            host: self.host.unwrap_or_else(|| host_of(address).to_owned()),
            weight: self.weight.or(like.map(|m| m.weight)).unwrap_or(WEIGHT),
            data,
            is_leaving: false,
        }
    }
}

pub(crate) fn node_id(what: &str, id: u64) -> Result<NodeId, Failure> {
    match id {
        0 => Err(Failure::usage(format!("{what}: node ids begin at 1"))),
        id => Ok(NodeId(id)),
    }
}

/// What a change of the members would move.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The topology that follows.
    next: Topology,
    nodes: Vec<Load>,
    /// The number of replicas that are copied.
    replicas: u64,
    /// About how many bytes they have.
    bytes: u64,
    /// How long the node that gets most needs at least.
    time: Duration,
}

/// The number of replicas that a node holds before and after the change.
#[derive(Debug)]
struct Load {
    member: Member,
    before: u64,
    after: u64,
}

impl Plan {
    /// `answers` tell how much data there is.
    pub(crate) fn new(
        topology: &Topology,
        change: &Change,
        answers: &Answers,
    ) -> Result<Self, Failure> {
        let refused = |e: &dyn ToString| Failure::new(Status::InvalidArgument, e.to_string());
        let next = next_topology(topology, change).map_err(|e| refused(&e))?;
        let next = next.unwrap_or_else(|| topology.clone());
        // A new node gets its share once it runs.
        let new = next.newcomers.keys().copied();
        let new = new.filter(|node| !topology.newcomers.contains_key(node));
        let settling = next_topology(&next, &Change::Settle(new.collect()));
        let next = settling.map_err(|e| refused(&e))?.unwrap_or(next);
        let (mut got, mut before, mut after) = Default::default();
        for (old, new) in topology.assignments.iter().zip(&next.assignments) {
            let (old, new) = (targets(&old.partitions), targets(&new.partitions));
            count(old.iter().flatten(), &mut before);
            count(new.iter().flatten(), &mut after);
            let moves = plan(&old, &new);
            count(moves.iter().filter_map(|m| m.to.as_ref()), &mut got);
        }
        let answering = answers.values().filter_map(|a| a.as_ref().ok());
        // A new node probably has the settings of the others.
        let rate = answering.clone().map(|own| own.copy_rate).min();
        let (mut bytes, mut keys, mut held) = (0, 0, 0);
        for own in answering {
            bytes += own.disk_bytes;
            keys += own.keys;
            held += of(&before, own.node);
        }
        let size = |replicas: u64| bytes.saturating_mul(replicas) / held.max(1);
        let most = got.values().copied().max().unwrap_or_default();
        // A majority of the old replicas lists its keys to the new one.
        let factors = topology.assignments.iter().map(|of| u64::from(of.factor));
        let majority = factors.max().unwrap_or_default() / 2 + 1;
        let listed = keys.saturating_mul(most) / held.max(1) * majority;
        let work = size(most).saturating_add(listed.saturating_mul(LISTED_KEY_BYTES));
        let seconds = work.div_ceil(rate.unwrap_or_default().max(1));
        let known = topology.members.iter();
        let known = known.filter(|m| next.member(m.id).is_none());
        let mut nodes: Vec<_> = known.chain(&next.members).collect();
        nodes.sort_unstable_by_key(|m| m.id);
        let nodes = nodes.into_iter().map(|member| Load {
            before: of(&before, member.id),
            after: of(&after, member.id),
            member: member.clone(),
        });
        let (nodes, replicas) = (nodes.collect(), got.values().sum());
        Ok(Self {
            nodes,
            replicas,
            bytes: size(replicas),
            time: Duration::from_secs(seconds),
            next,
        })
    }

    /// Returns how many partitions would have no quorum if only these nodes were alive, now or once
    /// the old replicas are gone.
    pub(crate) fn without_quorum(&self, is_alive: impl Fn(NodeId) -> bool) -> usize {
        Losses::with_only(&self.next, is_alive).missing_quorums()
    }

    /// Whether the members that keep the topology would have no quorum with only these nodes.
    pub(crate) fn lacks_keepers(&self, is_alive: impl Fn(NodeId) -> bool) -> bool {
        !self.next.keepers.has_quorum(is_alive)
    }

    /// What would keep the change from ending if only these nodes, and the new ones, were alive.
    pub(crate) fn obstacles(&self, is_alive: impl Fn(NodeId) -> bool) -> Obstacles {
        let is_new = |node| {
            self.nodes
                .iter()
                .any(|it| it.member.id == node && it.before == 0)
        };
        Obstacles::of(&self.next, |node| is_alive(node) || is_new(node)).lasting()
    }

    /// The keyspaces that have this number of replicas in the end.
    pub(crate) fn keyspaces_with(&self, replicas: usize) -> Vec<String> {
        let has = |keyspace: &&Keyspace| {
            let partitions = &self.next.assignments[usize::from(keyspace.assignment)].partitions;
            partitions.iter().any(|it| it.target().len() == replicas)
        };
        let keyspaces = self.next.live_keyspaces().filter(has);
        keyspaces.map(|keyspace| keyspace.name.clone()).collect()
    }

    /// Says in one line what moves.
    pub(crate) fn summary(&self) -> String {
        if self.replicas == 0 {
            return "no data has to be copied".to_owned();
        }
        let (is, they) = match self.replicas {
            1 => ("is", "it"),
            _ => ("are", "they"),
        };
        format!(
            "{} {is} copied: {they} may have {} in all, and it takes at least {} s",
            counted(self.replicas, "replica"),
            human_bytes(self.bytes),
            self.time.as_secs().max(1),
        )
    }

    /// Prints how the replicas are spread before and after the change.
    pub(crate) fn print(&self, output: &mut Output) -> Result<(), Failure> {
        let rows = self.nodes.iter().map(|load| {
            let Load {
                member,
                before,
                after,
            } = load;
            [
                member.id.to_string(),
                member.address.clone(),
                or_dash(&member.region),
                or_dash(&member.zone),
                before.to_string(),
                after.to_string(),
            ]
        });
        output.table(
            ["NODE", "ADDRESS", "REGION", "ZONE", "REPLICAS", "THEN"],
            &rows.collect::<Vec<_>>(),
        )?;
        output.line(self.summary())
    }

    /// The same for machines.
    pub(crate) fn facts(&self) -> Map<String, Value> {
        let nodes = self.nodes.iter().map(|load| {
            json!({
                "node": load.member.id.0,
                "address": load.member.address,
                "replicas": load.before,
                "then": load.after,
            })
        });
        let mut facts = Map::new();
        facts.insert("copied_replicas".to_owned(), self.replicas.into());
        facts.insert("copied_bytes".to_owned(), self.bytes.into());
        facts.insert("seconds".to_owned(), self.time.as_secs().into());
        facts.insert("members".to_owned(), nodes.collect());
        facts
    }
}

/// The nodes that hold each partition in the end.
fn targets(partitions: &[Replicas]) -> Vec<Vec<NodeId>> {
    let nodes = |r: &Replicas| r.target().iter().map(|holder| holder.node).collect();
    partitions.iter().map(nodes).collect()
}

fn count<'a>(nodes: impl Iterator<Item = &'a NodeId>, counts: &mut BTreeMap<NodeId, u64>) {
    for node in nodes {
        *counts.entry(*node).or_default() += 1;
    }
}

fn of(counts: &BTreeMap<NodeId, u64>, node: NodeId) -> u64 {
    counts.get(&node).copied().unwrap_or_default()
}
