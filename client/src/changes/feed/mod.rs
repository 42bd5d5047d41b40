//! `Feed`: asks one replica of each partition for its changes, and continues at another one if that
//! fails. It works only while it is polled, so a slow reader holds one page of each node.

mod continuity;
mod rounds;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_protocol::message::{AskFeed, EntryView, FeedPage, FeedReply, ScanCursor, Since};
use dunlin_protocol::{Epoch, Millis, NodeId, PartitionSet, Status, Version};
use tokio::time::{Instant, Sleep, sleep_until};

use self::continuity::Check;
use super::groups::{Failure, Group, Holders, Origin, Turn, advance, change_asked};
use super::sources::Sources;
use super::token::Mark;
use crate::core::{Answered, Cause, Core, FeedRequest, Miss};
use crate::error::Error;

/// How long a node may hold a request of a watch.
const WAIT: Duration = Duration::from_secs(10);
/// Backoff before a replica that has failed is asked again.
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Delay while a watermark or a quota has to advance.
const BACKOFF: Duration = Duration::from_millis(200);
/// A watch leaves a replica whose watermark is older than this for so long. It may be cut off.
const MAX_LAG: Duration = Duration::from_secs(15);
/// How long a pass waits for the watermark of one replica.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a reader waits for the replicas that know its place, before it lists anew at another.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// How a reader follows the changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    /// For ever, at all nodes at once.
    Watch,
    /// Once, one partition after the other, at replicas whose watermark has passed this time.
    Pass(Option<Instant>),
}

/// What a feed yields.
pub(super) enum FeedEvent {
    /// Hand these entries out, and then [end the page](Feed::end_page). Also has the time at which
    /// their node answered.
    Page(Vec<EntryView>, Millis),
    /// The reader has to list some partitions anew.
    Reset(PartitionSet),
}

type Answer = Result<(FeedReply, Answered), Miss>;
type Pending = Pin<Box<dyn Future<Output = Answer> + Send>>;

struct Flight {
    /// Whether the node holds it until something changes.
    waits: bool,
    /// The epoch by which its partitions were chosen.
    epoch: Epoch,
    answer: Pending,
}

pub(super) struct Feed {
    core: Arc<Core>,
    mode: Mode,
    /// What all requests have in common.
    pub(super) asked: AskFeed,
    partitions: PartitionSet,
    pub(super) holders: Holders,
    /// The partitions that are still to be read, and those that a pass has completed.
    pub(super) groups: Vec<Group>,
    pub(super) done: Vec<Group>,
    flights: BTreeMap<NodeId, Flight>,
    sources: Sources,
    checks: BTreeMap<NodeId, Check>,
    /// Whether a source has turned out to have lost anything.
    pub(super) has_found_loss: bool,
    /// When to check the sources next.
    check_at: Option<Instant>,
    /// The keyspace's name at the last page.
    name: Option<String>,
    /// The node of the page that is being handed out, and where its next one begins.
    page: Option<(NodeId, Option<ScanCursor>)>,
    /// The node whose answer was taken last.
    turn: NodeId,
    has_had_page: bool,
    /// Whether the reader may have taken keys that its token does not know of.
    is_resumed: bool,
    /// When the reader last had nothing, if that is known.
    listed_at: Millis,
    /// Number of rounds that a watch has finished since it began or was reset.
    rounds: u64,
    timer: Pin<Box<Sleep>>,
    /// Why a request has failed last.
    pub(super) last_error: Option<Error>,
}

impl Feed {
    /// Creates a feed whose reader has nothing.
    pub(super) fn new(core: Arc<Core>, mode: Mode, asked: AskFeed, of: PartitionSet) -> Self {
        let topology = core.topology();
        let mut feed = Self {
            name: topology.keyspace(asked.keyspace).map(|it| it.name.clone()),
            holders: Holders::new(topology, asked.keyspace, &of),
            core,
            mode,
            asked,
            partitions: of,
            groups: Vec::new(),
            done: Vec::new(),
            flights: BTreeMap::new(),
            sources: Sources::default(),
            checks: BTreeMap::new(),
            has_found_loss: false,
            check_at: Some(Instant::now()),
            page: None,
            turn: NodeId(0),
            has_had_page: false,
            is_resumed: false,
            listed_at: Millis::NONE,
            rounds: 0,
            timer: Box::pin(sleep_until(Instant::now())),
            last_error: None,
        };
        feed.begin(Origin::Start);
        feed
    }

    /// Begins all partitions anew.
    pub(super) fn begin(&mut self, origin: Origin) {
        self.groups = vec![Group::new(self.partitions.clone(), origin, Instant::now())];
        self.flights.clear();
        (self.rounds, self.is_resumed) = (0, false);
        self.listed_at = self.core.cluster_time().unwrap_or_default();
        self.forget_sources();
        self.tidy();
    }

    pub(super) fn partitions(&self) -> &PartitionSet {
        &self.partitions
    }

    /// Whether any replica cannot resume from where the reader is.
    pub(super) fn has_strangers(&self) -> bool {
        let (members, _) = self.core.members_to_follow(&self.holders.topology);
        let is_stranger = |node: NodeId, group: &Group| {
            self.holders.known(node, group) != self.holders.held(node, &group.partitions)
        };
        let mut groups = self.groups.iter();
        groups.any(|group| members.iter().any(|node| is_stranger(*node, group)))
    }

    /// Lets the reader have nothing of some partitions.
    pub(super) fn forget(&mut self, partitions: &PartitionSet) {
        for at in 0..self.groups.len() {
            let group = &mut self.groups[at];
            let mut anew = Group::new(
                group.partitions.take(partitions),
                Origin::Start,
                Instant::now(),
            );
            anew.is_begun = group.is_begun;
            self.groups.push(anew);
        }
        self.tidy();
    }

    /// Waits for what comes next. Fails only for a reason that will stay.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<FeedEvent, Error>> {
        debug_assert!(self.page.is_none(), "pages are handed out one by one");
        loop {
            // A pass cannot take back a partition that it has finished, so its checks come first.
            let is_held =
                self.mode != Mode::Watch && (self.check_at.is_some() || !self.checks.is_empty());
            let wake_at = match if is_held { Ok(None) } else { self.ask_idle() } {
                Ok(wake_at) => wake_at,
                Err(got) => return Poll::Ready(got),
            };
            if let Some(got) = self.poll_checks(context) {
                return Poll::Ready(got);
            }
            if is_held && self.checks.is_empty() {
                continue;
            }
            let (turn, mut answered) = (self.turn, None);
            let mut nodes: Vec<_> = self.flights.iter_mut().collect();
            nodes.sort_by_key(|(node, _)| **node <= turn);
            for (node, flight) in nodes {
                if let Poll::Ready(answer) = flight.answer.as_mut().poll(context) {
                    answered = Some((*node, flight.epoch, answer));
                    break;
                }
            }
            if let Some((node, epoch, answer)) = answered {
                self.turn = node;
                self.flights.remove(&node);
                match self.take(node, epoch, answer).transpose() {
                    Some(got) => return Poll::Ready(got),
                    None => continue,
                }
            }
            let Some(wake_at) = wake_at else {
                return Poll::Pending;
            };
            self.timer.as_mut().reset(wake_at);
            std::task::ready!(self.timer.as_mut().poll(context));
        }
    }

    /// Asks for the groups that nobody is asked for. Returns when to try that again.
    fn ask_idle(&mut self) -> Result<Option<Instant>, Result<FeedEvent, Error>> {
        let is_pass = self.mode != Mode::Watch;
        if self.groups.iter().all(|it| it.asked_of.is_some()) || is_pass && !self.flights.is_empty()
        {
            return Ok(None);
        }
        let (topology, now) = (self.core.topology(), Instant::now());
        if topology.keyspace(self.asked.keyspace).is_none() {
            let why = "the keyspace was dropped";
            return Err(Err(Error::refused(Status::UnknownKeyspace, why)));
        }
        if !Arc::ptr_eq(&topology, &self.holders.topology) {
            self.holders = Holders::new(topology, self.asked.keyspace, &self.partitions);
        }
        let (members, near) = self.core.members_to_follow(&self.holders.topology);
        // A watch begins in all partitions at once, and a pass ends the one that it has begun.
        let is_first = |it: &Group| it.origin == Origin::Now || is_pass && it.is_begun;
        let has_first = self.groups.iter().any(is_first);
        let last_turn = self.last_turn(&members);
        let (mut chosen, mut wake_at) = (BTreeMap::<NodeId, Vec<usize>>::new(), None);
        for at in 0..self.groups.len() {
            let group = &mut self.groups[at];
            if group.asked_of.is_some() || has_first && !is_first(group) {
                continue;
            }
            if group.turn > last_turn {
                group.healthy_at = now;
                continue;
            }
            let order = group.order(&members, near, now);
            for node in &order {
                let group = &mut self.groups[at];
                let failed_until = group.failures.get(node).map(|it| it.until);
                if Some(group.paused_until).max(failed_until) > Some(now) {
                    continue;
                }
                let known = self.holders.known(*node, group);
                if !known.is_empty() {
                    let part = group.partitions.take(&known);
                    let part = group.with(part);
                    chosen.entry(*node).or_default().push(self.groups.len());
                    self.groups.push(part);
                }
            }
            if !self.groups[at].partitions.is_empty() {
                if let Some(got) = self.without_replica(&self.groups[at], &order, now) {
                    self.groups.retain(|it| !it.partitions.is_empty());
                    return Err(got);
                }
                wake_at = Some(now + BACKOFF);
            }
        }
        // A pass stays with one node for as long as it can.
        let first = members
            .iter()
            .find(|node| chosen.contains_key(node))
            .copied();
        for (node, groups) in chosen {
            if !is_pass || Some(node) == first {
                self.ask(node, groups, now);
            }
        }
        self.groups.retain(|it| !it.partitions.is_empty());
        Ok(wake_at)
    }

    /// Decides what becomes of partitions that no replica can be asked for, unless they wait.
    fn without_replica(
        &self,
        group: &Group,
        members: &[NodeId],
        now: Instant,
    ) -> Option<Result<FeedEvent, Error>> {
        let (mut waited_for, mut open, mut ready) = <(PartitionSet, _, _)>::default();
        for node in members {
            let (held, failure) = (
                self.holders.held(*node, &group.partitions),
                group.failures.get(node),
            );
            if now < group.healthy_at + FAILOVER_TIMEOUT || now < group.paused_until {
                waited_for.insert_all(&self.holders.known(*node, group));
            }
            if failure.is_none_or(|it| !it.is_rejected) {
                PartitionSet::insert_all(&mut open, &held);
            }
            if failure.is_none_or(|it| it.until <= now) {
                PartitionSet::insert_all(&mut ready, &held);
            }
        }
        if open.is_empty() && !group.failures.is_empty() {
            return self.last_error.clone().map(Err);
        }
        ready.take(&waited_for);
        (!ready.is_empty()).then_some(Ok(FeedEvent::Reset(ready)))
    }

    /// Sends a node one request for as many of these groups as go together.
    fn ask(&mut self, node: NodeId, mut chosen: Vec<usize>, now: Instant) {
        match self.flights.get(&node) {
            // They get their turn when its answer is there.
            Some(flight) if !flight.waits => return,
            // Asking again for what it has refused must not end the wait of the others.
            Some(_)
                if chosen
                    .iter()
                    .all(|at| self.groups[*at].failures.contains_key(&node)) =>
            {
                return;
            }
            Some(_) => {
                for (at, group) in self.groups.iter_mut().enumerate() {
                    chosen.extend(group.asked_of.take_if(|it| *it == node).map(|_| at));
                }
            }
            None => {}
        }
        // Those that have had all pages wait for the others, so that no partition starves.
        let groups = &mut self.groups;
        if chosen.iter().any(|at| groups[*at].pass.is_some()) {
            chosen.retain(|at| groups[*at].pass.is_some());
        }
        chosen.truncate(AskFeed::MAX_SETS - 1);
        let cursor = |group: &Group| {
            let (partition, after) = (group.partitions.iter().next()?, group.after.clone());
            after.is_some().then_some(ScanCursor { partition, after })
        };
        let mut asked = self.asked.clone();
        let cursors = chosen.iter().filter_map(|at| cursor(&groups[*at]));
        asked.resume = cursors.min_by_key(|it| it.partition);
        if let (Mode::Pass(_), Some(resume)) = (self.mode, &asked.resume) {
            // The others that this node has read so far follow the partition that was begun.
            for (at, group) in groups.iter().enumerate() {
                let is_behind = group.partitions.iter().next() > Some(resume.partition);
                let is_begun = group.pass.is_some() && group.followed() == Some(node);
                let is_new = !chosen.contains(&at) && chosen.len() < AskFeed::MAX_SETS;
                if is_behind && is_begun && is_new && group.failures.is_empty() {
                    chosen.push(at);
                }
            }
        }
        // The first answer comes at once, and shows that the watch is allowed.
        let is_beginning = self.mode == Mode::Watch && !self.has_had_page;
        let mut waits = self.mode == Mode::Watch && !is_beginning;
        // Nodes that are only slow get more time at their second turn.
        let has_others = chosen.iter().all(|at| {
            let group = &groups[*at];
            // A resumed watch asks for few partitions first, so no other answer lets it begin.
            let mut others = self
                .holders
                .topology
                .members
                .iter()
                .map(|it| it.id)
                .filter(|it| *it != node);
            let has_untried = group.turn <= Turn::Owed
                && others.any(|it| {
                    !group.failures.contains_key(&it) && !self.holders.known(it, group).is_empty()
                });
            (is_beginning || group.origin == Origin::Now)
                && (group.failures.is_empty() || has_untried)
        });
        let lists_deleted = self.is_resumed && self.core.names().version() >= Version::BOOKKEEPING;
        for at in chosen {
            let group = &mut groups[at];
            waits &= group.pass.is_none() && group.followed() == Some(node);
            waits &= group.turn > Turn::Owed;
            group.asked_of = Some(node);
            let since = match group.since(node) {
                Since::Start if lists_deleted => Since::Unknown(self.listed_at),
                since => since,
            };
            asked.sets.push((group.partitions.encode(), since));
        }
        asked.wait_millis = if waits { WAIT.as_millis() as u32 } else { 0 };
        if let Mode::Pass(Some(since)) = self.mode {
            // The node's monotonic clock may run a little slower.
            let millis = now.saturating_duration_since(since).as_millis() as u64;
            asked.fresh_millis = Some(millis - millis.div_ceil(64));
        }
        let request = FeedRequest {
            asked,
            witness: self.sources.witness(node),
            has_others,
        };
        let epoch = self.holders.topology.epoch;
        let answer = Box::pin(self.core.clone().poll_feed(node, request));
        self.flights.insert(
            node,
            Flight {
                waits,
                epoch,
                answer,
            },
        );
    }

    /// Takes a node's answer to a request of this epoch.
    fn take(
        &mut self,
        node: NodeId,
        epoch: Epoch,
        answer: Answer,
    ) -> Result<Option<FeedEvent>, Error> {
        if let Some(got) = self.review(&answer) {
            self.release(node);
            return got.map(Some);
        }
        let (now, mut got) = (Instant::now(), None);
        let all = self.partitions.clone();
        let failed = |cause| {
            let is_rejected = cause == Cause::Rejected;
            let until = now + AFTER_FAILURE;
            move |it: &mut Group| it.failures.extend([(node, Failure { until, is_rejected })])
        };
        match answer {
            Ok((FeedReply::Page(page), at)) => {
                self.sources.note(node, epoch, page.epoch, None);
                return Ok(Some(self.begin_page(node, page, at)));
            }
            Ok((FeedReply::Witnessed { page, witness, .. }, at)) => {
                self.sources.note(node, epoch, page.epoch, Some(witness));
                return Ok(Some(self.begin_page(node, page, at)));
            }
            Ok((
                FeedReply::Declined {
                    refused,
                    stale,
                    reset,
                },
                _,
            )) => {
                let [refused, stale, reset] =
                    [refused, stale, reset].map(|it| PartitionSet::decode(&it).unwrap_or_default());
                self.change(node, &refused, failed(Cause::Refused));
                self.change(node, &stale, |it| {
                    if now < it.healthy_at + CATCH_UP_TIMEOUT {
                        it.paused_until = now + BACKOFF
                    } else {
                        failed(Cause::Refused)(it)
                    }
                });
                let why = if stale.is_empty() {
                    format!("node {node} does not answer for some partitions")
                } else {
                    format!("node {node} cannot confirm that it has all recent writes")
                };
                self.last_error = Some(Error::refused(Status::Unavailable, why));
                got = (!reset.is_empty()).then(|| FeedEvent::Reset(all.clone().take(&reset)));
            }
            Ok(_) => self.change(node, &all, failed(Cause::Refused)),
            Err(miss) => {
                if let Some(error) = self.core.final_error(&miss) {
                    self.release(node);
                    return Err(error);
                }
                let Miss { error, cause } = miss;
                match error.status() {
                    Status::TooManyRequests => {
                        self.change(node, &all, |it| it.paused_until = now + BACKOFF);
                    }
                    _ => self.change(node, &all, failed(cause)),
                }
                self.last_error = Some(error);
            }
        }
        self.release(node);
        Ok(got)
    }

    /// Changes those of the partitions that a node was asked for.
    fn change(&mut self, node: NodeId, partitions: &PartitionSet, change: impl Fn(&mut Group)) {
        change_asked(&mut self.groups, node, partitions, change);
    }

    fn begin_page(&mut self, node: NodeId, page: FeedPage, answered: Answered) -> FeedEvent {
        let (epoch, cuts, now) = (page.epoch, page.cuts, Instant::now());
        let fresh = page.fresh_millis.map(Duration::from_millis);
        let is_in_sync = fresh.is_some_and(|it| it < MAX_LAG);
        let fresh = fresh.and_then(|it| answered.at.checked_sub(it));
        let vouched = (Arc::new(Mark { node, epoch, cuts }), fresh);
        for group in self
            .groups
            .iter_mut()
            .filter(|it| it.asked_of == Some(node))
        {
            group.failures.remove(&node);
            if is_in_sync || group.followed() != Some(node) {
                group.healthy_at = now;
            } else if group.healthy_at + MAX_LAG < now {
                let (until, is_rejected) = (now, false);
                group.failures.insert(node, Failure { until, is_rejected });
                group.healthy_at = now;
            }
            group.begin_page(&vouched);
        }
        if !self.listed_at.is_some() {
            self.listed_at = answered.time;
        }
        (self.page, self.has_had_page) = (Some((node, page.next)), true);
        FeedEvent::Page(page.entries, answered.time)
    }

    /// The groups of the page that is being handed out, and where the next page begins.
    pub(super) fn page(&self) -> Option<(impl Iterator<Item = &Group>, Option<&ScanCursor>)> {
        let (node, next) = self.page.as_ref()?;
        let groups = self.groups.iter().filter(|it| it.asked_of == Some(*node));
        Some((groups, next.as_ref()))
    }

    /// Notes that the reader has had the whole page, if there is one.
    pub(super) fn end_page(&mut self) {
        let Some((node, next)) = self.page.take() else {
            return;
        };
        advance(&mut self.groups, node, &self.partitions, next);
        if self.mode == Mode::Watch {
            self.end_round();
        } else {
            let is_done = |it: &mut Group| it.asked_of == Some(node) && it.pass.is_none();
            for mut group in self.groups.extract_if(.., is_done) {
                (group.asked_of, group.failures) = (None, BTreeMap::new());
                if !self.done.iter_mut().any(|it| it.absorb(&group)) {
                    self.done.push(group);
                }
            }
        }
        self.release(node);
    }

    /// Notes that a node is not asked any more.
    fn release(&mut self, node: NodeId) {
        for group in &mut self.groups {
            group.asked_of.take_if(|it| *it == node);
        }
        self.tidy();
    }

    /// Joins the groups that are equally far.
    fn tidy(&mut self) {
        for group in std::mem::take(&mut self.groups) {
            if !group.partitions.is_empty() && !self.groups.iter_mut().any(|it| it.absorb(&group)) {
                self.groups.push(group);
            }
        }
    }
}
