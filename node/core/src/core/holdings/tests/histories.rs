//! Random histories: keyspaces come, change and go, and partitions move, while nodes miss epochs.
//! No confirmed write may get lost, and nothing deleted may come back.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_membership::{Chore, next_topology};
use dunlin_protocol::{
    Change, KeyspaceId, MemberChange, Moving, NodeId, PartitionId, PreferenceList, ReplicaSet,
    Setting, SplitMix, Topology,
};

use super::{Holdings, founded_by};

/// Each keyspace has one key in each of the first few partitions.
const PARTITIONS: u64 = 6;
const NODES: u64 = 5;

/// A rule that is broken on purpose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Break {
    Nothing,
    /// A node that is a replica anew forgets what it held before (docs/protocol.md 1.9).
    Forgets,
    /// What a node holds follows the keyspace to another assignment (2.4).
    Follows,
    /// A replica keeps its data when its assignment merges (2.4).
    Carries,
    /// A merge waits until all nodes know both placements (2.4).
    Waits,
}

type Place = (KeyspaceId, PartitionId);

/// The replicas that answer: each with its number in the list, its index, and the key as its engine
/// knows it.
type Answers = Vec<(usize, usize, Place)>;

struct Machine {
    id: NodeId,
    topology: Topology,
    holdings: Holdings,
    broken: Break,
    /// The last write of each key, by the name under which the engine keeps it.
    stored: BTreeMap<(PartitionId, KeyspaceId), u64>,
}

impl Machine {
    /// The key of a place as the engine knows it, if the node answers under this number.
    fn key(&self, (keyspace, partition): Place, list: &PreferenceList) -> Option<Place> {
        let replicas = self.topology.replicas(keyspace, partition)?;
        let since = replicas.since(self.id)?;
        let answers = self.holdings.answers(keyspace, partition, since);
        let stored = match self.broken {
            Break::Forgets => keyspace,
            _ => self.holdings.stored(keyspace, partition),
        };
        (answers && replicas.number == list.number).then_some((stored, partition))
    }

    fn value(&self, (stored, partition): Place) -> u64 {
        let value = self.stored.get(&(partition, stored));
        value.copied().unwrap_or_default()
    }

    fn store(&mut self, (stored, partition): Place, write: u64) {
        let value = self.stored.entry((partition, stored)).or_default();
        *value = write.max(*value);
    }
}

struct History {
    broken: Break,
    /// The first promise that was not kept.
    violation: Option<String>,
    random: SplitMix,
    newest: Topology,
    nodes: Vec<Machine>,
    copied: BTreeMap<Moving, BTreeSet<NodeId>>,
    writes: u64,
    /// The last write of each key that a quorum has confirmed.
    confirmed: BTreeMap<Place, u64>,
    /// The last write of each key before it was collected.
    collected: BTreeMap<Place, u64>,
    /// How many confirmed writes were read, keys collected, partitions copied, and merges made.
    seen: [u32; 4],
}

impl History {
    fn new(seed: u64, broken: Break) -> Self {
        let newest = founded_by(NODES);
        let node = |id| Machine {
            id: NodeId(id),
            holdings: Holdings::default().under(NodeId(id), &newest),
            topology: newest.clone(),
            broken,
            stored: BTreeMap::new(),
        };
        Self {
            broken,
            violation: None,
            random: SplitMix::new(seed),
            nodes: (1..=NODES).map(node).collect(),
            newest,
            copied: BTreeMap::new(),
            writes: 0,
            confirmed: BTreeMap::new(),
            collected: BTreeMap::new(),
            seen: [0; 4],
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.random.draw() % bound as u64) as usize
    }

    fn step(&mut self) {
        // Moves only end while no changes come.
        let is_calm = self.writes % 100 >= 25;
        match self.below(20) {
            0 | 1 if is_calm => self.copy(),
            0 | 1 => self.change(),
            2..5 => self.learn(),
            5 => self.discard(),
            6..10 => self.copy(),
            10 => self.finish(),
            11..15 => self.write(),
            15 => self.collect(),
            16 if self.writes.is_multiple_of(4) => self.merge(),
            _ => self.read(),
        }
    }

    fn change(&mut self) {
        let names = ["a", "b", "c", "d"];
        let name = names[self.below(names.len())];
        let keyspaces = &self.newest.keyspaces;
        let any = keyspaces[self.random.draw() as usize % keyspaces.len()].id;
        let settings = vec![Setting::Replicas(1 + self.below(NODES as usize) as u8)];
        let change = match self.below(8) {
            0 | 1 => Change::CreateKeyspace {
                name: name.to_owned(),
                settings,
            },
            2 => Change::DropKeyspace(any),
            3 | 4 => Change::Set {
                node: NodeId(1 + self.below(NODES as usize) as u64),
                to: MemberChange {
                    weight: Some(1 + self.below(8) as u16),
                    ..MemberChange::default()
                },
            },
            _ => Change::AlterKeyspace {
                keyspace: any,
                settings,
            },
        };
        // Some cannot be made, such as one that drops `default`.
        if let Ok(Some(next)) = next_topology(&self.newest, &change) {
            self.newest = next;
        }
    }

    /// A node learns the newest topology. It may have missed others.
    fn learn(&mut self) {
        let node = self.below(self.nodes.len());
        let node = &mut self.nodes[node];
        if self.broken == Break::Follows {
            let place = |topology: &Topology, id| topology.keyspace(id).map(|k| k.assignment);
            let stays = |id| place(&node.topology, id) == place(&self.newest, id);
            node.holdings.keyspaces.retain(|(id, _)| stays(*id));
        }
        let last = (self.broken != Break::Carries).then_some(&node.topology);
        node.holdings = node.holdings.moved(node.id, last, &self.newest);
        node.topology = self.newest.clone();
        for keyspace in node.topology.live_keyspaces() {
            for partition in (0..PARTITIONS as u16).map(PartitionId) {
                let replicas = node.topology.replicas(keyspace.id, partition);
                let since = replicas.and_then(|it| it.since(node.id));
                if since.is_some_and(|it| !node.holdings.answers(keyspace.id, partition, it)) {
                    let violation = format!("node {} is silent for {}", node.id, keyspace.id);
                    self.violation.get_or_insert(violation);
                }
            }
        }
    }

    /// The partitions without keys finish their moves, and equal assignments merge.
    fn merge(&mut self) {
        let mut partitions = Vec::new();
        for (assignment, of) in (0..).zip(&self.newest.assignments) {
            let all = self.newest.partitioning.all().zip(&of.partitions);
            partitions.extend(all.skip(PARTITIONS as usize).map(|(partition, it)| Moving {
                assignment,
                partition,
                number: it.number,
            }));
        }
        let known = self.nodes.iter().map(|it| it.topology.epoch).min();
        let known = known.filter(|_| self.broken != Break::Waits);
        let merge = Chore::Merge(known.unwrap_or(self.newest.epoch));
        let node = NodeId(1);
        if let Ok(Some(next)) = merge.next_topology(&self.newest) {
            self.newest = next;
            self.seen[3] += 1;
        } else if let Ok(Some(next)) =
            next_topology(&self.newest, &Change::Copied { node, partitions })
        {
            self.newest = next;
        }
    }

    /// The engine of a node gives up a part of what the node has forgotten.
    fn discard(&mut self) {
        let node = self.below(self.nodes.len());
        let part = self.below(3) as u16;
        let node = &mut self.nodes[node];
        let stale = node.holdings.stale().iter();
        let stale: BTreeSet<_> = stale.filter(|(p, _)| p.0 % 3 != part).copied().collect();
        node.stored.retain(|key, _| !stale.contains(key));
        node.holdings = node.holdings.without_stale(&stale);
    }

    /// Returns a key, its replicas as some node knows them, and those that answer.
    fn ask(&mut self) -> Option<(Place, PreferenceList, Answers)> {
        let coordinator = self.below(self.nodes.len());
        let partition = PartitionId(self.below(PARTITIONS as usize) as u16);
        let (silent, luck) = (self.below(self.nodes.len()), self.below(2));
        let topology = &self.nodes[coordinator].topology;
        let keyspaces = &topology.keyspaces;
        let keyspace = keyspaces[self.writes as usize % keyspaces.len()].id;
        let place = (keyspace, partition);
        let list = PreferenceList::new(topology.replicas(keyspace, partition)?);
        let nodes = list.nodes.iter().enumerate();
        let nodes = nodes.map(|(number, node)| (number, node.0 as usize - 1));
        let answers = nodes.filter(|(_, node)| luck == 0 || *node != silent);
        let answers = answers.filter_map(|(number, node)| {
            let key = self.nodes[node].key(place, &list)?;
            Some((number, node, key))
        });
        let answers = answers.collect();
        Some((place, list, answers))
    }

    fn write(&mut self) {
        self.writes += 1;
        let Some((place, list, answers)) = self.ask() else {
            return;
        };
        for (_, node, key) in &answers {
            self.nodes[*node].store(*key, self.writes);
        }
        if is_quorum(&list, &answers) {
            self.confirmed.insert(place, self.writes);
        }
    }

    fn read(&mut self) {
        let Some((place, list, answers)) = self.ask() else {
            return;
        };
        if !is_quorum(&list, &answers) {
            return;
        }
        let values = answers
            .iter()
            .map(|(_, node, key)| self.nodes[*node].value(*key));
        let found = values.max().unwrap_or_default();
        let confirmed = self.confirmed.get(&place).copied().unwrap_or_default();
        let collected = self.collected.get(&place).copied().unwrap_or_default();
        if found < confirmed {
            let violation = format!("{place:?}: {confirmed} is lost");
            self.violation.get_or_insert(violation);
        } else if found > 0 && found <= collected {
            let violation = format!("{place:?}: {found} has come back");
            self.violation.get_or_insert(violation);
        }
        self.seen[0] += u32::from(confirmed > 0);
    }

    /// All replicas of a key forget it, if they hold the same.
    fn collect(&mut self) {
        let Some((place, list, answers)) = self.ask() else {
            return;
        };
        let values = answers
            .iter()
            .map(|(_, node, key)| self.nodes[*node].value(*key));
        let values: BTreeSet<u64> = values.collect();
        if answers.len() < list.nodes.len() || values.len() != 1 {
            return;
        }
        for (_, node, (stored, partition)) in answers {
            self.nodes[node].stored.remove(&(partition, stored));
        }
        let last = values.into_iter().max().unwrap_or_default();
        let collected = self.collected.entry(place).or_default();
        *collected = last.max(*collected);
        self.confirmed.remove(&place);
        self.seen[1] += u32::from(last > 0);
    }

    /// A node copies a partition that it shall hold, from a majority of the old replicas.
    fn copy(&mut self) {
        let (node, partition) = (
            self.below(self.nodes.len()),
            self.below(PARTITIONS as usize),
        );
        let partition = PartitionId(partition as u16);
        let (me, topology) = (self.nodes[node].id, self.nodes[node].topology.clone());
        for (assignment, of) in topology.assignments.iter().enumerate() {
            let replicas = &of.partitions[usize::from(partition.0)];
            if !replicas.new.iter().flatten().any(|h| h.node == me) {
                continue;
            }
            let list = PreferenceList::new(replicas);
            let keyspaces = topology.keyspaces.iter();
            let mut keyspaces = keyspaces.filter(|k| usize::from(k.assignment) == assignment);
            let is_copied = keyspaces.all(|keyspace| {
                let place = (keyspace.id, partition);
                let old = replicas.voters().filter_map(|holder| {
                    let old = &self.nodes[holder.node.0 as usize - 1];
                    Some(old.value(old.key(place, &list)?))
                });
                let old: Vec<u64> = old.collect();
                let own = self.nodes[node].key(place, &list);
                let (true, Some(own)) = (old.len() > replicas.old.len() / 2, own) else {
                    return false;
                };
                if let Some(last) = old.into_iter().max().filter(|last| *last > 0) {
                    self.nodes[node].store(own, last);
                }
                true
            });
            if is_copied {
                let moving = Moving {
                    assignment: assignment as u16,
                    partition,
                    number: replicas.number,
                };
                self.copied.entry(moving).or_default().insert(me);
            }
        }
    }

    /// The old replicas of partitions go that a majority of the new ones has copied. The reports
    /// may be late.
    fn finish(&mut self) {
        let epoch = self.newest.epoch.0;
        self.copied.retain(|moving, _| moving.number.0 + 10 > epoch);
        for (moving, nodes) in &self.copied {
            let of = self.newest.assignments.get(usize::from(moving.assignment));
            let new = of.and_then(|of| of.partitions[usize::from(moving.partition.0)].new.clone());
            let new = new.unwrap_or_default();
            let copied = new.iter().filter(|holder| nodes.contains(&holder.node));
            let change = Change::Copied {
                node: NodeId(1),
                partitions: vec![*moving],
            };
            if copied.count() > new.len() / 2
                && let Ok(Some(next)) = next_topology(&self.newest, &change)
            {
                self.newest = next;
                self.seen[2] += 1;
            }
        }
    }
}

fn is_quorum(list: &PreferenceList, answers: &[(usize, usize, Place)]) -> bool {
    let there: ReplicaSet = answers.iter().map(|(number, ..)| *number).collect();
    list.quorums.is_quorum(there)
}

/// Returns the first violation, and what the histories have seen.
fn run(seeds: std::ops::Range<u64>, broken: Break) -> (Option<String>, [u32; 4]) {
    let mut seen = [0; 4];
    for seed in seeds {
        let mut history = History::new(seed, broken);
        for _ in 0..1_000 {
            history.step();
            if let Some(violation) = history.violation {
                return (Some(format!("seed {seed}: {violation}")), seen);
            }
        }
        let both = seen.iter_mut().zip(history.seen);
        both.for_each(|(all, of)| *all += of);
    }
    (None, seen)
}

#[test]
fn nothing_is_lost_or_comes_back_while_keyspaces_change() {
    let seeds = std::env::var("DUNLIN_NODE_SEEDS").ok();
    let seeds = seeds.and_then(|seeds| seeds.parse().ok()).unwrap_or(10);
    let (violation, seen) = run(0..seeds, Break::Nothing);
    assert_eq!(violation, None);
    assert!(seen[..3].iter().all(|count| *count > 20), "{seen:?}");
    assert!(seen[3] > 0, "no assignments have merged");
}

/// To save time, the search begins a little before the first seed that shows the damage.
#[test]
fn broken_rules_are_noticed() {
    use Break::{Carries, Follows, Forgets, Waits};
    for (broken, from) in [(Forgets, 10), (Follows, 50), (Carries, 0), (Waits, 120)] {
        let (violation, _) = run(from..from + 1_000, broken);
        assert!(violation.is_some(), "{broken:?}");
    }
}
