//! [`Transfers`]: copies the partitions that this node shall hold from their old replicas
//! (docs/protocol.md 1.9).
//!
//! First it asks which ones are empty ([`empty`]). The others move in [`blocks`], and what these
//! leave out moves key by key ([`steps`]), at a bounded rate and in bounded memory ([`queue`]).
//!
//! The topology says what is left to copy. So after a restart, a node simply begins again.

mod blocks;
mod empty;
mod queue;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::Blocks;
use dunlin_protocol::{
    Change, Epoch, Key, KeyspaceId, Mark, Millis, Moving, NodeId, Outcome, PreferenceList, Quorums,
    Tick, Topology,
};
use dunlin_protocol::{Serial, Stamp, Version};
use dunlin_quorum::{CopyEffect, PartitionCopy};
use dunlin_storage::Position;

use crate::core::context::Context;
use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};
use crate::core::replica::Work;
use empty::Search;
use queue::Queue;

/// What each key in a list of an old replica counts for the rate, beside its bytes. It is mostly
/// the time of the processors.
pub const LISTED_KEY_BYTES: u64 = 2_000;
/// Maximum number of partitions that are copied at the same time. Each has up to three pages in
/// memory.
const MAX_COPIES: usize = 16;
/// How long a replica has to answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const OWNER: Owner = Owner::Job(JobKind::Transfer);

/// The partitions that this node copies.
#[derive(Default)]
pub(crate) struct Transfers {
    /// Those that may be empty.
    unknown: BTreeSet<Moving>,
    /// Those for which too few old replicas live or have answered. The next plan tries again.
    parked: BTreeSet<Moving>,
    search: Option<Search>,
    /// Those that are not, and the keyspaces in which they hold something.
    waiting: BTreeMap<Moving, Vec<KeyspaceId>>,
    running: BTreeMap<u64, Transfer>,
    /// The running ones that too few replicas answer for. They leave their places to others.
    failed: BTreeSet<u64>,
    /// Those that are complete, until the topology says so.
    done: BTreeMap<Moving, Safety>,
    /// Those that wait for chunks which no source has sent.
    pub(crate) lacking: BTreeSet<Moving>,
    /// Whether the log is being synced for some of them.
    is_syncing: bool,
    /// The keys that a proposer settles, and the numbers of their copies.
    settling: BTreeMap<RequestId, (u64, Key)>,
    /// The nodes that did not answer in time, and are asked last.
    silent: BTreeSet<NodeId>,
    /// When this node last got more to copy. Later records cost nothing.
    began: Tick,
    queue: Queue,
    /// The topology of the last plan.
    planned: Option<Arc<Topology>>,
}

/// Whether a complete copy would survive a loss of power.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Safety {
    Written,
    /// The replica has no fast pending proposal, once its log is written up to this position.
    Settled(Position),
    Syncing,
    Synced,
}

/// One partition that is being copied.
struct Transfer {
    moving: Moving,
    list: PreferenceList,
    /// The quorums of the old replicas.
    old: Quorums,
    /// The keyspaces that are not copied yet. The last one is being copied.
    keyspaces: Vec<KeyspaceId>,
    copy: PartitionCopy,
    /// What was asked, by the slot of the request.
    asked: BTreeMap<u16, InFlight>,
    newest: u16,
    /// The page that the own replica is storing, with the key that it follows. An overloaded
    /// replica gets it again from here.
    page: Option<(Option<Key>, Blocks)>,
    /// What was refused, and is tried again at the timer.
    paused: Vec<CopyEffect>,
    /// When to resume what is paused, or to do without the replicas that do not answer.
    timer: Tick,
    /// Since when replicas have said that they are busy, and nothing else.
    busy_since: Option<Tick>,
    /// How many times the usual size its pages have, as a power of two.
    stretch: u32,
    /// Since when chunks of a large value have been missing.
    lacking_since: Option<Tick>,
    /// The keys that were settled, with their versions, until this replica has committed these.
    settled: BTreeMap<Key, Stamp>,
}

/// A request that waits for its answer.
struct InFlight {
    node: NodeId,
    at: Tick,
    effect: CopyEffect,
}

impl Transfer {
    /// The keyspace that is being copied.
    fn keyspace(&self) -> KeyspaceId {
        self.keyspaces.last().copied().unwrap_or_default()
    }

    fn ask(&mut self, number: u64, node: NodeId, at: Tick, effect: CopyEffect) -> RequestId {
        self.newest = self.newest.wrapping_add(1);
        self.asked
            .insert(self.newest, InFlight { node, at, effect });
        RequestId::new(number, self.newest)
    }
}

impl Job for Transfers {
    fn asked(&self, id: RequestId) -> Option<NodeId> {
        match self.running.get(&id.number()) {
            Some(flight) => flight.asked.get(&id.slot()).map(|asked| asked.node),
            None => self.search.as_ref()?.asked(id),
        }
    }

    fn outstanding_at(&self, node: NodeId) -> Vec<RequestId> {
        let mut ids = Vec::new();
        for (number, flight) in &self.running {
            let asked = flight.asked.iter().filter(|(_, asked)| asked.node == node);
            ids.extend(asked.map(|(slot, _)| RequestId::new(*number, *slot)));
        }
        ids.extend(self.search.iter().flat_map(|it| it.outstanding_at(node)));
        ids
    }

    fn handle_reply(&mut self, id: RequestId, reply: Reply, cx: &mut JobContext<'_, '_>) {
        if self.running.contains_key(&id.number()) {
            self.copy_reply(id, reply, cx)
        } else {
            self.take_empty(id, reply, cx)
        }
    }

    fn handle_timeout(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        if number == OWNER.number(0) {
            self.send_queued(cx);
        } else if self.search.as_ref().is_some_and(|it| it.number == number) {
            self.end_search(cx);
        } else {
            self.copy_timeout(number, cx);
        }
    }

    fn handle_outcome(&mut self, id: RequestId, outcome: Outcome, cx: &mut JobContext<'_, '_>) {
        self.copy_settled(id, &outcome, cx);
    }

    fn status(&self) -> JobStatus {
        let searched = self.search.as_ref().map_or(0, Search::len);
        JobStatus {
            name: "transfer",
            running: self.running.len() - self.failed.len(),
            waiting: self.unknown.len()
                + self.parked.len()
                + searched
                + self.waiting.len()
                + self.failed.len(),
        }
    }
}

impl Transfers {
    /// The budget that the transfers have taken from the throttle.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.queue.held_bytes()
    }

    /// Returns from when on records are recent.
    fn recent_from(&self, cx: &Context<'_>) -> Millis {
        cx.now.wall.minus(cx.now.tick.since(self.began))
    }

    /// Whether one more copy may be at work.
    fn has_capacity(&self) -> bool {
        self.running.len() - self.failed.len() < MAX_COPIES
    }

    /// Moves all complete copies from one step of their sync to another.
    fn advance(&mut self, from: Safety, to: Safety) {
        let copies = self.done.values_mut().filter(|safety| **safety == from);
        copies.for_each(|safety| *safety = to);
    }

    /// Lets all copies continue under the numbers from a rename or a hold, which change no quorum.
    /// After an unseen epoch, the replicas may have changed and changed back.
    fn follow_rename(&mut self, cx: &Context<'_>) {
        let topology = cx.placement.topology();
        let before = self.planned.replace(topology.clone());
        let Some(before) = before.filter(|it| it.epoch < topology.epoch) else {
            return;
        };
        let epoch = Epoch(before.epoch.0 + 1);
        let mut renames = cx.placement.extension().into_iter().flat_map(|it| {
            it.renamed
                .values()
                .chain(it.hold.iter().map(|it| &it.since))
        });
        if !renames.any(|renamed| *renamed == epoch) {
            return;
        }
        let renumber = |moving: Moving| {
            let [old, new] = [&before, topology].map(|it| {
                let assignment = it.assignments.get(usize::from(moving.assignment))?;
                assignment.partitions.get(usize::from(moving.partition.0))
            });
            let is_renumbered = old.zip(new).is_some_and(|(old, new)| {
                (old.number, new.number) == (moving.number, epoch)
                    && (&old.old, &old.new) == (&new.old, &new.new)
            });
            let number = if is_renumbered { epoch } else { moving.number };
            Moving { number, ..moving }
        };
        let done = std::mem::take(&mut self.done).into_iter();
        self.done = done.map(|(it, safety)| (renumber(it), safety)).collect();
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        self.waiting = waiting.map(|(it, ids)| (renumber(it), ids)).collect();
        for flight in self.running.values_mut() {
            flight.moving = renumber(flight.moving);
            flight.list.number = flight.moving.number;
        }
    }

    /// Plans what to copy under a new topology, and drops what is out of date.
    pub(crate) fn plan(&mut self, cx: &mut JobContext<'_, '_>) {
        self.follow_rename(cx);
        let topology = cx.placement.topology();
        let mut wanted = BTreeSet::new();
        for (assignment, of) in topology.assignments.iter().enumerate() {
            for (partition, replicas) in topology.partitioning.all().zip(&of.partitions) {
                let mut new = replicas.new.iter().flatten();
                if new.any(|holder| holder.node == cx.me) {
                    wanted.insert(Moving {
                        assignment: assignment as u16,
                        partition,
                        number: replicas.number,
                    });
                }
            }
        }
        let running = self.running.iter();
        // Nobody answers under this number for a keyspace that was dropped, or that got another
        // assignment, so its copy would never end. The partition begins anew without it.
        let over = running.filter(|(_, flight)| {
            let mut keyspaces = flight.keyspaces.iter();
            !wanted.contains(&flight.moving)
                || keyspaces.any(|keyspace| !belongs(*keyspace, flight.moving, topology))
        });
        let over: Vec<u64> = over.map(|(number, _)| *number).collect();
        self.done.retain(|moving, _| wanted.contains(moving));
        self.waiting.retain(|moving, _| wanted.contains(moving));
        for (number, flight) in &self.running {
            if !over.contains(number) {
                wanted.remove(&flight.moving);
            }
        }
        let search = self.search.as_ref();
        wanted.retain(|moving| {
            !self.done.contains_key(moving)
                && !self.waiting.contains_key(moving)
                && !search.is_some_and(|search| search.has(moving))
        });
        // A new replica has not been sent the writes before its placement.
        let parked = std::mem::take(&mut self.parked);
        if wanted
            .iter()
            .any(|it| !self.unknown.contains(it) && !parked.contains(it))
        {
            self.began = cx.now.tick;
        }
        self.unknown = wanted;
        for number in over {
            self.remove_copy(number, cx);
        }
        self.search_next(cx);
        self.begin_copies(cx);
        // Another job may have released the budget that requests wait for.
        self.send_queued(cx);
    }

    /// Returns the report of the partitions that this node has copied, and that still change.
    ///
    /// It syncs the log first, even if the node otherwise does that late or never. The old replicas
    /// forget their data after the report, so a loss of power would cost more than recent writes.
    pub(crate) fn sync_or_report(&mut self, cx: &mut Context<'_>) -> Option<Change> {
        self.note_settled(cx);
        let durable = cx.replica.engine().durable_upto();
        let is_due = |safety: &Safety| matches!(safety, Safety::Settled(at) if *at <= durable);
        if self.done.values().any(is_due)
            && !self.is_syncing
            && cx.replica.defer(Work::Sync).is_ok()
        {
            self.is_syncing = true;
            for safety in self.done.values_mut().filter(|it| is_due(it)) {
                *safety = Safety::Syncing;
            }
            return None;
        }
        self.report_synced(cx.me)
    }

    /// F5 of docs/protocol.md 1.13: holds a copy back until its fast pending proposals are settled.
    /// A proposal that a minority of the old replicas holds could be at a quorum of the new ones.
    fn note_settled(&mut self, cx: &Context<'_>) {
        let mut written = self
            .done
            .iter_mut()
            .filter(|(_, it)| **it == Safety::Written)
            .peekable();
        if written.peek().is_none() {
            return;
        }
        let mut units = cx.replica.pendings.fast_units();
        units.retain(|_| cx.has_version(Version::FAST_ROUND));
        let (topology, end) = (cx.placement.topology(), cx.replica.engine().end());
        for (moving, safety) in written {
            let mut open = units
                .iter()
                .filter(|unit| unit.partition == moving.partition);
            if !open.any(|unit| belongs(unit.keyspace, *moving, topology)) {
                *safety = Safety::Settled(end);
            }
        }
    }

    /// Resumes after the log was synced, or could not be. Returns the report.
    pub(crate) fn handle_synced(&mut self, is_synced: bool, cx: &Context<'_>) -> Option<Change> {
        let safety = if is_synced {
            Safety::Synced
        } else {
            Safety::Written
        };
        self.is_syncing = false;
        self.advance(Safety::Syncing, safety);
        self.report_synced(cx.me)
    }

    fn report_synced(&self, node: NodeId) -> Option<Change> {
        let done = self.done.iter();
        let synced = done.filter(|(_, safety)| **safety == Safety::Synced);
        let partitions = Vec::from_iter(synced.map(|(moving, _)| *moving));
        (!partitions.is_empty()).then(|| {
            Mark::CopiesReported.meet();
            Change::Copied { node, partitions }
        })
    }

    /// Begins the next copies, if there is capacity.
    fn begin_copies(&mut self, cx: &mut JobContext<'_, '_>) {
        self.note_settled(cx);
        while self.has_capacity()
            && let Some((moving, mut keyspaces)) = self.waiting.pop_first()
        {
            if !has_sources(moving, cx) {
                self.parked.insert(moving);
                continue;
            }
            // Some may have been dropped since, or have another assignment.
            keyspaces.retain(|keyspace| belongs(*keyspace, moving, cx.placement.topology()));
            let list = keyspaces
                .first()
                .and_then(|keyspace| cx.placement.preference_list(*keyspace, moving.partition));
            let Some(list) = list.cloned() else {
                self.done.insert(moving, Safety::Written);
                continue;
            };
            let old = list
                .quorums
                .of_old(cx.placement.topology().is_serial_off(keyspaces[0]));
            let number = cx.dispatch.allocate(OWNER);
            let mut flight = Transfer {
                copy: PartitionCopy::new(old, None),
                moving,
                list,
                old,
                keyspaces,
                asked: BTreeMap::new(),
                newest: 0,
                paused: Vec::new(),
                timer: cx.now.tick + REPLY_TIMEOUT,
                busy_since: None,
                stretch: 0,
                page: None,
                lacking_since: None,
                settled: BTreeMap::new(),
            };
            self.begin_keyspace(&mut flight, cx);
            cx.dispatch.set_timer(flight.timer, number);
            self.running.insert(number, flight);
            self.drive_copy(number, cx);
        }
    }

    /// Lets a flight copy its last keyspace.
    fn begin_keyspace(&self, flight: &mut Transfer, cx: &Context<'_>) {
        let (keyspace, partition) = (flight.keyspace(), flight.moving.partition);
        let has_any = || cx.replica.has_any(keyspace, partition);
        flight.settled.clear();
        let own = flight.list.number_of(cx.me);
        let is_bulk = !keyspace.is_chunks() && cx.has_version(Version::BLOCKS);
        let mut copy = PartitionCopy::new(flight.old, own);
        if own.is_some_and(|own| !is_bulk && !flight.old.all().contains(own) && !has_any()) {
            copy = copy.into_empty();
        }
        flight.copy = if is_bulk {
            copy.in_bulk()
        } else if keyspace.is_chunks() {
            copy.of_chunks()
        } else {
            copy
        };
        resume(flight, &self.silent, cx);
    }

    fn set_copy_timer(&mut self, number: u64, at: Tick, cx: &mut Context<'_>) {
        if let Some(flight) = self.running.get_mut(&number) {
            cx.dispatch.cancel_timer(flight.timer, number);
            flight.timer = at;
            cx.dispatch.set_timer(at, number);
        }
    }

    fn remove_copy(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        if let Some(flight) = self.running.remove(&number) {
            cx.dispatch.cancel_timer(flight.timer, number);
            self.queue.forget(number, cx.throttle);
            self.failed.remove(&number);
        }
    }
}

/// Whether enough old replicas are alive for a copy. Thousands that fail together, as right after a
/// restart, would back off for many minutes.
fn has_sources(moving: Moving, cx: &Context<'_>) -> bool {
    let assignment = cx
        .placement
        .topology()
        .assignments
        .get(usize::from(moving.assignment));
    let Some((assignment, replicas)) =
        assignment.and_then(|it| Some((it, it.partitions.get(usize::from(moving.partition.0))?)))
    else {
        return true;
    };
    replicas.voters().all(|it| cx.peers.is_alive(it.node)) || {
        let list = cx.placement.list_of(replicas);
        let alive = (0..list.nodes.len()).filter(|at| cx.peers.is_alive(list.nodes[*at]));
        let old = list
            .quorums
            .of_old(assignment.replication.serial == Serial::Off);
        old.is_quorum(alive.collect())
    }
}

/// Whether a partition that moves is one of this keyspace.
fn belongs(keyspace: KeyspaceId, moving: Moving, topology: &Topology) -> bool {
    let keyspace = topology.keyspace(keyspace);
    keyspace.is_some_and(|keyspace| keyspace.assignment == moving.assignment)
}

/// Lets a copy begin, or continue after a failure, with the old replicas that live. Those that did
/// not answer in time come last.
fn resume(flight: &mut Transfer, silent: &BTreeSet<NodeId>, cx: &Context<'_>) {
    let (nodes, old) = (&flight.list.nodes, flight.old.all());
    let order = cx.peers.order(&flight.list).into_iter();
    let order = order.filter(|r| old.contains(*r) && cx.peers.is_alive(nodes[*r]));
    let mut order: Vec<usize> = order.collect();
    let followers = flight.old.followers();
    order.sort_by_key(|r| (followers.contains(*r), silent.contains(&nodes[*r])));
    // Otherwise the first replica that is busy would void the answers of the others again.
    flight.busy_since = None;
    flight.copy.resume(order);
}
