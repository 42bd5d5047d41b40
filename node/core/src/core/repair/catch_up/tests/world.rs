//! [`World`]: the replicas of one partition, their writes, and the checks.

use std::collections::BTreeMap;

use dunlin_protocol::{Epoch, Holder, KeyspaceId, NodeId, SplitMix, Tick};

use super::super::cursors::{Cover, Cursors};
use super::history::{History, NODES, View, pick, unit};
use super::rounds::Task;
use super::{Rule, Violation};

const STEPS_IN_EPOCH: u64 = 100;

/// A write is named by its keyspace and its time.
pub(super) type Write = (KeyspaceId, Tick);

pub(super) struct Node<'a> {
    pub(super) view: &'a View,
    /// Its records, and when it stored them. That is also their position in its log.
    pub(super) held: BTreeMap<Write, Tick>,
    pub(super) cursors: Cursors,
    pub(super) tasks: Vec<Task>,
    /// The covers that wait for the log.
    pub(super) granted: Vec<Cover>,
    file: Vec<u8>,
}

struct Acknowledged {
    write: Write,
    number: Epoch,
    has_quorum: bool,
}

pub(super) struct World<'a> {
    history: &'a History,
    broken: Option<Rule>,
    pub(super) random: SplitMix,
    pub(super) now: Tick,
    pub(super) nodes: BTreeMap<NodeId, Node<'a>>,
    acknowledged: Vec<Acknowledged>,
}

impl<'a> World<'a> {
    pub(super) fn new(history: &'a History, seed: u64, broken: Option<Rule>) -> Self {
        let node = || Node {
            view: &history.0[0],
            held: BTreeMap::new(),
            cursors: Cursors::default(),
            tasks: Vec::new(),
            granted: Vec::new(),
            file: Vec::new(),
        };
        let mut world = Self {
            history,
            broken,
            random: SplitMix::new(seed),
            now: Tick(0),
            nodes: (1..=NODES).map(|id| (NodeId(id), node())).collect(),
            acknowledged: Vec::new(),
        };
        (1..=NODES).for_each(|id| world.restart(NodeId(id)));
        world
    }

    pub(super) fn keeps(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node<'a> {
        self.nodes.get_mut(&id).expect("a member")
    }

    /// Runs the schedule. Returns how often `fresh` has vouched for a write outside a group's lead.
    pub(super) fn run(mut self) -> Result<u64, Violation> {
        let (views, mut vouched) = (&self.history.0, 0);
        for (at, newest) in views.iter().enumerate() {
            self.now.0 += 1;
            self.copy(&views[at.saturating_sub(1)], newest);
            for _ in 0..STEPS_IN_EPOCH {
                self.now.0 += 1;
                let id = NodeId(1 + self.random.draw() % NODES);
                let choice = self.random.draw() % 100;
                match choice {
                    0..8 => self.learn(id, newest),
                    8..13 => self.apply_covers(id),
                    13 => self.restart(id),
                    14..16 => self.node(id).file = self.nodes[&id].cursors.encode(),
                    16..20 => self.write(id),
                    20..33 => self.begin_round(id),
                    _ => self.step(id),
                }
                // Only these change cursors and watermarks.
                if choice <= 13 {
                    vouched += self.check(id)?;
                }
            }
        }
        Ok(vouched)
    }

    /// Stores a write on some of the replicas that agree with the coordinator's number.
    fn write(&mut self, coordinator: NodeId) {
        let (view, now) = (self.nodes[&coordinator].view, self.now);
        let (keyspace, _) = pick(&mut self.random, view.groups.iter());
        let replicas = view.replicas(keyspace).expect("it is live");
        let (write, number) = ((keyspace, now), replicas.number);
        let mut stored = Vec::new();
        for (id, node) in &mut self.nodes {
            if node.view.number(keyspace, *id) == Some(number) && self.random.draw() % 4 < 3 {
                node.held.insert(write, now);
                stored.push(*id);
            }
        }
        if !stored.is_empty() {
            let has_quorum = replicas.has_quorum(|it| stored.contains(&it));
            self.acknowledged.push(Acknowledged {
                write,
                number,
                has_quorum,
            });
        }
    }

    /// Before a rebalancing finishes, a majority of the new replicas copies one of the old ones.
    fn copy(&mut self, before: &'a View, after: &View) {
        for (keyspace, _) in after.groups.iter() {
            let has_ended = after.replicas(keyspace).is_some_and(|it| it.new.is_none());
            let Some(replicas) = before
                .replicas(keyspace)
                .filter(|it| has_ended && it.new.is_some())
            else {
                continue;
            };
            let mut writes = Vec::new();
            for id in self.majority(&replicas.old) {
                self.learn(id, before);
                writes.extend(self.nodes[&id].changes(keyspace, None));
            }
            for id in self.majority(replicas.target()) {
                self.learn(id, before);
                self.install(id, &writes);
            }
        }
    }

    fn majority(&mut self, of: &[Holder]) -> Vec<NodeId> {
        let nodes = of.iter().map(|it| it.node).cycle();
        nodes
            .skip(pick(&mut self.random, 0..of.len()))
            .take(of.len() / 2 + 1)
            .collect()
    }

    pub(super) fn install(&mut self, id: NodeId, writes: &[Write]) {
        let now = self.now;
        for write in writes {
            self.node(id).held.entry(*write).or_insert(now);
        }
    }

    fn learn(&mut self, id: NodeId, view: &'a View) {
        let node = self.node(id);
        let before = std::mem::replace(&mut node.view, view);
        if before.placement.epoch() != view.placement.epoch() {
            node.held
                .retain(|(it, _), _| before.since(*it, id) == view.since(*it, id));
            self.follow(id);
        }
    }

    /// Does what `CatchUp::handle_placement` does.
    fn follow(&mut self, id: NodeId) {
        let [takes_oldest, ends_lists, voids_covers] = [
            Rule::MergeTakesOldest,
            Rule::MergeEndsLists,
            Rule::MergeVoidsCovers,
        ]
        .map(|it| self.keeps(it));
        let Node {
            view,
            cursors,
            tasks,
            granted,
            ..
        } = self.node(id);
        let units = view.leads(id);
        let unmerged = (!takes_oldest).then(|| cursors.units.clone());
        let has_merged = cursors.regroup(view.groups.clone(), &units);
        cursors.units.extend(unmerged.unwrap_or_default());
        cursors.follow(id, &units, view.placement.topology(), None);
        granted.retain(|_| !(has_merged && voids_covers));
        tasks.retain(|task| match task {
            Task::List(..) if has_merged && ends_lists => false,
            Task::List(list, _) => cursors
                .units
                .get(&list.cover.unit)
                .is_some_and(|it| it.number == list.number),
            _ => true,
        });
    }

    fn restart(&mut self, id: NodeId) {
        let node = self.node(id);
        (node.cursors, node.tasks, node.granted) = Default::default();
        self.follow(id);
        let takes_oldest = self.keeps(Rule::LoadTakesOldest);
        let node = self.node(id);
        if !takes_oldest {
            node.cursors.groups = node.view.groups.separated().into();
        }
        node.cursors.load(&node.file);
        node.cursors.groups = node.view.groups.clone();
    }

    /// Moves the cursors on, and raises the watermarks.
    fn apply_covers(&mut self, id: NodeId) {
        let now = self.now;
        let node = self.node(id);
        for cover in node.granted.drain(..) {
            node.cursors.advance(cover, now);
        }
        for (lead, state) in &mut node.cursors.units {
            let replicas = node.view.replicas(lead.keyspace).expect("it is live");
            state.raise((id, Some(now)), Vec::new(), |covered| {
                let times = || replicas.nodes().map(covered);
                let fresh = times().filter(|time| replicas.has_quorum(|it| covered(it) >= *time));
                let fresh = fresh.max().flatten();
                (fresh, times().min().flatten().min(fresh))
            });
        }
    }

    fn check(&self, id: NodeId) -> Result<u64, Violation> {
        let (node, mut vouched) = (&self.nodes[&id], 0);
        for acknowledged in &self.acknowledged {
            let write @ (keyspace, at) = acknowledged.write;
            let Some(state) = node.cursors.of(unit(keyspace)) else {
                continue;
            };
            let (fresh, complete) = state.marks(Some(keyspace));
            let is_fresh = acknowledged.has_quorum && Some(at) < fresh;
            if node.held.contains_key(&write) {
                vouched += u64::from(is_fresh && !node.cursors.units.contains_key(&unit(keyspace)));
                continue;
            }
            if is_fresh {
                return Err(Violation::Fresh);
            }
            // A rebalancing may lose a write below a quorum.
            if acknowledged.number == state.number && Some(at) < complete {
                return Err(Violation::Complete);
            }
            for cursor in &state.peers {
                let peer = &self.nodes[&cursor.node];
                let is_same = peer.view.since(keyspace, cursor.node)
                    == node.view.since(keyspace, cursor.node);
                let stored = peer.held.get(&write).zip(cursor.cut);
                if is_same && stored.is_some_and(|(at, cut)| at.0 <= cut.position) {
                    return Err(Violation::Cursor);
                }
            }
        }
        Ok(vouched)
    }
}
