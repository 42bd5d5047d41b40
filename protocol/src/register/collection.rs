//! What a replica may give up: the content of an expired value (docs/protocol.md 2.3), and a whole
//! key once all replicas agree (1.10).

use serde::{Deserialize, Serialize};

use crate::record::{Content, Record};
use crate::time::{Ballot, Millis, OpId, Stamp, Times};

use super::reply::RegisterReply;
use super::request::RegisterRequest;
use super::rule::{Change, Decision, Register};

/// What a replica tells a collector about a key.
///
/// A [`View`](super::View) would not do, because it does not show how long the replica has had its
/// record. The value that a tombstone replaced there a moment ago may still be on its way to
/// others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Survey {
    /// The replica holds nothing, not even a promise.
    Absent,
    /// The replica would carry out a Drop of this record.
    Collectable {
        /// The ballot of the record, or zero if it is plain or absent.
        ballot: Ballot,
        /// The stamp of the record, or zero if the replica holds only a promise.
        stamp: Stamp,
    },
    /// The replica has to keep what it holds.
    Kept,
}

impl<P: Copy> Register<P> {
    /// Answers a collector that started at `at`. `wall` is the time of this replica's physical
    /// clock, which a majority must have confirmed.
    pub fn survey(&self, at: Millis, wall: Millis, times: &Times) -> Survey {
        if self.is_absent() {
            return Survey::Absent;
        }
        if self.is_collectable(at, wall, times) {
            Survey::Collectable {
                ballot: self.ballot,
                stamp: self.head().stamp,
            }
        } else {
            Survey::Kept
        }
    }

    /// Whether the key has no value, has no pending proposal, and is aged at `at`.
    pub(super) fn is_collectable(&self, at: Millis, wall: Millis, times: &Times) -> bool {
        let head = self.head();
        // The age covers the time of expiry. A value with a ballot stays: where it is left, it
        // would win over later plain writes, since P2 excuses only tombstones.
        let is_over =
            head.is_free_tombstone() || head.expires_at.is_some() && self.ballot.is_zero();
        is_over && self.pending.is_none() && self.is_aged(at, wall, times)
    }

    /// Like [`survey`](Self::survey), for the decision of the transaction `id` (X12 of 2.13).
    pub fn survey_decision(&self, id: OpId, at: Millis, wall: Millis, times: &Times) -> Survey {
        let (head, ballot) = (self.head(), self.ballot);
        let limit = at.min(wall).minus(times.expired_everywhere());
        let stamps = [id, head.stamp, ballot, self.promised];
        let is_aged = stamps.iter().all(|it| it.wall() < limit) && self.stored_at < limit;
        let is_finished = !head.is_claimed() && self.pending.is_none();
        if self.is_absent() {
            Survey::Absent
        } else if is_finished && is_aged {
            let stamp = head.stamp;
            Survey::Collectable { ballot, stamp }
        } else {
            Survey::Kept
        }
    }

    /// Like [`decide`](Self::decide), for the decision of the transaction `id`.
    pub fn decide_decision(
        &self,
        id: OpId,
        request: &RegisterRequest,
        wall: Millis,
        times: &Times,
    ) -> Decision {
        if let RegisterRequest::Drop {
            ballot,
            stamp,
            started_at,
        } = *request
            && self.survey_decision(id, started_at, wall, times)
                == (Survey::Collectable { ballot, stamp })
        {
            let (reply, change) = (RegisterReply::Dropped, Some(Change::Forget));
            return Decision { reply, change };
        }
        self.decide(request, wall, times)
    }

    /// Returns the stub that may replace the record, if that is a plain value which expired before
    /// this time. Store it by [`Change::Store`](super::Change::Store) with ballot zero.
    ///
    /// `before` must lie at least `max_clock_skew` before a time that a majority has confirmed. The
    /// value has then expired by the clock of every node that coordinates.
    pub fn decide_stub(&self, before: Millis) -> Option<Record> {
        let head = self.head();
        let is_plain = self.ballot.is_zero() && self.pending.is_none();
        let is_over = !head.tombstone && head.expires_at.is_some() && head.expires_at < before;
        (is_plain && is_over).then(|| Record {
            stamp: head.stamp,
            version: head.version,
            op_id: head.op_id,
            reach: head.reach,
            expires_at: head.expires_at,
            lineage: Vec::new(),
            content: Content::Tombstone,
        })
    }
}

/// Returns the Drop to send to the replicas, if the key may be collected (1.10).
///
/// `surveys` has the answer of every replica of the partition to a collector that started at `at`,
/// all under one number at which Old equals New. Replicas that hold nothing do not hold the others
/// back, so a collection that reached only some of them can be finished.
pub fn may_collect(surveys: &[Survey], at: Millis) -> Option<RegisterRequest> {
    let mut holding = surveys.iter().filter(|survey| **survey != Survey::Absent);
    let first = *holding.next()?;
    match first {
        Survey::Collectable { ballot, stamp } if holding.all(|other| *other == first) => {
            Some(RegisterRequest::Drop {
                ballot,
                stamp,
                started_at: at,
            })
        }
        _ => None,
    }
}
