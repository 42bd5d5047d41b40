//! [`Soundness`]: which replicas are damaged or down, and what can be done about it
//! (docs/protocol.md 2.5).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_membership::{Chore, can_do_without, can_renew};
use dunlin_protocol::Serial;
use dunlin_protocol::{Moving, NodeId, PartitionId, Replicas, Tick, Topology};

use crate::core::peers::Peers;

/// A member that is alive repeats the report of its damage several times within this.
pub(super) const REPORTED_WITHIN: Duration = Duration::from_secs(3);
/// How long a member that leaves has to be down before partitions continue without it.
const GONE_AFTER: Duration = Duration::from_secs(10);

/// An assignment, and a partition of it.
type Place = (u16, PartitionId);

/// What the members have reported of their damage, and since when they are alive or down.
#[derive(Default)]
pub(crate) struct Soundness {
    damaged: BTreeMap<Place, BTreeMap<NodeId, Report>>,
    /// Whether each member is alive, and since when that is so.
    members: BTreeMap<NodeId, (bool, Tick)>,
    /// The live members that take no writes: whether each is stuck, and since when that is so.
    sick: BTreeMap<NodeId, (bool, Tick)>,
}

/// A member's reports of its damage in one partition.
struct Report {
    moving: Moving,
    first: Tick,
    last: Tick,
}

/// What becomes of a damaged replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Prospect {
    /// It begins anew, and copies from the others.
    Heals,
    /// It heals once these members are alive.
    Waits(BTreeSet<NodeId>),
    /// Too few healthy replicas are left. Only an operator can give up what may be lost.
    Stuck,
}

impl Soundness {
    /// Notes that a member has damaged data of these partitions.
    pub(super) fn report(&mut self, node: NodeId, partitions: &[Moving], now: Tick) {
        for moving in partitions {
            let of = self.damaged.entry(place_of(*moving)).or_default();
            let report = of.entry(node).or_insert(Report {
                moving: *moving,
                first: now,
                last: now,
            });
            (report.moving, report.last) = (*moving, now);
        }
    }

    /// Notes who is alive, and forgets the reports that were not repeated. Call it every round.
    pub(super) fn refresh(&mut self, topology: &Topology, peers: &Peers, now: Tick) {
        let state = |node: NodeId| {
            let is_alive = peers.is_alive(node);
            let known = self.members.get(&node).filter(|(was, _)| *was == is_alive);
            (node, known.copied().unwrap_or((is_alive, now)))
        };
        self.members = topology.members.iter().map(|m| state(m.id)).collect();
        let is_sick = |node: &&NodeId| peers.is_alive(**node) && !peers.takes_writes(**node);
        let sickness = |node: &NodeId| {
            let is_stuck = !peers.is_working(*node);
            let known = self.sick.get(node).filter(|(was, _)| *was == is_stuck);
            (*node, known.copied().unwrap_or((is_stuck, now)))
        };
        self.sick = self.members.keys().filter(is_sick).map(sickness).collect();
        self.damaged.retain(|_, of| {
            // Silence withdraws no report: a member that hangs counts as alive for some seconds.
            of.retain(|node, report| {
                let due = report.last + REPORTED_WITHIN;
                now < due || peers.is_silent_since(*node, due)
            });
            !of.is_empty()
        });
    }

    /// Whether a member has reported damage of the replica that it is now.
    pub(super) fn is_damaged(&self, node: NodeId, moving: Moving, replicas: &Replicas) -> bool {
        let report = self.damaged.get(&place_of(moving));
        let report = report.and_then(|of| of.get(&node));
        let since = replicas.since(node);
        report.is_some_and(|report| since.is_some_and(|since| since <= report.moving.number))
    }

    /// The members that are down, and since when.
    pub(crate) fn down(&self) -> impl Iterator<Item = (NodeId, Tick)> {
        let down = self.members.iter().filter(|(_, (is_alive, _))| !is_alive);
        down.map(|(node, (_, since))| (*node, *since))
    }

    /// Whether a member works, and has been alive for long enough to report damage.
    fn is_reliable(&self, node: NodeId, now: Tick) -> bool {
        self.has_been(node, true, REPORTED_WITHIN, now) && !self.is_stuck(node, Duration::ZERO, now)
    }

    fn is_stuck(&self, node: NodeId, time: Duration, now: Tick) -> bool {
        (self.sick.get(&node))
            .is_some_and(|(is_stuck, since)| *is_stuck && now.since(*since) >= time)
    }

    /// Whether a member has fallen sick so recently that others may not know it.
    pub(super) fn is_newly_sick(&self, node: NodeId, now: Tick) -> bool {
        (self.sick.get(&node)).is_some_and(|(_, since)| now.since(*since) < REPORTED_WITHIN)
    }

    /// Whether a member has been alive, or down, for this long.
    fn has_been(&self, node: NodeId, is_alive: bool, time: Duration, now: Tick) -> bool {
        let state = self.members.get(&node);
        state.is_some_and(|(was, since)| *was == is_alive && now.since(*since) >= time)
    }

    /// Returns what becomes of the damaged replica that `node` has of a partition.
    pub(crate) fn prospect(
        &self,
        node: NodeId,
        moving: Moving,
        topology: &Topology,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Prospect {
        let Some(replicas) = topology.replicas_at(moving) else {
            return Prospect::Heals;
        };
        let is_enough_without = |absent: &BTreeSet<NodeId>| {
            let is_healthy = |other| {
                other != node
                    && !absent.contains(&other)
                    && !self.is_damaged(other, moving, replicas)
            };
            match moving.assignment {
                // They have to decide the renewal themselves.
                Moving::KEEPERS => replicas.has_quorum(is_healthy),
                _ => can_renew(topology, moving, node, is_healthy),
            }
        };
        let holders = replicas.voters().chain(replicas.target());
        let down = BTreeSet::from_iter(holders.map(|it| it.node).filter(|n| !is_alive(*n)));
        // A member that is being replaced may never return, and may be waiting for this replica.
        let is_leaving = |it: &NodeId| topology.member(*it).is_some_and(|it| it.is_leaving);
        if !is_enough_without(&BTreeSet::new()) {
            Prospect::Stuck
        } else if down.iter().all(is_leaving) && is_enough_without(&down) {
            Prospect::Heals
        } else {
            Prospect::Waits(down)
        }
    }

    /// The damaged replicas that may forget what they hold, by member: all others have been alive
    /// for long enough to report damage, and the healthy ones have all that a quorum confirmed.
    pub(super) fn renewable(
        &self,
        topology: &Topology,
        now: Tick,
    ) -> BTreeMap<NodeId, Vec<Moving>> {
        let is_alive = |node| self.is_reliable(node, now);
        let mut renewable = BTreeMap::<_, Vec<Moving>>::new();
        for (node, report) in self.damaged.values().flatten() {
            let prospect = self.prospect(*node, report.moving, topology, is_alive);
            // A member stops reporting when a check has cleared its replica.
            let is_current = now.since(report.last) < REPORTED_WITHIN / 2;
            let has_lasted = is_current && now.since(report.first) >= REPORTED_WITHIN;
            if prospect == Prospect::Heals && has_lasted {
                renewable.entry(*node).or_default().push(report.moving);
            }
        }
        renewable
    }

    /// Whether the keepers that are alive and healthy are no quorum.
    pub(super) fn lacks_keepers(&self, topology: &Topology, peers: &Peers) -> bool {
        let keepers = &topology.keepers;
        let moving = Moving {
            assignment: Moving::KEEPERS,
            partition: topology.own_partition(),
            number: keepers.number,
        };
        !keepers.has_quorum(|node| peers.is_alive(node) && !self.is_damaged(node, moving, keepers))
    }

    /// The damaged replicas of a member that cannot heal.
    pub(crate) fn stuck(&self, node: NodeId, topology: &Topology) -> Vec<Moving> {
        let own = self
            .damaged
            .values()
            .filter_map(|of| Some(of.get(&node)?.moving));
        own.filter(|it| self.prospect(node, *it, topology, |_| true) == Prospect::Stuck)
            .collect()
    }

    /// The replicas that a member is copying, and whose healthy sources may lack acknowledged
    /// writes without the members `gone`.
    pub(super) fn stranded(
        &self,
        node: NodeId,
        gone: &[NodeId],
        topology: &Topology,
    ) -> Vec<Moving> {
        let mut stranded = Vec::new();
        for (assignment, of) in (0..).zip(&topology.assignments) {
            for (partition, replicas) in topology.partitioning.all().zip(&of.partitions) {
                let moving = Moving {
                    assignment,
                    partition,
                    number: replicas.number,
                };
                let is_source = |it| {
                    it != node && !gone.contains(&it) && !self.is_damaged(it, moving, replicas)
                };
                if replicas.is_copying(node) && !can_renew(topology, moving, node, is_source) {
                    stranded.push(moving);
                }
            }
        }
        stranded
    }

    /// The partitions of which `node` has a replica, and only others have reported damage.
    pub(crate) fn sources(&self, node: NodeId, topology: &Topology) -> BTreeSet<PartitionId> {
        let is_held = |moving: &Moving| {
            let replicas = topology.replicas_at(*moving);
            replicas.is_some_and(|it| it.since(node).is_some())
        };
        let others = self.damaged.values().filter(|of| !of.contains_key(&node));
        let reported = others.flat_map(|of| of.values()).map(|it| it.moving);
        reported.filter(is_held).map(|it| it.partition).collect()
    }

    /// Returns the chore that gives partitions a quorum again which lack it only because members
    /// that leave are down or stuck, if there are any. Where regions confirm writes locally,
    /// half of the replicas may lack some, and only an operator can give members up.
    pub(super) fn do_without(&self, topology: &Topology, now: Tick) -> Option<Chore> {
        let leaving = topology.members.iter().filter(|member| member.is_leaving);
        let mut gone: Vec<NodeId> = leaving.map(|member| member.id).collect();
        gone.retain(|node| {
            self.has_been(*node, false, GONE_AFTER, now) || self.is_stuck(*node, GONE_AFTER, now)
        });
        if gone.is_empty() {
            return None;
        }
        let mut partitions = Vec::new();
        let assignments = (0..).zip(&topology.assignments);
        for (assignment, of) in assignments.filter(|(_, it)| it.replication.serial != Serial::Off) {
            for (partition, replicas) in topology.partitioning.all().zip(&of.partitions) {
                let moving = Moving {
                    assignment,
                    partition,
                    number: replicas.number,
                };
                let is_there =
                    |node| self.is_reliable(node, now) && !self.is_damaged(node, moving, replicas);
                if !replicas.has_quorum(|node| !gone.contains(&node))
                    && can_do_without(replicas, &gone, is_there)
                {
                    partitions.push(moving);
                }
            }
        }
        (!partitions.is_empty()).then_some(Chore::DoWithout { gone, partitions })
    }
}

fn place_of(moving: Moving) -> Place {
    (moving.assignment, moving.partition)
}
