//! `Replicas`: who holds a partition, and who shall hold it (docs/protocol.md 1.9).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::hooks::mark::Mark;
use crate::id::{Epoch, NodeId};
use crate::topology::{Quorums, ReplicaSet};

/// A replica of a partition: a member, and the epoch since which it has held the partition without
/// a break. A node that comes back gets a later epoch. So no replica ever comes back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "(NodeId, Epoch)", into = "(NodeId, Epoch)")]
pub struct Holder {
    /// The member.
    pub node: NodeId,
    /// The epoch that made it a replica. 0 if it has forgotten what it held. It then still counts
    /// for the size of a majority.
    pub since: Epoch,
    /// Whether it gets every request and counts for no quorum, because the keyspace has its home
    /// in another region. The [`Assignment`](crate::Assignment) encodes this.
    pub is_follower: bool,
}

/// Stands for the epoch of a replica that holds nothing any more.
pub(super) const NEVER: Epoch = Epoch(0);

impl From<(NodeId, Epoch)> for Holder {
    fn from((node, since): (NodeId, Epoch)) -> Self {
        Self {
            node,
            since,
            is_follower: false,
        }
    }
}

impl From<Holder> for (NodeId, Epoch) {
    fn from(holder: Holder) -> Self {
        (holder.node, holder.since)
    }
}

/// The replicas of one partition.
///
/// They change by two moves. [`retarget`](Self::retarget) names those that shall hold the partition
/// from now on. They copy it, while every quorum is a majority of the old and of the new ones. Then
/// [`finish`](Self::finish) lets the old ones go.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct Replicas {
    /// The epoch of the last move. Every request for the partition carries it.
    pub number: Epoch,
    /// Those that hold the partition, the most preferred first.
    pub old: Vec<Holder>,
    /// Those that shall hold it, or `None` if nothing changes.
    pub new: Option<Vec<Holder>>,
}

/// Field names would take more space than the fields.
type Encoded = (Epoch, Vec<Holder>, Option<Vec<Holder>>);

impl From<Encoded> for Replicas {
    fn from((number, old, new): Encoded) -> Self {
        Self { number, old, new }
    }
}

impl From<Replicas> for Encoded {
    fn from(replicas: Replicas) -> Self {
        (replicas.number, replicas.old, replicas.new)
    }
}

impl Replicas {
    /// Creates replicas that all hold the partition since this epoch.
    pub fn founded(epoch: Epoch, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let holder = |node| Holder::from((node, epoch));
        Self {
            number: epoch,
            old: nodes.into_iter().map(holder).collect(),
            new: None,
        }
    }

    /// Those that shall hold the partition, or those that do if nothing changes.
    pub fn target(&self) -> &[Holder] {
        self.new.as_deref().unwrap_or(&self.old)
    }

    /// All nodes that have a part in quorums: the old ones, then those that are only new.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let is_old = |node| self.old.iter().any(|h| h.node == node);
        let new = self.new.iter().flatten().map(|h| h.node);
        let old = self.old.iter().map(|h| h.node);
        old.chain(new.filter(move |node| !is_old(*node)))
    }

    /// The old replicas that still hold the partition.
    pub fn voters(&self) -> impl Iterator<Item = &Holder> {
        self.old.iter().filter(|holder| holder.since != NEVER)
    }

    /// Returns since when a node is a replica. Where it is an old and a new one, the new one
    /// counts.
    pub fn since(&self, node: NodeId) -> Option<Epoch> {
        let mut holders = self.new.iter().flatten().chain(self.voters());
        holders.find(|h| h.node == node).map(|h| h.since)
    }

    /// Whether a node is a new replica that began empty, and whose copy has not been finished.
    pub fn is_copying(&self, node: NodeId) -> bool {
        self.since(node).is_some() && self.voters().all(|it| it.node != node)
    }

    /// The nodes of the [target](Self::target) that are followers.
    pub fn followers(&self) -> Vec<NodeId> {
        let followers = self.target().iter().filter(|holder| holder.is_follower);
        followers.map(|holder| holder.node).collect()
    }

    /// Names the nodes that shall hold the partition. Nodes that hold it, or were about to,
    /// continue with what they have. Those in `forgetful` have lost it, and begin anew.
    pub fn retarget(&mut self, epoch: Epoch, nodes: &[NodeId], forgetful: &[NodeId]) {
        self.retarget_with(epoch, nodes, &[], forgetful);
    }

    /// Like [`retarget`](Self::retarget), where some of the nodes are followers.
    pub fn retarget_with(
        &mut self,
        epoch: Epoch,
        nodes: &[NodeId],
        followers: &[NodeId],
        forgetful: &[NodeId],
    ) {
        let holder = |node: &NodeId| Holder {
            node: *node,
            is_follower: followers.contains(node),
            since: match self.since(*node) {
                Some(since) if !forgetful.contains(node) => since,
                _ => epoch,
            },
        };
        let new: Vec<Holder> = nodes.iter().map(holder).collect();
        // What they held is gone, whether or not the change ever ends.
        self.silence(forgetful);
        let is_same = new.len() == self.old.len() && new.iter().all(|h| self.old.contains(h));
        self.number = epoch;
        match (&self.new, is_same) {
            (Some(_), true) => Mark::MoveGivenUp.meet(),
            (Some(_), false) => Mark::TargetChanged.meet(),
            (None, _) => {}
        }
        if is_same {
            // Everything that was decided meanwhile is on a majority of the old ones, too.
            (self.old, self.new) = (new, None);
        } else {
            self.new = Some(new);
        }
    }

    /// Lets what these nodes held never count again. A majority stays as large as it is.
    pub(super) fn silence(&mut self, nodes: &[NodeId]) {
        let old = self.old.iter_mut();
        for holder in old.filter(|holder| nodes.contains(&holder.node)) {
            holder.since = NEVER;
        }
    }

    /// Whether these nodes are a quorum.
    pub fn has_quorum(&self, is_there: impl Fn(NodeId) -> bool) -> bool {
        let list = PreferenceList::new(self);
        let there = list.nodes.iter().enumerate().filter(|(_, n)| is_there(**n));
        list.quorums.is_quorum(there.map(|(at, _)| at).collect())
    }

    /// Creates the replicas of a keyspace that is being dropped: these nodes, which hold nothing.
    pub fn dropped(epoch: Epoch, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            number: epoch,
            ..Self::founded(NEVER, nodes)
        }
    }

    /// Whether the replicas began in this epoch, all of them and without any data.
    pub fn began_in(&self, epoch: Epoch) -> bool {
        let nodes = self.old.iter().map(|holder| holder.node);
        *self == Self::founded(epoch, nodes)
    }

    /// Lets the old replicas go, once a majority of the new ones has copied the partition.
    pub fn finish(&mut self, epoch: Epoch) {
        if let Some(new) = self.new.take() {
            (self.number, self.old) = (epoch, new);
        }
    }
}

/// The replicas of one partition, the most preferred first, prepared for requests. A replica's
/// number is its place in this list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PreferenceList {
    /// The nodes that hold the partition, or shall hold it.
    pub nodes: Vec<NodeId>,
    /// The sets of replicas that are quorums.
    pub quorums: Quorums,
    /// The number of replicas that a level counts.
    pub replicas: usize,
    /// The number that every request carries ([`Replicas::number`]).
    pub number: Epoch,
}

impl PreferenceList {
    /// Creates the list of a partition.
    pub fn new(replicas: &Replicas) -> Self {
        let nodes: Vec<NodeId> = replicas.nodes().collect();
        let place = |holder: &Holder| nodes.iter().position(|node| *node == holder.node);
        let old: ReplicaSet = replicas.voters().filter_map(place).collect();
        let new: ReplicaSet = replicas.target().iter().filter_map(place).collect();
        let among = |holders: &[Holder], is_it: fn(&&Holder) -> bool| -> ReplicaSet {
            holders.iter().filter(is_it).filter_map(place).collect()
        };
        let followers = |holders| among(holders, |holder| holder.is_follower);
        let quorums = Quorums::joint(old, replicas.old.len(), new)
            .with_lost(among(&replicas.old, |holder| holder.since == NEVER))
            .with_followers(followers(&replicas.old), followers(replicas.target()));
        Self {
            quorums,
            replicas: replicas.old.len().max(new.len()),
            number: replicas.number,
            nodes,
        }
    }

    /// Tells the quorums which replicas share a region. `regions` has a number for each member's
    /// ([`Topology::region_numbers`](crate::Topology::region_numbers)).
    #[must_use]
    pub fn in_regions(mut self, regions: &BTreeMap<NodeId, u16>) -> Self {
        let regions: Vec<_> = self.nodes.iter().map(|node| regions.get(node)).collect();
        self.quorums = self.quorums.in_regions(&regions);
        self
    }

    /// Returns a list of one node of this partition, to ask it alone.
    pub fn only(&self, node: NodeId) -> Self {
        Self {
            nodes: vec![node],
            quorums: Quorums::majority(1),
            replicas: 1,
            number: self.number,
        }
    }

    /// Whether the same sets of nodes are quorums of both lists. Lists that change are compared
    /// strictly: the order of their nodes must be the same, too.
    pub fn has_quorums_of(&self, other: &Self) -> bool {
        let (own, theirs) = (self.quorums.followers(), other.quorums.followers());
        let is_alike = |(replica, node): (usize, &NodeId)| {
            other
                .number_of(*node)
                .is_some_and(|it| theirs.contains(it) == own.contains(replica))
        };
        let is_settled = self.quorums.is_settled() && other.quorums.is_settled();
        self.replicas == other.replicas
            && (self.quorums == other.quorums && self.nodes == other.nodes
                || is_settled && self.nodes.iter().enumerate().all(is_alike))
    }

    /// Returns the number of the replica on a node, or `None` if the node has none.
    pub fn number_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.iter().position(|n| *n == node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn shown(replicas: &Replicas) -> String {
        let list = |holders: &[Holder]| {
            let all = holders.iter().map(|h| format!("{}@{}", h.node, h.since));
            all.collect::<Vec<_>>().join(" ")
        };
        let new = replicas
            .new
            .as_deref()
            .map(|new| format!(" > {}", list(new)));
        format!(
            "{}: {}{}",
            replicas.number,
            list(&replicas.old),
            new.unwrap_or_default()
        )
    }

    #[test]
    fn replicas_change_by_two_moves() {
        let mut replicas = Replicas::founded(Epoch(1), nodes(&[1, 2, 3]));
        replicas.retarget(Epoch(4), &nodes(&[2, 3, 5]), &[]);
        assert_eq!(shown(&replicas), "4: 1@1 2@1 3@1 > 2@1 3@1 5@4");
        replicas.retarget(Epoch(6), &nodes(&[5, 2, 6]), &[]);
        assert_eq!(shown(&replicas), "6: 1@1 2@1 3@1 > 5@4 2@1 6@6");
        replicas.finish(Epoch(7));
        assert_eq!(shown(&replicas), "7: 5@4 2@1 6@6");
        // A node that returns is another replica.
        replicas.retarget(Epoch(8), &nodes(&[5, 2, 1]), &[]);
        assert_eq!(shown(&replicas), "8: 5@4 2@1 6@6 > 5@4 2@1 1@8");
        // The change is given up.
        replicas.retarget(Epoch(9), &nodes(&[2, 5, 6]), &[]);
        assert_eq!(shown(&replicas), "9: 2@1 5@4 6@6");
        replicas.finish(Epoch(10));
        assert_eq!(shown(&replicas), "9: 2@1 5@4 6@6");
    }

    #[test]
    fn replica_that_lost_its_data_counts_among_the_new_ones() {
        let mut replicas = Replicas::founded(Epoch(1), nodes(&[1, 2, 3]));
        replicas.retarget(Epoch(2), &nodes(&[1, 2, 3]), &nodes(&[2]));
        assert_eq!(shown(&replicas), "2: 1@1 2@0 3@1 > 1@1 2@2 3@1");
        let list = PreferenceList::new(&replicas);
        let is_quorum = |set: &[usize]| list.quorums.is_quorum(set.iter().copied().collect());
        assert!(is_quorum(&[0, 2]) && !is_quorum(&[0, 1]) && !is_quorum(&[1, 2]));
        assert_eq!((list.replicas, list.number), (3, Epoch(2)));
    }

    #[test]
    fn what_a_replica_has_forgotten_never_counts_again() {
        let mut replicas = Replicas::founded(Epoch(1), nodes(&[1, 2, 3]));
        replicas.retarget(Epoch(2), &nodes(&[1, 2, 3]), &nodes(&[2]));
        replicas.retarget(Epoch(3), &nodes(&[1, 3, 4]), &[]);
        let list = PreferenceList::new(&replicas);
        let is_quorum = |set: &[usize]| list.quorums.is_quorum(set.iter().copied().collect());
        assert!(is_quorum(&[0, 2]) && !is_quorum(&[0, 1, 3]));
        replicas.retarget(Epoch(4), &nodes(&[1, 2, 3]), &[]);
        assert_eq!(replicas.since(NodeId(2)), Some(Epoch(4)));
    }
}
