//! The replica: this node's own copy of its partitions.
//!
//! It checks the epoch, deadline and stamps of a call and runs the register's rule through the
//! storage engine. A reply leaves only when the log is durable past the newest frame that it shows.
//! The replica never waits for the disk. It defers such work as a [`ColdRead`], which other threads
//! carry out.

mod abandoned;
mod apply;
mod batch;
mod bulk;
mod bundle;
mod carry_out;
mod cold_read;
mod collector;
mod commits;
mod coverage;
mod cuts;
mod damage;
mod disk_queue;
mod dropped;
mod empty;
mod feed;
mod future;
mod gather;
mod groups;
mod inventory;
mod listing;
mod manifests;
mod parked;
mod pendings;
mod reading;
mod reclaimer;
mod repairs;
mod replaced;
mod reply_queue;
mod serial_expiries;
mod store;
mod unsynced;
mod uploads;
mod watchers;

pub(crate) use batch::takes_batches;
pub(crate) use bulk::IngestCall;
pub use cold_read::{ColdRead, ReadDone};
pub(crate) use cold_read::{Done, Work, record_of};
pub use collector::CollectorConfig;
pub(crate) use cuts::MAX_SPANS;
pub(crate) use damage::{CHUNKS, Inspected, Inspection, Rechecked, Restoration};
pub(crate) use dropped::DROPPED;
pub(crate) use feed::{FeedRead, FeedWork};
pub(crate) use listing::{CURSORS, JobRead, JobWork, Nominated, SMALL_VALUE};
pub(crate) use unsynced::{Unsynced, is_written_early};
pub(crate) use watchers::Interest;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::message::{
    PeerReplyBody, PeerRequest, RegisterCall, RepairRequest, ReplicaScan,
};
use dunlin_protocol::{
    ChunkKey, HybridClock, Key, KeyspaceId, Millis, NodeId, PartitionId, RecordHead, Stamp, Status,
    Tick, Times, Topology,
};
use dunlin_storage::{Engine, Found, Position};

use crate::core::holdings::Holdings;
use crate::core::reply_to::ReplyTo;
use crate::core::shares::fits;
use carry_out::Stop;
use commits::DeferredCommits;
use coverage::Coverage;
use cuts::Cuts;
use damage::ChunkAudit;
use disk_queue::DiskQueue;
use future::FutureKeys;
pub(crate) use future::has_successors;
use gather::Gathers;
pub(crate) use groups::Groups;
use inventory::Inventory;
pub(crate) use parked::{Parked, ParkedCalls};
use pendings::Pendings;
use reclaimer::Reclaimer;
use replaced::Replaced;
use reply_queue::{ReplyQueue, log_failed};
pub(crate) use store::Store;
use watchers::Watchers;

/// The recipient of a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Asker {
    /// This node's own coordinator or one of its jobs, with the id of the request.
    Own(u64),
    /// A peer.
    Peer(ReplyTo),
    /// A client that compares replicas.
    Client(ReplyTo),
}

/// A reply and its recipient.
pub(crate) type Answered = (Asker, PeerReplyBody);

/// This node's replica, with the replies that wait for the disk.
pub(crate) struct Replica {
    me: NodeId,
    config: ReplicaConfig,
    pub(crate) store: Store,
    times: Times,
    pub(crate) replies: ReplyQueue,
    pub(crate) reads: DiskQueue,
    pub(crate) reclaimer: Reclaimer,
    pub(crate) audit: ChunkAudit,
    gathers: Gathers,
    /// The coverage of scanned keyspaces, and the topology for which it holds.
    coverages: (Weak<Topology>, BTreeMap<KeyspaceId, Arc<Coverage>>),
    /// Damaged partitions that begin anew as soon as the engine has given up what they had.
    renewed: BTreeSet<PartitionId>,
    pub(crate) cuts: Cuts,
    pub(crate) inventory: Inventory,
    pub(crate) pendings: Pendings,
    pub(crate) future: FutureKeys,
    pub(crate) replaced: Replaced,
    pub(crate) unsynced: Option<Box<Unsynced>>,
    commits: Option<DeferredCommits>,
    pub(crate) watchers: Watchers,
    /// The drops that were carried out, if a simulation records them.
    pub(crate) drops: Option<Vec<(KeyspaceId, Key, RecordHead)>>,
    /// The time of the present input.
    tick: Tick,
    /// When a peer last made a call about a key.
    called_at: Option<Tick>,
    /// Since when a majority has confirmed the clock, without a break.
    confirmed_since: Option<Tick>,
    /// The latest time for which there is evidence. Unlimited while the clock is confirmed.
    pub(crate) proven_time: Millis,
}

/// Limits of a replica. Requests beyond them are refused with `OVERLOADED`. The defaults are for
/// production.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaConfig {
    /// Maximum number of replies that wait for the log.
    pub max_waiting: usize,
    /// Maximum size in bytes of the values in these replies. A single larger value is let through.
    pub max_waiting_bytes: usize,
    /// Maximum number of deferred reads.
    pub max_reading: usize,
    /// Maximum size in bytes of the values that wait with them. A single larger value is let
    /// through.
    pub max_reading_bytes: usize,
    /// A request for tallies ends with the partition in which it reaches this many keys. The count
    /// continues with another one. A slow disk must read them well within the time of an attempt.
    pub max_tallied_keys: usize,
    /// When it removes unused chunks.
    pub collector: CollectorConfig,
}

impl Default for ReplicaConfig {
    fn default() -> Self {
        Self {
            max_waiting: 32_768,
            max_waiting_bytes: 64 << 20,
            max_reading: 1_024,
            max_reading_bytes: 32 << 20,
            max_tallied_keys: 1 << 16,
            collector: CollectorConfig::default(),
        }
    }
}

impl Replica {
    pub(crate) fn new(
        me: NodeId,
        config: ReplicaConfig,
        store: Store,
        times: Times,
        reserve: Millis,
    ) -> Self {
        store.engine.defer_commits();
        Self {
            me,
            config,
            store,
            times,
            replies: ReplyQueue::new(config.max_waiting, config.max_waiting_bytes),
            reads: DiskQueue::new(config.max_reading, config.max_reading_bytes),
            reclaimer: Reclaimer::new(config.collector, times.max_clock_skew),
            audit: ChunkAudit::default(),
            gathers: Gathers::default(),
            coverages: Default::default(),
            renewed: BTreeSet::new(),
            cuts: Cuts::new(reserve),
            inventory: Inventory::default(),
            pendings: Pendings::default(),
            watchers: Watchers::default(),
            future: FutureKeys::default(),
            replaced: Replaced::new(reserve),
            unsynced: None,
            commits: None,
            drops: None,
            tick: Tick::default(),
            called_at: None,
            confirmed_since: None,
            proven_time: reserve,
        }
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.store.engine
    }

    /// Notes what the node holds from now on.
    pub(crate) fn hold(&mut self, holdings: Arc<Holdings>) {
        let before = &self.store.holdings;
        self.pendings.retain(|unit| {
            let stored = |it: &Holdings| it.stored(unit.keyspace, unit.partition);
            stored(before) == stored(&holdings)
        });
        self.store.holdings = holdings;
        self.coverages.1.clear();
        self.replaced.take_over(self.cuts.reserve);
    }

    /// Notes which damaged partitions begin anew. They store nothing until the engine has forgotten
    /// the damage, because it would forget that of new data, too.
    pub(crate) fn renew(&mut self, partitions: BTreeSet<PartitionId>) {
        self.renewed = partitions;
    }

    /// Lets the storage engine forget old promises (Purge in docs/protocol.md 1.3) and unused name
    /// indexes. `wall` is the confirmed time.
    pub(crate) fn forget_promises(&self, wall: Millis) {
        let before = wall.minus(self.times.grace);
        self.store.engine.forget_promises_before(before);
        self.store.engine.note_time(wall);
    }

    /// Number of replies that wait for the disk.
    pub(crate) fn waiting(&self) -> usize {
        self.replies.len() + self.reads.len()
    }

    /// Returns whether other coordinators have called it within the last second.
    pub(crate) fn is_busy(&self) -> bool {
        (self.called_at).is_some_and(|at| self.tick.since(at) < Duration::from_secs(1))
    }

    /// Carries out a request that is for a replica. Ignores others.
    ///
    /// Returns the reply if all that it needs is in memory and durable. Otherwise the reply comes
    /// from [`release`](Self::release), or from [`resume`](Self::resume) after a deferred read.
    pub(crate) fn serve(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        asker: Asker,
        request: &PeerRequest,
    ) -> Option<Answered> {
        match request {
            PeerRequest::Register(call) => self.call(wall, placement, clock, asker, call, None),
            PeerRequest::Scan(scan) => self.scan(wall, placement, asker, scan),
            PeerRequest::Batch(call) => self.call_batch(wall, placement, clock, asker, call),
            PeerRequest::Gather(gather) => self.gather(wall, placement, asker, gather),
            PeerRequest::FindEmpty(asked) => self.find_empty(placement, asker, asked),
            PeerRequest::Repair(RepairRequest::Drops(asked, records)) => {
                let dropped = self.drop_keys(wall, placement, clock, asked, records);
                self.answer(asker, None, dropped)
            }
            PeerRequest::Repair(request) => self.repair(wall, placement, asker, request),
            PeerRequest::Topology { .. }
            | PeerRequest::Found { .. }
            | PeerRequest::Ping
            | PeerRequest::Time
            | PeerRequest::Outage(_)
            | PeerRequest::Commits(_)
            | PeerRequest::Calls(_)
            | PeerRequest::Change(_)
            | PeerRequest::OperateAt(..)
            | PeerRequest::Settle(_)
            | PeerRequest::Running(_)
            | PeerRequest::Contended(_)
            | PeerRequest::Relay(_)
            | PeerRequest::Operate(_) => None,
        }
    }

    /// Carries out a call about one key. `found` is what the tables hold of it, if that is known.
    pub(crate) fn call(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        asker: Asker,
        call: &RegisterCall,
        found: Option<Found>,
    ) -> Option<Answered> {
        if let Asker::Peer(_) = asker {
            self.called_at = Some(self.tick);
        }
        let ready = found.filter(|_| !self.needs_preparing(call));
        let carried_out =
            self.carry_out(wall, placement, clock, asker, call, ready.map(Into::into));
        self.answer(asker, Some(call), carried_out)
    }

    /// Carries out a scan.
    fn scan(
        &mut self,
        wall: Millis,
        placement: &Placement,
        asker: Asker,
        scan: &ReplicaScan,
    ) -> Option<Answered> {
        // Other scans may look into many partitions, even if they match few keys.
        let is_collection = scan.first == scan.last
            && !scan.prefix.is_empty()
            && scan.after.is_none()
            && placement
                .extension()
                .is_some_and(|it| it.merging.contains(&scan.keyspace));
        let short = || is_collection.then(|| self.reading().short_page(scan))?;
        let page = match self.check_scan(wall, placement, scan) {
            Ok(()) => short().ok_or_else(|| {
                Stop::from(Work::Page {
                    asker,
                    scan: scan.clone(),
                })
            }),
            Err(refusal) => Err(Stop::Refused(refusal)),
        };
        self.answer(asker, None, page)
    }

    /// Resumes a call after its deferred read. Checks it again, as time has passed.
    ///
    /// Returns `None` if the reply still waits for the log, or if the read was the coordinator's.
    pub(crate) fn resume(
        &mut self,
        wall: Millis,
        placement: &Placement,
        clock: &mut HybridClock,
        done: Done,
    ) -> Option<Answered> {
        let (asker, answer) = match done {
            Done::Prepared {
                asker,
                call,
                ready: Ok(ready),
            } => {
                let answer = self.carry_out(wall, placement, clock, asker, &call, Some(ready));
                return self.answer(asker, Some(&call), answer);
            }
            Done::Prepared {
                asker,
                ready: Err(refusal),
                ..
            } => (asker, Err(Stop::Refused(refusal))),
            Done::Shown { asker, call, shown } => {
                if self.store.is_damaged(cold_read::key_of(&call))
                    && let Some(chunk) = ChunkKey::from_bytes(call.key.as_bytes())
                    && !matches!(asker, Asker::Peer(_))
                {
                    // Peers wait for the audit, or damaged replicas would ask each other in a loop.
                    self.audit.miss(call.keyspace.owner(), chunk);
                }
                let shown =
                    shown.and_then(|shown| self.check(wall, placement, &call).map(|_| shown));
                return self.answer(asker, Some(&call), shown.map_err(Stop::Refused));
            }
            Done::Page { asker, scan, page } => {
                let page =
                    page.and_then(|page| self.check_scan(wall, placement, &scan).map(|()| page));
                (asker, page.map_err(Stop::Refused))
            }
            Done::Gathered {
                asker,
                gather,
                read,
            } => (asker, self.end_gather(wall, placement, &gather, read)),
            Done::Listed {
                asker,
                request,
                reply,
            } => {
                let checked = self.check_repair(placement, &request);
                (asker, checked.and(reply).map_err(Stop::Refused))
            }
            Done::Ingest(ingest, prepared) => {
                return self.resume_ingest(wall, placement, clock, ingest, prepared);
            }
            Done::Abandoned(asker, reply) => return Some((asker, reply)),
            Done::Batch(batch) => return self.resume_batch(wall, placement, clock, batch),
            Done::Checked { .. }
            | Done::BatchChecked { .. }
            | Done::ForJob { .. }
            | Done::Feed { .. }
            | Done::Collected(_)
            | Done::Expired(_)
            | Done::Discarded(_)
            | Done::Inspected(_)
            | Done::Synced(_) => {
                return None;
            }
        };
        self.answer(asker, None, answer)
    }

    /// Defers a read to a thread that may wait for the disk. Returns a refusal if too many are
    /// deferred.
    pub(crate) fn defer(&mut self, work: impl Into<Box<Work>>) -> Result<(), PeerReplyBody> {
        self.reads.defer(work.into(), &self.store, self.tick)
    }

    /// Returns a reply that can be sent now, queues a reply that waits for the log, or defers a
    /// read. A queued reply is charged to the keyspace and key of `call`.
    fn answer(
        &mut self,
        asker: Asker,
        call: Option<&RegisterCall>,
        answer: Result<(PeerReplyBody, Position), Stop>,
    ) -> Option<Answered> {
        match answer {
            Ok((body, position)) if position <= self.engine().durable_upto() => Some((asker, body)),
            Ok(_) if self.engine().is_poisoned() => Some((asker, log_failed())),
            Ok((body, position)) => self.replies.push(position, asker, call, body, self.tick),
            Err(Stop::Refused(refusal)) => Some((asker, refusal)),
            Err(Stop::Cold(work)) => self.defer(work).err().map(|refusal| (asker, refusal)),
        }
    }

    /// Takes the next reply whose data is durable, and the time when it was queued.
    pub(crate) fn release(&mut self) -> Option<(Answered, Tick)> {
        self.replies.pop(&self.store.engine)
    }
}

pub(crate) fn refuse(status: Status, message: impl Into<String>) -> PeerReplyBody {
    PeerReplyBody::Refused {
        status,
        message: message.into(),
        seen: Stamp::ZERO,
    }
}
