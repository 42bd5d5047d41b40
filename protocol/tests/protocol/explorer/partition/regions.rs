//! Replicas in regions (docs/protocol.md 2.10). They change by the real [`Replicas`]. Which
//! replicas a level counts is a model of `node/core/src/core/coordinator/selection.rs`.

use dunlin_protocol::{Consistency, Epoch, Level, NodeId, ReplicaSet, Replicas};
use dunlin_quorum::Scope;

use super::Rule;
use super::placement::Placement;
use super::world::{Case, World};

pub(super) const REGIONS: usize = 3;
pub(super) const NODES_IN_REGION: usize = 5;
pub(super) const MAX_NODES: usize = REGIONS * NODES_IN_REGION;

/// The setting `serial` of the keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Serial {
    Global,
    Home(usize),
    Off,
}

pub(super) fn region_of(node: usize) -> usize {
    node / NODES_IN_REGION
}

pub(super) fn nodes_in(region: usize) -> ReplicaSet {
    (0..MAX_NODES)
        .filter(|it| region_of(*it) == region)
        .collect()
}

/// Returns the ids of these nodes, and of those among them that follow.
fn roles(nodes: ReplicaSet, serial: Serial) -> [Vec<NodeId>; 2] {
    let followers = match serial {
        Serial::Home(home) => nodes.without(nodes_in(home)),
        Serial::Global | Serial::Off => ReplicaSet::EMPTY,
    };
    [nodes, followers].map(|set| set.iter().map(|node| NodeId(node as u64)).collect())
}

impl World {
    /// Creates a cluster of several regions, in which these nodes hold the partition.
    pub(super) fn in_regions(
        (nodes, serial): (ReplicaSet, Serial),
        broken: Option<Rule>,
        is_traced: bool,
    ) -> Self {
        let [nodes, followers] = roles(nodes, serial);
        let mut replicas = Replicas::founded(Epoch(1), nodes);
        for holder in &mut replicas.old {
            holder.is_follower = followers.contains(&holder.node);
        }
        let placement = Placement::of(&replicas, serial == Serial::Off);
        let mut world = Self::with(placement, MAX_NODES, broken, is_traced);
        world.replicas = Some(replicas);
        world
    }

    /// Decides the next placement by a move of the replicas.
    pub(super) fn make_move(&mut self, step: impl FnOnce(&mut Replicas, Epoch)) {
        let replicas = self.replicas.as_mut().expect("there are regions");
        step(replicas, Epoch(replicas.number.0 + 1));
        let placement = Placement::of(replicas, self.placement.is_off);
        self.place(placement);
    }

    pub(super) fn retarget(&mut self, nodes: ReplicaSet, serial: Serial) {
        let [nodes, followers] = roles(nodes, serial);
        self.make_move(|replicas, epoch| replicas.retarget_with(epoch, &nodes, &followers, &[]));
    }

    /// Notes what a FINISH changes.
    pub(super) fn meet_finish(&mut self) {
        let Placement {
            old, new, quorums, ..
        } = self.placement;
        let sides = (0..REGIONS).map(|it| [old, new].map(|side| side.and(nodes_in(it)).is_empty()));
        for sides in sides {
            match sides {
                [true, false] => self.meet(Case::RegionCame),
                [false, true] => self.meet(Case::RegionWent),
                _ => {}
            }
        }
        let [before, after] = [quorums.of_old(false), quorums.of_new()].map(|it| it.followers());
        if !before.is_empty()
            && !after.is_empty()
            && before.and(after) != before.and(quorums.target())
        {
            self.meet(Case::HomeMoved);
        }
    }

    /// Returns how a node counts the replicas for an operation, or `None` if it refuses the level.
    pub(super) fn aim(
        &self,
        node: usize,
        consistency: Consistency,
        is_write: bool,
    ) -> Option<(Level, Scope)> {
        let scope = match consistency {
            Consistency::Level(level) => return Some((level, Scope::All)),
            Consistency::EachQuorum if self.keeps(Rule::EachRegionCounts) => Scope::EachRegion,
            Consistency::EachQuorum => Scope::All,
            Consistency::LocalQuorum => self.local_scope(node, is_write)?,
            other => unreachable!("no schedule uses {other}"),
        };
        Some((Level::Quorum, scope))
    }

    fn local_scope(&self, node: usize, is_write: bool) -> Option<Scope> {
        let (placement, near) = (self.nodes[node].placement, nodes_in(region_of(node)));
        if near.and(placement.old).is_empty() || near.and(placement.new).is_empty() {
            return None;
        }
        let region = placement.replicas_of(near);
        if placement.quorums.is_decided_in(region) {
            return Some(Scope::All);
        }
        let is_safe = !is_write || placement.is_off || !self.keeps(Rule::LocalWritesNeedOff);
        is_safe.then_some(Scope::Within(region))
    }
}
