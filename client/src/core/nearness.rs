//! `Nearness`: in which region a client is, and how far the others are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_protocol::{Consistency, Level, NodeId, Operation, PreferenceList, Status, Topology};
use tokio::task::JoinSet;

use super::Core;
use crate::error::Error;
use crate::session::route::Route;
use crate::task::boxed;

/// A node is in the client's region for certain if its round trip is shorter. And another region
/// is nearer only if it is so by this much.
const NEAR: Duration = Duration::from_millis(5);
/// How many nodes of a region are dialled to measure it. Some may be down.
const PROBED: usize = 2;
/// How many nodes of its region a request at a local level may try. It has no far ones to fall back
/// on.
const LOCAL_CANDIDATES: usize = 6;
/// What the round trip to another region counts as if it is not measured. Nodes tell only their
/// round trip to a majority, and a level may need more than that.
pub(super) const LEAST_CROSSING: Duration = Duration::from_millis(100);

/// The regions, as a client sees them.
#[derive(Debug)]
pub(super) struct Nearness {
    own: String,
    /// The shortest round trip that was seen to each region.
    round_trips: BTreeMap<String, Duration>,
    /// The regions that were dialled to measure them.
    dialed: BTreeSet<String>,
}

impl Nearness {
    pub(super) fn new(topology: &Topology, contacted: NodeId) -> Self {
        let own = topology.member(contacted).map(|it| it.region.clone());
        Self {
            own: own.unwrap_or_default(),
            round_trips: BTreeMap::new(),
            dialed: BTreeSet::new(),
        }
    }

    pub(super) fn is_near(&self, topology: &Topology, node: NodeId) -> bool {
        topology
            .member(node)
            .is_some_and(|it| is_same(&it.region, &self.own))
    }
}

impl Core {
    pub(super) fn nearness(&self) -> MutexGuard<'_, Nearness> {
        self.nearness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn region(&self) -> String {
        self.nearness().own.clone()
    }

    pub(crate) fn set_region(&self, region: &str) {
        region.clone_into(&mut self.nearness().own);
    }

    /// Fails if a level needs a node of the client's region, and that has none any more.
    pub(crate) fn check_region(&self, consistency: Consistency) -> Result<(), Error> {
        if !consistency.is_local() {
            return Ok(());
        }
        let (topology, nearness) = (self.topology(), self.nearness());
        if topology.members.iter().any(|it| it.region == nearness.own) {
            return Ok(());
        }
        let message = format!(
            "no node is in this client's region {:?} any more: set another one",
            nearness.own
        );
        Err(Error::refused(Status::InvalidLevel, message))
    }

    /// Like [`check_region`](Self::check_region), but asks for a newer topology before it fails. A
    /// client that refuses all its requests gets no reply that announces the region's new nodes.
    pub(crate) async fn require_region(
        self: &Arc<Self>,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<(), Error> {
        if self.check_region(consistency).is_ok() {
            return Ok(());
        }
        let _ = self.refresh(self.topology().epoch, timeout / 2).await;
        self.check_region(consistency)
    }

    /// Finds the nearest region, if the contact point is far away. A nearer node connects in less
    /// time than that one has taken, so this waits no longer.
    pub(crate) async fn find_region(&self) {
        let topology = self.topology();
        let far = self.pool.live(self.contacted).map(|it| it.round_trip());
        let Some(far) = far.filter(|it| *it > NEAR && has_regions(&topology)) else {
            return;
        };
        let (own, mut dials) = (self.region(), JoinSet::new());
        for region in topology.regions().into_iter().filter(|it| **it != own) {
            let members = topology
                .members
                .iter()
                .filter(|it| it.region == region && it.weight > 0);
            for dial in members
                .take(PROBED)
                .filter_map(|it| self.dial(&self.pool, it.id))
            {
                dials.spawn(boxed(dial));
            }
        }
        let nearer = async {
            while let Some(dialed) = dials.join_next().await {
                if let Ok(Ok(connection)) = dialed
                    && connection.round_trip() + NEAR < far
                {
                    return topology.member(connection.node);
                }
            }
            None
        };
        if let Ok(Some(member)) = tokio::time::timeout(3 * far, nearer).await {
            self.set_region(&member.region);
        }
    }

    /// Lets a route begin with the nodes of the client's region, and continue with the nearest
    /// other ones. Returns the nodes, and how many of them are in the region. That is 0 in a
    /// cluster of one region.
    pub(super) fn near_first(
        &self,
        route: Route,
        topology: &Topology,
        consistency: Consistency,
    ) -> (Vec<NodeId>, usize) {
        if !has_regions(topology) {
            return (route.nodes, 0);
        }
        let mut nearness = self.nearness();
        let (replicas, others) = route.nodes.split_at(route.replicas);
        let (mut near, mut far): (Vec<_>, Vec<_>) = replicas
            .iter()
            .partition(|it| nearness.is_near(topology, **it));
        // Only a replica has a watermark. For all else, a node nearby is as fast as a far replica.
        let needs_replica = matches!(consistency, Consistency::Session | Consistency::Bounded(_));
        let fill = |near: &mut Vec<NodeId>, len| {
            let members = topology.members.iter().map(|it| it.id);
            for node in others.iter().copied().chain(members) {
                if near.len() < len && !near.contains(&node) && nearness.is_near(topology, node) {
                    near.push(node);
                }
            }
        };
        if !(needs_replica && near.is_empty()) {
            fill(&mut near, PROBED);
        }
        if consistency.is_local() {
            let count = near.len();
            fill(&mut near, LOCAL_CANDIDATES);
            return (near, count);
        }
        for member in far.iter().filter_map(|node| topology.member(*node)) {
            if !nearness.round_trips.contains_key(&member.region)
                && let Some(connection) = self.pool.live(member.id)
            {
                nearness
                    .round_trips
                    .insert(member.region.clone(), connection.round_trip());
            }
        }
        // A region that was never measured comes first, and so gets a connection.
        let distance = |node: &NodeId| nearness.round_trips.get(&topology.member(*node)?.region);
        far.sort_by_key(distance);
        let count = near.len();
        let others = others.iter().filter(|node| !near.contains(node));
        far.extend(others);
        near.append(&mut far);
        (near, count)
    }

    /// Returns the round trip to the farthest replica that an operation has to wait for. It is zero
    /// if those in the client's region are enough.
    pub(super) fn crossing(
        &self,
        operation: &Operation,
        consistency: Consistency,
        topology: &Topology,
    ) -> Duration {
        if !has_regions(topology) || consistency.is_local() {
            return Duration::ZERO;
        }
        let partition = topology.partition_of(operation.keyspace, operation.key.as_bytes());
        let Some(replicas) = topology.replicas(operation.keyspace, partition) else {
            return Duration::ZERO;
        };
        let PreferenceList { nodes, quorums, .. } = PreferenceList::new(replicas);
        let members = || nodes.iter().filter_map(|node| topology.member(*node));
        let times: Vec<Duration> = members()
            .map(|it| self.round_trip_to(&it.region, topology))
            .collect();
        let level = match consistency {
            Consistency::EachQuorum => Level::All,
            other => other.base_level(),
        };
        let is_enough = |time: &Duration| {
            let within = (0..times.len()).filter(|it| times[*it] <= *time).collect();
            match level {
                Level::All => false,
                Level::Count(count) if !operation.action.is_conditional() => {
                    let count = usize::from(count.get());
                    quorums.has(within, count) && within.len() >= count
                }
                _ => quorums.is_quorum(within),
            }
        };
        let nearest = times.iter().copied().filter(is_enough).min();
        let crossing = nearest.or(times.iter().copied().max()).unwrap_or_default();
        // A connection to another region is worth making only if the nodes' estimate is too low.
        if crossing > self.session().clock().quorum_round_trip(self.contacted) {
            members().for_each(|it| self.measure(&it.region, topology));
        }
        crossing
    }

    /// Returns the round trip to a region, which is zero for the client's own.
    fn round_trip_to(&self, region: &str, topology: &Topology) -> Duration {
        let mut nearness = self.nearness();
        if region == nearness.own {
            return Duration::ZERO;
        }
        if let Some(known) = nearness.round_trips.get(region) {
            return *known;
        }
        let mut members = topology.members.iter().filter(|it| it.region == region);
        let Some(connection) = members.find_map(|it| self.pool.live(it.id)) else {
            return LEAST_CROSSING;
        };
        let measured = connection.shortest_round_trip();
        nearness.round_trips.insert(region.to_owned(), measured);
        measured
    }

    /// Dials another region whose round trip is not known, once. No request waits for that.
    fn measure(&self, region: &str, topology: &Topology) {
        let mut nearness = self.nearness();
        let is_known = region == nearness.own || nearness.round_trips.contains_key(region);
        if !is_known && nearness.dialed.insert(region.to_owned()) {
            let members = topology.members.iter().filter(|it| it.region == region);
            for member in members.take(PROBED) {
                drop(self.dial(&self.pool, member.id));
            }
        }
    }
}

pub(super) fn has_regions(topology: &Topology) -> bool {
    let first = &topology.members[0].region;
    topology
        .members
        .iter()
        .any(|member| !is_same(&member.region, first))
}

/// Compares names. With AVX-512, `memcmp` is slow on the dangling pointer of an empty one.
fn is_same(one: &str, other: &str) -> bool {
    one.len() == other.len() && (one.is_empty() || one == other)
}
