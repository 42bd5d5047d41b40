//! Copies the partitions that this node shall hold from their old replicas (docs/protocol.md 1.9).
//!
//! First it asks which ones are empty ([`vacancies`]). The rest is copied key by key ([`steps`]),
//! at a bounded rate and in bounded memory ([`gate`]).
//!
//! The topology says what is left to copy. So after a restart, a node simply begins again.

mod gate;
mod steps;
mod vacancies;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_protocol::{
    Change, Key, KeyspaceId, Mark, Moving, NodeId, PreferenceList, Quorums, ReplicaSet, Tick,
    Topology,
};
use dunlin_quorum::{CopyEffect, PartitionCopy};

use super::{Context, Coordinator};
use crate::core::replica::Work;
use gate::Gate;
use vacancies::Search;

/// What each key in a list of an old replica counts for the rate, beside its bytes. It is mostly
/// the time of the processors.
pub const LISTED_KEY_BYTES: u64 = 2_000;
/// Maximum number of partitions that are copied at the same time. Each has up to three pages in
/// memory.
const MAX_COPIES: usize = 16;
/// How long a replica has to answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// Stands for the gate among the timers. No operation has this number.
const GATE: u64 = 0;

/// The partitions that this node copies.
#[derive(Default)]
pub(super) struct Copies {
    /// Those that may be empty.
    unknown: BTreeSet<Moving>,
    search: Option<Search>,
    /// Those that are not, and the keyspaces in which they hold something.
    waiting: BTreeMap<Moving, Vec<KeyspaceId>>,
    running: BTreeMap<u64, CopyFlight>,
    /// The running ones that too few replicas answer for. They leave their places to others.
    failed: BTreeSet<u64>,
    /// Those that are complete, until the topology says so.
    done: BTreeMap<Moving, Safety>,
    /// Whether the log is being synced for some of them.
    is_syncing: bool,
    /// The keys that a proposer settles, by the numbers of the copy and of the read.
    settling: BTreeMap<(u64, u64), Key>,
    /// The nodes that did not answer in time, and are asked last.
    silent: BTreeSet<NodeId>,
    gate: Gate,
}

/// Whether a complete copy would survive a loss of power.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Safety {
    Written,
    Syncing,
    Synced,
}

/// One partition that is being copied.
struct CopyFlight {
    moving: Moving,
    list: PreferenceList,
    /// The quorums of the old replicas.
    old: Quorums,
    /// The keyspaces that are not copied yet. The last one is being copied.
    keyspaces: Vec<KeyspaceId>,
    copy: PartitionCopy,
    /// What was asked, by the end of the request's id.
    asked: BTreeMap<u16, Asked>,
    newest: u16,
    /// What was refused, and is tried again at the timer.
    paused: Vec<CopyEffect>,
    /// When to go on with what is paused, or to do without the replicas that do not answer.
    timer: Tick,
    /// Since when replicas have said that they are busy, and nothing else.
    busy_since: Option<Tick>,
    /// Since when chunks of a large value have been missing.
    lacking_since: Option<Tick>,
}

/// A request that waits for its answer.
struct Asked {
    node: NodeId,
    at: Tick,
    effect: CopyEffect,
}

impl CopyFlight {
    /// The keyspace that is being copied.
    fn keyspace(&self) -> KeyspaceId {
        self.keyspaces.last().copied().unwrap_or_default()
    }

    fn ask(&mut self, number: u64, node: NodeId, at: Tick, effect: CopyEffect) -> u64 {
        self.newest = self.newest.wrapping_add(1);
        self.asked.insert(self.newest, Asked { node, at, effect });
        number << 16 | u64::from(self.newest)
    }
}

impl Copies {
    /// Whether one more copy may be at work.
    fn has_room(&self) -> bool {
        self.running.len() - self.failed.len() < MAX_COPIES
    }

    /// Moves all complete copies from one step of their sync to another.
    fn advance(&mut self, from: Safety, to: Safety) {
        let copies = self.done.values_mut().filter(|safety| **safety == from);
        copies.for_each(|safety| *safety = to);
    }

    /// Whether a request or a timer with this number belongs to a copy.
    pub(super) fn has(&self, number: u64) -> bool {
        let search = self.search.as_ref();
        number == GATE
            || self.running.contains_key(&number)
            || search.is_some_and(|search| search.number == number)
    }

    /// The node that was asked with this request.
    pub(super) fn asked(&self, id: u64) -> Option<NodeId> {
        match self.running.get(&(id >> 16)) {
            Some(flight) => flight.asked.get(&(id as u16)).map(|asked| asked.node),
            None => self.search.as_ref()?.asked(id),
        }
    }

    /// The ids of the requests that wait for an answer from this node.
    pub(super) fn outstanding_at(&self, node: NodeId) -> impl Iterator<Item = u64> {
        let of = move |(number, flight): (&u64, &CopyFlight)| {
            let asked = flight.asked.iter().filter(|(_, asked)| asked.node == node);
            let ids = asked.map(|(id, _)| *number << 16 | u64::from(*id));
            ids.collect::<Vec<_>>()
        };
        let search = self.search.iter();
        let searched = search.flat_map(move |search| search.outstanding_at(node));
        self.running.iter().flat_map(of).chain(searched)
    }
}

impl Coordinator {
    /// Plans what to copy under a new topology, and drops what is out of date.
    pub(super) fn plan_copies(&mut self, cx: &mut Context<'_>) {
        let topology = cx.placement.topology();
        let mut wanted = BTreeSet::new();
        for (assignment, of) in topology.assignments.iter().enumerate() {
            for (partition, replicas) in topology.partitioning.all().zip(&of.partitions) {
                let mut new = replicas.new.iter().flatten();
                if new.any(|holder| holder.node == self.me) {
                    wanted.insert(Moving {
                        assignment: assignment as u16,
                        partition,
                        number: replicas.number,
                    });
                }
            }
        }
        let copies = &mut self.copies;
        let running = copies.running.iter();
        // Nobody answers under this number for a keyspace that was dropped, or that got another
        // assignment, so its copy would never end. The partition begins anew without it.
        let over = running.filter(|(_, flight)| {
            let mut keyspaces = flight.keyspaces.iter();
            !wanted.contains(&flight.moving)
                || keyspaces.any(|keyspace| !belongs(*keyspace, flight.moving, topology))
        });
        let over: Vec<u64> = over.map(|(number, _)| *number).collect();
        copies.done.retain(|moving, _| wanted.contains(moving));
        copies.waiting.retain(|moving, _| wanted.contains(moving));
        for (number, flight) in &copies.running {
            if !over.contains(number) {
                wanted.remove(&flight.moving);
            }
        }
        let search = copies.search.as_ref();
        wanted.retain(|moving| {
            !copies.done.contains_key(moving)
                && !copies.waiting.contains_key(moving)
                && !search.is_some_and(|search| search.has(moving))
        });
        copies.unknown = wanted;
        for number in over {
            self.remove_copy(number);
        }
        self.search_next(cx);
        self.begin_copies(cx);
    }

    /// Reports the partitions that this node has copied, and that still change.
    ///
    /// It syncs the log first, even if the node otherwise does that late or never. The old replicas
    /// forget their data after the report, so a loss of power would cost more than recent writes.
    pub(super) fn report_copies(&mut self, cx: &mut Context<'_>) {
        let copies = &mut self.copies;
        let is_written = copies.done.values().any(|s| *s == Safety::Written);
        if is_written && !copies.is_syncing && cx.replica.defer(Work::Sync).is_ok() {
            copies.is_syncing = true;
            return copies.advance(Safety::Written, Safety::Syncing);
        }
        self.report_synced(cx);
    }

    /// Goes on after the log was synced, or could not be.
    pub(crate) fn handle_synced(&mut self, is_synced: bool, cx: &mut Context<'_>) {
        let safety = match is_synced {
            true => Safety::Synced,
            false => Safety::Written,
        };
        self.copies.is_syncing = false;
        self.copies.advance(Safety::Syncing, safety);
        self.report_synced(cx);
    }

    fn report_synced(&mut self, cx: &mut Context<'_>) {
        let done = self.copies.done.iter();
        let synced = done.filter(|(_, safety)| **safety == Safety::Synced);
        let (node, partitions) = (self.me, Vec::from_iter(synced.map(|(moving, _)| *moving)));
        if !partitions.is_empty() {
            Mark::CopiesReported.meet();
            self.tell_steward(Change::Copied { node, partitions }, cx);
        }
    }

    /// Begins the next copies, if there is room.
    fn begin_copies(&mut self, cx: &mut Context<'_>) {
        while self.copies.has_room()
            && let Some((moving, mut keyspaces)) = self.copies.waiting.pop_first()
        {
            // Some may have been dropped since, or have another assignment.
            keyspaces.retain(|keyspace| belongs(*keyspace, moving, cx.placement.topology()));
            let list = keyspaces
                .first()
                .and_then(|keyspace| cx.placement.preference_list(*keyspace, moving.partition));
            let replicas = keyspaces.first().and_then(|keyspace| {
                let topology = cx.placement.topology();
                topology.replicas(*keyspace, moving.partition)
            });
            let (Some(list), Some(replicas)) = (list.cloned(), replicas) else {
                self.copies.done.insert(moving, Safety::Written);
                continue;
            };
            let voters = replicas.voters().filter_map(|h| list.number_of(h.node));
            let voters: ReplicaSet = voters.collect();
            let old = Quorums::joint(voters, replicas.old.len(), voters);
            let number = self.draw_number();
            let mut flight = CopyFlight {
                copy: PartitionCopy::new(old, None),
                moving,
                list,
                old,
                keyspaces,
                asked: BTreeMap::new(),
                newest: 0,
                paused: Vec::new(),
                timer: cx.now.tick + PATIENCE,
                busy_since: None,
                lacking_since: None,
            };
            self.begin_keyspace(&mut flight, cx);
            self.timers.insert((flight.timer, number));
            self.copies.running.insert(number, flight);
            self.drive_copy(number, cx);
        }
    }

    /// Lets a flight copy its last keyspace.
    fn begin_keyspace(&self, flight: &mut CopyFlight, cx: &Context<'_>) {
        let (keyspace, partition) = (flight.keyspace(), flight.moving.partition);
        let has_any = || cx.replica.has_any(keyspace, partition);
        let own = flight.list.number_of(self.me);
        let own = own.filter(|own| flight.old.all().contains(*own) || has_any());
        let copy = PartitionCopy::new(flight.old, own);
        flight.copy = match keyspace.is_chunks() {
            true => copy.of_chunks(),
            false => copy,
        };
        resume(flight, &self.copies.silent, cx);
    }

    fn set_copy_timer(&mut self, number: u64, at: Tick) {
        if let Some(flight) = self.copies.running.get_mut(&number) {
            self.timers.remove(&(flight.timer, number));
            flight.timer = at;
            self.timers.insert((at, number));
        }
    }

    fn remove_copy(&mut self, number: u64) {
        if let Some(flight) = self.copies.running.remove(&number) {
            self.timers.remove(&(flight.timer, number));
            self.copies.gate.forget(number);
            self.copies.failed.remove(&number);
        }
    }
}

/// Whether a partition that moves is one of this keyspace.
fn belongs(keyspace: KeyspaceId, moving: Moving, topology: &Topology) -> bool {
    let keyspace = topology.keyspace(keyspace);
    keyspace.is_some_and(|keyspace| keyspace.assignment == moving.assignment)
}

/// Lets a copy begin, or go on after a failure, with the old replicas that live. Those that did not
/// answer in time come last.
fn resume(flight: &mut CopyFlight, silent: &BTreeSet<NodeId>, cx: &Context<'_>) {
    let (nodes, old) = (&flight.list.nodes, flight.old.all());
    let order = cx.peers.order(&flight.list).into_iter();
    let order = order.filter(|r| old.contains(*r) && cx.peers.is_alive(nodes[*r]));
    let mut order: Vec<usize> = order.collect();
    order.sort_by_key(|r| silent.contains(&nodes[*r]));
    // Otherwise the first replica that is busy would void the answers of the others again.
    flight.busy_since = None;
    flight.copy.resume(order);
}
