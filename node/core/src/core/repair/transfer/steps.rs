//! The steps of one copy: requests, answers and timeouts.

use std::time::Duration;

use dunlin_protocol::message::{PeerRequest, RegisterCall, RepairReply, ReplicaScan};
use dunlin_protocol::register::{RegisterReply, RegisterRequest, Want};
use dunlin_protocol::{Action, Answer, Key, Mark, NodeId, Outcome, Stamp, Status, Version};
use dunlin_quorum::{BlocksOutcome, CopyEffect, CopyState, PAGES_IN_DIGEST};

use super::{
    InFlight, LISTED_KEY_BYTES, MAX_COPIES, OWNER, REPLY_TIMEOUT, Safety, Transfers, resume,
};
use crate::core::context::Context;
use crate::core::coordinator::{OwnOperation, Route};
use crate::core::dispatch::{Reply, RequestId};
use crate::core::job::JobContext;
use crate::core::throttle::{Lane, without_recent};

/// Approximate size of a page in bytes.
const PAGE_BYTES: u32 = 64 << 10;
/// Maximum number of keys in a page. The node stores all of them in one go, and clients wait for
/// that. From another region, pages are larger by the factor of its distance.
const PAGE_ENTRIES: u32 = 64;
/// How often a page may double, which takes it to a replica's limit.
const MOST_STRETCH: u32 = 6;
/// What each key in a digest counts for the rate.
const HASHED_KEY_BYTES: usize = 50;
/// What a digest may read for each of its keys, in bytes. With longer keys, it covers fewer.
const DIGEST_KEY_BYTES: u32 = 128;
/// Backoff before something that was refused is tried again.
const BACKOFF: Duration = Duration::from_secs(1);
/// The shortest backoff after a replica was overloaded. It doubles up to [`BACKOFF`].
const FIRST_BACKOFF: Duration = Duration::from_millis(20);

/// Earlier releases build a view of each key that they hash.
fn hashed_key_bytes(cx: &Context<'_>) -> usize {
    if cx.has_version(Version::BLOCKS) {
        HASHED_KEY_BYTES
    } else {
        LISTED_KEY_BYTES as usize / 2
    }
}

impl Transfers {
    /// Carries out what a copy wants done.
    pub(super) fn drive_copy(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        let next = |transfers: &mut Self| {
            let flight = transfers.running.get_mut(&number)?;
            flight.copy.poll()
        };
        while let Some(effect) = next(self) {
            self.carry_out(number, effect, cx);
        }
        self.send_queued(cx);
        let Some(flight) = self.running.get_mut(&number) else {
            return;
        };
        match flight.copy.state() {
            CopyState::Working => {}
            CopyState::Done if flight.keyspaces.len() <= 1 => {
                Mark::PartitionCopied.meet();
                let moving = flight.moving;
                self.remove_copy(number, cx);
                self.done.insert(moving, Safety::Written);
                self.begin_copies(cx);
            }
            CopyState::Done => {
                if let Some(mut flight) = self.running.remove(&number) {
                    flight.keyspaces.pop();
                    flight.asked.clear();
                    flight.page = None;
                    self.queue.forget(number, cx.throttle);
                    self.begin_keyspace(&mut flight, cx);
                    self.running.insert(number, flight);
                }
                self.drive_copy(number, cx);
            }
            CopyState::Failed => {
                // It resumes after a backoff. Pages from before would then leave keys out.
                flight.asked.clear();
                flight.page = None;
                flight.paused.clear();
                self.queue.forget(number, cx.throttle);
                self.settling.retain(|_, (copy, _)| *copy != number);
                // Each retry makes the healthy replicas read, and fails before they answer. So
                // only a limit on the rate keeps many failing copies from saturating their disks.
                let backoff = BACKOFF * (1 + self.failed.len() / MAX_COPIES) as u32;
                self.failed.insert(number);
                self.set_copy_timer(number, cx.now.tick + backoff, cx);
            }
        }
    }

    fn carry_out(&mut self, number: u64, effect: CopyEffect, cx: &mut JobContext<'_, '_>) {
        let CopyEffect::Install { key, request } = &effect else {
            return self.queue.push(number, effect);
        };
        let (key, request) = (key.clone(), request.clone());
        self.ask_copy_key(number, cx.me, key, request, effect, cx);
    }

    /// Sends the requests for which there is time and capacity.
    pub(super) fn send_queued(&mut self, cx: &mut JobContext<'_, '_>) {
        let now = cx.now.tick;
        while let Some((number, effect)) = self.queue.pop(now, cx.throttle) {
            let Some(flight) = self.running.get(&number) else {
                continue;
            };
            match &effect {
                CopyEffect::Page { replica, .. } => {
                    let node = flight.list.nodes[*replica];
                    self.ask_copy_page(number, node, effect, cx);
                }
                CopyEffect::Fetch { key, replica, .. } => {
                    let (node, key) = (flight.list.nodes[*replica], key.clone());
                    let request = RegisterRequest::Read { want: Want::ALL };
                    self.ask_copy_key(number, node, key, request, effect, cx);
                }
                CopyEffect::Blocks { replica, after } => {
                    self.ask_blocks(number, *replica, after.clone(), cx)
                }
                CopyEffect::Settle { key, .. } => self.settle_key(number, key.clone(), cx),
                CopyEffect::Install { .. } => {}
            }
        }
        if let Some(at) = cx
            .throttle
            .opens_at(Lane::Transfer, now)
            .filter(|_| !self.queue.is_empty())
        {
            cx.dispatch.set_timer(at, OWNER.number(0));
        }
    }

    fn ask_copy_page(
        &mut self,
        number: u64,
        node: NodeId,
        effect: CopyEffect,
        cx: &mut JobContext<'_, '_>,
    ) {
        let (
            CopyEffect::Page {
                after,
                want,
                digest_only,
                ..
            },
            Some(flight),
        ) = (&effect, self.running.get_mut(&number))
        else {
            return;
        };
        // Digests are equal only if all replicas got the same limits, and distances change.
        let (limit, limit_bytes) = if *digest_only {
            // All copies may ask at once, and other jobs wait until their replies are paid for.
            let affordable = cx.throttle.rate() / (4 * MAX_COPIES * hashed_key_bytes(cx)) as u64;
            let most = affordable.max((PAGE_ENTRIES * PAGES_IN_DIGEST).into());
            let keys = most.min(flight.copy.digest_keys().into()) as u32;
            (keys, keys * DIGEST_KEY_BYTES)
        } else {
            let factor = cx.distance(flight.list.nodes.iter().copied()).factor();
            let factor = factor
                << if want.value_upto == 0 {
                    flight.stretch
                } else {
                    0
                };
            (PAGE_ENTRIES * factor, PAGE_BYTES * factor)
        };
        let scan = ReplicaScan {
            keyspace: flight.keyspace(),
            epoch: cx.placement.epoch(),
            number: flight.moving.number,
            deadline: cx.now.wall + cx.times.op_lifetime,
            first: flight.moving.partition,
            last: flight.moving.partition,
            after: after.clone(),
            prefix: Default::default(),
            start: Default::default(),
            end: Default::default(),
            limit,
            limit_bytes,
            want: *want,
            digest_only: *digest_only,
            hides_internal: false,
        };
        let id = flight.ask(number, node, cx.now.tick, effect);
        let request = PeerRequest::Scan(scan);
        cx.send(node, id, &request);
        self.await_more(number, cx);
    }

    fn ask_copy_key(
        &mut self,
        number: u64,
        node: NodeId,
        key: Key,
        request: RegisterRequest,
        effect: CopyEffect,
        cx: &mut JobContext<'_, '_>,
    ) {
        let Some(flight) = self.running.get_mut(&number) else {
            return;
        };
        let id = flight.ask(number, node, cx.now.tick, effect);
        let call = RegisterCall {
            keyspace: flight.keyspace(),
            partition: flight.moving.partition,
            key,
            number: flight.moving.number,
            deadline: cx.now.wall + cx.times.op_lifetime,
            request,
            deletes: false,
        };
        let request = PeerRequest::Register(call);
        cx.send(node, id, &request);
    }

    /// Lets a proposer decide what a key holds, with the quorums of old and new replicas.
    fn settle_key(&mut self, number: u64, key: Key, cx: &mut JobContext<'_, '_>) {
        let Some(flight) = self.running.get(&number) else {
            return;
        };
        let operation = OwnOperation {
            keyspace: flight.keyspace(),
            key: key.clone(),
            action: Action::Read { value: false },
            op_id: Stamp::ZERO,
            timeout: REPLY_TIMEOUT,
            route: Route::Settle,
        };
        let id = RequestId::new(cx.dispatch.allocate(OWNER), 0);
        self.settling.insert(id, (number, key));
        cx.start(id, operation);
    }

    /// Takes the end of a proposer's read for a copy.
    pub(super) fn copy_settled(
        &mut self,
        id: RequestId,
        outcome: &Outcome,
        cx: &mut JobContext<'_, '_>,
    ) {
        let Some((number, key)) = self.settling.remove(&id) else {
            return;
        };
        let Some(flight) = self.running.get_mut(&number) else {
            return;
        };
        if !matches!(outcome.status, Status::Ok | Status::NotFound) {
            // Where no proposer can be asked, the copy reads the key again.
            let is_off = cx.placement.topology().is_serial_off(flight.keyspace());
            if is_off || !flight.list.quorums.is_quorum(cx.peers.alive(&flight.list)) {
                // This may last, and other partitions need its place.
                flight.copy.interrupt();
                return self.drive_copy(number, cx);
            }
            // The others of the partition need not wait for it.
            return self.pause_copy(number, CopyEffect::Settle { key, len: 0 }, cx);
        }
        if flight.list.quorums.spans_regions() {
            // A quorum has the record now. Local reads need it at this replica, and not as a
            // pending proposal.
            flight.settled.entry(key.clone()).or_insert(outcome.version);
            let (read, effect) = (
                RegisterRequest::Read { want: Want::HEAD },
                CopyEffect::Settle {
                    key: key.clone(),
                    len: 0,
                },
            );
            return self.ask_copy_key(number, cx.me, key, read, effect, cx);
        }
        self.end_settling(number, &key, cx);
    }

    fn end_settling(&mut self, number: u64, key: &Key, cx: &mut JobContext<'_, '_>) {
        let Some(flight) = self.running.get_mut(&number) else {
            return;
        };
        Mark::SettledForCopy.meet();
        flight.settled.remove(key);
        flight.copy.take_settled(key);
        self.queue.release(number, key, cx.throttle);
        self.await_more(number, cx);
        self.drive_copy(number, cx);
    }

    /// Handles the answer to a request of a copy.
    pub(super) fn copy_reply(&mut self, id: RequestId, reply: Reply, cx: &mut JobContext<'_, '_>) {
        let (number, recent_from) = (id.number(), self.recent_from(cx));
        let Some(flight) = self.running.get_mut(&number) else {
            return;
        };
        let Some(InFlight { node, at, effect }) = flight.asked.remove(&id.slot()) else {
            return;
        };
        let bytes = match &reply {
            _ if node == cx.me => 0,
            Reply::Page(page) => {
                let cost = match page.digest {
                    Some(digest) => digest.keys as usize * hashed_key_bytes(cx),
                    None => page.byte_len() + page.entries.len() * LISTED_KEY_BYTES as usize,
                };
                let stamps = page.entries.iter().map(|it| it.view.record.head.stamp);
                without_recent(cost, stamps, recent_from)
            }
            Reply::Answer(Answer::Reply(RegisterReply::View(view))) => {
                without_recent(view.byte_len(), [view.record.head.stamp], recent_from)
            }
            Reply::Repair(RepairReply::Blocks(pages)) => {
                pages.iter().map(|page| cx.throttle.cost_of(page)).sum()
            }
            _ => 0,
        };
        if let Reply::Answer(Answer::Refused { status, .. }) = &reply
            && matches!(status, Status::Overloaded | Status::StaleEpoch)
            && let waited = cx
                .now
                .tick
                .since(*flight.busy_since.get_or_insert(cx.now.tick))
            && waited < REPLY_TIMEOUT
        {
            return self.retry_after(waited.clamp(FIRST_BACKOFF, BACKOFF), number, effect, cx);
        }
        match (effect, reply) {
            (effect @ CopyEffect::Blocks { .. }, reply) => {
                self.blocks_reply(number, InFlight { node, at, effect }, reply, cx);
            }
            (CopyEffect::Page { replica, .. }, Reply::Page(page)) => {
                self.silent.remove(&node);
                flight.busy_since = None;
                if page.digest.is_none() && node != cx.me {
                    // This node has most keys that clients have written since. Larger pages
                    // overtake them.
                    let stamps = page.entries.iter().map(|it| it.view.record.head.stamp);
                    let recent = stamps.filter(|it| it.wall() >= recent_from).count();
                    let chases = !page.done && 2 * recent > page.entries.len();
                    flight.stretch = if chases {
                        MOST_STRETCH.min(flight.stretch + 1)
                    } else {
                        0
                    };
                }
                flight.copy.take_page(replica, Some(page));
            }
            (CopyEffect::Page { replica, .. }, _) => flight.copy.take_page(replica, None),
            (CopyEffect::Fetch { key, replica, .. }, reply) => {
                let view = match reply {
                    Reply::Answer(Answer::Reply(RegisterReply::View(view))) => Some(view),
                    _ => None,
                };
                flight.busy_since = flight.busy_since.filter(|_| view.is_none());
                flight.copy.take_view(&key, replica, view);
                self.release_key(number, &key, cx);
            }
            (CopyEffect::Install { key, request }, Reply::Answer(Answer::Reply(reply))) => {
                if let RegisterRequest::Install { record, .. } = &request {
                    let value = record.content.carried().map_or(0, |value| value.len());
                    cx.counters.copied_bytes += (key.as_bytes().len() + value) as u64;
                }
                // A chunk that is here already counts as written. And a refused promise means that
                // a higher one is here.
                let is_stored = matches!(
                    reply,
                    RegisterReply::Installed
                        | RegisterReply::Written { .. }
                        | RegisterReply::Promise(_)
                        | RegisterReply::Reject { .. }
                );
                Mark::KeyCopied.meet();
                flight.copy.take_stored(&key, is_stored);
                // One more fits now. At the timer, most would be refused together again.
                let is_install = |it: &CopyEffect| matches!(it, CopyEffect::Install { .. });
                let next = flight.paused.iter().position(is_install);
                if let Some(next) = next.map(|at| flight.paused.remove(at)) {
                    self.carry_out(number, next, cx);
                }
                self.release_key(number, &key, cx);
            }
            // Nobody may have the chunks any more. A proposer finds what the key holds now.
            (CopyEffect::Install { key, .. }, Reply::Answer(Answer::Refused { status, .. }))
                if status == Status::MissingChunks
                    && *flight.lacking_since.get_or_insert(cx.now.tick) + REPLY_TIMEOUT
                        <= cx.now.tick =>
            {
                warn!(
                    ?key,
                    "the copy of a partition waits for chunks of this value, which may be lost: if this persists, store the value again or delete it"
                );
                flight.lacking_since = None;
                self.lacking.insert(flight.moving);
                flight.copy.take_stored(&key, false);
            }
            // The disk is full, or chunks of a large value are still on their way.
            (effect @ CopyEffect::Install { .. }, _) => {
                return self.pause_copy(number, effect, cx);
            }
            (
                CopyEffect::Settle { key, .. },
                Reply::Answer(Answer::Reply(RegisterReply::View(own))),
            ) if !own.ballot.is_zero()
                && Some(&own.record.head.version) >= flight.settled.get(&key) =>
            {
                return self.end_settling(number, &key, cx);
            }
            (effect @ CopyEffect::Settle { .. }, _) => return self.pause_copy(number, effect, cx),
        }
        if bytes > 0 {
            let took = cx.now.tick.since(at);
            let late = took.saturating_sub(cx.peers.round_trip(node));
            cx.throttle
                .observe(Lane::Transfer, cx.context.now.tick, bytes, late);
        }
        self.await_more(number, cx);
        self.drive_copy(number, cx);
    }

    /// Releases the budget of a key that is done.
    fn release_key(&mut self, number: u64, key: &Key, cx: &mut JobContext<'_, '_>) {
        let flight = self.running.get(&number);
        if flight.is_none_or(|flight| !flight.copy.is_open(key)) {
            self.queue.release(number, key, cx.throttle);
        }
    }

    /// Tries something again later.
    pub(super) fn pause_copy(&mut self, number: u64, effect: CopyEffect, cx: &mut Context<'_>) {
        self.retry_after(BACKOFF, number, effect, cx);
    }

    fn retry_after(
        &mut self,
        backoff: Duration,
        number: u64,
        effect: CopyEffect,
        cx: &mut Context<'_>,
    ) {
        if let Some(flight) = self.running.get_mut(&number) {
            flight.paused.push(effect);
            if flight.paused.len() == 1 {
                self.set_copy_timer(number, cx.now.tick + backoff, cx);
            }
        }
    }

    /// Gives the replicas time for the next answer, unless something waits for the timer.
    pub(super) fn await_more(&mut self, number: u64, cx: &mut Context<'_>) {
        let flight = self.running.get(&number);
        if flight.is_some_and(|flight| flight.paused.is_empty()) {
            self.set_copy_timer(number, cx.now.tick + REPLY_TIMEOUT, cx);
        }
    }

    /// Handles the timer of a copy: resumes what is paused, or does without the replicas that do
    /// not answer.
    pub(super) fn copy_timeout(&mut self, number: u64, cx: &mut JobContext<'_, '_>) {
        if self.failed.contains(&number) && !self.has_capacity() {
            return self.set_copy_timer(number, cx.now.tick + BACKOFF, cx);
        }
        let Some(flight) = self.running.get_mut(&number) else {
            return;
        };
        let mut paused = std::mem::take(&mut flight.paused);
        if self.failed.remove(&number) {
            resume(flight, &self.silent, cx);
        } else if paused.is_empty() {
            let mut fetched = Vec::new();
            // The own replica always answers. Asking again would pile pages up behind a slow disk.
            // And without its own pages, a new replica would copy everything again.
            let is_late = |_: &u16, it: &mut InFlight| match it.effect {
                CopyEffect::Blocks { .. } => it.node != cx.me,
                CopyEffect::Page { replica, .. } => flight.old.all().contains(replica),
                _ => true,
            };
            for (_, InFlight { node, effect, .. }) in flight.asked.extract_if(.., is_late) {
                match effect {
                    CopyEffect::Blocks { .. } => {
                        self.silent.insert(node);
                        flight.copy.take_blocks(BlocksOutcome::Failed);
                    }
                    CopyEffect::Page { replica, .. } => {
                        self.silent.insert(node);
                        flight.copy.take_page(replica, None);
                    }
                    CopyEffect::Fetch { key, replica, .. } => {
                        flight.copy.take_view(&key, replica, None);
                        fetched.push(key);
                    }
                    CopyEffect::Install { .. } | CopyEffect::Settle { .. } => paused.push(effect),
                }
            }
            for key in fetched {
                self.release_key(number, &key, cx);
            }
        }
        self.set_copy_timer(number, cx.now.tick + REPLY_TIMEOUT, cx);
        for effect in paused {
            self.carry_out(number, effect, cx);
        }
        self.drive_copy(number, cx);
    }
}
