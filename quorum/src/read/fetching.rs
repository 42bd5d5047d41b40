//! The steps of a read that has found its record, and lacks the content of it.

use dunlin_protocol::register::{View, Want};
use dunlin_protocol::{Mark, ReplicaSet, Stamp, Status, Tick};

use crate::settled::{newest_settled, value_at};

use super::{Phase, Read, ReadEnding, has_content};

/// How often one try fetches a value when the replica that showed it has moved on.
const MAX_FETCHES: u8 = 2;

impl Read {
    /// Starts to fetch the content of the record with this stamp.
    pub(super) fn fetch(&mut self, now: Tick, stamp: Stamp) {
        if self.fetches == MAX_FETCHES {
            return self.stop_fetching(now);
        }
        self.fetches += 1;
        Mark::ReadFetches.meet();
        self.phase = Phase::Fetching {
            stamp,
            tried: ReplicaSet::EMPTY,
            failed: ReplicaSet::EMPTY,
            overdue: false,
        };
        self.hedge_at = Some(now + self.speculate_after);
        self.fetch_next();
    }

    /// Asks the nearest replica that showed the record and was not asked for it yet. Returns
    /// `false` if there is none.
    pub(super) fn fetch_next(&mut self) -> bool {
        let Phase::Fetching { stamp, tried, .. } = &mut self.phase else {
            return false;
        };
        let shows = |r: usize| {
            self.views
                .iter()
                .any(|(v, view)| *v == r && value_at(view, *stamp).is_some())
        };
        let holder = self
            .candidates
            .order()
            .iter()
            .copied()
            .find(|r| !tried.contains(*r) && shows(*r));
        let Some(holder) = holder else { return false };
        tried.insert(holder);
        self.send_read(holder, Want::VALUE);
        true
    }

    /// Asks a replica that was not asked yet, because all that showed the record hang. If there is
    /// none, judges without those that hang, and returns `false`.
    pub(super) fn replace_holders(&mut self, now: Tick) -> bool {
        let Phase::Fetching { tried, overdue, .. } = &mut self.phase else {
            return false;
        };
        *overdue = true;
        let hanging = *tried;
        match self.candidates.next_alive() {
            Some(replica) => self.send_read(replica, Want::VALUE),
            None => {
                self.leave_out(now, hanging);
                return false;
            }
        }
        true
    }

    /// Judges without the views of the replicas that hang, if the others are enough. Any quorum of
    /// views will do.
    pub(super) fn leave_out(&mut self, now: Tick, hanging: ReplicaSet) {
        if !self
            .candidates
            .target()
            .is_met(self.candidates.answered().without(hanging))
        {
            return;
        }
        self.views
            .retain(|(replica, _)| !hanging.contains(*replica));
        self.candidates.forget(hanging);
        self.phase = Phase::Asking;
        self.judge(now);
    }

    /// Drops the views of the replicas that showed the record, once none of them can hand it out
    /// any more, and asks others.
    pub(super) fn withdraw(&mut self, now: Tick, status: Option<Status>) {
        let Phase::Fetching { tried, failed, .. } = self.phase else {
            return;
        };
        if tried != failed {
            // Another one may still answer.
            return;
        }
        self.views.retain(|(r, _)| !failed.contains(*r));
        self.value_from = None;
        self.phase = Phase::Asking;
        self.fail(now, failed, status);
    }

    /// Gives up fetching, because the key changes faster than its values can be fetched.
    fn stop_fetching(&mut self, now: Tick) {
        let target = self.candidates.target();
        if target.is_quorum() || target.local_majority().is_some() {
            self.greedy = true;
            return self.try_again(now);
        }
        // The other levels promise nothing, so any settled record will do.
        let whole: Vec<(usize, View)> = self
            .views
            .iter()
            .filter(|(_, v)| has_content(&v.record))
            .cloned()
            .collect();
        if whole.is_empty() {
            return self.end(ReadEnding::Failed(self.candidates.refused()));
        }
        let current = newest_settled(&whole, &self.candidates.target().quorums);
        self.end(ReadEnding::Found {
            record: current.find(&whole).clone(),
            ballot: current.ballot,
        });
    }
}
