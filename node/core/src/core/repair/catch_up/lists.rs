//! [`List`]: goes through what a peer holds of a group in one partition, page by page, and installs
//! what this node lacks.
//!
//! With a cursor it lists the changes since. Without one, or as a check, it compares the BLAKE3
//! digests of pages, and lists those that differ.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dunlin_protocol::message::{Cut, PageEntry, PeerRequest, ReplicaPage, ReplicaScan, Unit};
use dunlin_protocol::register::Want;
use dunlin_protocol::{Canary, Epoch, Key, Mark, Millis, NodeId, Replicas, Tick, Version};

use super::cursors::Cover;
use super::keys::{OpenKey, UnitKey};
use super::keyspaces::Queued;
use super::pages::{BLOCKS_KEYS, Backlog};
use super::turns::Turn;
use super::{CatchUp, Purpose};
use crate::core::context::Context;
use crate::core::dispatch::{JobKind, Owner};
use crate::core::job::JobContext;
use crate::core::throttle::{Lane, without_recent};

/// Maximum number of running lists for each reason. Each has one page in memory.
const MAX_LISTS: usize = 8;
/// The same for peers in other regions, as far as their pages are short.
const MAX_FAR_LISTS: usize = 128;
/// No list asks for its next page while so many keys are being installed or asked for. They wait
/// for the same threads as the reads of clients.
pub(super) const MAX_OPEN_KEYS: usize = 256;
/// How many keys a page that was asked for counts as, if the last one was full. One from another
/// region counts as less, because it is on its way for most of the time.
const EXPECTED_KEYS: usize = 128;
/// The number of keys in a digest.
const DIGEST_KEYS: u32 = 512;
/// What each key counts for the rate, beside its bytes.
pub(super) const KEY_BYTES: usize = 100;
/// A list is long if its cursor has not moved for this long.
const LONG_AFTER: Duration = Duration::from_secs(10);
/// How long after a long list the unit's root is still withheld. Cuts from before its end have to
/// leave the rounds.
const WITHHELD_AFTER: Duration = Duration::from_secs(2);
/// The backoff after a list has failed.
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
/// How often further failures double that backoff.
const DOUBLINGS: u32 = 6;
/// The same on a full disk, where each list fetches all missing records only to find deletions.
const DOUBLINGS_WHEN_FULL: u32 = 11;
/// Backoff and retry limit for a page that an overloaded replica has refused.
const BUSY_BACKOFF: Duration = Duration::from_millis(100);
const BUSY_RETRIES: u32 = 100;

/// Why a unit is listed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// The roots differ, and this node lacks little.
    Short,
    /// The roots differ, and there may be much to get. One peer is asked at a time, and the others
    /// then mostly agree.
    Long,
    /// All pages are compared, which relies on neither roots nor cursors.
    Check,
    /// The other lists back off because of stuck keys. This one leaves their keyspaces out.
    Rest,
}

/// The list of one lead unit at one peer.
pub(super) struct List {
    pub(super) lead: Unit,
    /// The unit that it is at, and the keyspaces after that.
    pub(super) unit: Unit,
    pub(super) queued: VecDeque<Queued>,
    pub(super) peer: NodeId,
    pub(super) number: Epoch,
    is_far: bool,
    /// Whether several earlier lists have failed in a row.
    pub(super) is_retry: bool,
    pub(super) reason: Reason,
    /// What holds at its end.
    pub(super) cover: Cover,
    pub(super) since: Option<Cut>,
    /// Since when this node has tried to catch up with the peer, without a failure.
    wanted_at: Tick,
    /// The last key that is done.
    pub(super) after: Option<Key>,
    /// The peer's last key, once a digest has shown it. Later keys are newer than the cut.
    pub(super) end: Option<Key>,
    /// Whether the last digest ended with a recent record. Wider ones overtake ascending inserts.
    is_chasing: bool,
    /// How often in a row a page had mostly such records. Each time, the next one doubles.
    pub(super) stretch: u32,
    pub(super) step: Step,
    /// How often in a row a replica had no capacity for its page, and when to ask again.
    pub(super) refusals: u32,
    pub(super) retry_at: Tick,
    /// Whether this node had so much of the last blocks that the unit continues without them.
    pub(super) has_most: bool,
    pub(super) backlog: Backlog,
    pub(super) open: BTreeMap<UnitKey, OpenKey>,
    /// Whether it vouches for no keyspace. Keys are still installed.
    pub(super) has_failed: bool,
}

pub(super) enum Step {
    /// The roots of the keyspaces are asked for next.
    Select,
    Selecting,
    /// Digests are compared next.
    Compare,
    /// Waits for the digests of both replicas, and has this one of them.
    Comparing(Option<(NodeId, ReplicaPage)>),
    /// One replica had no capacity, and the other one's digest is of no use.
    Discarding,
    /// A page is asked for next. Digests are compared again after `until`.
    List {
        until: Option<Key>,
    },
    Listing {
        until: Option<Key>,
    },
    /// The unit has no more pages.
    Ended,
}

impl List {
    pub(super) fn lane(&self) -> Lane {
        match self.reason {
            Reason::Check => Lane::Maintenance,
            _ => Lane::CatchUp,
        }
    }
}

impl CatchUp {
    /// Notes that a unit's roots differ as of a cut, which was asked for in this epoch and at this
    /// time.
    pub(super) fn differs(
        &mut self,
        unit: Unit,
        peer: NodeId,
        epoch: Epoch,
        asked_at: Tick,
        cx: &mut Context<'_>,
    ) {
        let now = cx.now.tick;
        let replicas = cx
            .placement
            .topology()
            .replicas(unit.keyspace, unit.partition);
        // After a rollback, an old replica cannot wait for the end of a rebalancing.
        let may_wait = |it: &Replicas| cx.replica.unsynced.is_none() || it.is_copying(cx.me);
        let is_moving = replicas.is_some_and(|it| it.new.is_some() && may_wait(it));
        let limit = LONG_AFTER + self.slack();
        let is_young = |at: Option<Tick>| at.is_some_and(|at| now.since(at) < limit);
        let is_fresh = is_young(self.watermarks(unit).and_then(|(fresh, _)| fresh));
        let cursor = self.cursors.get_mut(unit, peer, epoch);
        let is_recent = is_young(cursor.as_ref().and_then(|it| it.moved_at));
        // On a full disk, the other keyspaces would get stuck as well.
        if cursor.is_some_and(|it| it.failures > 0 && it.partial.is_some()) && !self.was_full {
            self.want_list(unit, peer, Reason::Rest, cx);
        }
        let is_for_region = match self.turn(unit, peer, epoch, is_recent, cx) {
            Turn::Usual => false,
            Turn::Now => true,
            Turn::Later => return,
        };
        let Some(cursor) = self.cursors.get_mut(unit, peer, epoch) else {
            return;
        };
        let differs_since = *cursor.differs_since.get_or_insert(now);
        // The others of the region see a long list, and wait for it.
        let reason = match is_recent && !is_for_region {
            _ if now < cursor.retry_at => return,
            // A new replica gets a partition by a transfer.
            _ if is_moving && cursor.cut.is_none() && !cursor.is_awaited => return,
            true if now.since(differs_since) >= cx.times.grace / 3 => {
                cursor.differs_since = None;
                Reason::Check
            }
            true => Reason::Short,
            false if cx.replica.cuts.is_withheld(unit, asked_at) => return,
            // The peer was away, and not this node.
            false if is_fresh => Reason::Short,
            false => Reason::Long,
        };
        self.want_list(unit, peer, reason, cx);
    }

    /// Lets a list wait for its turn, unless it waits or runs already.
    pub(super) fn want_list(
        &mut self,
        unit: Unit,
        peer: NodeId,
        reason: Reason,
        cx: &mut Context<'_>,
    ) {
        if self.lists.is_empty() {
            self.page_keys = EXPECTED_KEYS;
        }
        let is_same = |list: &List| (list.lead, list.peer, list.reason) == (unit, peer, reason);
        if !self.lists.values().any(is_same) && self.listed.insert((reason, unit, peer)) {
            self.waiting
                .entry(reason)
                .or_default()
                .push_back((unit, peer));
            if reason == Reason::Long {
                cx.replica.cuts.withhold(unit, Tick::NEVER);
            }
        }
    }

    /// Takes the next list that may begin. Each reason has places of its own, so that neither keeps
    /// the others waiting.
    fn next_waiting(&mut self, cx: &Context<'_>) -> Option<(Reason, Unit, NodeId)> {
        let has_capacity = |reason: Reason, peer: NodeId| {
            let is_far = cx.is_remote(peer);
            let running = self.lists.values().filter(|list| list.reason == reason);
            let most = match reason {
                Reason::Check => return running.count() == 0,
                _ if is_far => MAX_LISTS * EXPECTED_KEYS / self.page_keys.max(1),
                _ => MAX_LISTS,
            };
            running.filter(|it| it.is_far == is_far).count() < most.clamp(MAX_LISTS, MAX_FAR_LISTS)
        };
        let (reason, queue) = self.waiting.iter_mut().find(|(reason, queue)| {
            queue
                .front()
                .is_some_and(|(_, peer)| has_capacity(**reason, *peer))
        })?;
        let (unit, peer) = queue.pop_front()?;
        self.listed.remove(&(*reason, unit, peer));
        Some((*reason, unit, peer))
    }

    /// Begins the lists that wait, up to the limit.
    fn begin_lists(&mut self, cx: &mut Context<'_>) {
        while let Some((reason, unit, peer)) = self.next_waiting(cx) {
            let cut = self.rounds.get(&peer).and_then(|it| it.latest_cut());
            let cover = cut
                .map(|cut| cut.cover(unit, &self.cursors.groups))
                .filter(|_| cx.peers.is_alive(peer));
            let state = self.cursors.units.get(&unit);
            let found = state.and_then(|it| Some((it.number, it.cursor(peer)?, cover?)));
            let Some((number, cursor, mut cover)) = found.filter(|it| it.0 <= it.2.epoch) else {
                if reason == Reason::Long {
                    cx.replica.cuts.withhold(unit, cx.now.tick);
                }
                continue;
            };
            let since = match (reason, &cursor.partial) {
                (Reason::Check, _) => None,
                (Reason::Rest, Some(partial)) if !partial.missing.is_empty() => {
                    cover.missing.clone_from(&partial.missing);
                    Some(partial.cut)
                }
                (Reason::Rest, _) => continue,
                (Reason::Short | Reason::Long, _) => cursor.cut,
            };
            // Count from when the cursor fell behind, since the list may have waited for its turn.
            let behind_since = match since {
                Some(_) => self.connected_at.get(&peer).copied().max(cursor.covered),
                None => cursor.differs_since,
            };
            let wanted_at = behind_since.unwrap_or(cx.now.tick).max(cursor.retry_at);
            if Canary::CursorMovesEarly.is_planted() {
                self.grant(vec![cover.clone()], cx);
            }
            let list = List {
                lead: unit,
                unit,
                queued: VecDeque::new(),
                peer,
                number,
                is_far: cx.is_remote(peer),
                is_retry: false,
                reason,
                cover,
                since,
                wanted_at,
                after: None,
                end: None,
                is_chasing: false,
                stretch: 0,
                step: since.map_or(Step::Compare, |_| Step::List { until: None }),
                refusals: 0,
                retry_at: Tick::default(),
                has_most: false,
                backlog: Backlog::default(),
                open: BTreeMap::new(),
                has_failed: false,
            };
            let number = cx.dispatch.allocate(Owner::Job(JobKind::CatchUp));
            self.lists.insert(number, list);
            if cx.has_version(Version::GROUPS) {
                self.ask_keyspaces(number, cx);
            }
        }
    }

    /// Returns from when on a list's records are recent, and cost it nothing. The short lists of
    /// busy keys pay for all, as long as they keep up.
    pub(super) fn recent_from(&self, number: u64, cx: &Context<'_>) -> Millis {
        let age = |at: Tick| cx.now.tick.since(at);
        let keeps_up = |list: &&List| {
            let state = self.cursors.units.get(&list.lead);
            let covered = state.and_then(|it| it.cursor(list.peer)?.covered);
            list.reason == Reason::Short && covered.is_some_and(|at| age(at) < LONG_AFTER)
        };
        let list = self.lists.get(&number).filter(|it| !keeps_up(it));
        list.map_or(Millis(u64::MAX), |it| cx.now.wall.minus(age(it.wanted_at)))
    }

    /// Ends the lists that equal roots have made needless. They would otherwise run through all
    /// that clients have written since.
    pub(super) fn end_covered(&mut self, covers: &[Cover], cx: &mut JobContext<'_, '_>) {
        let is_covered = |list: &List| {
            let is_later = |it: &Cover| {
                (it.unit, it.peer) == (list.lead, list.peer) && it.cut >= list.cover.cut
            };
            list.reason != Reason::Check && list.after.is_some() && covers.iter().any(is_later)
        };
        let covered = self.lists.iter().filter(|(_, list)| is_covered(list));
        for number in Vec::from_iter(covered.map(|(number, _)| *number)) {
            self.remove_list(number, cx);
        }
    }

    /// Ends the lists that are done, and lets the others ask as far as the throttle allows.
    pub(super) fn pump(&mut self, cx: &mut JobContext<'_, '_>) {
        for list in self.lists.values_mut() {
            list.next_keyspace();
        }
        let is_over = |list: &List| list.unfinished() == 0 && matches!(list.step, Step::Ended);
        while let Some((number, _)) = self.lists.iter().find(|(_, list)| is_over(list)) {
            self.end_list(*number, cx);
        }
        self.begin_lists(cx);
        self.open_backlogs(cx);
        self.send_fetches(cx);
        let now = cx.now.tick;
        let pauses = self.lists.values().map(|list| list.retry_at);
        if let Some(at) = pauses.filter(|at| *at > now).min() {
            self.wake_at(at, cx);
        }
        loop {
            let load = |list: &List| match list.step {
                Step::Listing { .. } if list.after.is_some() && list.wants_blocks(cx) => {
                    BLOCKS_KEYS
                }
                Step::Listing { .. } if list.after.is_some() => {
                    EXPECTED_KEYS / cx.distance([list.peer]).factor() as usize
                }
                _ => list.unfinished(),
            };
            let is_ready = |list: &List| {
                let is_next = matches!(list.step, Step::Select | Step::Compare | Step::List { .. });
                is_next && list.unfinished() == 0 && list.retry_at <= now
            };
            // They take turns.
            let later = self.lists.range(self.asked_last + 1..);
            let ready = later.chain(&self.lists).filter(|(_, list)| is_ready(list));
            let ready = ready.map(|(number, it)| (cx.throttle.opens_at(it.lane(), now), *number));
            let ready = ready.min_by_key(|(at, _)| *at);
            let load: usize = self
                .lists
                .values()
                .filter(|it| !it.is_paused())
                .map(load)
                .sum();
            let Some((opens_at, number)) = ready.filter(|_| load < MAX_OPEN_KEYS) else {
                return;
            };
            if let Some(at) = opens_at {
                return self.wake_at(at, cx);
            }
            cx.throttle.pass(self.lists[&number].lane(), now);
            self.asked_last = number;
            self.ask_page(number, cx);
        }
    }

    fn ask_page(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        let Some(list) = self.lists.get_mut(&number) else {
            return;
        };
        if let Step::Select = list.step {
            return self.ask_keyspaces(number, cx);
        }
        let deadline = cx.now.wall + cx.times.op_lifetime;
        if let Step::List { until } = &mut list.step {
            list.step = Step::Listing {
                until: until.take(),
            };
            let request = PeerRequest::Repair(list.page_request(cx));
            return self
                .requests
                .send(list.peer, &request, Purpose::Page(number, deadline), cx);
        }
        list.step = Step::Comparing(None);
        let factor = if list.is_chasing { 8 } else { 1 };
        let request = PeerRequest::Scan(ReplicaScan {
            keyspace: list.unit.keyspace,
            epoch: list.number,
            number: list.number,
            deadline,
            first: list.unit.partition,
            last: list.unit.partition,
            after: list.after.clone(),
            prefix: Default::default(),
            start: Default::default(),
            end: Default::default(),
            limit: DIGEST_KEYS * factor,
            limit_bytes: (256 << 10) * factor,
            want: Want::HEAD,
            digest_only: true,
            hides_internal: false,
        });
        for node in [list.peer, cx.me] {
            self.requests
                .send(node, &request, Purpose::Digest(number), cx);
        }
    }

    /// Takes a replica's digest of a page. Returns what it counts for the rate.
    pub(super) fn take_digest(
        &mut self,
        number: u64,
        node: NodeId,
        page: ReplicaPage,
        cx: &Context<'_>,
    ) -> usize {
        let recent_from = self.recent_from(number, cx);
        let Some(list) = self.lists.get_mut(&number) else {
            return 0;
        };
        let bytes = page.digest.map_or(0, |it| it.keys as usize * KEY_BYTES);
        let stamps = page.entries.iter().map(|it| it.view.record.head.stamp);
        let bytes = without_recent(bytes, stamps, recent_from);
        if let Step::Discarding = list.step {
            list.step = Step::Compare;
        }
        let Step::Comparing(first) = &mut list.step else {
            return 0;
        };
        let Some((_, other)) = first.take() else {
            *first = Some((node, page));
            return bytes;
        };
        list.refusals = 0;
        let is_same = page.digest.is_some() && page.digest == other.digest;
        let mut theirs = if node == list.peer { page } else { other };
        let last = theirs.entries.pop();
        let is_recent = |it: &PageEntry| it.view.record.head.stamp.wall() >= recent_from;
        list.is_chasing = last.as_ref().is_some_and(is_recent);
        let last = last.map(|it| it.key);
        if theirs.done {
            list.end = list.end.take().or(last.clone());
        }
        list.step = match (is_same, last.filter(|_| !theirs.done)) {
            (false, until) => Step::List { until },
            (true, None) => Step::Ended,
            (true, last) => {
                list.after = last;
                Step::Compare
            }
        };
        Mark::PagesCompared.meet();
        bytes
    }

    /// Lets a list ask again for a page or digest for which a replica had no capacity. A failure
    /// would hit the same lists in every round, and their backoff would keep growing.
    pub(super) fn ask_again(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        let Some(list) = self.lists.get_mut(&number) else {
            return;
        };
        list.step = match std::mem::replace(&mut list.step, Step::Ended) {
            Step::Selecting => Step::Select,
            Step::Listing { until } => Step::List { until },
            Step::Comparing(None) => Step::Discarding,
            _ => Step::Compare,
        };
        self.back_off(number, cx);
    }

    /// Delays a list for which a replica had no capacity, or ends it if that lasts.
    pub(super) fn back_off(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        let Some(list) = self.lists.get_mut(&number) else {
            return;
        };
        list.refusals += 1;
        list.retry_at = cx.now.tick + BUSY_BACKOFF;
        if list.refusals > BUSY_RETRIES {
            self.give_up(number, cx);
        }
    }

    /// Ends a list at once, because a replica cannot continue with it.
    pub(super) fn give_up(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        if let Some(list) = self.lists.get_mut(&number) {
            list.has_failed = true;
            self.end_list(number, cx);
        }
    }

    fn remove_list(&mut self, number: u64, cx: &mut JobContext<'_, '_>) -> Option<List> {
        let (list, now) = (self.lists.remove(&number)?, cx.now.tick);
        cx.throttle.release(list.held_bytes());
        if list.reason == Reason::Long {
            cx.replica.cuts.withhold(list.lead, now + WITHHELD_AFTER);
        }
        Some(list)
    }

    fn end_list(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        let Some(list) = self.remove_list(number, cx) else {
            return;
        };
        let now = cx.now.tick;
        let Some(cursor) = self.cursors.get_mut(list.lead, list.peer, list.cover.epoch) else {
            return;
        };
        let is_whole = !list.has_failed && list.cover.missing.is_empty();
        if is_whole {
            cursor.failures = 0;
        } else if list.reason != Reason::Rest {
            let most = if self.was_full {
                DOUBLINGS_WHEN_FULL
            } else {
                DOUBLINGS
            };
            cursor.retry_at = now + FIRST_BACKOFF * (1 << cursor.failures.min(most));
            cursor.failures += 1;
        }
        if is_whole || !list.has_failed && cx.has_version(Version::GROUPS) {
            self.grant(vec![list.cover], cx);
        }
    }
}
