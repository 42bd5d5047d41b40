//! [`Settler`]: has a proposer decide the keys that nobody else will (docs/protocol.md 2.6).

use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::{Action, Key, Mark, Outcome, Stamp, Status, Tick};

use super::requests::Requests;
use crate::core::context::Context;
use crate::core::coordinator::{OwnOperation, Route};
use crate::core::dispatch::{JobKind, Reply, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};
use crate::core::replica::{JobRead, JobWork};

/// A pending of this age has lost its proposer.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
/// Each further replica waits this much longer, so that they do not compete.
const STAGGER: Duration = Duration::from_secs(1);
/// How long a proposer has for a key.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of keys that are settled at the same time.
const MAX_SETTLING: usize = 16;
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

/// Settles the keys of this node's replica whose pendings were abandoned, and has the end of its
/// expired serial values decided.
pub(crate) struct Settler {
    requests: Requests<Purpose>,
    waiting: Vec<(Unit, Key)>,
    /// The number of reads under way that end an expired value.
    expiring: usize,
    /// When the first round was. Pendings of unknown age count from then.
    started_at: Option<Tick>,
    /// The unit that was searched for pendings last.
    searched: Option<Unit>,
}

enum Purpose {
    Search { unit: Unit, mark: u64, limit: usize },
    Settle(Unit, Key),
    Expire,
}

impl Default for Settler {
    fn default() -> Self {
        Self {
            requests: Requests::new(JobKind::Settling),
            waiting: Vec::new(),
            expiring: 0,
            started_at: None,
            searched: None,
        }
    }
}

impl Settler {
    /// Looks for abandoned pendings. Call it every second.
    pub(crate) fn handle_round(&mut self, cx: &mut JobContext<'_, '_>) {
        let now = cx.now.tick;
        let started_at = *self.started_at.get_or_insert(now);
        self.search(cx);
        self.expire_next(cx);
        if !self.waiting.is_empty() || !cx.clock.is_confirmed() {
            return;
        }
        let is_due = |(unit, _, since): &(Unit, &Key, Option<Tick>)| {
            let age = now.since(since.unwrap_or(started_at));
            age >= ABANDONED_AFTER && wait_of(*unit, cx).is_some_and(|wait| age >= wait)
        };
        let due = cx.replica.pendings.iter().filter(is_due).take(MAX_WAITING);
        self.waiting = due.map(|(unit, key, _)| (unit, key.clone())).collect();
        self.settle_next(cx);
    }

    /// Searches the next unit whose pendings are not all known.
    fn search(&mut self, cx: &mut Context<'_>) {
        let is_search = |purpose: &Purpose| matches!(purpose, Purpose::Search { .. });
        if !self.requests.purposes().any(is_search)
            && let Some((unit, mark, limit)) = cx.replica.pendings.next_unknown(self.searched)
        {
            self.searched = Some(unit);
            let purpose = Purpose::Search { unit, mark, limit };
            self.requests
                .defer(JobWork::FindPendings { unit, limit }, purpose, cx);
        }
    }

    /// Reads expired serial values, which decides a tombstone (docs/protocol.md 2.3). The first
    /// live replica does that for all.
    fn expire_next(&mut self, cx: &mut JobContext<'_, '_>) {
        while self.expiring < MAX_SETTLING
            && let Some((keyspace, key)) = cx.replica.reclaimer.next_expired()
        {
            let partition = cx.placement.partition_of(keyspace, &key);
            let list = cx.placement.preference_list(keyspace, partition);
            let first = list.and_then(|it| it.nodes.iter().find(|node| cx.peers.is_alive(**node)));
            if first == Some(&cx.me) {
                self.expiring += 1;
                let id = self.requests.note(cx.me, Purpose::Expire, cx);
                let read = settling_read(
                    Unit {
                        keyspace,
                        partition,
                    },
                    key,
                );
                cx.start(
                    id,
                    OwnOperation {
                        route: Route::Serial,
                        ..read
                    },
                );
            }
        }
    }

    fn settle_next(&mut self, cx: &mut JobContext<'_, '_>) {
        while self.requests.len() - self.expiring < MAX_SETTLING
            && let Some((unit, key)) = self.waiting.pop()
        {
            let is_same =
                |it: &Purpose| matches!(it, Purpose::Settle(u, k) if (*u, k) == (unit, &key));
            if cx.replica.pendings.has(unit, &key) && !self.requests.purposes().any(is_same) {
                let id = self
                    .requests
                    .note(cx.me, Purpose::Settle(unit, key.clone()), cx);
                cx.start(id, settling_read(unit, key));
            }
        }
    }
}

/// How long this node leaves a pending to others. Returns `None` if no quorum could settle it.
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
        if let Some(Purpose::Expire) = self.requests.take(id).map(|asked| asked.purpose) {
            self.expiring -= 1;
            return self.expire_next(cx);
        }
        if is_settled(&outcome) {
            Mark::PendingSettled.meet();
            cx.counters.settled_keys += 1;
        }
        self.settle_next(cx);
    }

    fn status(&self) -> JobStatus {
        JobStatus {
            name: "settling",
            running: self.requests.len(),
            waiting: self.waiting.len(),
        }
    }
}
