//! [`ReplyQueue`]: holds each reply until the data that it shows is durable.

use std::collections::VecDeque;

use dunlin_protocol::message::{PeerReplyBody, RegisterCall, RepairReply, Vote};
use dunlin_protocol::register::RegisterReply;
use dunlin_protocol::{Mark, Status, Tick};
use dunlin_storage::{Engine, Position};

use super::{Answered, Asker, fits, refuse};
use crate::core::shares::{Amount, Charge, Claim, Shares};

/// A reply, its charge against the shares, and when it was queued.
type Waiting = (Asker, Body, Option<Charge>, Tick);

/// The body of a reply in little space, because one that arrives out of order shifts those after
/// it. The votes for writes and proposals need no allocation.
enum Body {
    Vote(Vote),
    Other(Box<PeerReplyBody>),
}

impl Body {
    #[inline]
    fn pack(body: PeerReplyBody) -> Self {
        match &body {
            PeerReplyBody::Register(reply) if let Some(vote) = Vote::of(reply) => Self::Vote(vote),
            _ => Self::Other(Box::new(body)),
        }
    }

    #[inline]
    fn unpack(self) -> PeerReplyBody {
        match self {
            Self::Vote(vote) => PeerReplyBody::Register(vote.into()),
            Self::Other(body) => *body,
        }
    }
}

pub(crate) struct ReplyQueue {
    /// Ordered by log position.
    queue: VecDeque<(Position, Waiting)>,
    used: Amount,
    capacity: Amount,
    shares: Shares,
}

impl ReplyQueue {
    pub(super) fn new(count: usize, bytes: usize) -> Self {
        Self {
            queue: VecDeque::new(),
            used: Amount::default(),
            capacity: Amount { count, bytes },
            shares: Shares::new(count, bytes),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.used.count
    }

    /// Returns whether a reply waits for this position of the log, or for a later one.
    pub(super) fn awaits(&self, position: Position) -> bool {
        self.queue.back().is_some_and(|(last, _)| *last >= position)
    }

    /// Returns whether the queue is full, or a reply of this size would exceed the call's share.
    pub(super) fn is_full(&self, call: Option<&RegisterCall>, bytes: usize) -> bool {
        let claim = call.map(|call| Claim::of_key(call.keyspace, &call.key));
        let check = |claim| self.shares.check(self.used, claim, Amount::one(bytes));
        self.len() >= self.capacity.count || claim.is_some_and(|claim| check(claim).is_err())
    }

    /// Returns whether a reply of this size fits into the queue and into the claim's share.
    pub(super) fn has_capacity(&self, claim: Claim<'_>, bytes: usize) -> bool {
        self.len() < self.capacity.count
            && fits(self.used.bytes, bytes, self.capacity.bytes)
            && self
                .shares
                .check(self.used, claim, Amount::one(bytes))
                .is_ok()
    }

    /// Queues a reply until the log is durable up to `position`, or returns a refusal.
    pub(super) fn push(
        &mut self,
        position: Position,
        asker: Asker,
        call: Option<&RegisterCall>,
        body: PeerReplyBody,
        now: Tick,
    ) -> Option<Answered> {
        let bytes = value_bytes(&body);
        let has_space = fits(self.used.bytes, bytes, self.capacity.bytes);
        if shows_only(&body) && (self.is_full(call, bytes) || !has_space) {
            return Some((asker, too_many_answers()));
        }
        let claim = call.map(|call| Claim::of_key(call.keyspace, &call.key));
        self.enqueue(position, asker, claim, body, now);
        None
    }

    /// Queues a reply regardless of the limits.
    pub(super) fn enqueue(
        &mut self,
        position: Position,
        asker: Asker,
        claim: Option<Claim<'_>>,
        body: PeerReplyBody,
        now: Tick,
    ) {
        let (bytes, mut charge) = (value_bytes(&body), None);
        if let Some(claim) = claim {
            self.shares
                .recharge(self.used, claim, Amount::one(bytes), &mut charge);
        }
        self.used.count += 1;
        self.used.bytes += bytes;
        let queue = &mut self.queue;
        let at = match queue.back() {
            Some((last, _)) if *last > position => queue.partition_point(|(at, _)| *at <= position),
            _ => queue.len(),
        };
        queue.insert(at, (position, (asker, Body::pack(body), charge, now)));
        debug_assert!(
            queue.get(at + 1).is_none_or(|(next, _)| position < *next),
            "no reply leaves before what it shows is durable"
        );
    }

    /// Takes the next reply whose data is durable, and the time when it was queued.
    pub(super) fn pop(&mut self, engine: &Engine) -> Option<(Answered, Tick)> {
        let (position, _) = self.queue.front()?;
        let is_poisoned = engine.is_poisoned();
        if !is_poisoned && *position > engine.durable_upto() {
            return None;
        }
        let (asker, body, charge, since) = self.queue.pop_front()?.1;
        let mut answered = (asker, body.unpack());
        self.shares.release(charge);
        self.used.count -= 1;
        self.used.bytes -= value_bytes(&answered.1);
        debug_assert!(self.len() > 0 || self.used.bytes == 0, "bytes are counted");
        if is_poisoned {
            // The reply's data will never become durable, so nobody may see it.
            answered.1 = log_failed();
        }
        Some((answered, since))
    }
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

fn value_bytes(body: &PeerReplyBody) -> usize {
    match body {
        PeerReplyBody::Register(RegisterReply::View(view) | RegisterReply::Promise(view)) => {
            view.byte_len()
        }
        PeerReplyBody::Page(page) => page.byte_len(),
        PeerReplyBody::Batch(replies) => replies.byte_len(),
        PeerReplyBody::Gathered(gathered) => gathered.byte_len(),
        PeerReplyBody::Repair(RepairReply::Blocks(pages)) => {
            pages.iter().map(|page| page.byte_len()).sum()
        }
        PeerReplyBody::Repair(RepairReply::Changes(page)) => page.byte_len(),
        PeerReplyBody::Repair(RepairReply::ManyChanges(pages)) => {
            pages.iter().map(|page| page.byte_len()).sum()
        }
        PeerReplyBody::Repair(RepairReply::KeyspaceRoots(roots)) => size_of_val(&**roots),
        PeerReplyBody::Repair(RepairReply::Occupied(all)) => {
            all.iter().map(|(_, it)| size_of_val(&**it)).sum()
        }
        _ => 0,
    }
}

pub(super) fn log_failed() -> PeerReplyBody {
    refuse(Status::StorageFailed, "the log could not be written")
}

pub(super) fn too_many_answers() -> PeerReplyBody {
    Mark::TooManyAnswers.meet();
    refuse(Status::Overloaded, "too many replies wait for the disk")
}
