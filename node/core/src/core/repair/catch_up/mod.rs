//! [`CatchUp`]: brings this node's replica all that the other replicas hold (docs/protocol.md 2.6).
//!
//! Every second it compares roots with each peer ([`round`]). Where they differ, it lists what the
//! peer has changed ([`lists`]) since its cursor ([`cursors`]), and installs it ([`keys`]). How far
//! it has got with a majority, and with all, are its [`watermarks`]. The replicas of a region take
//! [`turns`] with far peers. A rebalancing waits for the catch-up with its [`leavers`].
//!
//! All its state is by lead unit, which stands for a partition of a whole group of keyspaces. Only
//! a list tells the [`keyspaces`] apart. Its [`pages`] have single keys or blocks.

mod cursors;
mod keys;
mod keyspaces;
mod leavers;
mod lists;
mod pages;
mod round;
#[cfg(test)]
mod tests;
mod turns;
mod watermarks;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dunlin_protocol::message::{Blocks, RepairReply, Unit};
use dunlin_protocol::{Answer, Epoch, Mark, Millis, NodeId, Outcome, Status, Tick};
use dunlin_storage::Position;

use super::requests::Requests;
use crate::core::context::Context;
use crate::core::dispatch::{JobKind, Owner, Reply, RequestId};
use crate::core::job::{Job, JobContext, JobStatus};
use crate::core::replica::{JobRead, JobWork};
use crate::core::throttle::Lane;
use cursors::{Cover, Cursors, Unsettled};
use keys::{Listed, UnitKey};
use lists::{List, Reason};
use pages::without_blocks;
use round::{Comparison, Rounds};

/// The time between two stores of the cursors.
const STORE_EVERY: Duration = Duration::from_secs(10);
/// The pages of each unit are compared once in so many hours.
const CHECK_EVERY_HOURS: u64 = 7 * 24;
/// With more units than this, a node leaves rounds out, so that they take the same share of it.
const UNITS_IN_A_SECOND: usize = 20_000;
/// Work on all units is split into this many steps, so that requests get their turn in between.
const SLICES: usize = 16;
/// Minimum number of units in such a step.
const MIN_SLICE: usize = 128;
const SLICE_PAUSE: Duration = Duration::from_millis(1);

/// The catch-up of this node with all its peers.
pub(crate) struct CatchUp {
    requests: Requests<Purpose>,
    cursors: Cursors,
    /// The epoch that the cursors follow.
    epoch: Option<Epoch>,
    file: File,
    rounds: BTreeMap<NodeId, Rounds>,
    /// When each peer last connected.
    connected_at: BTreeMap<NodeId, Tick>,
    /// The seconds that have passed.
    seconds: usize,
    /// Whether somebody waits for the watermarks, so that no round is skipped when idle.
    is_urgent: bool,
    /// The hour in which checks were last begun.
    checked_hour: Option<u64>,
    /// The lists that wait, in their order and as a set.
    waiting: BTreeMap<Reason, VecDeque<(Unit, NodeId)>>,
    listed: BTreeSet<(Reason, Unit, NodeId)>,
    lists: BTreeMap<u64, List>,
    /// The list that asked for a page last.
    asked_last: u64,
    /// The number of keys in recent pages: a maximum that decays.
    page_keys: usize,
    /// The keys to read from peers: from when on, and for which list.
    fetches: BTreeSet<(Tick, u64, UnitKey)>,
    timer: Option<Tick>,
    /// What holds once the log is durable up to a position.
    granted: VecDeque<(Position, Grant)>,
    /// The units in which this node had old pending proposals, and until when the others had none.
    own: (Unsettled, Option<Tick>),
    /// The units in which this node is catching up.
    behind: BTreeSet<Unit>,
    /// How many units wait for their watermarks to be raised, and the next one.
    unraised: usize,
    raise_from: Option<Unit>,
    /// Whether the disk was full a second ago.
    was_full: bool,
    /// When waiting for another replica of the region last spared this node a list.
    spared_at: Tick,
}

/// The state of the file with the cursors.
#[derive(Clone, Copy, PartialEq, Eq)]
enum File {
    Unread,
    Loading,
    /// It may be stored from this time on.
    Idle(Tick),
    Storing,
}

enum Grant {
    Peers(Vec<Cover>),
    Own(Unsettled, Option<Tick>),
}

/// What a request is for. The numbers are those of lists.
enum Purpose {
    File,
    Roots(Comparison),
    Keyspaces(u64),
    Digest(u64),
    /// With the deadline of the Installs that follow from the page.
    Page(u64, Millis),
    /// Stores blocks, which have counted so much for the rate. An overloaded replica gets them
    /// again from here.
    Ingest(u64, Unit, Box<Blocks>, usize),
    /// Looks the keys of these records up, which are then installed until the deadline.
    Find(u64, Millis, Vec<Listed>),
    Key(u64, UnitKey),
}

impl Default for CatchUp {
    fn default() -> Self {
        Self {
            requests: Requests::new(JobKind::CatchUp),
            cursors: Cursors::default(),
            epoch: None,
            file: File::Unread,
            rounds: BTreeMap::new(),
            connected_at: BTreeMap::new(),
            seconds: 0,
            is_urgent: false,
            checked_hour: None,
            waiting: BTreeMap::new(),
            listed: BTreeSet::new(),
            lists: BTreeMap::new(),
            asked_last: 0,
            page_keys: 0,
            fetches: BTreeSet::new(),
            timer: None,
            granted: VecDeque::new(),
            own: (Unsettled::default(), None),
            behind: BTreeSet::new(),
            unraised: 0,
            raise_from: None,
            was_full: false,
            spared_at: Tick::default(),
        }
    }
}

impl CatchUp {
    /// Resumes under the present placement.
    pub(crate) fn handle_placement(&mut self, cx: &mut JobContext<'_, '_>) {
        let (me, placement) = (cx.me, cx.placement);
        let before = self.epoch.replace(placement.epoch());
        if before == self.epoch {
            return;
        }
        let units = cx.replica.shared_leads(me, placement);
        let has_merged = self
            .cursors
            .regroup(cx.replica.inventory.groups.clone(), &units);
        if has_merged {
            // They cover only a part of the new group, and so do the running lists.
            self.granted.clear();
        }
        let now = before.map(|_| cx.now.tick);
        self.cursors.follow(me, &units, placement.topology(), now);
        self.behind.retain(|it| self.cursors.units.contains_key(it));
        self.rounds
            .retain(|node, _| placement.topology().member(*node).is_some());
        self.connected_at
            .retain(|node, _| placement.topology().member(*node).is_some());
        let has_changed = |list: &List| {
            let state = self.cursors.units.get(&list.lead);
            has_merged || state.is_none_or(|state| state.number != list.number)
        };
        let over = self.lists.iter().filter(|(_, list)| has_changed(list));
        for number in Vec::from_iter(over.map(|(number, _)| *number)) {
            self.give_up(number, cx);
        }
        self.review_unsynced(cx);
    }

    /// Begins the rounds that are due. Call it every second.
    pub(crate) fn handle_round(&mut self, cx: &mut JobContext<'_, '_>) {
        self.handle_placement(cx);
        self.requests.expire(cx);
        self.keep_file(cx);
        self.review_unsynced(cx);
        let is_full = cx.replica.engine().is_disk_full();
        if std::mem::replace(&mut self.was_full, is_full) && !is_full {
            self.cursors.end_pauses(cx.now.tick);
        }
        self.seconds += 1;
        let period = self.period();
        if period > 2 && (self.seconds + 2).is_multiple_of(period) {
            // The cuts of the last round will be too old to compare.
            for member in &cx.placement.topology().members {
                self.ask_cut(member.id, cx);
            }
        }
        if self.seconds.is_multiple_of(period) {
            let (unsettled, age) = cx.replica.unsettled();
            let upto = cx.now.tick.0.checked_sub(age.as_nanos() as u64).map(Tick);
            self.queue(Grant::Own(Unsettled::new(unsettled), upto), cx);
            self.raise_watermarks(cx);
            self.begin_rounds(cx);
            self.is_urgent = false;
        }
        let long_ago = cx.now.tick.0.saturating_sub(STORE_EVERY.as_nanos() as u64);
        cx.replica.cuts.forget_withheld(Tick(long_ago));
        self.begin_checks(cx);
        self.pump(cx);
    }

    /// Tells a peer that has connected whether this node is behind, and begins to compare.
    pub(crate) fn handle_connected(&mut self, peer: NodeId, cx: &mut JobContext<'_, '_>) {
        self.handle_placement(cx);
        self.connected_at.insert(peer, cx.now.tick);
        self.raise_watermarks(cx);
        if !matches!(self.file, File::Unread | File::Loading) {
            self.begin_round(peer, cx);
        }
    }

    /// The number of seconds from one round to the next.
    fn period(&self) -> usize {
        1 + self.cursors.units.len() / UNITS_IN_A_SECOND
    }

    /// How much older cursors and watermarks get because rounds are left out.
    fn slack(&self) -> Duration {
        Duration::from_secs(2 * (self.period() as u64 - 1))
    }

    /// Compares all pages of a unit again, because this node has lost some of its records.
    pub(crate) fn start_over(&mut self, unit: Unit) {
        let lead = self.cursors.groups.lead_unit(unit);
        if let Some(state) = lead.and_then(|it| self.cursors.units.get_mut(&it)) {
            state.clear_marks();
            for cursor in &mut state.peers {
                self.cursors.has_changed |= cursor.cut.take().is_some();
                (cursor.covered, cursor.partial, cursor.moved_at) = (None, None, None);
            }
        }
    }

    /// Forgets up to when this node's proposals are settled, because old ones may have reappeared.
    pub(crate) fn doubt_own(&mut self) {
        self.own.1 = None;
        self.granted.retain(|(_, it)| !matches!(it, Grant::Own(..)));
    }

    /// Notes that somebody has asked for the watermarks.
    pub(crate) fn expedite(&mut self) {
        self.is_urgent = true;
    }

    fn begin_rounds(&mut self, cx: &mut Context<'_>) {
        if !matches!(self.file, File::Unread | File::Loading) {
            for member in &cx.placement.topology().members {
                self.begin_round(member.id, cx);
            }
        }
    }

    /// Loads the cursors at first, and then stores them now and then.
    fn keep_file(&mut self, cx: &mut Context<'_>) {
        let work = match self.file {
            File::Unread => {
                self.file = File::Loading;
                JobWork::LoadCursors
            }
            File::Idle(from) if from <= cx.now.tick && self.cursors.has_changed => {
                (self.file, self.cursors.has_changed) = (File::Storing, false);
                JobWork::StoreCursors(self.cursors.encode())
            }
            _ => return,
        };
        self.requests.defer(work, Purpose::File, cx);
    }

    fn take_file(&mut self, reply: Reply, cx: &mut Context<'_>) {
        match (self.file, reply) {
            (_, Reply::Read(JobRead::Cursors(bytes))) => {
                self.cursors.load(&bytes);
                self.file = File::Idle(cx.now.tick);
                self.begin_rounds(cx);
            }
            (File::Loading, _) => self.file = File::Unread,
            (_, reply) => {
                self.cursors.has_changed |= !matches!(reply, Reply::Read(JobRead::Stored));
                self.file = File::Idle(cx.now.tick + STORE_EVERY);
            }
        }
    }

    /// Lets the pages of those units be compared whose hour of the week has begun.
    fn begin_checks(&mut self, cx: &mut Context<'_>) {
        let hour = cx.now.wall.0 / 3_600_000;
        if !cx.clock.is_confirmed() || self.checked_hour.replace(hour).is_none_or(|it| it == hour) {
            return;
        }
        let is_due = |unit: &Unit| {
            let place = u64::from(unit.keyspace.0) * 61 + u64::from(unit.partition.0);
            (place + hour).is_multiple_of(CHECK_EVERY_HOURS)
        };
        let due = self.cursors.units.iter().filter(|(unit, _)| is_due(unit));
        let pairs = due.flat_map(|(unit, it)| it.peers.iter().map(|peer| (*unit, peer.node)));
        for (unit, peer) in Vec::from_iter(pairs) {
            self.want_list(unit, peer, Reason::Check, cx);
        }
    }

    /// Moves cursors on, once all that this node holds now is durable.
    fn grant(&mut self, covers: Vec<Cover>, cx: &mut Context<'_>) {
        if !covers.is_empty() {
            self.queue(Grant::Peers(covers), cx);
        }
    }

    fn queue(&mut self, grant: Grant, cx: &mut Context<'_>) {
        // A disk that hangs must not make them pile up. Later ones say more.
        if self.granted.len() < 256 {
            self.granted.push_back((cx.replica.engine().end(), grant));
        }
        self.handle_durable(cx);
    }

    /// Whether something waits for the log.
    pub(crate) fn waits_for_log(&self) -> bool {
        !self.granted.is_empty()
    }

    /// Resumes after the log has become durable further.
    pub(crate) fn handle_durable(&mut self, cx: &mut Context<'_>) {
        let (durable, now) = (cx.replica.engine().durable_upto(), cx.now.tick);
        let mut left = self.slice();
        while let Some((position, grant)) = self.granted.pop_front_if(|(at, _)| *at <= durable) {
            match grant {
                Grant::Own(unsettled, upto) => self.own = (unsettled, upto),
                Grant::Peers(mut all) => {
                    let slice = all.split_off(all.len().saturating_sub(left));
                    left -= slice.len();
                    let units = Vec::from_iter(slice.iter().map(|it| it.unit));
                    for cover in slice {
                        self.cursors.advance(cover, now);
                    }
                    self.raise_watermarks_of(units, cx);
                    if !all.is_empty() {
                        self.granted.push_front((position, Grant::Peers(all)));
                        return self.pause(cx);
                    }
                }
            }
        }
    }

    /// The number of units that one step takes.
    fn slice(&self) -> usize {
        MIN_SLICE.max(self.cursors.units.len().div_ceil(SLICES))
    }

    /// Leaves the remaining units to a later step.
    fn pause(&mut self, cx: &mut Context<'_>) {
        Mark::WatermarksSliced.meet();
        self.wake_at(cx.now.tick + SLICE_PAUSE, cx);
    }

    /// Resumes the lists at this time, or earlier.
    fn wake_at(&mut self, at: Tick, cx: &mut Context<'_>) {
        if self.timer.is_none_or(|timer| at < timer) {
            let number = Owner::Job(JobKind::CatchUp).number(0);
            if let Some(later) = self.timer.replace(at) {
                cx.dispatch.cancel_timer(later, number);
            }
            cx.dispatch.set_timer(at, number);
        }
    }

    /// The budget that the lists have taken from the throttle.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.lists.values().map(List::held_bytes).sum()
    }
}

impl Job for CatchUp {
    fn asked(&self, id: RequestId) -> Option<NodeId> {
        self.requests.asked(id)
    }

    fn outstanding_at(&self, node: NodeId) -> Vec<RequestId> {
        self.requests.outstanding_at(node)
    }

    fn handle_reply(&mut self, id: RequestId, reply: Reply, cx: &mut JobContext<'_, '_>) {
        let Some(asked) = self.requests.take(id) else {
            return;
        };
        let (node, now) = (asked.node, cx.now.tick);
        let list = match asked.purpose {
            Purpose::Digest(number) | Purpose::Page(number, _) => self.lists.get(&number),
            _ => None,
        };
        let lane = list.map_or(Lane::CatchUp, List::lane);
        let bytes = match (asked.purpose, reply) {
            (Purpose::File, reply) => return self.take_file(reply, cx),
            (Purpose::Roots(comparison), reply) => {
                let roots = match reply {
                    Reply::Repair(RepairReply::Roots(roots)) => Some(roots),
                    _ => None,
                };
                self.take_roots(node, asked.at, comparison, roots, cx);
                0
            }
            (Purpose::Digest(number), Reply::Page(page)) => {
                self.take_digest(number, node, page, cx)
            }
            (Purpose::Page(number, deadline), Reply::Repair(RepairReply::Changes(page))) => {
                self.take_pages(number, [without_blocks(page)], deadline, cx)
            }
            (Purpose::Page(number, deadline), Reply::Repair(RepairReply::ManyChanges(pages)))
                if !pages.is_empty() =>
            {
                self.take_pages(number, pages.into_iter().map(without_blocks), deadline, cx)
            }
            (Purpose::Page(number, deadline), Reply::Repair(RepairReply::Blocks(pages)))
                if !pages.is_empty() =>
            {
                self.take_pages(number, pages, deadline, cx)
            }
            (Purpose::Ingest(number, unit, page, cost), reply) => {
                self.take_ingested(number, (unit, *page, cost), reply, cx);
                0
            }
            (Purpose::Keyspaces(number), Reply::Repair(RepairReply::KeyspaceRoots(roots))) => {
                self.take_keyspaces(number, roots, cx);
                0
            }
            (Purpose::Keyspaces(number), reply) => {
                match reply {
                    Reply::Answer(Answer::Refused {
                        status: Status::Overloaded | Status::StaleEpoch,
                        ..
                    }) => self.ask_again(number, cx),
                    _ => self.give_up(number, cx),
                }
                0
            }
            (Purpose::Find(number, deadline, records), reply) => {
                return self.take_found(number, records, reply, deadline, cx);
            }
            (Purpose::Key(number, key), reply) => {
                let bytes = self.take_key(number, key, reply, cx);
                // Most replies only close one of many keys.
                let is_busy = |list: &List| !list.open.is_empty() && self.fetches.is_empty();
                if bytes == 0 && self.lists.get(&number).is_some_and(is_busy) {
                    return;
                }
                bytes
            }
            (Purpose::Digest(number) | Purpose::Page(number, _), reply) => {
                match reply {
                    Reply::Answer(Answer::Refused {
                        status: Status::Overloaded,
                        ..
                    }) => self.ask_again(number, cx),
                    _ => self.give_up(number, cx),
                }
                0
            }
        };
        if bytes > 0 && node != cx.me {
            let late = now
                .since(asked.at)
                .saturating_sub(cx.peers.round_trip(node));
            cx.throttle.observe(lane, now, bytes, late);
        }
        self.pump(cx);
    }

    fn handle_timeout(&mut self, _: u64, cx: &mut JobContext<'_, '_>) {
        self.timer = None;
        self.handle_durable(cx);
        if self.unraised > 0 {
            self.raise_slice(cx);
        }
        self.pump(cx);
    }

    /// Asks the peer for a key again that was settled, or could not be.
    fn handle_outcome(&mut self, id: RequestId, outcome: Outcome, cx: &mut JobContext<'_, '_>) {
        if let Some(Purpose::Key(number, key)) = self.requests.take(id).map(|it| it.purpose) {
            if super::settling::is_settled(&outcome) {
                self.retry(number, key, Duration::ZERO, cx)
            } else {
                self.retry(number, key, keys::BACKOFF, cx)
            }
            self.pump(cx);
        }
    }

    fn status(&self) -> JobStatus {
        JobStatus {
            name: "catch-up",
            running: self.lists.len(),
            waiting: self.listed.len(),
        }
    }
}
