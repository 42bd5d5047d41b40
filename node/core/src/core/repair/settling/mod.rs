//! [`Settler`]: has a proposer decide the keys that nobody else will (docs/protocol.md 2.6).

mod window;

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::{Action, Key, Mark, Outcome, Stamp, Status, Tick};

use super::requests::Requests;
use crate::core::context::Context;
use crate::core::coordinator::{OwnOperation, Route};
use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};
use crate::core::replica::{JobRead, JobWork};
use window::{Permit, Window};

/// A pending proposal of this age has lost its proposer.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
/// Each further replica waits this much longer, so that they do not compete.
const STAGGER: Duration = Duration::from_secs(1);
/// How long a proposer has for a key.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// So many rounds start after each pause, and two with each decision. As in TCP's slow start, the
/// window thus fills without bursts, and only while rounds succeed.
const PACED_ROUNDS: usize = 16;
const PAUSE: Duration = Duration::from_millis(10);
/// Maximum number of keys that one step leaves to other replicas.
const MAX_SKIPPED: usize = 1024;
/// A pending proposal's value is assumed to have this length.
const PENDING_LEN: u32 = 256 << 10;
/// The tombstone of a shorter value may take as much space as the value.
const SMALL_LEN: u32 = 256;
/// Maximum number of keys that wait for their turn. The next rounds find the others.
const MAX_WAITING: usize = 1024;

/// The read that settles a key.
pub(super) fn settling_read(unit: Unit, key: Key) -> OwnOperation {
    OwnOperation {
        keyspace: unit.keyspace,
        key,
        action: Action::Read { value: false },
        op_id: Stamp::ZERO,
        timeout: SETTLE_TIMEOUT,
        route: Route::Settle,
    }
}

/// Whether such a read has settled its key.
pub(super) fn is_settled(outcome: &Outcome) -> bool {
    matches!(outcome.status, Status::Ok | Status::NotFound)
}

/// Settles the keys of this node's replica whose pending proposals were abandoned, and has the end
/// of its expired serial values decided.
pub(crate) struct Settler {
    requests: Requests<Purpose>,
    waiting: Vec<(Unit, Key)>,
    /// The keys whose rounds are in flight.
    running: BTreeSet<(Unit, Key)>,
    window: Window,
    has_timer: bool,
    is_searching: bool,
    is_finding_future: bool,
    /// When the first round was. Pending proposals of unknown age count from then.
    started_at: Option<Tick>,
    /// The unit that was searched for pending proposals last.
    searched: Option<Unit>,
}

enum Purpose {
    FindFuture,
    Search {
        unit: Unit,
        mark: u64,
        limit: usize,
    },
    Round {
        key: (Unit, Key),
        route: Route,
        permit: Permit,
    },
}

impl Default for Settler {
    fn default() -> Self {
        Self {
            requests: Requests::new(JobKind::Settling),
            waiting: Vec::new(),
            running: BTreeSet::new(),
            window: Window::default(),
            has_timer: false,
            is_searching: false,
            is_finding_future: false,
            started_at: None,
            searched: None,
        }
    }
}

impl Settler {
    /// Looks for abandoned pending proposals. Call it every second.
    pub(crate) fn handle_round(&mut self, cx: &mut JobContext<'_, '_>) {
        let now = cx.now.tick;
        let started_at = *self.started_at.get_or_insert(now);
        self.search(cx);
        self.find_future(cx);
        let stored = std::mem::take(&mut cx.replica.reclaimer.serial.accepted);
        self.window.adjust(stored);
        self.window.measure(cx);
        if !self.waiting.is_empty() || !cx.clock.is_confirmed() {
            return;
        }
        let is_due = |(unit, _, since): &(Unit, &Key, Option<Tick>)| {
            let age = now.since(since.unwrap_or(started_at));
            age >= ABANDONED_AFTER && wait_of(*unit, cx).is_some_and(|wait| age >= wait)
        };
        let due = cx.replica.pendings.iter().filter(is_due).take(MAX_WAITING);
        self.waiting = due.map(|(unit, key, _)| (unit, key.clone())).collect();
        self.start_rounds(PACED_ROUNDS, cx);
    }

    /// Starts rounds for the expired values that the replica has just queued.
    pub(crate) fn handle_expired(&mut self, cx: &mut JobContext<'_, '_>) {
        self.start_rounds(PACED_ROUNDS, cx);
    }

    /// Searches the next unit whose pending proposals are not all known.
    fn search(&mut self, cx: &mut Context<'_>) {
        if !self.is_searching
            && let Some((unit, mark, limit)) = cx.replica.pendings.next_unknown(self.searched)
        {
            (self.searched, self.is_searching) = (Some(unit), true);
            let purpose = Purpose::Search { unit, mark, limit };
            self.requests
                .defer(JobWork::FindPendings { unit, limit }, purpose, cx);
        }
    }

    /// Takes the next step of the search for future stamps, which `status` reports.
    fn find_future(&mut self, cx: &mut Context<'_>) {
        let limit = cx.now.wall + cx.times.max_clock_skew;
        if !self.is_finding_future
            && cx.clock.is_confirmed()
            && let Some(work) = cx.replica.future.next_step(limit)
        {
            self.is_finding_future = true;
            self.requests.defer(work, Purpose::FindFuture, cx);
        }
    }

    /// Starts up to `count` rounds, as far as the window allows. Pending proposals come first.
    fn start_rounds(&mut self, count: usize, cx: &mut JobContext<'_, '_>) {
        let limit = self.running.len() + count;
        for _ in 0..MAX_SKIPPED {
            if !self.window.is_open() || self.running.len() == limit {
                break;
            }
            if let Some((unit, key)) = self.waiting.pop() {
                if cx.replica.pendings.has(unit, &key) {
                    self.start(unit, key, PENDING_LEN, Route::Settle, cx);
                }
            } else if let Some(value) = cx.replica.reclaimer.serial.pop() {
                // A serial read decides a tombstone (docs/protocol.md 2.3).
                // Skip small values while the reserve is short: their tombstones free nothing.
                let is_spared = value.len < SMALL_LEN && cx.replica.engine().is_reserve_short();
                if expires_here(value.unit, cx) && !is_spared {
                    self.start(value.unit, value.key, value.len, Route::Serial, cx);
                }
            } else {
                return;
            }
        }
        let has_more = self.waiting.len() + cx.replica.reclaimer.serial.len() > 0;
        if has_more && !std::mem::replace(&mut self.has_timer, true) {
            let at = cx.now.tick + PAUSE;
            (cx.dispatch).set_timer(at, Owner::Job(JobKind::Settling).number(0));
        }
    }

    fn start(&mut self, unit: Unit, key: Key, len: u32, route: Route, cx: &mut JobContext<'_, '_>) {
        if let Some(list) = cx.placement.preference_list(unit.keyspace, unit.partition)
            && self.running.insert((unit, key.clone()))
        {
            let permit = self.window.admit(list, len, cx);
            let read = settling_read(unit, key.clone());
            let key = (unit, key);
            let purpose = Purpose::Round { key, route, permit };
            let id = self.requests.note(cx.me, purpose, cx);
            cx.start(id, OwnOperation { route, ..read });
        }
    }
}

/// Whether this node expires a unit's serial values: it is the first of a live quorum.
fn expires_here(unit: Unit, cx: &Context<'_>) -> bool {
    let list = cx.placement.preference_list(unit.keyspace, unit.partition);
    list.is_some_and(|list| {
        let alive = cx.peers.alive(list);
        let first = alive.iter().next().map(|replica| list.nodes[replica]);
        first == Some(cx.me) && list.quorums.is_quorum(alive)
    })
}

/// How long this node leaves a pending proposal to others. `None` if no quorum could settle it.
fn wait_of(unit: Unit, cx: &Context<'_>) -> Option<Duration> {
    let list = cx
        .placement
        .preference_list(unit.keyspace, unit.partition)?;
    let rank = list.number_of(cx.me)? as u32;
    let has_quorum = list.quorums.is_quorum(cx.peers.alive(list));
    has_quorum.then(|| ABANDONED_AFTER + STAGGER * rank)
}

impl Job for Settler {
    fn handle_reply(&mut self, id: RequestId, reply: Reply, cx: &mut JobContext<'_, '_>) {
        let purpose = self.requests.take(id).map(|asked| asked.purpose);
        if let Some(Purpose::FindFuture) = purpose {
            self.is_finding_future = false;
            if let Reply::Read(JobRead::Future(searched)) = reply {
                cx.replica.future.take(searched);
            }
            return;
        }
        self.is_searching = false;
        if let Some(Purpose::Search { unit, mark, limit }) = purpose
            && let Reply::Read(JobRead::Pendings(keys)) = reply
        {
            let is_all = keys.len() < limit;
            cx.replica.pendings.found(unit, mark, keys, is_all);
            if is_all {
                self.search(cx);
            }
        }
    }

    fn handle_outcome(&mut self, id: RequestId, outcome: Outcome, cx: &mut JobContext<'_, '_>) {
        let purpose = self.requests.take(id).map(|asked| asked.purpose);
        let Some(Purpose::Round { key, route, permit }) = purpose else {
            return;
        };
        self.running.remove(&key);
        self.window.release(permit, is_settled(&outcome));
        if is_settled(&outcome) {
            if route == Route::Settle {
                Mark::PendingSettled.meet();
                cx.counters.settled_keys += 1;
            }
            self.start_rounds(2, cx);
        }
    }

    fn handle_timeout(&mut self, _: u64, cx: &mut JobContext<'_, '_>) {
        self.has_timer = false;
        self.start_rounds(PACED_ROUNDS, cx);
    }

    fn status(&self) -> JobStatus {
        JobStatus {
            name: "settling",
            running: self.requests.len() - usize::from(self.is_finding_future),
            waiting: self.waiting.len(),
        }
    }
}
