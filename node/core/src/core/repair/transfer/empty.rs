//! [`Search`]: finds the partitions that need not be copied, because the old replicas hold nothing
//! there (docs/protocol.md 1.9). A new cluster has thousands of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_protocol::message::{Partitions, PeerRequest, RepairReply, RepairRequest};
use dunlin_protocol::{KeyspaceId, Mark, Moving, NodeId, PartitionId, Serial, Topology, Version};

use super::{OWNER, Safety, Transfers, has_sources};
use crate::core::dispatch::{Reply, RequestId};
use crate::core::job::JobContext;

/// Maximum number of partitions that are looked at at the same time.
const MOST: usize = 1024;
/// How long the other nodes have to answer. What is not known by then is copied.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// With more keyspaces than this, asking again is cheaper than copying them all.
const MOST_COPIED_BLINDLY: usize = 64;
/// With more partitions than that, too, but only for this long: a replica may be able to answer for
/// each keyspace that is left, though not for the group.
const PATIENCE: Duration = Duration::from_secs(10);
/// After that, no more than this many wait for their copy. The others get another search.
const MOST_WAITING_BLINDLY: usize = 256;

/// Partitions of one assignment that may be empty.
pub(super) struct Search {
    pub(super) number: u64,
    partitions: BTreeMap<PartitionId, Moving>,
    keyspaces: Vec<KeyspaceId>,
    /// The nodes that hold nothing there.
    empty: BTreeMap<(PartitionId, KeyspaceId), BTreeSet<NodeId>>,
    /// From version 3 instead: the only keyspaces of which each node holds anything, in order.
    occupied: BTreeMap<PartitionId, BTreeMap<NodeId, Vec<KeyspaceId>>>,
    /// Whether a partition without a quorum of answers is left to a later search.
    insists: bool,
    /// What was asked, by the slot of the request.
    asked: BTreeMap<u16, (NodeId, KeyspaceId)>,
}

impl Search {
    pub(super) fn has(&self, moving: &Moving) -> bool {
        self.partitions.get(&moving.partition) == Some(moving)
    }

    /// The number of its partitions.
    pub(super) fn len(&self) -> usize {
        self.partitions.len()
    }

    /// The node that was asked with this request.
    pub(super) fn asked(&self, id: RequestId) -> Option<NodeId> {
        let asked = self.asked.get(&id.slot());
        asked
            .filter(|_| id.number() == self.number)
            .map(|(node, _)| *node)
    }

    pub(super) fn outstanding_at(&self, node: NodeId) -> impl Iterator<Item = RequestId> {
        let asked = self.asked.iter().filter(move |(_, (n, _))| *n == node);
        asked.map(|(slot, _)| RequestId::new(self.number, *slot))
    }
}

/// The keyspaces of an assignment, and those for their chunks, in order.
fn keyspaces_of(topology: &Topology, assignment: u16) -> Vec<KeyspaceId> {
    let keyspaces = topology.keyspaces.iter();
    let ids = keyspaces.filter(|k| k.assignment == assignment);
    let ids: Vec<KeyspaceId> = ids.map(|k| k.id).collect();
    let chunks = ids.iter().map(|id| id.chunks());
    ids.iter().copied().chain(chunks).collect()
}

impl Transfers {
    /// Begins to look at the next partitions, if the last ones are done.
    pub(super) fn search_next(&mut self, cx: &mut JobContext<'_, '_>) {
        if self.search.is_some() {
            return;
        }
        while let Some(moving) = self.unknown.first().filter(|it| !has_sources(**it, cx)) {
            self.parked.insert(*moving);
            self.unknown.pop_first();
        }
        let Some(first) = self.unknown.first().copied() else {
            return;
        };
        let mut partitions = BTreeMap::new();
        while partitions.len() < MOST
            && let Some(moving) = self.unknown.first().copied()
            && moving.assignment == first.assignment
        {
            self.unknown.remove(&moving);
            if has_sources(moving, cx) {
                partitions.insert(moving.partition, moving);
            } else {
                self.parked.insert(moving);
            }
        }
        let topology = cx.placement.topology().clone();
        let is_grouped = cx.has_version(Version::GROUPS);
        let keyspaces = keyspaces_of(&topology, first.assignment);
        let is_costly = keyspaces.len() > MOST_COPIED_BLINDLY
            || partitions.len() > MOST_COPIED_BLINDLY && cx.now.tick.since(self.began) < PATIENCE;
        let mut search = Search {
            number: cx.dispatch.allocate(OWNER),
            partitions,
            insists: is_grouped && is_costly,
            keyspaces,
            occupied: BTreeMap::new(),
            empty: BTreeMap::new(),
            asked: BTreeMap::new(),
        };
        let replicas = &topology.assignments[usize::from(first.assignment)].partitions;
        let mut requests = Vec::new();
        let asked = if is_grouped { 1 } else { usize::MAX };
        for keyspace in search.keyspaces.iter().take(asked) {
            let mut calls = BTreeMap::<NodeId, Vec<_>>::new();
            for (partition, moving) in &search.partitions {
                let silent = &self.silent;
                let answers = |node: &NodeId| {
                    cx.peers.is_alive(*node) && (search.insists || !silent.contains(node))
                };
                let voters = replicas[usize::from(partition.0)].voters();
                for node in voters.map(|holder| holder.node).filter(answers) {
                    let call = calls.entry(node).or_default();
                    call.push((*partition, moving.number));
                }
            }
            for (node, partitions) in calls {
                // A partition is copied if not all have answered.
                let Ok(id) = u16::try_from(search.asked.len()) else {
                    break;
                };
                search.asked.insert(id, (node, *keyspace));
                let asked = Partitions {
                    keyspace: *keyspace,
                    partitions,
                };
                let request = if is_grouped {
                    PeerRequest::Repair(RepairRequest::Occupied(asked))
                } else {
                    PeerRequest::FindEmpty(asked)
                };
                requests.push((node, id, request));
            }
        }
        let number = search.number;
        let is_over = requests.is_empty();
        self.search = Some(search);
        let until = cx.now.tick + SEARCH_TIMEOUT;
        cx.dispatch.set_timer(until, number);
        for (node, id, request) in requests {
            let id = RequestId::new(number, id);
            cx.send(node, id, &request);
        }
        if is_over {
            self.end_search(cx);
        }
    }

    /// Takes the answer of a replica.
    pub(super) fn take_empty(&mut self, id: RequestId, reply: Reply, cx: &mut JobContext<'_, '_>) {
        let search = self.search.as_mut();
        let Some(search) = search.filter(|c| c.number == id.number()) else {
            return;
        };
        let Some((node, keyspace)) = search.asked.remove(&id.slot()) else {
            return;
        };
        if let Reply::Empty(partitions) = reply {
            for partition in partitions {
                let nodes = search.empty.entry((partition, keyspace)).or_default();
                nodes.insert(node);
            }
        } else if let Reply::Repair(RepairReply::Occupied(partitions)) = reply {
            self.silent.remove(&node);
            for (partition, keyspaces) in partitions {
                search
                    .occupied
                    .entry(partition)
                    .or_default()
                    .insert(node, keyspaces);
            }
        }
        if search.asked.is_empty() {
            self.end_search(cx);
        }
    }

    /// Proceeds to copy the partitions that hold something, or may.
    pub(super) fn end_search(&mut self, cx: &mut JobContext<'_, '_>) {
        let Some(mut search) = self.search.take() else {
            return;
        };
        let silent = search.asked.values().map(|(node, _)| *node);
        self.silent.extend(silent);
        let topology = cx.placement.topology();
        for (partition, moving) in search.partitions {
            let assignment = topology.assignments.get(usize::from(moving.assignment));
            let replicas = assignment.and_then(|a| a.partitions.get(usize::from(partition.0)));
            let Some(replicas) = replicas.filter(|r| r.number == moving.number) else {
                continue;
            };
            let list = cx.placement.list_of(replicas);
            let is_serial_off = assignment.is_some_and(|it| it.replication.serial == Serial::Off);
            let is_quorum = |nodes: &mut dyn Iterator<Item = &NodeId>| {
                let replicas = nodes.filter_map(|node| list.number_of(*node)).collect();
                list.quorums.of_old(is_serial_off).is_quorum(replicas)
            };
            let occupied = search.occupied.remove(&partition).unwrap_or_default();
            let is_empty = |keyspace: &KeyspaceId| {
                let without = occupied
                    .iter()
                    .filter(|(_, it)| it.binary_search(keyspace).is_err());
                let nodes = search
                    .empty
                    .get(&(partition, *keyspace))
                    .into_iter()
                    .flatten();
                is_quorum(&mut nodes.chain(without.map(|(node, _)| node)))
            };
            let mut filled = if is_quorum(&mut occupied.keys()) {
                let named = BTreeSet::from_iter(occupied.values().flatten().copied()).into_iter();
                named
                    .filter(|it| search.keyspaces.binary_search(it).is_ok())
                    .collect()
            } else if search.insists {
                self.parked.insert(moving);
                continue;
            } else if self.waiting.len() >= MOST_WAITING_BLINDLY {
                // The next search asks the silent nodes again, since it needs their answers.
                self.silent.clear();
                self.parked.insert(moving);
                continue;
            } else {
                search.keyspaces.clone()
            };
            filled.retain(|keyspace| !is_empty(keyspace));
            if filled.is_empty() {
                Mark::NothingToCopy.meet();
                self.done.insert(moving, Safety::Written);
            } else {
                self.waiting.insert(moving, filled);
            }
        }
        self.search_next(cx);
        self.begin_copies(cx);
    }
}
