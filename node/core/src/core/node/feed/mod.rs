//! The change feed: tells clients what has changed in this node's replicas, at once or when
//! something does (docs/protocol.md 2.11).
//!
//! `poll.rs` has a request, and `progress.rs` the cursors and watermarks that go with its page.
//! `continuity.rs` recognizes readers of a history that was replaced.

mod continuity;
mod poll;
mod progress;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::message::{
    AskFeed, ClientReply, Cut, FeedPage, FeedReply, PeerReplyBody, ReplyBody, Since, Unit,
};
use dunlin_protocol::{
    Canary, KeyspaceId, Now, Outcome, PartitionId, PartitionSet, Right, Rights, Status, Tick,
    Version,
};
use dunlin_storage::Position;

use super::Node;
use crate::core::outbox::Outbox;
use crate::core::replica::{FeedRead, Work};
use crate::core::reply_to::ReplyTo;
use poll::{Draft, Poll, State};
use progress::{Progress, ProgressCache};

/// Maximum size in bytes of the requests that are not answered yet. One client gets a quarter.
const MAX_POLL_BYTES: usize = 64 << 20;
/// Maximum number of pages that are read at the same time. Other reads need the threads, too.
const MAX_READING: usize = 4;
/// No page is read while this many bytes of others wait for the log.
const MAX_UNSENT_BYTES: usize = 16 << 20;
/// How long a request waits at most while the node lacks a cursor for another replica. Without
/// that, the reader could not resume there.
const YOUNG_WAIT: Duration = Duration::from_secs(1);
/// Readers are told of a pause again after this time, since their pages may have been in flight.
const RETELL_AFTER: Duration = Duration::from_millis(500);

/// The requests of the change feed.
#[derive(Default)]
pub(super) struct Feed {
    polls: BTreeMap<u64, Poll>,
    last_id: u64,
    /// The memory that the polls count for, and those of each client's stream.
    bytes: usize,
    streams: BTreeMap<u64, usize>,
    /// The polls that wait for a turn, which keyspaces take in order, and whose turn was last.
    queued: BTreeMap<KeyspaceId, VecDeque<u64>>,
    last_turn: Option<KeyspaceId>,
    /// When each poll that is parked ends.
    parked: BTreeSet<(Tick, u64)>,
    reading: usize,
    unsent: VecDeque<Unsent>,
    unsent_bytes: usize,
    progress_cache: ProgressCache,
    /// When the machine's latest pause was noticed, and whether readers were told a second time.
    told_pause: Option<(Tick, bool)>,
}

/// A page that waits until the log is durable up to `position`.
struct Unsent {
    position: Position,
    to: ReplyTo,
    is_witnessed: bool,
    arrived: Tick,
    draft: Draft,
    bytes: usize,
}

impl Feed {
    /// Number of requests that are not answered yet.
    pub(super) fn len(&self) -> usize {
        self.polls.len() + self.unsent.len()
    }

    /// Whether a page waits until what it shows is durable.
    pub(super) fn waits_for_log(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn next_timeout(&self) -> Tick {
        self.parked.first().map_or(Tick::NEVER, |(until, _)| *until)
    }

    /// Gives a poll that is parked a turn.
    fn wake(&mut self, id: u64) {
        if let Some(poll) = self.polls.get_mut(&id)
            && self.parked.remove(&(poll.until, id))
        {
            poll.state = State::Queued;
            self.enqueue(id);
        }
    }

    fn enqueue(&mut self, id: u64) {
        let keyspace = self.polls[&id].asked.keyspace;
        self.queued.entry(keyspace).or_default().push_back(id);
    }

    fn dequeue(&mut self) -> Option<u64> {
        let later = self.queued.keys().find(|it| Some(**it) > self.last_turn);
        let keyspace = *later.or(self.queued.keys().next())?;
        self.last_turn = Some(keyspace);
        let mut queue = self.queued.remove(&keyspace)?;
        let id = queue.pop_front();
        self.queued
            .extend((!queue.is_empty()).then_some((keyspace, queue)));
        id
    }

    /// Ends all waiting, because readers need new cuts or watermarks.
    pub(super) fn answer_all(&mut self, now: Tick) {
        self.progress_cache.clear();
        while let Some((_, id)) = self.parked.first().copied() {
            self.wake(id);
        }
        self.polls.values_mut().for_each(|poll| poll.until = now);
    }
}

impl Node {
    /// Takes a client's request for changes.
    pub(super) fn ask_feed(
        &mut self,
        now: Now,
        to: ReplyTo,
        rights: &Rights,
        asked: AskFeed,
        is_witnessed: bool,
        out: &mut dyn Outbox,
    ) {
        let count = self.gossip.placement().topology().partitioning.count();
        let poll = Poll::new(to, rights, now.tick, asked, is_witnessed, count).and_then(|poll| {
            let keyspace = poll.asked.keyspace;
            self.check_feed(keyspace)?;
            let own = self.feed.streams.get(&to.stream).copied().unwrap_or(0);
            if self.feed.bytes + poll.bytes > MAX_POLL_BYTES || own > MAX_POLL_BYTES / 4 {
                return Err(Outcome::because(Status::Overloaded, "too many watches"));
            }
            self.with_coordinator(now, out, |it, cx| it.take_request(keyspace, cx))?;
            Ok(poll)
        });
        let poll = match poll {
            Ok(poll) => poll,
            Err(refusal) => return self.reply_client(now, to, ReplyBody::Outcome(refusal), out),
        };
        let feed = &mut self.feed;
        feed.last_id += 1;
        feed.bytes += poll.bytes;
        *feed.streams.entry(to.stream).or_default() += poll.bytes;
        self.replica.watchers.add(feed.last_id, &poll.interest());
        feed.polls.insert(feed.last_id, poll);
        feed.enqueue(feed.last_id);
    }

    /// Checks that the node may tell the changes of a keyspace.
    fn check_feed(&self, keyspace: KeyspaceId) -> Result<(), Outcome> {
        let placement = self.gossip.placement();
        let topology = placement.topology();
        let (status, why) = match placement.extension() {
            _ if self.is_stopping || self.is_drained => (Status::ShuttingDown, String::new()),
            _ if topology.may_get(keyspace) || !self.is_ready() => {
                (Status::NotReady, String::new())
            }
            _ if keyspace.is_chunks() || topology.keyspace(keyspace).is_none() => {
                (Status::UnknownKeyspace, "it was dropped".to_owned())
            }
            None => (Status::NotReady, String::new()),
            Some(extension) => match extension.require(Version::FEED, "watching and backing up") {
                Ok(()) => return Ok(()),
                Err(error) => (Status::PreconditionFailed, error.to_string()),
            },
        };
        Err(Outcome::because(status, why))
    }

    /// Takes all steps that are due. Call it after every input.
    pub(super) fn advance_feed(&mut self, now: Now, out: &mut dyn Outbox) {
        self.wake_polls();
        // Earlier pages have overstated their watermarks by the length of the pause.
        let noticed = self.gossip.timekeeper.pauses().last_noticed();
        let pause = noticed.map(|it| (it, now.tick.since(it) > RETELL_AFTER));
        if std::mem::replace(&mut self.feed.told_pause, pause) != pause {
            self.feed.answer_all(now.tick);
        }
        let is_ending = self.is_stopping || self.is_drained;
        while let Some((until, id)) = self.feed.parked.first().copied()
            && (until <= now.tick || is_ending)
        {
            self.feed.wake(id);
        }
        self.send_pages(now, out);
        while self.feed.reading < MAX_READING
            && self.feed.unsent_bytes < MAX_UNSENT_BYTES
            && let Some(id) = self.feed.dequeue()
        {
            if let Err(body) = self.look(id, now)
                && let Some(poll) = self.end_poll(id)
            {
                self.reply_client(now, poll.to, body, out);
            }
            self.send_pages(now, out);
        }
    }

    /// Tells the polls of changes to their keys.
    fn wake_polls(&mut self) {
        while let Some((id, mut changed)) = self.replica.watchers.pop_woken() {
            if let Some(poll) = self.feed.polls.get_mut(&id)
                && let Some(woken) = &mut poll.woken
                && changed.meets(&poll.partitions)
            {
                woken.insert_all(&changed.take(&poll.partitions));
                self.feed.wake(id);
            }
        }
    }

    /// Makes a cut for a poll, and has what may have changed before it read. Fails with the answer
    /// if there will be no page.
    fn look(&mut self, id: u64, now: Now) -> Result<(), ReplyBody> {
        let poll = &self.feed.polls[&id];
        let (keyspace, partitions) = (poll.asked.keyspace, poll.partitions.clone());
        self.check_feed(keyspace).map_err(ReplyBody::Outcome)?;
        if let Some(named) = self.gossip.placement().topology().keyspace(keyspace)
            && poll.rights.check(&named.name, Right::Read).is_err()
        {
            let why = "the keyspace was renamed, and the right `read` for its new name is missing";
            let refusal = Outcome::because(Status::Forbidden, why);
            return Err(ReplyBody::Outcome(refusal));
        }
        let progress = match poll.asked.fresh_millis {
            Some(_) => Arc::new(self.progress(keyspace, &partitions)),
            None => self.recent_progress(keyspace, &partitions, now.tick),
        };
        let cut = self.replica.cut_for_reader(now.wall);
        let poll = &self.feed.polls[&id];
        let (stale, reset) = (self.stale(poll, &progress), self.unknown(poll, &progress));
        if !stale.is_empty() {
            self.machines.jobs.catch_up.expedite();
        }
        declined(&progress.refused, &stale, &reset)?;
        let changed = self.changed(poll);
        let mut page = FeedPage::default();
        page.epoch = self.gossip.placement().epoch();
        page.cuts = [&[(self.id, cut)], &progress.cursors[..]].concat();
        let fresh = progress.fresh;
        let draft = Draft { page, cut, fresh };

        let poll = self.feed.polls.get_mut(&id).expect("it is queued");
        poll.woken = Some(PartitionSet::default());
        if progress.is_young {
            poll.until = poll.until.min(poll.arrived + YOUNG_WAIT);
        }
        if changed.is_empty() {
            self.take_page(id, draft, FeedRead::default(), now.tick);
            return Ok(());
        }
        let work = poll.work(changed, now.wall);
        self.replica
            .defer(Work::Feed { id, work })
            .map_err(refusal)?;
        poll.state = State::Reading(draft);
        self.feed.reading += 1;
        Ok(())
    }

    /// Returns the partitions whose watermark is older than the reader allows.
    fn stale(&self, poll: &Poll, progress: &Progress) -> PartitionSet {
        let Some(millis) = poll.asked.fresh_millis else {
            return PartitionSet::default();
        };
        let is_fresh = |fresh: Option<Tick>| {
            fresh.is_some_and(|it| poll.arrived.since(it) <= Duration::from_millis(millis))
        };
        let is_stale = |partition: &PartitionId| {
            let unit = Unit {
                keyspace: poll.asked.keyspace,
                partition: *partition,
            };
            !progress.refused.contains(*partition) && !is_fresh(self.watermarks(unit).0)
        };
        if is_fresh(progress.fresh) {
            PartitionSet::default()
        } else {
            poll.partitions.iter().filter(is_stale).collect()
        }
    }

    /// Returns the partitions for which the reader's cut is none of this replica.
    fn unknown(&self, poll: &Poll, progress: &Progress) -> PartitionSet {
        // A reader without witnesses does not know whose writes it holds, so every loss counts.
        let extension = self
            .gossip
            .placement()
            .extension()
            .filter(|_| !poll.is_witnessed);
        let last_loss = extension.and_then(|it| it.losses.values().max().copied());
        let (topology, mut unknown) = (self.gossip.placement().topology(), PartitionSet::default());
        for (set, since) in &poll.sets {
            let Since::Cut(epoch, cut) = *since else {
                continue;
            };
            let is_newer = |partition: &PartitionId| {
                let replicas = topology.replicas(poll.asked.keyspace, *partition);
                replicas.and_then(|it| it.since(self.id)) > Some(epoch)
            };
            let is_replaced = self.is_undone(cut) || last_loss > Some(epoch);
            if is_replaced && !Canary::ReaderTrustsHistory.is_planted() {
                unknown.insert_all(set);
            } else if progress.newest_since > epoch {
                unknown.insert_all(&set.iter().filter(is_newer).collect());
            }
        }
        unknown
    }

    /// Returns the partitions that have to be read, in their order, each with the reader's cut.
    fn changed(&self, poll: &Poll) -> Vec<(PartitionId, Option<Cut>)> {
        let mut changed = Vec::new();
        for (set, since) in &poll.sets {
            let (partitions, cut) = match (*since, &poll.woken) {
                (Since::Cut(_, cut), Some(woken)) => (woken.clone().take(set), Some(cut)),
                (Since::Cut(_, cut), None) => {
                    let keyspace = poll.asked.keyspace;
                    (self.replica.changed_since(keyspace, set, cut), Some(cut))
                }
                (Since::Now, _) => continue,
                _ => (set.clone(), None),
            };
            changed.extend(partitions.iter().map(|partition| (partition, cut)));
        }
        changed.sort_unstable();
        changed
    }

    /// Resumes a poll whose page was read.
    pub(super) fn feed_read(
        &mut self,
        now: Now,
        id: u64,
        read: Result<FeedRead, PeerReplyBody>,
        out: &mut dyn Outbox,
    ) {
        self.feed.reading -= 1;
        self.machines.jobs.scheduler.feed_entries +=
            read.as_ref().map_or(0, |it| it.entries.len() as u64);
        let poll = self.feed.polls.get_mut(&id).expect("it is being read");
        let State::Reading(draft) = std::mem::replace(&mut poll.state, State::Queued) else {
            unreachable!("a poll has one read at a time");
        };
        // What the node has given up or lost meanwhile may be missing from the page.
        let suspects = self.replica.engine().suspect_partitions();
        let is_damaged = !suspects.is_empty() && {
            let mut partitions = poll.partitions.iter();
            partitions.any(|partition| suspects.contains(partition))
        };
        if is_damaged || draft.page.epoch != self.gossip.placement().epoch() {
            poll.woken = None;
            self.feed.progress_cache.clear();
            return self.feed.enqueue(id);
        }
        let none = PartitionSet::default();
        let read = read.map_err(refusal);
        match read.and_then(|read| declined(&none, &none, &read.reset).map(|()| read)) {
            Ok(read) => self.take_page(id, draft, read, now.tick),
            Err(body) => {
                if let Some(poll) = self.end_poll(id) {
                    self.reply_client(now, poll.to, body, out);
                }
            }
        }
    }

    /// Answers a poll, unless its page is empty and it may wait for a change.
    fn take_page(&mut self, id: u64, mut draft: Draft, read: FeedRead, now: Tick) {
        let feed = &mut self.feed;
        let poll = feed.polls.get_mut(&id).expect("it has no answer yet");
        if read.entries.is_empty() && read.next.is_none() && now < poll.until {
            poll.has_all(&draft);
            poll.state = State::Parked;
            feed.parked.insert((poll.until, id));
            if poll.woken.as_ref().is_some_and(|it| !it.is_empty()) {
                feed.wake(id);
            }
            return;
        }
        (draft.page.entries, draft.page.next) = (read.entries, read.next);
        feed.unsent_bytes += read.bytes + poll.bytes;
        feed.unsent.push_back(Unsent {
            position: self.replica.engine().end(),
            to: poll.to,
            is_witnessed: poll.is_witnessed,
            arrived: poll.arrived,
            draft,
            bytes: read.bytes + poll.bytes,
        });
        self.end_poll(id);
    }

    fn end_poll(&mut self, id: u64) -> Option<Poll> {
        let poll = self.feed.polls.remove(&id)?;
        self.feed.bytes -= poll.bytes;
        if let Entry::Occupied(mut own) = self.feed.streams.entry(poll.to.stream) {
            *own.get_mut() -= poll.bytes;
            if *own.get() == 0 {
                own.remove();
            }
        }
        self.replica.watchers.remove(id, &poll.interest());
        Some(poll)
    }

    /// Sends the pages for which the log is durable.
    fn send_pages(&mut self, now: Now, out: &mut dyn Outbox) {
        let engine = self.replica.engine();
        let is_due = |it: &mut Unsent| it.position <= engine.durable_upto() || engine.is_poisoned();
        while let Some(unsent) = self.feed.unsent.pop_front_if(is_due) {
            self.feed.unsent_bytes -= unsent.bytes;
            let Draft {
                mut page, fresh, ..
            } = unsent.draft;
            page.fresh_millis = fresh.map(|it| now.tick.since(it).as_millis() as u64 + 1);
            let body = match engine.is_poisoned() {
                true => ReplyBody::Outcome(Outcome::of(Status::StorageFailed)),
                false if unsent.is_witnessed => {
                    ReplyBody::Feed(self.witnessed(page, unsent.position).into())
                }
                false => ReplyBody::Feed(Box::new(FeedReply::Page(page))),
            };
            let held = now.tick.since(unsent.arrived).as_micros();
            let reply = ClientReply {
                now: now.wall,
                held_micros: u32::try_from(held).unwrap_or(u32::MAX),
                quorum_micros: self.peers.quorum_micros(),
                epoch: self.gossip.placement().epoch(),
                body,
            };
            out.reply_client(unsent.to, &reply);
        }
    }
}

/// Fails with the answer that names these partitions, if there are any.
fn declined(
    refused: &PartitionSet,
    stale: &PartitionSet,
    reset: &PartitionSet,
) -> Result<(), ReplyBody> {
    if [refused, stale, reset].iter().all(|it| it.is_empty()) {
        Ok(())
    } else {
        Err(ReplyBody::Feed(Box::new(FeedReply::Declined {
            refused: refused.encode(),
            stale: stale.encode(),
            reset: reset.encode(),
        })))
    }
}

/// Turns the replica's refusal into one for a client.
fn refusal(body: PeerReplyBody) -> ReplyBody {
    ReplyBody::Outcome(match body {
        PeerReplyBody::Refused {
            status, message, ..
        } => Outcome::because(status, message),
        _ => Outcome::of(Status::Overloaded),
    })
}
