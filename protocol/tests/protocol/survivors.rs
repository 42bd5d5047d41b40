//! Enumerates how 1 to 9 replicas continue without some of them (docs/protocol.md 2.5), up to the
//! names of the nodes. The *witnesses* are the replicas that have one acknowledged write.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::{Epoch, Holder, NodeId, PreferenceList, ReplicaSet, Replicas};

#[derive(Clone, Debug)]
struct State {
    replicas: Replicas,
    witnesses: Vec<NodeId>,
}

fn nodes(ids: impl IntoIterator<Item = u64>) -> Vec<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

/// `count` replicas, of which the first `home` decide.
fn placed(count: u64, home: u64) -> Replicas {
    let mut replicas = Replicas::founded(Epoch(1), nodes(0..count));
    for holder in &mut replicas.old[home as usize..] {
        holder.is_follower = true;
    }
    replicas
}

/// The replicas of a list for which `is_in` holds.
fn set(list: &PreferenceList, is_in: impl Fn(NodeId) -> bool) -> ReplicaSet {
    let all = 0..list.nodes.len();
    all.filter(|at| is_in(list.nodes[*at])).collect()
}

impl State {
    /// Nodes of one class can stand for each other.
    fn class(&self, node: NodeId) -> usize {
        let role = |side: &[Holder]| match side.iter().find(|it| it.node == node) {
            Some(it) => 1 + usize::from(it.is_follower) + 2 * usize::from(it.since == Epoch(0)),
            None => 0,
        };
        let roles = 3 * role(&self.replicas.old) + role(self.replicas.target());
        2 * roles + usize::from(self.witnesses.contains(&node))
    }

    /// How many nodes each class has.
    fn shape(&self) -> [u8; 30] {
        let mut shape = [0; 30];
        let nodes = self.replicas.nodes();
        nodes.for_each(|node| shape[self.class(node)] += 1);
        shape
    }

    fn holders(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.replicas.nodes();
        nodes.filter(|node| self.replicas.since(*node).is_some())
    }

    /// One set of each kind that can be lost, with at most `most` nodes.
    fn losses(&self, most: usize) -> Vec<Vec<NodeId>> {
        let mut classes = BTreeMap::<_, Vec<_>>::new();
        for node in self.holders() {
            classes.entry(self.class(node)).or_default().push(node);
        }
        let mut sets = vec![Vec::new()];
        for class in classes.values() {
            let longer = sets.iter().flat_map(|set: &Vec<NodeId>| {
                let lens = 0..=class.len().min(most - set.len());
                lens.map(move |len| [set, &class[..len]].concat())
            });
            sets = longer.collect();
        }
        sets.split_off(1)
    }

    /// Whether every quorum and every source of a copy has one of these nodes.
    fn is_always_asked(&self, nodes: &[NodeId]) -> bool {
        let list = PreferenceList::new(&self.replicas);
        let others = set(&list, |node| !nodes.contains(&node));
        !list.quorums.is_quorum(others) && !list.quorums.of_old(false).is_quorum(others)
    }

    fn check(&self) {
        let is_kept = self.witnesses.is_empty() || self.is_always_asked(&self.witnesses);
        assert!(is_kept, "a quorum misses the write: {self:?}");
        let list = PreferenceList::new(&self.replicas);
        let (quorums, all) = (list.quorums, list.quorums.all());
        for kind in [quorums, quorums.of_old(true), quorums.of_new()] {
            assert!(kind.is_quorum(all), "the survivors are stuck: {self:?}");
        }
        assert!(quorums.has(all, 1) && self.replicas.meets_every_quorum(|_| true));
        for side in [&self.replicas.old, self.replicas.target()] {
            assert!(side.iter().any(|it| !it.is_follower), "{self:?}");
        }
    }

    /// Returns what follows if these nodes are renewed, and if they are given up.
    fn lose(&self, gone: &[NodeId]) -> [Self; 2] {
        let epoch = Epoch(self.replicas.number.0 + 1);
        let mut renewed = self.clone();
        renewed.witnesses.retain(|node| !gone.contains(node));
        let mut rest = renewed.clone();
        renewed.replicas.renew(epoch, gone);
        let replicas = &mut rest.replicas;
        replicas.give_up(epoch, gone);
        let mut target = replicas.target().to_vec();
        target.retain(|it| !gone.contains(&it.node));
        if target.iter().all(|it| it.is_follower) {
            target = replicas.voters().copied().collect();
        }
        let target: Vec<_> = target.iter().map(|it| it.node).collect();
        let mut followers = replicas.followers();
        if target.iter().all(|node| followers.contains(node)) {
            followers.clear();
        }
        replicas.retarget_with(epoch, &target, &followers, &[]);
        [renewed, rest]
    }
}

/// Every size of the replicas and of the home, settled and in each kind of change.
fn beginnings() -> Vec<State> {
    let mut all = Vec::new();
    for (count, home) in (1..=9).flat_map(|count| (1..=count).map(move |home| (count, home))) {
        let mut targets = vec![
            (0..count, home..count),
            (1..count + 1, home..count),
            (0..count, 0..0),
            (count - 1..count, 0..0),
        ];
        targets.extend((home < count).then_some((0..count, 0..home)));
        for (target, followers) in targets {
            let mut replicas = placed(count, home);
            replicas.retarget_with(Epoch(2), &nodes(target), &nodes(followers), &[]);
            all.push(State {
                replicas,
                witnesses: nodes(0..=home / 2),
            });
        }
    }
    all
}

/// First any set is lost at once, and then one node after the other, all before the copy ends.
#[test]
fn quorums_after_any_losses_meet_those_before() {
    let first = beginnings().into_iter();
    let mut open: Vec<_> = first.map(|state| (state, usize::MAX)).collect();
    let (mut seen, mut on_followers) = (BTreeSet::new(), 0);
    while let Some((state, most)) = open.pop() {
        state.check();
        on_followers += usize::from(state.replicas.relies_on_followers());
        for gone in state.losses(most) {
            let is_left = |node: &NodeId| !gone.contains(node);
            let left: Vec<_> = state.holders().filter(is_left).collect();
            let needs_operator = !state.replicas.meets_every_quorum(|node| is_left(&node));
            let is_kept = state.witnesses.iter().any(is_left);
            assert!(is_kept || needs_operator, "{gone:?} of {state:?}");
            for next in state.lose(&gone).into_iter().filter(|_| !left.is_empty()) {
                // After an accepted loss, any one survivor may have the newest record.
                let is_asked = |node: &NodeId| next.is_always_asked(&[*node]);
                let is_new = seen.insert((next.shape(), needs_operator));
                if is_new && needs_operator {
                    next.check();
                    assert!(left.iter().all(is_asked), "{gone:?} of {state:?}");
                }
                open.extend((is_new && is_kept).then_some((next, 1)));
            }
        }
    }
    println!("{} states", seen.len());
    assert!(seen.len() > 10_000 && on_followers > 100);
}

/// Old loses a silenced member when half continue. That must not shrink a region's majority.
#[test]
fn local_majorities_after_a_loss_of_half_meet_those_before() {
    for (count, near) in (1..=9).flat_map(|count| (1..=count).map(move |near| (count, near))) {
        let regions = (0..count).map(|node| (NodeId(node), u16::from(node < near)));
        let regions: BTreeMap<_, _> = regions.collect();
        for bits in (0..1u32 << count).filter(|it| u64::from(it.count_ones()) <= count / 2) {
            let gone = nodes((0..count).filter(|node| bits >> node & 1 == 1));
            let mut replicas = placed(count, count);
            replicas.renew(Epoch(2), &gone);
            let list = PreferenceList::new(&replicas).in_regions(&regions);
            let lacking = set(&list, |node| node.0 > near / 2 || gone.contains(&node));
            let region = set(&list, |node| node.0 < near);
            let (need, have) = list.quorums.count_in(region, lacking);
            assert!(have < need, "{near} near ones of {replicas:?}");
        }
    }
}
