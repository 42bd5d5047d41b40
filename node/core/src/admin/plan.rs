//! [`Plan`]: what a change of the members would move.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_client::NodeId;
use dunlin_membership::{Chore, name_keyspaces, next_topology, plan};
use dunlin_protocol::{Change, DataId, Keyspace, Member, Replicas, Topology, Version};
use serde::{Deserialize, Serialize};

use super::regions::{dependencies, shortfalls};
use super::{AdminError, Obstacles, Statuses};
use crate::config::{BLOCK_KEY_BYTES, LISTED_KEY_BYTES, host_of};

/// The share of a member that names none. It is the default of founders, too.
const WEIGHT: u16 = 256;

/// Where a new node is, and its share of the data. Invitations store it.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Site {
    /// Its region.
    pub region: Option<String>,
    /// Its zone.
    pub zone: Option<String>,
    /// Its machine. The default is the host in its address.
    pub host: Option<String>,
    /// Its share of the data, relative to the other nodes.
    pub weight: Option<u16>,
}

impl Site {
    /// Names the region of a new node that replaces none, so that a forgotten option never creates
    /// an unnamed region. Fails if the cluster has several named regions to choose from.
    pub fn within(mut self, topology: &Topology) -> Result<Self, AdminError> {
        match *topology.regions() {
            _ if self.region.is_some() => {}
            [] | ["", ..] => {}
            [only] => self.region = Some(only.to_owned()),
            ref several => {
                return Err(AdminError::InvalidChange(format!(
                    "the cluster has the regions {several:?}: name the new node's region with --region"
                )));
            }
        }
        Ok(self)
    }

    /// Returns the new member, for which the cluster chooses the id. What was not named is as in
    /// `like`.
    pub fn member(self, address: &str, data: DataId, like: Option<&Member>) -> Member {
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

/// What a change of the members would move.
#[derive(Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The topology that follows.
    pub next: Topology,
    /// The members before and after the change, in the order of their ids.
    pub nodes: Vec<Load>,
    /// The number of replicas that are copied.
    pub replicas: u64,
    /// About how many bytes they have.
    pub bytes: u64,
    /// How long the node that gets most needs at least, under client load.
    pub time: Duration,
    /// The members that have not run yet.
    new: BTreeSet<NodeId>,
    /// What the change means for the regions.
    notes: Vec<String>,
}

/// The number of replicas that a node holds before and after the change.
#[derive(Debug)]
#[non_exhaustive]
pub struct Load {
    /// The node.
    pub member: Member,
    /// Its replicas before the change.
    pub before: u64,
    /// Its replicas after it.
    pub after: u64,
}

impl Plan {
    /// Plans a change without making it. `statuses` tell how much data there is.
    pub fn new(
        topology: &Topology,
        change: &Change,
        statuses: &Statuses,
    ) -> Result<Self, AdminError> {
        Self::of_changes(topology, std::slice::from_ref(change), statuses)
    }

    /// Plans the join of a machine with so many nodes. The first one replaces `gone`.
    pub fn of_machine(
        topology: &Topology,
        site: &Site,
        nodes: u16,
        gone: Option<NodeId>,
        statuses: &Statuses,
    ) -> Result<Self, AdminError> {
        let like = gone.and_then(|gone| topology.member(gone));
        let change = |at: u16| {
            // The machine names its address when it joins. The plan does not depend on it.
            let address = format!("new-node:{}", 7_400 + u32::from(at));
            let by = site.clone().member(&address, DataId((1 + at).into()), like);
            match gone.filter(|_| at == 0) {
                Some(gone) => Change::Replace { gone, by },
                None => Change::Join(by),
            }
        };
        Self::of_changes(topology, &Vec::from_iter((0..nodes).map(change)), statuses)
    }

    fn of_changes(
        topology: &Topology,
        changes: &[Change],
        statuses: &Statuses,
    ) -> Result<Self, AdminError> {
        let refused = |e: &dyn ToString| AdminError::InvalidChange(e.to_string());
        let mut next = topology.clone();
        for change in changes {
            let changed = next_topology(&next, change).map_err(|e| refused(&e))?;
            next = changed.unwrap_or(next);
        }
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
        let answering = statuses.answering();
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
        let moved_keys = keys.saturating_mul(most) / held.max(1);
        let work = size(most)
            .saturating_add(moved_keys.saturating_mul(key_bytes(topology, statuses.version)));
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
        let has_run =
            |node| topology.member(node).is_some() && !topology.newcomers.contains_key(&node);
        let members = next.members.iter().map(|member| member.id);
        Ok(Self {
            new: members.filter(|node| !has_run(*node)).collect(),
            notes: notes(topology, &next),
            nodes,
            replicas,
            bytes: size(replicas),
            time: Duration::from_secs(seconds),
            next,
        })
    }

    /// What would keep the change from ending if only these nodes, and the new ones, were alive.
    pub fn obstacles(&self, is_alive: impl Fn(NodeId) -> bool) -> Obstacles {
        Obstacles::of(&self.next, |node| {
            is_alive(node) || self.new.contains(&node)
        })
        .lasting()
    }

    /// Sentences on what the change means for the regions, as far as that may come as a surprise.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The keyspaces that have this number of replicas in the end, none of which is a follower.
    pub fn keyspaces_with(&self, replicas: usize) -> Vec<String> {
        let has = |keyspace: &&Keyspace| {
            let partitions = &self.next.assignments[usize::from(keyspace.assignment)].partitions;
            partitions
                .iter()
                .any(|it| it.target().len() == replicas && deciding(it) == replicas)
        };
        let keyspaces = self.next.live_keyspaces().filter(has);
        keyspaces.map(|keyspace| keyspace.name.clone()).collect()
    }
}

/// Returns what each moved key counts for the rate. Without blocks, a majority lists it.
fn key_bytes(topology: &Topology, version: Version) -> u64 {
    if version >= Version::BLOCKS {
        return BLOCK_KEY_BYTES;
    }
    let firsts = topology
        .assignments
        .iter()
        .filter_map(|it| it.partitions.first());
    let majority = firsts.map(deciding).max().unwrap_or_default() as u64 / 2 + 1;
    majority * LISTED_KEY_BYTES
}

fn notes(before: &Topology, after: &Topology) -> Vec<String> {
    let known = before.regions();
    let new = after.regions().into_iter().filter(|it| !known.contains(it));
    let begins = |name| match name {
        "" => format!(
            "the node has no region, which counts as one more beside {known:?}: name it with --region"
        ),
        name => format!("this creates the region {name:?}, in addition to {known:?}"),
    };
    let mut notes: Vec<String> = new.map(begins).collect();
    let risks = |topology: &Topology| {
        let mut risks = shortfalls(topology, topology.live_keyspaces());
        let enlisted = Chore::EnlistWitness.next_topology(topology).ok().flatten();
        risks.extend(dependencies(enlisted.as_ref().unwrap_or(topology)));
        risks.extend(small_homes(topology));
        risks
    };
    let old = risks(before);
    notes.extend(risks(after).into_iter().filter(|it| !old.contains(it)));
    notes
}

/// Names the keyspaces whose quorum needs every replica of the home, although they have followers.
fn small_homes(topology: &Topology) -> Option<String> {
    let is_small = |it: &Replicas| deciding(it) <= 2 && deciding(it) < it.target().len();
    let has_small = |keyspace: &&Keyspace| {
        let assignment = &topology.assignments[usize::from(keyspace.assignment)];
        assignment.partitions.iter().any(is_small)
    };
    let keyspaces = topology.live_keyspaces().filter(has_small);
    let names: Vec<_> = keyspaces.map(|it| it.name.clone()).collect();
    (!names.is_empty()).then(|| {
        let names = name_keyspaces(&names);
        format!("in {names}, the home has fewer than 3 replicas, and a quorum needs all of them")
    })
}

/// The number of replicas that count for a quorum in the end.
fn deciding(replicas: &Replicas) -> usize {
    replicas.target().len() - replicas.followers().len()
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
