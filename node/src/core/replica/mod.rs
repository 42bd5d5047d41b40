//! The replica: this node's own copy of its partitions.
//!
//! It checks the epoch, deadline and stamps of a call and runs the register's rule through the
//! storage engine. A reply leaves only when the log is durable past the newest frame that it shows.
//! The replica never waits for the disk. It defers such work as a [`ColdRead`], which other threads
//! carry out.

mod carry_out;
mod cold_read;
mod collector;
mod cuts;
mod damage;
mod disk_queue;
mod dropped;
mod empty;
mod expiry;
mod feed;
mod gather;
mod listing;
mod manifests;
mod parked;
mod pendings;
mod reading;
mod repairs;
mod store;
mod uploads;
mod watchers;

pub use cold_read::{ColdRead, ReadDone};
pub(crate) use cold_read::{Done, Work};
pub use collector::CollectorConfig;
pub(crate) use cuts::MAX_SPANS;
pub(crate) use damage::{CHUNKS, Inspected, Inspection, Rechecked, Restoration};
pub(crate) use dropped::DROPPED;
pub(crate) use feed::{FeedRead, FeedWork};
pub(crate) use listing::{CURSORS, JobRead, JobWork, Nominated};
pub(crate) use watchers::Interest;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::message::{
    PeerReplyBody, PeerRequest, RegisterCall, RepairReply, ReplicaScan,
};
use dunlin_protocol::register::RegisterReply;
use dunlin_protocol::{
    ChunkKey, HybridClock, Key, KeyspaceId, Mark, Millis, NodeId, PartitionId, RecordHead, Stamp,
    Status, Tick, Times,
};
use dunlin_storage::{Engine, Found, Position};

use crate::core::holdings::Holdings;
use crate::core::reply_to::ReplyTo;
use crate::core::shares::{Amount, Charge, Claim, Shares};
use carry_out::{Stop, too_many_answers};
use collector::ChunkCollector;
use cuts::Cuts;
use damage::ChunkAudit;
use disk_queue::DiskQueue;
use expiry::Expiry;
use gather::Gathers;
pub(crate) use parked::Parked;
use parked::ParkedCalls;
use pendings::Pendings;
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

/// A reply that waits for the log, and what it holds of the shares of that queue.
type Waiting = (Answered, Option<Charge>, Tick);

/// This node's replica, with the replies that wait for the disk.
pub(crate) struct Replica {
    me: NodeId,
    config: ReplicaConfig,
    store: Store,
    times: Times,
    /// Replies that wait for the log, ordered by the position that must be durable. Most arrive in
    /// this order. One that does not is inserted and moves those behind it, so they are boxed.
    waiting: VecDeque<(Position, Box<Waiting>)>,
    /// Size of the values in these replies.
    waiting_bytes: usize,
    /// What keyspaces and keys hold of the room for these replies.
    waiting_shares: Shares,
    deferred: DiskQueue,
    /// Number of deferred reads that are not done, and size of the values that wait with them.
    reading: usize,
    reading_bytes: usize,
    collector: ChunkCollector,
    pub(crate) audit: ChunkAudit,
    expiry: Expiry,
    parked: ParkedCalls,
    gathers: Gathers,
    /// Chunks that the replica should have and lacks. A job fetches them.
    missing: BTreeSet<(KeyspaceId, ChunkKey)>,
    /// Damaged partitions that begin anew as soon as the engine has given up what they had.
    renewed: BTreeSet<PartitionId>,
    cuts: Cuts,
    pub(crate) pendings: Pendings,
    pub(crate) watchers: Watchers,
    /// The drops that were carried out, if a simulation records them.
    pub(crate) drops: Option<Vec<(KeyspaceId, Key, RecordHead)>>,
    /// The time of the present input.
    tick: Tick,
    /// When a peer last made a call about a key.
    called_at: Option<Tick>,
    /// Since when a majority has confirmed the clock, without a break.
    confirmed_since: Option<Tick>,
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
    /// goes on with another one. A slow disk must read them well within the time of an attempt.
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
        Self {
            me,
            config,
            store,
            times,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            waiting_shares: Shares::new(config.max_waiting, config.max_waiting_bytes),
            deferred: DiskQueue::new(config.max_reading, config.max_reading_bytes),
            reading: 0,
            reading_bytes: 0,
            collector: ChunkCollector::new(config.collector),
            expiry: Expiry::default(),
            audit: ChunkAudit::default(),
            missing: BTreeSet::new(),
            parked: ParkedCalls::default(),
            gathers: Gathers::default(),
            renewed: BTreeSet::new(),
            cuts: Cuts::new(reserve),
            pendings: Pendings::default(),
            watchers: Watchers::default(),
            drops: None,
            tick: Tick::default(),
            called_at: None,
            confirmed_since: None,
        }
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.store.engine
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Notes what the node holds from now on.
    pub(crate) fn hold(&mut self, holdings: Arc<Holdings>) {
        let before = &self.store.holdings;
        self.pendings.retain(|unit| {
            let stored = |it: &Holdings| it.stored(unit.keyspace, unit.partition);
            stored(before) == stored(&holdings)
        });
        self.store.holdings = holdings;
    }

    /// Notes which damaged partitions begin anew. They store nothing until the engine has forgotten
    /// the damage, because it would forget that of new data, too.
    pub(crate) fn renew(&mut self, partitions: BTreeSet<PartitionId>) {
        self.renewed = partitions;
    }

    /// Lets the storage engine forget old promises (Purge in docs/protocol.md 1.3). `wall` is the
    /// confirmed time.
    pub(crate) fn forget_promises(&self, wall: Millis) {
        let before = wall.minus(self.times.grace);
        self.store.engine.forget_promises_before(before);
    }

    /// Number of replies that wait for the disk.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len() + self.reading
    }

    /// Returns whether other coordinators have called it within the last second.
    pub(crate) fn is_busy(&self) -> bool {
        (self.called_at).is_some_and(|at| self.tick.since(at) < Duration::from_secs(1))
    }

    /// Returns whether replies wait for the log.
    pub(crate) fn waits_for_log(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Takes the next deferred read.
    pub(crate) fn poll_read(&mut self) -> Option<ColdRead> {
        self.deferred.pop()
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
            PeerRequest::Gather(gather) => self.gather(wall, placement, asker, gather),
            PeerRequest::FindEmpty(asked) => self.find_empty(placement, asker, asked),
            PeerRequest::Repair(request) => self.repair(wall, placement, asker, request),
            PeerRequest::Topology { .. }
            | PeerRequest::Found { .. }
            | PeerRequest::Ping
            | PeerRequest::Change(_)
            | PeerRequest::OperateAt(..)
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
        self.answer_call(asker, Some(call), carried_out)
    }

    /// Carries out a scan.
    fn scan(
        &mut self,
        wall: Millis,
        placement: &Placement,
        asker: Asker,
        scan: &ReplicaScan,
    ) -> Option<Answered> {
        // Always deferred: a scan that matches few keys still looks at many.
        let page = match self.check_scan(wall, placement, scan) {
            Ok(()) => Err(Stop::from(Work::Page {
                asker,
                scan: scan.clone(),
            })),
            Err(refusal) => Err(Stop::Refused(refusal)),
        };
        self.answer(asker, page)
    }

    /// Goes on with a call after its deferred read. Checks it again, as time has passed.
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
                return self.answer_call(asker, Some(&call), answer);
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
                    self.miss(call.keyspace.owner(), chunk);
                }
                let shown =
                    shown.and_then(|shown| self.check(wall, placement, &call).map(|_| shown));
                return self.answer_call(asker, Some(&call), shown.map_err(Stop::Refused));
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
            Done::Checked { .. }
            | Done::ForJob { .. }
            | Done::Feed { .. }
            | Done::Swept(_)
            | Done::Removed
            | Done::Expired(_)
            | Done::Discarded(_)
            | Done::Inspected(_)
            | Done::Synced(_) => {
                return None;
            }
        };
        self.answer(asker, answer)
    }

    /// Defers a read to a thread that may wait for the disk. Returns a refusal if too many are
    /// deferred.
    pub(crate) fn defer(&mut self, work: impl Into<Box<Work>>) -> Result<(), PeerReplyBody> {
        let read = ColdRead::new(work.into(), self.store.clone(), self.tick);
        let has_room = fits(
            self.reading_bytes,
            read.bytes(),
            self.config.max_reading_bytes,
        );
        if self.reading >= self.config.max_reading || !has_room {
            Mark::TooManyReads.meet();
            return Err(refuse(
                Status::Overloaded,
                "too many reads wait for the disk",
            ));
        }
        let (count, bytes) = (self.reading, self.reading_bytes);
        if let Err(exceeded) = self.deferred.check(Amount { count, bytes }, &read) {
            Mark::TooManyReads.meet();
            return Err(refuse(Status::Overloaded, exceeded.to_string()));
        }
        self.admit(read);
        Ok(())
    }

    /// Defers a read that has its place.
    fn admit(&mut self, read: ColdRead) {
        self.reading += 1;
        self.reading_bytes += read.bytes();
        self.deferred.push(read);
    }

    /// Takes back a deferred read that is done.
    pub(crate) fn take_in(&mut self, done: ReadDone) -> Done {
        self.deferred.finish(&done);
        self.reading -= 1;
        self.reading_bytes -= done.bytes();
        debug_assert!(
            self.reading > 0 || self.reading_bytes == 0,
            "deferred reads are counted"
        );
        done.into_done()
    }

    /// Takes the next step after a call was checked or carried out: returns a reply that can leave
    /// now, queues one that waits for the log, or defers a read to the disk.
    fn answer(
        &mut self,
        asker: Asker,
        answer: Result<(PeerReplyBody, Position), Stop>,
    ) -> Option<Answered> {
        self.answer_call(asker, None, answer)
    }

    /// The same, and a reply that waits counts for the keyspace and the key of `call`.
    fn answer_call(
        &mut self,
        asker: Asker,
        call: Option<&RegisterCall>,
        answer: Result<(PeerReplyBody, Position), Stop>,
    ) -> Option<Answered> {
        match answer {
            Ok((body, position)) => self.when_durable(position, asker, call, body),
            Err(Stop::Refused(refusal)) => Some((asker, refusal)),
            Err(Stop::Cold(work)) => self.defer(work).err().map(|refusal| (asker, refusal)),
        }
    }

    /// Takes the next reply for which the log is durable far enough, and since when it has waited.
    pub(crate) fn release(&mut self) -> Option<(Answered, Tick)> {
        let (position, _) = self.waiting.front()?;
        let is_poisoned = self.store.engine.is_poisoned();
        if !is_poisoned && *position > self.store.engine.durable_upto() {
            return None;
        }
        let (mut answered, charge, since) = *self.waiting.pop_front()?.1;
        self.waiting_shares.release(charge);
        self.waiting_bytes -= value_bytes(&answered.1);
        debug_assert!(
            !self.waiting.is_empty() || self.waiting_bytes == 0,
            "waiting replies are counted"
        );
        if is_poisoned {
            // What the reply shows will never become durable, so nobody may learn of it.
            answered.1 = log_failed();
        }
        Some((answered, since))
    }

    /// Returns the reply if the log is durable up to `position`. Otherwise queues it.
    fn when_durable(
        &mut self,
        position: Position,
        asker: Asker,
        call: Option<&RegisterCall>,
        body: PeerReplyBody,
    ) -> Option<Answered> {
        if position <= self.store.engine.durable_upto() {
            return Some((asker, body));
        }
        if self.store.engine.is_poisoned() {
            return Some((asker, log_failed()));
        }
        let bytes = value_bytes(&body);
        let has_room = fits(self.waiting_bytes, bytes, self.config.max_waiting_bytes);
        if shows_only(&body) && (self.is_full(call, bytes) || !has_room) {
            return Some((asker, too_many_answers()));
        }
        let mut charge = None;
        if let Some(call) = call {
            let held = (Claim::of_key(call.keyspace, &call.key), Amount::one(bytes));
            (self.waiting_shares).recharge(self.waiting_amount(), held, &mut charge);
        }
        self.waiting_bytes += bytes;
        let at = match self.waiting.back() {
            Some((last, _)) if *last > position => self
                .waiting
                .partition_point(|(other, _)| *other <= position),
            _ => self.waiting.len(),
        };
        self.waiting
            .insert(at, (position, Box::new(((asker, body), charge, self.tick))));
        debug_assert!(
            self.waiting
                .get(at + 1)
                .is_none_or(|(next, _)| position < *next),
            "no reply leaves before what it shows is durable"
        );
        None
    }

    /// Returns whether the queue for the log is full, or has the share of a call whose reply has
    /// this many bytes.
    fn is_full(&self, call: Option<&RegisterCall>, bytes: usize) -> bool {
        let has_its_share = |call: &RegisterCall| {
            let (claim, wants) = (Claim::of_key(call.keyspace, &call.key), Amount::one(bytes));
            (self
                .waiting_shares
                .check(self.waiting_amount(), claim, wants))
            .is_err()
        };
        self.waiting.len() >= self.config.max_waiting || call.is_some_and(has_its_share)
    }

    fn waiting_amount(&self) -> Amount {
        Amount {
            count: self.waiting.len(),
            bytes: self.waiting_bytes,
        }
    }
}

/// Returns whether `bytes` more fit. Anything fits if nothing else is held.
fn fits(held: usize, bytes: usize, most: usize) -> bool {
    held == 0 || bytes == 0 || held + bytes <= most
}

/// Returns whether a reply only shows what is stored. It may then be replaced by a refusal, because
/// its request stored nothing except perhaps a promise.
fn shows_only(body: &PeerReplyBody) -> bool {
    use RegisterReply::{Promise, View};
    matches!(
        body,
        PeerReplyBody::Register(View(_) | Promise(_))
            | PeerReplyBody::Page(_)
            | PeerReplyBody::Gathered(_)
            | PeerReplyBody::Empty(_)
            | PeerReplyBody::Repair(_)
    )
}

/// Size of the values in a reply.
fn value_bytes(body: &PeerReplyBody) -> usize {
    match body {
        PeerReplyBody::Register(RegisterReply::View(view) | RegisterReply::Promise(view)) => {
            view.byte_len()
        }
        PeerReplyBody::Page(page) => page.byte_len(),
        PeerReplyBody::Gathered(gathered) => gathered.byte_len(),
        PeerReplyBody::Repair(RepairReply::Changes(page)) => page.byte_len(),
        _ => 0,
    }
}

fn log_failed() -> PeerReplyBody {
    refuse(Status::StorageFailed, "the log could not be written")
}

/// Builds a refusal.
pub(crate) fn refuse(status: Status, message: impl Into<String>) -> PeerReplyBody {
    PeerReplyBody::Refused {
        status,
        message: message.into(),
        seen: Stamp::ZERO,
    }
}
