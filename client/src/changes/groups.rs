//! `Group`: partitions in which a reader is equally far, and the choice of their replica.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::{ScanCursor, Since};
use dunlin_protocol::{
    Canary, Epoch, Key, KeyspaceId, NodeId, PartitionId, PartitionSet, Topology,
};
use tokio::time::Instant;

use super::token::Mark;

/// How long a replica that has failed is asked last.
const REMEMBERED: Duration = Duration::from_secs(60);

/// What a reader has of some partitions.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Origin {
    /// Nothing: it wants all live keys.
    Start,
    /// It wants only what changes from now on.
    Now,
    Mark(Arc<Mark>),
}

/// Where partitions stand in the present round of a watch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Turn {
    /// The token of a resumed watch has stopped within this partition.
    First,
    /// That token's round has not finished them.
    Owed,
    /// They are not finished, and no others wait for them.
    Due,
    Done,
}

/// The cuts of a page, and the time before which it vouches for all writes at a quorum.
pub(super) type Vouched = (Arc<Mark>, Option<Instant>);

/// Partitions in which a reader is equally far. There are thousands of them, and mostly one group
/// for each node.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) partitions: PartitionSet,
    pub(super) origin: Origin,
    pub(super) turn: Turn,
    /// The time for which `origin` vouches.
    pub(super) fresh: Option<Instant>,
    /// What the reader will have when the pages that it has begun are over.
    pub(super) pass: Option<Vouched>,
    /// The last key that these pages had of its only partition.
    pub(super) after: Option<Key>,
    /// Whether that partition has had pages, also from before a reset.
    pub(super) is_begun: bool,
    /// The node that it is asked of at the moment.
    pub(super) asked_of: Option<NodeId>,
    /// It is not asked for before this time.
    pub(super) paused_until: Instant,
    /// When it last got a page from a node that was not behind, or came to another node.
    pub(super) healthy_at: Instant,
    pub(super) failures: BTreeMap<NodeId, Failure>,
}

/// A replica has not answered for a group.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Failure {
    /// It is not asked before this time.
    pub(super) until: Instant,
    pub(super) is_rejected: bool,
}

impl Group {
    pub(super) fn new(partitions: PartitionSet, origin: Origin, now: Instant) -> Self {
        Self {
            partitions,
            origin,
            turn: Turn::Due,
            fresh: None,
            pass: None,
            after: None,
            is_begun: false,
            asked_of: None,
            paused_until: now,
            healthy_at: now,
            failures: BTreeMap::new(),
        }
    }

    /// A group that is as far as this one in other partitions.
    pub(super) fn with(&self, partitions: PartitionSet) -> Self {
        Self {
            partitions,
            ..self.clone()
        }
    }

    pub(super) fn mark(&self) -> Option<&Arc<Mark>> {
        match &self.origin {
            Origin::Mark(mark) => Some(mark),
            Origin::Start | Origin::Now => None,
        }
    }

    /// The node that it has had its last page from.
    pub(super) fn followed(&self) -> Option<NodeId> {
        let pass = self.pass.as_ref().map(|(mark, _)| mark);
        pass.or(self.mark()).map(|mark| mark.node)
    }

    /// What to tell a node that [knows](Holders::known) the group.
    pub(super) fn since(&self, node: NodeId) -> Since {
        match &self.origin {
            Origin::Start => Since::Start,
            Origin::Now => Since::Now,
            Origin::Mark(it) if it.node != node && Canary::ReaderTakesOverLate.is_planted() => {
                Since::Now
            }
            Origin::Mark(it) => {
                let cut = it.cut_of(node);
                cut.map_or(Since::Start, |cut| Since::Cut(it.epoch, cut))
            }
        }
    }

    /// Notes that a page with these cuts is about to be handed out.
    pub(super) fn begin_page(&mut self, page: &Vouched) {
        let (mark, fresh) = page;
        if let Origin::Mark(own) = &mut self.origin
            && own.node != mark.node
        {
            *own = own.mixed_with(mark).into();
        }
        self.pass = Some(match self.pass.take() {
            // A token's mark may stand for pages of several nodes.
            Some((own, then)) if self.is_begun && self.turn <= Turn::Owed => {
                (own.mixed_with(mark).into(), then.min(*fresh))
            }
            // The first page's cuts hold for the later ones, and keep the groups few. A later
            // page corrects the watermark once the node has noticed a pause.
            Some((own, then)) if own.node == mark.node => (own, then.min(fresh.or(then))),
            Some((own, then)) if self.after.is_some() => {
                (own.mixed_with(mark).into(), then.min(*fresh))
            }
            _ => page.clone(),
        });
    }

    /// Notes that the reader has had all pages.
    pub(super) fn end_pass(&mut self) {
        if let Some((mark, fresh)) = self.pass.take() {
            (self.origin, self.fresh, self.after) = (Origin::Mark(mark), fresh, None);
            (self.is_begun, self.turn) = (false, Turn::Done);
        }
    }

    /// Takes the partitions of another group if that is as far, and neither is in flight.
    pub(super) fn absorb(&mut self, other: &Self) -> bool {
        let is_idle = |it: &Self| it.asked_of.is_none() && !it.is_begun;
        let is_alike =
            self.origin == other.origin && self.pass == other.pass && self.turn == other.turn;
        // A replica may fail for some partitions only.
        if !(is_idle(self) && is_idle(other) && is_alike && self.failures == other.failures) {
            return false;
        }
        self.partitions.insert_all(&other.partitions);
        self.fresh = self.fresh.min(other.fresh);
        self.healthy_at = self.healthy_at.min(other.healthy_at);
        self.paused_until = self.paused_until.max(other.paused_until);
        true
    }

    /// Orders the members. First come those that have not failed, then the near ones, then the one
    /// that the group follows.
    pub(super) fn order(&mut self, members: &[NodeId], near: usize, now: Instant) -> Vec<NodeId> {
        self.failures.retain(|_, it| now < it.until + REMEMBERED);
        let mut order: Vec<_> = members.iter().copied().enumerate().collect();
        let followed = self.followed();
        order.sort_by_key(|(place, node)| {
            let failure = self.failures.get(node).map(|it| it.until);
            (failure, *place >= near, Some(*node) != followed)
        });
        order.into_iter().map(|(_, node)| node).collect()
    }
}

/// Changes those of the partitions that a node was asked for. This may leave empty groups.
pub(super) fn change_asked(
    groups: &mut Vec<Group>,
    node: NodeId,
    partitions: &PartitionSet,
    change: impl Fn(&mut Group),
) {
    for at in 0..groups.len() {
        let group = &mut groups[at];
        if group.asked_of == Some(node) && group.partitions.meets(partitions) {
            let part = group.partitions.take(partitions);
            let mut part = group.with(part);
            change(&mut part);
            groups.push(part);
        }
    }
}

/// Notes that the reader has had a node's pages up to a cursor, or else all of them.
pub(super) fn advance(
    groups: &mut Vec<Group>,
    node: NodeId,
    all: &PartitionSet,
    next: Option<ScanCursor>,
) {
    let mut ended = all.clone();
    if let Some(ScanCursor { partition, after }) = next {
        ended = ended.take_before(partition);
        let begun = PartitionSet::from_iter(after.is_some().then_some(partition));
        change_asked(groups, node, &begun, |it| {
            (it.after, it.is_begun) = (after.clone(), true)
        });
    }
    change_asked(groups, node, &ended, Group::end_pass);
}

/// Which of a reader's partitions each node has, in one topology.
pub(super) struct Holders {
    pub(super) topology: Arc<Topology>,
    keyspace: KeyspaceId,
    nodes: BTreeMap<NodeId, Held>,
}

#[derive(Default)]
struct Held {
    /// The partitions that it has whole, and the same by the epoch in which it got them.
    whole: PartitionSet,
    gained: BTreeMap<Epoch, PartitionSet>,
    /// These and the ones that it is copying.
    all: PartitionSet,
}

impl Holders {
    pub(super) fn new(topology: Arc<Topology>, keyspace: KeyspaceId, of: &PartitionSet) -> Self {
        let mut nodes = BTreeMap::<NodeId, Held>::new();
        for partition in of.iter() {
            let Some(replicas) = topology.replicas(keyspace, partition) else {
                continue;
            };
            for node in replicas.nodes() {
                nodes.entry(node).or_default().all.insert(partition);
            }
            for holder in replicas.voters() {
                let held = nodes.entry(holder.node).or_default();
                held.whole.insert(partition);
                let since = replicas.since(holder.node).unwrap_or(holder.since);
                held.gained.entry(since).or_default().insert(partition);
            }
        }
        Self {
            topology,
            keyspace,
            nodes,
        }
    }

    pub(super) fn partition_of(&self, key: &Key) -> PartitionId {
        self.topology.partition_of(self.keyspace, key.as_bytes())
    }

    /// The sets by which a reader divides its partitions, if its marks are from this epoch: those
    /// that each node has, and those that it had then.
    pub(super) fn divisions(&self, epoch: Epoch) -> Vec<Cow<'_, PartitionSet>> {
        let grown = self
            .nodes
            .iter()
            .filter(|(_, it)| it.gained.keys().next_back() > Some(&epoch));
        let had = grown.map(|(node, it)| Cow::Owned(self.had(*node, &it.whole, epoch)));
        let whole = self.nodes.values().map(|it| Cow::Borrowed(&it.whole));
        whole.chain(had).collect()
    }

    /// The partitions in `held` that a node has had since an epoch.
    fn had(&self, node: NodeId, held: &PartitionSet, epoch: Epoch) -> PartitionSet {
        let mut had = held.clone();
        let later = self.nodes[&node].gained.iter().filter(|it| *it.0 > epoch);
        later.for_each(|(_, gained)| drop(had.take(gained)));
        had
    }

    /// The partitions of a group that a node has.
    pub(super) fn held(&self, node: NodeId, partitions: &PartitionSet) -> PartitionSet {
        let held = self.nodes.get(&node);
        held.map_or_else(PartitionSet::default, |it| {
            partitions.clone().take(&it.whole)
        })
    }

    /// Those in which it can resume from where the reader is.
    pub(super) fn known(&self, node: NodeId, group: &Group) -> PartitionSet {
        let held = self.held(node, &group.partitions);
        let Some(mark) = group.mark().filter(|_| !held.is_empty()) else {
            return held;
        };
        match mark.cut_of(node) {
            None => PartitionSet::default(),
            Some(_) => self.had(node, &held, mark.epoch),
        }
    }

    /// Returns one mark that holds for all groups: the oldest cut of each node. That is short in a
    /// cluster of any size. Returns `None` while the reader has nothing of some partitions.
    pub(super) fn common(&self, groups: &[Group]) -> Option<Mark> {
        let marks = groups.iter().map(|group| group.mark());
        let marks: Vec<_> = marks.collect::<Option<_>>()?;
        let oldest = |(node, held): (&NodeId, &Held)| {
            let theirs = groups.iter().zip(&marks);
            let theirs = theirs.filter(|(group, _)| group.partitions.meets(&held.all));
            Some((*node, theirs.map(|(_, mark)| mark.cut_of(*node)).min()??))
        };
        let epoch = marks.iter().map(|mark| mark.epoch).min()?;
        Some(Mark {
            node: marks.first()?.node,
            epoch: epoch.min(self.topology.epoch),
            cuts: self.nodes.iter().filter_map(oldest).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_pages_can_only_lower_the_watermark() {
        let (node, epoch, cuts) = (NodeId(1), Epoch(1), Vec::new());
        let (mark, start) = (Arc::new(Mark { node, epoch, cuts }), Instant::now());
        let at = |seconds| Some(start + Duration::from_secs(seconds));
        for (later, expected) in [(at(2), at(2)), (at(9), at(5)), (None, at(5))] {
            let mut group = Group::new(PartitionSet::default(), Origin::Start, start);
            group.begin_page(&(mark.clone(), at(5)));
            group.begin_page(&(mark.clone(), later));
            group.end_pass();
            assert_eq!(group.fresh, expected);
        }
    }
}
