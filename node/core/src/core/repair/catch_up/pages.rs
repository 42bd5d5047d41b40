//! [`Backlog`]: the pages of a [`List`] on their way into the replica.
//!
//! The size of a page is unknown until it arrives, and many may arrive at once. So their records
//! wait here, and only [`MAX_OPEN_KEYS`] are being installed at a time.

use std::collections::VecDeque;

use dunlin_protocol::message::{Blocks, Changes, Ingested, RepairReply, Unit};
use dunlin_protocol::{Answer, Ballot, Key, Mark, Millis, Record, RecordHead, Stamp, Status};

use super::keys::{Listed, UnitKey};
use super::lists::{KEY_BYTES, List, MAX_OPEN_KEYS, Step};
use super::{CatchUp, Purpose};
use crate::core::context::Context;
use crate::core::dispatch::Reply;
use crate::core::job::JobContext;
use crate::core::replica::{IngestCall, SMALL_VALUE};
use crate::core::throttle::{BLOCK_KEY_BYTES, without_recent};

/// What a listed key counts for the rate while clients are at work. They would wait for the threads
/// that it takes.
const BUSY_KEY_BYTES: usize = 1_500;
/// The most open keys that a page of blocks counts as. It takes one thread at a time.
pub(super) const BLOCKS_KEYS: usize = 16;

/// A page with fewer recent records has caught up with the clients.
const CHASED_KEYS: usize = 64;

/// A page of blocks, with its unit and what it has counted for the rate.
pub(super) type Paid = (Unit, Blocks, usize);

/// What the last reply to a list has brought, as far as it is neither stored nor open.
#[derive(Default)]
pub(super) struct Backlog {
    records: VecDeque<Listed>,
    heads: VecDeque<(UnitKey, Ballot, RecordHead)>,
    blocks: VecDeque<Paid>,
    /// The [`weight`] of the blocks that the replica is storing.
    ingesting: usize,
    /// Until when they may be installed. It counts from when they were asked for (condition 6 in
    /// docs/protocol.md 1.10).
    deadline: Millis,
}

/// Returns how many open keys a page of blocks counts as.
fn weight(page: &Blocks) -> usize {
    (page.records as usize).clamp(1, BLOCKS_KEYS)
}

impl Backlog {
    fn add(&mut self, unit: Unit, page: Changes) {
        let plain = page
            .plain
            .into_iter()
            .map(|(key, stamp, content, expires_at)| {
                (key, Ballot::ZERO, Record::plain(stamp, content, expires_at))
            });
        for (key, ballot, record) in plain.chain(page.whole) {
            self.records.push_back(((unit, key), ballot, record));
        }
        for (key, ballot, head) in page.heads {
            self.heads.push_back(((unit, key), ballot, head));
        }
    }

    fn waiting(&self) -> usize {
        let blocks = self.blocks.iter().map(|(_, page, _)| weight(page));
        self.records.len() + self.heads.len() + blocks.sum::<usize>()
    }
}

impl List {
    fn open_keys(&self) -> usize {
        self.open.len() + self.backlog.ingesting
    }

    /// Returns the number of keys that have arrived, and are not done.
    pub(super) fn unfinished(&self) -> usize {
        self.open_keys() + self.backlog.waiting()
    }

    /// Moves on to the page after the key `next`.
    fn turn_page(&mut self, next: Option<Key>, until: Option<Key>) {
        self.step = match (&next, until) {
            (None, _) => Step::Ended,
            // A peer that makes no progress would be asked for ever.
            _ if next <= self.after => {
                self.has_failed = true;
                Step::Ended
            }
            _ if self.end.is_some() && next >= self.end => Step::Ended,
            (Some(next), Some(until)) if *next >= until => Step::Compare,
            (_, until) => Step::List { until },
        };
        (self.after, self.refusals) = (next, 0);
    }

    /// Notes how many records of a page clients have written since the list was wanted. They may
    /// append faster than pages of the usual size advance.
    fn note_recent(&mut self, recent: usize, all: usize) {
        let is_chasing = recent >= CHASED_KEYS && 2 * recent > all;
        self.stretch = if is_chasing { self.stretch + 1 } else { 0 };
    }

    /// Returns whether blocks like these are cheaper than single keys. Digests skip what this node
    /// has, and a list of changes leaves larger values out.
    fn gains_from(&self, report: &Ingested) -> bool {
        let are_small = report.known_bytes <= u64::from(report.known) * u64::from(SMALL_VALUE);
        report.stored_bytes >= report.known_bytes || self.since.is_some() && are_small
    }
}

fn stamps_in(page: &Changes) -> impl Iterator<Item = Stamp> {
    let plain = page.plain.iter().map(|(_, stamp, ..)| *stamp);
    let whole = page.whole.iter().map(|(.., it)| it.stamp);
    let heads = page.heads.iter().map(|(.., it)| it.stamp);
    plain.chain(whole).chain(heads)
}

/// Returns a page that has only single keys.
pub(super) fn without_blocks(changes: Changes) -> Blocks {
    let mut page = Blocks::default();
    page.rest = changes;
    page
}

impl CatchUp {
    /// Takes a page of the list's unit, and perhaps of the next ones. Returns what they count for
    /// the rate.
    pub(super) fn take_pages(
        &mut self,
        number: u64,
        pages: impl IntoIterator<Item = Blocks>,
        deadline: Millis,
        cx: &mut Context<'_>,
    ) -> usize {
        let recent_from = self.recent_from(number, cx);
        let Some(list) = self.lists.get_mut(&number) else {
            return 1;
        };
        let Step::Listing { until } = &mut list.step else {
            return 1;
        };
        let mut until = until.take();
        debug_assert_eq!(list.unfinished(), 0, "no record gets a later deadline");
        list.backlog.deadline = deadline;
        let (single_bytes, packed_bytes) = if cx.replica.is_busy() {
            (BUSY_KEY_BYTES, BLOCK_KEY_BYTES as usize)
        } else {
            (KEY_BYTES, KEY_BYTES)
        };
        let (mut single, mut bytes, mut cost) = (0, 0, 0);
        for (at, mut page) in pages.into_iter().enumerate() {
            if at > 0 && !list.next_keyspace() {
                break;
            }
            single += page.rest.len();
            bytes += page.byte_len();
            cx.counters.listed_bytes += page.rest.byte_len() as u64;
            let rest_cost = page.rest.byte_len() + page.rest.len() * single_bytes;
            cost += without_recent(rest_cost, stamps_in(&page.rest), recent_from);
            if page.blocks.is_empty() {
                let recent = stamps_in(&page.rest)
                    .filter(|it| it.wall() >= recent_from)
                    .count();
                list.note_recent(recent, page.rest.len());
            }
            list.turn_page(page.rest.next.take(), until.take());
            list.backlog.add(list.unit, std::mem::take(&mut page.rest));
            if !page.blocks.is_empty() {
                let paid = page.byte_len() + page.records as usize * packed_bytes;
                cost += paid;
                list.backlog.blocks.push_back((list.unit, page, paid));
            }
        }
        self.page_keys = (self.page_keys * 7 / 8).max(single).max(bytes >> 10);
        cost.max(1)
    }

    /// Passes waiting records to the replica as far as there is capacity, the oldest first.
    pub(super) fn open_backlogs(&mut self, cx: &mut Context<'_>) {
        let working = self.lists.values().filter(|it| !it.is_paused());
        let mut capacity = MAX_OPEN_KEYS.saturating_sub(working.map(List::open_keys).sum());
        let is_due = |it: &List| it.backlog.waiting() > 0 && it.retry_at <= cx.now.tick;
        let due = self.lists.iter().filter(|(_, it)| is_due(it));
        let mut due = Vec::from_iter(due.map(|(number, it)| (it.backlog.deadline, *number)));
        due.sort_unstable();
        for (_, number) in due {
            capacity = capacity.saturating_sub(self.open_backlog(number, capacity, cx));
        }
    }

    /// Opens up to `capacity` keys of a list, and returns their number.
    fn open_backlog(&mut self, number: u64, capacity: usize, cx: &mut Context<'_>) -> usize {
        let recent_from = self.recent_from(number, cx);
        let Some(list) = self.lists.get_mut(&number) else {
            return 0;
        };
        let capacity = capacity.min(MAX_OPEN_KEYS.saturating_sub(list.open_keys()));
        let (deadline, mut left) = (list.backlog.deadline, capacity);
        let backlog = &mut list.backlog;
        while let Some((unit, page, paid)) = backlog.blocks.pop_front_if(|_| left > 0) {
            left = left.saturating_sub(weight(&page));
            backlog.ingesting += weight(&page);
            let call = IngestCall {
                unit,
                number: list.number,
                deadline,
                with_promises: false,
                recent_from,
            };
            let purpose = Purpose::Ingest(number, unit, Box::new(page.clone()), paid);
            let id = self.requests.note(cx.me, purpose, cx);
            cx.ingest(id, call, page);
        }
        let records = Vec::from_iter(backlog.records.drain(..left.min(backlog.records.len())));
        left -= records.len();
        let heads = Vec::from_iter(backlog.heads.drain(..left.min(backlog.heads.len())));
        left -= heads.len();
        let records = records.into_iter();
        if cx.replica.engine().is_disk_full() {
            records.for_each(|(key, ballot, it)| self.look(number, key, ballot, it.head(), cx));
        } else {
            self.install_all(number, records, deadline, cx);
        }
        for (key, ballot, head) in heads {
            self.look(number, key, ballot, head, cx);
        }
        capacity - left
    }

    /// Takes the replica's report on a page of blocks.
    pub(super) fn take_ingested(
        &mut self,
        number: u64,
        (unit, page, paid): Paid,
        reply: Reply,
        cx: &mut JobContext<'_, '_>,
    ) {
        let Some(list) = self.lists.get_mut(&number) else {
            return;
        };
        list.backlog.ingesting -= weight(&page);
        match reply {
            Reply::Repair(RepairReply::Ingested(report)) => {
                if report.stored > 0 {
                    Mark::KeyCaughtUp.meet();
                    Mark::BlockCaughtUp.meet();
                }
                cx.counters.listed_keys += u64::from(report.stored + report.known);
                cx.counters.listed_bytes += report.stored_bytes + report.known_bytes;
                let records = page.records.max(report.recent).max(1) as usize;
                cx.throttle
                    .refund(list.lane(), paid * report.recent as usize / records);
                // A refused attempt may have stored most of the page.
                if list.refusals == 0 && unit == list.unit {
                    list.has_most = !list.gains_from(&report);
                    list.note_recent(report.recent as usize, page.records as usize);
                }
                list.backlog.add(unit, report.rest);
            }
            Reply::Answer(Answer::Refused {
                status: Status::Overloaded,
                ..
            }) => {
                list.backlog.blocks.push_back((unit, page, paid));
                if list.retry_at <= cx.now.tick {
                    self.back_off(number, cx);
                }
            }
            _ => self.give_up(number, cx),
        }
    }
}
