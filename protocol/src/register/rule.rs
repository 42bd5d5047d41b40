//! `Register`: what a replica holds for a key, and the rule by which it changes (docs/protocol.md
//! 1.3).

use crate::hooks::canary::Canary;
use crate::record::{Record, RecordHead};
use crate::time::{Ballot, Millis, Stamp, Times};

use super::reply::RegisterReply;
use super::request::RegisterRequest;
use super::view::Want;

/// A record that a replica holds: its head, and the place of the rest.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Held<P> {
    /// The record without lineage and content.
    pub head: RecordHead,
    /// Where the owner of the register finds the rest.
    pub place: P,
}

/// What a replica holds for one key. `P` is a place where records lie, which only the owner of the
/// register understands.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Register<P> {
    /// The newest record that is known to be written or chosen, or `None` if the key is absent.
    pub record: Option<Held<P>>,
    /// The ballot at which the record was chosen, or zero if it is plain or absent.
    pub ballot: Ballot,
    /// The highest ballot that was promised, or zero.
    pub promised: Ballot,
    /// The proposal that was accepted last, with its ballot, if it is not known to be chosen.
    pub pending: Option<(Ballot, Held<P>)>,
    /// When the record or its ballot last changed here, by this replica's physical clock.
    pub stored_at: Millis,
}

impl<P> Default for Register<P> {
    fn default() -> Self {
        Self {
            record: None,
            ballot: Ballot::ZERO,
            promised: Ballot::ZERO,
            pending: None,
            stored_at: Millis::NONE,
        }
    }
}

/// What a request changes in a register. The log keeps changes, not requests.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Change {
    /// Raise the promise.
    Promise {
        /// The new promise.
        ballot: Ballot,
    },
    /// Make the record of the request the pending proposal.
    Accept {
        /// The ballot of the proposal.
        ballot: Ballot,
        /// The new promise.
        promised: Ballot,
    },
    /// Replace the record by that of the request.
    Store {
        /// The ballot of the new record, or zero if it is plain.
        ballot: Ballot,
    },
    /// Commit the pending proposal.
    Commit {
        /// The ballot of the pending proposal.
        ballot: Ballot,
    },
    /// Forget the key. It is absent and plain again.
    Forget,
    /// Forget the promise. This happens only if the record has a ballot.
    Purge,
}

impl Change {
    /// Whether the change stores the record that came with the request.
    pub fn takes_record(&self) -> bool {
        matches!(self, Self::Accept { .. } | Self::Store { .. })
    }
}

/// What a replica answers to a request, and what changes. The change must be durable before the
/// answer leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Decision {
    /// The answer. If it shows the register, it says how much to show. The view is then that of the
    /// register after the change.
    pub reply: RegisterReply<Want>,
    /// `None` if the register stays as it is.
    pub change: Option<Change>,
}

impl<P: Copy> Register<P> {
    /// The head of the record, or [`RecordHead::ABSENT`].
    pub fn head(&self) -> RecordHead {
        self.record.map_or(RecordHead::ABSENT, |held| held.head)
    }

    /// Whether the key is serial at this replica (1.1).
    pub fn is_serial(&self) -> bool {
        !self.promised.is_zero() || !self.ballot.is_zero() || self.pending.is_some()
    }

    /// Whether the register holds nothing at all.
    pub fn is_absent(&self) -> bool {
        self.record.is_none() && !self.is_serial()
    }

    /// Decides what a request changes, and what the replica answers (1.3). `wall` is the time of
    /// this replica's physical clock.
    pub fn decide(&self, request: &RegisterRequest, wall: Millis, times: &Times) -> Decision {
        match request {
            RegisterRequest::Read { want } => answer(RegisterReply::View(*want)),
            RegisterRequest::Write { record } => self.decide_write(record),
            RegisterRequest::Prepare { ballot, want } => {
                let max = self.promised.max(self.ballot);
                if *ballot <= max {
                    return answer(RegisterReply::Reject { max });
                }
                change(
                    RegisterReply::Promise(*want),
                    Change::Promise { ballot: *ballot },
                )
            }
            RegisterRequest::Accept { ballot, next, .. } => self.decide_accept(*ballot, *next),
            RegisterRequest::Fast {
                ballot,
                base,
                next,
                want,
                ..
            } => self.decide_fast(*ballot, *base, *next, *want),
            RegisterRequest::Commit {
                ballot,
                stamp,
                record,
            } => self.decide_commit(*ballot, *stamp, record.is_some()),
            RegisterRequest::Install { ballot, record } => self.decide_install(*ballot, record),
            RegisterRequest::Drop {
                ballot,
                stamp,
                started_at,
            } => {
                let same = self.ballot == *ballot && self.head().stamp == *stamp;
                if same && self.is_collectable(*started_at, wall, times) {
                    change(RegisterReply::Dropped, Change::Forget)
                } else {
                    answer(RegisterReply::NotDropped)
                }
            }
        }
    }

    /// Returns the change that forgets a promise, if it was made before this time and nothing can
    /// rely on it any more (Purge in 1.3). `before` must be older than `grace`.
    pub fn decide_purge(&self, before: Millis) -> Option<Change> {
        let old = !self.promised.is_zero() && self.promised.wall() < before;
        (old && !self.ballot.is_zero() && !self.head().tombstone).then_some(Change::Purge)
    }

    fn decide_write(&self, record: &Record) -> Decision {
        let head = self.head();
        if self.is_serial() {
            let pending = self
                .pending
                .map_or(Stamp::ZERO, |(ballot, held)| held.head.stamp.max(ballot));
            return answer(RegisterReply::Refused {
                seen: head.stamp.max(self.promised).max(self.ballot).max(pending),
            });
        }
        if record.stamp > head.stamp {
            return change(
                RegisterReply::Written {
                    stamp: record.stamp,
                },
                Change::Store {
                    ballot: Ballot::ZERO,
                },
            );
        }
        answer(RegisterReply::Written { stamp: head.stamp })
    }

    fn decide_accept(&self, ballot: Ballot, next: Ballot) -> Decision {
        if ballot < self.promised || ballot < self.ballot {
            return answer(RegisterReply::Reject {
                max: self.promised.max(self.ballot),
            });
        }
        let accepted = RegisterReply::Accepted { ballot };
        if ballot == self.ballot {
            return answer(accepted);
        }
        let promised = self.promised.max(ballot).max(next);
        if self.pending.is_some_and(|(pending, _)| pending == ballot) && promised == self.promised {
            // This is a duplicate, since one ballot carries one proposal, ever.
            return answer(accepted);
        }
        change(accepted, Change::Accept { ballot, promised })
    }

    /// F1 of 1.13.
    fn decide_fast(&self, ballot: Ballot, base: Stamp, next: Ballot, want: Want) -> Decision {
        let max = self.promised.max(self.ballot);
        if ballot <= max || next <= ballot || !ballot.is_fast() {
            return answer(RegisterReply::Reject { max });
        }
        let follows = self.head().stamp == base && self.pending.is_none();
        if !follows && !Canary::FastIgnoresBase.is_planted() {
            return change(
                RegisterReply::Promise(want),
                Change::Promise { ballot: next },
            );
        }
        change(
            RegisterReply::AcceptedFast {
                ballot,
                base_ballot: self.ballot,
            },
            Change::Accept {
                ballot,
                promised: next,
            },
        )
    }

    fn decide_commit(&self, ballot: Ballot, stamp: Stamp, has_record: bool) -> Decision {
        if (ballot, stamp) <= (self.ballot, self.head().stamp) {
            return answer(RegisterReply::Committed);
        }
        match self.pending {
            Some((pending, held)) if pending == ballot && held.head.stamp == stamp => {
                change(RegisterReply::Committed, Change::Commit { ballot })
            }
            _ if has_record => change(RegisterReply::Committed, Change::Store { ballot }),
            _ => answer(RegisterReply::NeedRecord),
        }
    }

    /// Like [`decide`](Self::decide), for an Install.
    pub fn decide_install(&self, ballot: Ballot, record: &Record) -> Decision {
        if ballot.is_zero() {
            let decision = self.decide_write(record);
            let reply = match decision.reply {
                RegisterReply::Refused { .. } => RegisterReply::Unsettled,
                _ => RegisterReply::Installed,
            };
            return Decision { reply, ..decision };
        }
        let head = self.head();
        if (ballot, record.stamp) <= (self.ballot, head.stamp) {
            return answer(RegisterReply::Installed);
        }
        // Other replicas may have dropped this tombstone. It must not hide what was written since.
        // That includes a fast proposal, which F6 would remove although it may be chosen.
        let proposed_since = self
            .pending
            .is_some_and(|(pending, _)| pending.is_fast() && pending.is_long_after(ballot));
        let written_since =
            self.ballot.is_zero() && (proposed_since || head.stamp.is_long_after(record.stamp));
        if record.head().is_free_tombstone() && written_since {
            return answer(RegisterReply::Unsettled);
        }
        change(RegisterReply::Installed, Change::Store { ballot })
    }

    /// Whether the key is aged at the time `at` (1.2): nothing that could act on an older state of
    /// it is still in flight.
    pub fn is_aged(&self, at: Millis, wall: Millis, times: &Times) -> bool {
        let limit = at.minus(times.grace).min(wall.minus(times.grace));
        let head = self.head();
        [
            head.stamp.wall(),
            head.expires_at,
            self.ballot.wall(),
            self.promised.wall(),
            self.stored_at,
        ]
        .iter()
        .all(|&time| !time.is_some() || time < limit)
    }

    /// Makes a change that [`decide`](Self::decide) returned, now or when the log is replayed.
    /// `held` is the record of the request, if the change [takes one](Change::takes_record).
    /// `stored_at` is the time of the change by this replica's physical clock.
    ///
    /// # Panics
    /// If the record or the pending proposal of a change is missing. The log has then lost a frame,
    /// and continuing would lose an acknowledged write.
    pub fn apply(&mut self, change: Change, held: Option<Held<P>>, stored_at: Millis) {
        match change {
            Change::Promise { ballot } => self.promised = ballot,
            Change::Accept { ballot, promised } => {
                self.promised = promised;
                self.pending = Some((ballot, held.expect("an accept carries its record")));
            }
            Change::Store { ballot } => {
                let held = held.expect("a store carries its record");
                if held.head.stamp != self.head().stamp {
                    // F6 of 1.13: a fast proposal that follows a replaced record was never legal.
                    self.pending.take_if(|(pending, _)| pending.is_fast());
                }
                self.record = Some(held);
                self.settle(ballot, stored_at);
            }
            Change::Commit { ballot } => {
                let (pending, held) = self.pending.expect("a commit by name finds its pending");
                assert_eq!(pending, ballot, "a commit by name finds its pending");
                self.record = Some(held);
                self.settle(ballot, stored_at);
            }
            Change::Forget => *self = Self::default(),
            Change::Purge => self.promised = Ballot::ZERO,
        }
    }

    fn settle(&mut self, ballot: Ballot, stored_at: Millis) {
        self.ballot = ballot;
        self.stored_at = stored_at;
        if self.pending.is_some_and(|(pending, _)| pending <= ballot) {
            self.pending = None;
        }
    }
}

fn answer(reply: RegisterReply<Want>) -> Decision {
    Decision {
        reply,
        change: None,
    }
}

fn change(reply: RegisterReply<Want>, change: Change) -> Decision {
    Decision {
        reply,
        change: Some(change),
    }
}
