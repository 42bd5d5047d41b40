//! [`OpenKey`]: a key of a [`List`] on its way into this node's replica.
//!
//! Most keys need one Install. A large record is read from the peer first, if this node lacks it.
//! If the replica answers `Unsettled` and its own record does not win, a proposer decides the key.

use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::register::{RegisterReply, RegisterRequest, View, Want, covers};
use dunlin_protocol::{Answer, Ballot, Key, Mark, Millis, Record, RecordHead, Status, Tick};
use dunlin_storage::Found;

use super::lists::{List, MAX_OPEN_KEYS};
use super::{CatchUp, Purpose};
use crate::core::context::Context;
use crate::core::dispatch::Reply;
use crate::core::job::JobContext;
use crate::core::repair::requests::{call, register_call};
use crate::core::repair::settling::settling_read;
use crate::core::replica::{JobRead, JobWork};
use crate::core::throttle::{Lane, without_recent};

/// Backoff before a key is retried. Its chunks may be on their way, or its proposer at work.
pub(super) const BACKOFF: Duration = Duration::from_millis(500);
/// The time between the retries of keys that were refused together.
const RETRY_SPACING: Duration = Duration::from_millis(5);
/// How often a key is tried again before its list continues without it.
const MOST_RETRIES: u32 = 10;
/// How soon to look again whether other jobs have released budget.
const BUDGET_POLL: Duration = Duration::from_millis(20);
/// How many keys of a page one thread looks up. Waking a thread for each would cost more than
/// installing it, and one thread for all would wait for a slow disk key after key.
const FOUND_TOGETHER: usize = 32;

/// A key with its unit.
pub(super) type UnitKey = (Unit, Key);
/// A record in a page, with its ballot.
pub(super) type Listed = (UnitKey, Ballot, Record);

/// A key that this node may lack.
pub(super) struct OpenKey {
    /// What the peer holds.
    ballot: Ballot,
    head: RecordHead,
    step: Step,
    retries: u32,
    /// Whether the replica has answered `Unsettled` to this record.
    is_unsettled: bool,
    /// The budget that its value has taken from the throttle.
    held_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Installing,
    /// Reads what this node holds.
    Looking,
    /// Waits until this time, and for the throttle. Then it reads the record from the peer.
    Waiting(Tick),
    /// Reads it. It may be installed until this time.
    Fetching(Millis),
    Settling,
}

impl List {
    /// The budget that its keys have taken from the throttle.
    pub(super) fn held_bytes(&self) -> u64 {
        self.open.values().map(|open| open.held_bytes).sum()
    }

    /// Whether its keys mostly wait, so that other lists may use their places.
    pub(super) fn is_paused(&self) -> bool {
        self.open.values().next().is_some_and(|it| it.retries > 0)
    }

    /// Notes the next step of a key.
    fn open(&mut self, key: &UnitKey, ballot: Ballot, head: RecordHead, step: Step) {
        let open = self.open.entry(key.clone()).or_insert(OpenKey {
            ballot,
            head,
            step,
            retries: 0,
            is_unsettled: false,
            held_bytes: 0,
        });
        (open.ballot, open.head, open.step) = (ballot, head, step);
    }
}

impl CatchUp {
    /// Has the keys of a page looked up in batches, and then installs their records.
    pub(super) fn install_all(
        &mut self,
        number: u64,
        mut records: impl Iterator<Item = Listed>,
        deadline: Millis,
        cx: &mut Context<'_>,
    ) {
        while let Some(list) = self.lists.get_mut(&number) {
            let batch: Vec<Listed> = records.by_ref().take(FOUND_TOGETHER).collect();
            if batch.is_empty() {
                return;
            }
            for (key, ballot, record) in &batch {
                list.open(key, *ballot, record.head(), Step::Installing);
            }
            let work = JobWork::Find(batch.iter().map(|(key, ..)| key.clone()).collect());
            self.requests
                .defer(work, Purpose::Find(number, deadline, batch), cx);
        }
    }

    /// Installs a batch of records. The replica itself looks up the keys that were not found.
    pub(super) fn take_found(
        &mut self,
        number: u64,
        records: Vec<Listed>,
        reply: Reply,
        deadline: Millis,
        cx: &mut Context<'_>,
    ) {
        let mut found = match reply {
            Reply::Read(JobRead::Found(found)) => found.into_iter(),
            _ => Vec::new().into_iter(),
        };
        for listed in records {
            self.install(number, listed, found.next(), deadline, cx);
        }
    }

    /// Installs a record in this node's replica. `found` is what its tables hold of the key.
    fn install(
        &mut self,
        number: u64,
        (key, ballot, record): Listed,
        found: Option<Found>,
        deadline: Millis,
        cx: &mut Context<'_>,
    ) {
        if let Some(list) = self.lists.get_mut(&number) {
            list.open(&key, ballot, record.head(), Step::Installing);
            let install = RegisterRequest::Install { ballot, record };
            let call = register_call(key.0, list.number, key.1.clone(), deadline, install);
            let id = self.requests.note(cx.me, Purpose::Key(number, key), cx);
            cx.call_own(id, &call, found);
        }
    }

    /// Looks whether this node's replica has a record, or one that wins over it.
    pub(super) fn look(
        &mut self,
        number: u64,
        key: UnitKey,
        ballot: Ballot,
        head: RecordHead,
        cx: &mut Context<'_>,
    ) {
        if let Some(list) = self.lists.get_mut(&number) {
            list.open(&key, ballot, head, Step::Looking);
            let deadline = cx.now.wall + cx.times.op_lifetime;
            let read = RegisterRequest::Read { want: Want::HEAD };
            let request = call(key.0, list.number, key.1.clone(), deadline, read);
            self.requests
                .send(cx.me, &request, Purpose::Key(number, key), cx);
        }
    }

    /// Reads the records from their peers for which there is time and capacity.
    pub(super) fn send_fetches(&mut self, cx: &mut JobContext<'_, '_>) {
        let (now, deadline) = (cx.now.tick, cx.now.wall + cx.times.op_lifetime);
        while let Some((due, number, key)) = self.fetches.first().cloned() {
            let list = self.lists.get_mut(&number);
            let Some((list, open)) =
                list.and_then(|it| Some(((it.number, it.peer), it.open.get_mut(&key)?)))
            else {
                self.fetches.pop_first();
                continue;
            };
            if let Some(at) = Some(due)
                .filter(|due| *due > now)
                .or(cx.throttle.opens_at(Lane::CatchUp, now))
            {
                return self.wake_at(at, cx);
            }
            if !cx.throttle.hold(open.head.value_len.into()) {
                return self.wake_at(now + BUDGET_POLL, cx);
            }
            cx.throttle.pass(Lane::CatchUp, now);
            self.fetches.pop_first();
            debug_assert!(open.step == Step::Waiting(due) && open.held_bytes == 0);
            (open.step, open.held_bytes) = (Step::Fetching(deadline), open.head.value_len.into());
            let read = RegisterRequest::Read { want: Want::ALL };
            let request = call(key.0, list.0, key.1.clone(), deadline, read);
            self.requests
                .send(list.1, &request, Purpose::Key(number, key), cx);
        }
    }

    /// Takes a reply about a key. Returns what it counts for the rate.
    pub(super) fn take_key(
        &mut self,
        number: u64,
        key: UnitKey,
        reply: Reply,
        cx: &mut JobContext<'_, '_>,
    ) -> usize {
        let recent_from = self.recent_from(number, cx);
        let list = self.lists.get_mut(&number);
        let Some(open) = list.and_then(|list| list.open.get_mut(&key)) else {
            return 0;
        };
        let reply = match reply {
            Reply::Answer(Answer::Reply(reply)) => reply,
            Reply::Answer(Answer::Refused {
                status: Status::Overloaded | Status::MissingChunks | Status::ClockSkew,
                ..
            }) => {
                // Keys that come back together would be refused together again.
                let spread = RETRY_SPACING * self.fetches.len().min(MAX_OPEN_KEYS) as u32;
                self.retry(number, key, BACKOFF + spread, cx);
                return 0;
            }
            // The deletions after it may free space.
            Reply::Answer(Answer::Refused {
                status: Status::DiskFull,
                ..
            }) => {
                self.skip(number, &key, cx);
                return 0;
            }
            _ => {
                self.give_up(number, cx);
                return 0;
            }
        };
        match (open.step, reply) {
            (Step::Installing, RegisterReply::Installed) => {
                Mark::KeyCaughtUp.meet();
                cx.counters.listed_keys += 1;
                self.close(number, &key, cx);
            }
            (Step::Installing, RegisterReply::Unsettled) => {
                open.is_unsettled = true;
                let (ballot, head) = (open.ballot, open.head);
                self.look(number, key, ballot, head, cx);
            }
            (Step::Looking, RegisterReply::View(own)) => self.judge(number, key, &own, cx),
            (Step::Fetching(deadline), RegisterReply::View(view)) => {
                cx.counters.listed_bytes += view.byte_len() as u64;
                match view.record.to_record() {
                    // It was collected meanwhile.
                    Some(record) if record.stamp.is_zero() && view.ballot.is_zero() => {
                        self.close(number, &key, cx);
                    }
                    Some(record) => {
                        self.install(number, (key, view.ballot, record), None, deadline, cx);
                    }
                    None => self.give_up(number, cx),
                }
                return without_recent(view.byte_len(), [view.record.head.stamp], recent_from);
            }
            _ => self.give_up(number, cx),
        }
        0
    }

    /// Decides the next step of a key by what this node holds.
    fn judge(&mut self, number: u64, key: UnitKey, own: &View, cx: &mut JobContext<'_, '_>) {
        let list = self.lists.get_mut(&number);
        let Some(open) = list.and_then(|it| it.open.get_mut(&key)) else {
            return;
        };
        let frees_space = open.head.tombstone && !own.record.head.tombstone;
        if covers(own, open.ballot, &open.head) {
            self.close(number, &key, cx);
        } else if !frees_space && cx.replica.engine().is_disk_full() {
            // Even a tombstone would use up the reserve that deletions need.
            self.skip(number, &key, cx);
        } else if !open.is_unsettled {
            open.step = Step::Waiting(cx.now.tick);
            self.fetches.insert((cx.now.tick, number, key));
        } else if open.retries == 0 {
            // A proposer may be at work on it.
            self.retry(number, key, BACKOFF, cx);
        } else {
            open.step = Step::Settling;
            let id = self
                .requests
                .note(cx.me, Purpose::Key(number, key.clone()), cx);
            cx.start(id, settling_read(key.0, key.1));
        }
    }

    /// Reads a key from the peer again after a backoff, unless that was done too often.
    pub(super) fn retry(
        &mut self,
        number: u64,
        key: UnitKey,
        pause: Duration,
        cx: &mut JobContext<'_, '_>,
    ) {
        let Some(list) = self.lists.get_mut(&number) else {
            return;
        };
        let Some(open) = list.open.get_mut(&key) else {
            return;
        };
        if open.retries >= MOST_RETRIES {
            return self.skip(number, &key, cx);
        }
        let due = cx.now.tick + pause;
        (open.retries, open.step) = (open.retries + 1, Step::Waiting(due));
        cx.throttle.release(std::mem::take(&mut open.held_bytes));
        self.fetches.insert((due, number, key));
    }

    /// Skips a key. Its list then vouches only for the other keyspaces.
    fn skip(&mut self, number: u64, key: &UnitKey, cx: &mut JobContext<'_, '_>) {
        if let Some(list) = self.lists.get_mut(&number)
            && !list.cover.missing.contains(&key.0.keyspace)
        {
            list.cover.missing.push(key.0.keyspace);
        }
        self.close(number, key, cx);
    }

    fn close(&mut self, number: u64, key: &UnitKey, cx: &mut JobContext<'_, '_>) {
        let open = self
            .lists
            .get_mut(&number)
            .and_then(|it| it.open.remove(key));
        cx.throttle.release(open.map_or(0, |open| open.held_bytes));
    }
}
