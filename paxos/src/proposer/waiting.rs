//! The operations that wait for the release of a claim (docs/protocol.md 2.13, X2 and X7).

use std::time::Duration;

use dunlin_protocol::transaction::Step;
use dunlin_protocol::{OpId, Record, RecordHead, Tick};

use super::Proposer;
use super::item::Item;
use super::state::State;
use crate::config::Context;

/// The age from which any waiter recovers a claim, unless round trips are long.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);
/// Bounds of the time between two looks at a claim, which another proposer may release.
const FIRST_RECHECK: Duration = Duration::from_millis(15);
const LAST_RECHECK: Duration = Duration::from_millis(200);

/// Why a claim should be recovered (X7).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Overdue {
    /// It is so old that its coordinator may be gone.
    Old,
    /// An older transaction waits for it.
    Wounded,
}

/// The operations that have met a claim.
#[derive(Debug)]
pub(super) struct Waiters {
    pub(super) items: Vec<Item>,
    claim: RecordHead,
    /// When the first of them met it.
    since: Tick,
    recheck_at: Tick,
    /// Why the claim should be recovered, if the driver has yet to be told.
    overdue: Option<Overdue>,
}

impl Proposer {
    /// Whether operations wait for a transaction.
    pub fn is_blocked(&self) -> bool {
        self.waiters.as_ref().is_some_and(|it| !it.items.is_empty())
    }

    /// Returns a transaction whose claim on the key the driver should recover now.
    pub fn take_abandoned(&mut self) -> Option<(OpId, Overdue)> {
        let waiters = self.waiters.as_mut()?;
        Some((waiters.claim.op_id, waiters.overdue.take()?))
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = &Item> {
        self.waiters.iter().flat_map(|it| &it.items)
    }

    pub(super) fn take_waiting(&mut self, number: u64) -> Option<Item> {
        let items = &mut self.waiters.as_mut()?.items;
        Some(items.remove(items.iter().position(|it| it.number == number)?))
    }

    pub(super) fn recheck_at(&self) -> Option<Tick> {
        self.waiters
            .as_ref()
            .filter(|_| self.is_blocked())
            .map(|it| it.recheck_at)
    }

    /// Takes the operations that a claim has blocked out of the round.
    pub(super) fn wait_for(&mut self, cx: &Context<'_>, claim: RecordHead) {
        let (now, round_trip) = (cx.now.tick, self.round_trips.0);
        let first = FIRST_RECHECK + 6 * round_trip;
        let (since, recheck_at, items) = (now, now + first, Vec::new());
        let waiters = self.waiters.get_or_insert_with(|| {
            Waiters {
                items,
                claim,
                since,
                recheck_at,
                overdue: None,
            }
            .into()
        });
        if waiters.claim.stamp != claim.stamp {
            (waiters.claim, waiters.since, waiters.recheck_at) = (claim, since, recheck_at);
        }
        waiters
            .items
            .extend(self.batch.extract_if(.., |it| it.ending.is_none()));
        let waited = now.since(waiters.since);
        if waiters.recheck_at <= now {
            waiters.recheck_at = now + first.max(waited.min(LAST_RECHECK));
        }
        // A younger transaction mostly ends sooner than its abort would.
        let is_older = |it: &Item| it.attempt.step.is_some() && it.attempt.op_id < claim.op_id;
        let age = waited.max(cx.now.wall.since(claim.stamp.wall()));
        let is_old = age >= ABANDONED_AFTER.max(8 * round_trip);
        waiters.overdue = if (is_old || waited >= first) && waiters.items.iter().any(is_older) {
            Some(Overdue::Wounded)
        } else {
            is_old.then_some(Overdue::Old)
        };
    }

    /// Lets the waiters follow a release into its round.
    pub(super) fn wake_for_release(&mut self) {
        if self.is_blocked() && self.queue.iter().chain(&self.batch).any(Item::releases) {
            self.wake();
        }
    }

    /// Queues the waiters in the order of their ids. In the order of arrival, some would starve.
    pub(super) fn wake(&mut self) {
        self.queue
            .extend(self.waiters.iter_mut().flat_map(|it| it.items.drain(..)));
        self.queue
            .make_contiguous()
            .sort_by_key(|it| (!it.releases(), it.attempt.op_id));
    }

    pub(super) fn recheck(&mut self, cx: &mut Context<'_>) {
        if self.recheck_at().is_some_and(|at| at <= cx.now.tick) {
            self.wake();
            if let State::Rest(_) = self.state {
                // Only a Prepare shows what other proposers have decided.
                (self.next, self.local) = (None, None);
                self.begin(cx);
            }
        }
    }
}

impl Item {
    pub(super) fn releases(&self) -> bool {
        matches!(self.attempt.step.as_deref(), Some(Step::Release(..)))
    }

    /// Whether it ends the claim that this record has.
    pub(super) fn ends(&self, record: &Record) -> bool {
        let step = self.attempt.step.as_deref();
        matches!(step, Some(Step::Release(owner, _)) if *owner == record.op_id)
            && record.head().is_claimed()
    }

    /// Whether it claims the key for another transaction than this one.
    pub(super) fn is_rival_of(&self, holder: OpId) -> bool {
        matches!(self.attempt.step.as_deref(), Some(Step::Claim { .. }))
            && self.attempt.op_id != holder
    }
}
