//! `Read`: a read of one key at any level (docs/protocol.md 1.6 and 2.2).
//!
//! This file asks replicas and judges what they show. `fetching.rs` fetches a value that the
//! answers did not carry, and `write_back.rs` counts who holds a record that is written back. A
//! read decides nothing about a serial key: it leaves that to a proposer. Serial reads follow
//! the rule of quorum reads, so this machine serves them, too. `read_only.rs` answers when the
//! replicas can store neither a write-back nor a proposal.

mod absence;
mod confirming;
mod fetching;
mod read_only;
mod write_back;

use std::collections::VecDeque;
use std::time::Duration;

use dunlin_protocol::register::{
    Current, ReadJudgement, RecordView, RegisterReply, RegisterRequest, View, Want, judge_read,
};
use dunlin_protocol::{Answer, Ballot, Failure, Mark, Record, ReplicaSet, Stamp, Status, Tick};

use crate::candidates::Candidates;
use crate::effect::Effect;
use crate::repair::{RepairStep, next_step, note_installed};
use crate::settled::{content_in, needs_proposer, newest_settled, value_at, whole_in};
use crate::target::{Scope, Target};

use self::read_only::ReadOnly;
use self::write_back::WriteBack;

/// The effects of a [`Read`].
pub type ReadEffect = Effect<ReadEnding>;

/// How a [`Read`] ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadEnding {
    /// The key's record. It may be absent, a tombstone or expired, which the driver judges.
    Found {
        /// The record, with its content if the value was wanted.
        record: RecordView,
        /// Its ballot, or zero if it is plain or absent. If a read that cannot write has ignored
        /// promises for a record with an expiry, this is the highest of them.
        ballot: Ballot,
    },
    /// Only a proposer can tell what the key holds. Continue as a serial read.
    GoSerial,
    /// Too few replicas answered.
    Failed(Failure),
}

/// How often a read tries on its own before it leaves a serial key to a proposer (docs/protocol.md
/// 1.6).
const MAX_TRIES: u8 = 2;
/// How often it tries on a plain key. Its replicas differ only because many writes arrive at once.
/// A proposer would make the key serial, so only a `serial` read continues with one.
const MAX_PLAIN_TRIES: u8 = 8;
/// The same where a quorum spans regions. A try is then so long that most meet another write on a
/// busy key, and more of them would use up the time that the proposer needs.
const MAX_FAR_TRIES: u8 = 1;
const MAX_FAR_PLAIN_TRIES: u8 = 2;
/// How often a record is fetched for a repair.
const MAX_REPAIR_FETCHES: u8 = 2;

/// A read of one key. The nearest replica shows the value, and as many others as the level needs
/// show stamps and ballots only.
///
/// Below a quorum, the answer is the newest record seen. At a quorum and above, replicas that
/// differ first receive the newest record (the write-back). After the answer, the read repairs the
/// replicas that were behind.
///
/// Call [`start`](Self::start) once, then [`handle`](Self::handle) for each answer and
/// [`handle_timeout`](Self::handle_timeout) when the time of [`poll_timeout`](Self::poll_timeout)
/// has come. After each call, drain [`poll_effect`](Self::poll_effect). Drop the read when it
/// [`is_done`](Self::is_done).
#[derive(Debug)]
pub struct Read {
    candidates: Candidates,
    want_value: bool,
    speculate_after: Duration,
    deadline: Tick,
    /// The latest view of each replica that answered in this try.
    views: Vec<(usize, View)>,
    /// Replicas with a request in flight.
    outstanding: ReplicaSet,
    /// The replica that was asked for the value.
    value_from: Option<usize>,
    /// Whether to ask every replica for the value, because asking one led to nothing.
    greedy: bool,
    /// The replica without whose answer the key does not count as absent.
    required: Option<usize>,
    try_number: u8,
    fetches: u8,
    hedge_at: Option<Tick>,
    phase: Phase,
    /// How many replicas had confirmed the record when the read ended.
    confirmed: usize,
    /// Whether a replica turned out to be behind.
    repairs: bool,
    effects: VecDeque<ReadEffect>,
}

#[derive(Debug)]
enum Phase {
    Asking,
    /// Waits for the content of the record with this stamp.
    Fetching {
        stamp: Stamp,
        /// Replicas that were asked for it.
        tried: ReplicaSet,
        failed: ReplicaSet,
        /// Whether those take too long. The next replica that answers may then replace them.
        overdue: bool,
    },
    WritingBack(WriteBack),
    ReadOnly(ReadOnly),
    /// The read has answered. Late views may still show which replicas need repair.
    Repairing {
        fetches: u8,
    },
    Over,
}

impl Read {
    /// Creates a read. `order` names the nearest replicas first. Each time that `speculate_after`
    /// passes without enough answers, the read asks one more replica.
    pub fn new(
        target: Target,
        order: &[usize],
        want_value: bool,
        speculate_after: Duration,
    ) -> Self {
        Self {
            candidates: Candidates::new(target, order),
            want_value,
            speculate_after,
            deadline: target.deadline,
            views: Vec::new(),
            outstanding: ReplicaSet::EMPTY,
            value_from: None,
            greedy: false,
            required: None,
            try_number: 1,
            fetches: 0,
            hedge_at: None,
            phase: Phase::Asking,
            confirmed: 0,
            repairs: false,
            effects: VecDeque::new(),
        }
    }

    /// Asks as many replicas as the level needs, or fails if too few are alive.
    pub fn start(&mut self, now: Tick) {
        if let Some(failure) = self.candidates.target().unavailable() {
            return self.end(ReadEnding::Failed(failure));
        }
        self.hedge_at = Some(now + self.speculate_after);
        self.ask();
    }

    /// Takes a replica's answer. Late and repeated answers are ignored.
    pub fn handle(&mut self, now: Tick, replica: usize, answer: Answer) {
        if let Phase::WritingBack(write_back) = &mut self.phase {
            if write_back.take(replica, &answer, self.candidates.target()) {
                self.judge_write_back(now);
            }
            return;
        }
        if !self.outstanding.contains(replica) {
            return;
        }
        if let Phase::ReadOnly(_) = self.phase {
            return self.take_read_only(replica, answer);
        }
        match answer {
            Answer::Reply(RegisterReply::View(view)) => self.take_view(now, replica, view),
            // This answers a write-back that was given up.
            Answer::Reply(RegisterReply::Written { .. } | RegisterReply::Refused { .. })
                if self.try_number > 1 => {}
            Answer::Reply(_) => self.take_failure(now, replica, Some(Status::BadFrame)),
            Answer::Refused { status, .. } => self.take_failure(now, replica, Some(status)),
            Answer::NotSent | Answer::Lost => self.take_failure(now, replica, None),
        }
    }

    /// Call this when the time of [`poll_timeout`](Self::poll_timeout) has come.
    pub fn handle_timeout(&mut self, now: Tick) {
        if now >= self.deadline {
            match &self.phase {
                Phase::Asking
                | Phase::Fetching { .. }
                | Phase::WritingBack(_)
                | Phase::ReadOnly(_) => {
                    self.end(ReadEnding::Failed(self.timed_out()));
                }
                Phase::Repairing { .. } | Phase::Over => self.phase = Phase::Over,
            }
        } else if self.hedge_at.is_some_and(|at| at <= now) {
            self.hedge_at = None;
            if let Phase::WritingBack(_) = self.phase {
                self.greedy = true;
                return self.try_again(now);
            }
            if matches!(self.phase, Phase::Asking) && self.candidates.is_met() {
                // A replica is too slow to confirm a fast proposal.
                return self.try_again(now);
            }
            Mark::ReadHedged.meet();
            // The replacement may hang, too.
            if self.hedge(now) {
                self.hedge_at = Some(now + self.speculate_after);
            }
        }
    }

    /// The failure with which the read would end if its time were over now.
    pub fn timed_out(&self) -> Failure {
        match &self.phase {
            Phase::WritingBack(write_back) => {
                self.candidates.target().timed_out(write_back.equal, false)
            }
            Phase::ReadOnly(state) => state.failure,
            _ => self.candidates.timed_out(),
        }
    }

    /// Returns the next effect, if there is one.
    #[inline]
    pub fn poll_effect(&mut self) -> Option<ReadEffect> {
        self.effects.pop_front()
    }

    /// The time at which to call [`handle_timeout`](Self::handle_timeout), or `None` if the read is
    /// done.
    pub fn poll_timeout(&self) -> Option<Tick> {
        (!self.is_over()).then(|| {
            self.hedge_at
                .map_or(self.deadline, |at| at.min(self.deadline))
        })
    }

    /// How many replicas had answered, or held the record that was written back, when the read
    /// ended.
    pub fn confirmed(&self) -> usize {
        self.confirmed
    }

    /// Whether the read had to repair a replica, as far as it knows.
    pub fn repairs(&self) -> bool {
        self.repairs
    }

    /// Whether the read will send nothing more.
    pub fn is_done(&self) -> bool {
        self.is_over() && self.effects.is_empty()
    }

    fn is_over(&self) -> bool {
        match self.phase {
            Phase::Over => true,
            Phase::Repairing { .. } => self.outstanding.is_empty(),
            Phase::Asking | Phase::Fetching { .. } | Phase::WritingBack(_) | Phase::ReadOnly(_) => {
                false
            }
        }
    }

    /// Asks until enough requests are in flight.
    fn ask(&mut self) {
        while self.candidates.wants_more() {
            match self.candidates.next() {
                Some(replica) => self.ask_one(replica),
                None => break,
            }
        }
    }

    fn ask_one(&mut self, replica: usize) {
        // The first replica is asked for the value. So is one that is asked because the first takes
        // too long.
        let has_value = self
            .value_from
            .is_some_and(|r| self.candidates.answered().contains(r));
        let first = self.value_from.is_none();
        let is_replacement = self.hedge_at.is_none() && !has_value;
        let want = if self.greedy || self.want_value && (first || is_replacement) {
            Want::VALUE
        } else {
            Want::HEAD
        };
        if want == Want::VALUE && first {
            self.value_from = Some(replica);
        }
        self.send_read(replica, want);
    }

    fn send_read(&mut self, replica: usize, want: Want) {
        self.outstanding.insert(replica);
        self.effects.push_back(Effect::Send {
            replica,
            request: RegisterRequest::Read { want },
        });
    }

    /// Asks one more replica. Returns `false` if there is none.
    fn hedge(&mut self, now: Tick) -> bool {
        match self.phase {
            Phase::Asking => {
                let spares = self.candidates.spares();
                spares.iter().for_each(|replica| self.ask_one(*replica));
                !spares.is_empty()
            }
            Phase::Fetching { .. } => self.fetch_next() || self.replace_holders(now),
            Phase::WritingBack(_) | Phase::ReadOnly(_) | Phase::Repairing { .. } | Phase::Over => {
                false
            }
        }
    }

    fn take_view(&mut self, now: Tick, replica: usize, view: View) {
        remove(&mut self.outstanding, replica);
        self.candidates.answer(replica);
        let has_content_of = |stamp| value_at(&view, stamp).is_some_and(has_content);
        let judge = match &self.phase {
            Phase::Asking => true,
            Phase::Fetching { stamp, tried, .. } => {
                tried.contains(replica) || has_content_of(*stamp)
            }
            Phase::WritingBack(_) | Phase::ReadOnly(_) | Phase::Repairing { .. } | Phase::Over => {
                false
            }
        };
        match self.views.iter_mut().find(|(r, _)| *r == replica) {
            Some((_, old)) => *old = view,
            None => self.views.push((replica, view)),
        }
        match self.phase {
            _ if judge => self.judge(now),
            Phase::Fetching {
                tried,
                overdue: true,
                ..
            } => self.leave_out(now, tried),
            Phase::Repairing { .. } => self.repair(),
            Phase::Asking
            | Phase::Fetching { .. }
            | Phase::WritingBack(_)
            | Phase::ReadOnly(_)
            | Phase::Over => {}
        }
    }

    fn take_failure(&mut self, now: Tick, replica: usize, status: Option<Status>) {
        let status = status.filter(|it| self.may_relay(replica, *it));
        remove(&mut self.outstanding, replica);
        match &mut self.phase {
            Phase::Asking => {
                if self.value_from == Some(replica) {
                    self.value_from = None;
                }
                self.fail(now, ReplicaSet::from_iter([replica]), status);
            }
            Phase::Fetching { tried, failed, .. } => {
                if !tried.contains(replica) {
                    // A view that the replica gave before stays good.
                    if !self.candidates.answered().contains(replica) {
                        self.candidates.fail(replica, status);
                    }
                    return;
                }
                failed.insert(replica);
                if !self.fetch_next() {
                    self.withdraw(now, status);
                }
            }
            Phase::Repairing { .. } => self.repair(),
            Phase::WritingBack(_) | Phase::ReadOnly(_) | Phase::Over => {}
        }
    }

    fn fail(&mut self, now: Tick, replicas: ReplicaSet, status: Option<Status>) {
        replicas
            .iter()
            .for_each(|replica| self.candidates.fail(replica, status));
        if !self.candidates.is_possible() {
            return self.end(ReadEnding::Failed(self.candidates.refused()));
        }
        self.ask();
        self.judge(now);
    }

    /// Judges the views, if there are enough.
    fn judge(&mut self, now: Tick) {
        if !self.candidates.is_met() || self.doubts_absence() {
            return;
        }
        debug_assert!(self.has_enough_views(), "{:?}", self.candidates);
        let quorums = self.candidates.target().quorums;
        if needs_proposer(&self.views, self.candidates.target()) {
            return self.try_again(now);
        }
        if !self.candidates.target().is_quorum() {
            return self.answer_or_fetch(now, newest_settled(&self.views, &quorums));
        }
        match judge_read(&self.views, &quorums) {
            ReadJudgement::Answer(current) => self.answer_or_fetch(now, current),
            ReadJudgement::WriteBack(current) => match whole_in(&self.views, &current) {
                Some(record) => self.write_back(record),
                None => self.fetch(now, current.stamp),
            },
            ReadJudgement::Propose if self.confirm_fast(now) => {}
            ReadJudgement::Propose => self.try_again(now),
        }
    }

    /// Whether the views come from different replicas, which meet the level.
    fn has_enough_views(&self) -> bool {
        let shown: ReplicaSet = self.views.iter().map(|(replica, _)| *replica).collect();
        shown.len() == self.views.len() && self.candidates.target().is_met(shown)
    }

    fn answer_or_fetch(&mut self, now: Tick, current: Current) {
        let found = current.find(&self.views);
        let content = content_in(&self.views, &found.head);
        if self.want_value && content.is_none() {
            return self.fetch(now, current.stamp);
        }
        let record = RecordView {
            head: found.head,
            lineage: found.lineage.clone(),
            content,
        };
        self.end(ReadEnding::Found {
            record,
            ballot: current.ballot,
        });
        self.phase = Phase::Repairing { fetches: 0 };
        self.repair();
    }

    /// Starts again, or leaves the read to a proposer after the last try.
    fn try_again(&mut self, now: Tick) {
        let is_serial = self.views.iter().any(|(_, view)| view.is_serial());
        let target = self.candidates.target();
        let is_at_home = !target.quorums.followers().is_empty() && target.scope == Scope::All;
        let is_local = is_at_home || matches!(target.scope, Scope::Within(_));
        let is_far = target.quorums.spans_regions() && !is_local;
        let may_propose = is_serial || target.level == dunlin_protocol::Level::Serial;
        let max_tries = match (is_serial, is_far && may_propose) {
            (true, false) => MAX_TRIES,
            (false, false) => MAX_PLAIN_TRIES,
            (true, true) => MAX_FAR_TRIES,
            (false, true) => MAX_FAR_PLAIN_TRIES,
        };
        if self.try_number >= max_tries {
            if !may_propose {
                let failure = target.timed_out(ReplicaSet::EMPTY, false);
                return self.end(ReadEnding::Failed(failure));
            }
            Mark::ReadTurnsSerial.meet();
            return self.end(ReadEnding::GoSerial);
        }
        self.try_number += 1;
        self.fetches = 0;
        self.views.clear();
        self.outstanding = ReplicaSet::EMPTY;
        self.value_from = None;
        self.candidates.restart();
        self.phase = Phase::Asking;
        self.hedge_at = Some(now + self.speculate_after);
        self.ask();
    }

    fn write_back(&mut self, record: Record) {
        debug_assert!(
            self.views.iter().all(|(_, view)| !view.is_serial()),
            "only a proposer changes a serial key"
        );
        Mark::ReadWritesBack.meet();
        self.repairs = true;
        self.outstanding = ReplicaSet::EMPTY;
        self.hedge_at = None;
        for replica in self.candidates.order() {
            let request = RegisterRequest::Write {
                record: record.clone(),
            };
            self.effects.push_back(Effect::Send {
                replica: *replica,
                request,
            });
        }
        self.phase = Phase::WritingBack(WriteBack::new(record));
    }

    fn judge_write_back(&mut self, now: Tick) {
        let Phase::WritingBack(write_back) = &self.phase else {
            return;
        };
        let target = self.candidates.target();
        let quorums = target.quorums;
        if quorums.is_quorum(write_back.equal) {
            let record = write_back.record.clone().into();
            return self.end(ReadEnding::Found {
                record,
                ballot: Ballot::ZERO,
            });
        }
        if quorums.is_possible(write_back.lost) {
            if write_back.contended && self.hedge_at.is_none() {
                // The remaining replicas may hang, and a new try needs no more than a quorum.
                self.hedge_at = Some(now + self.speculate_after);
            }
            return;
        }
        let is_unstorable = !quorums.is_possible(write_back.unable);
        if write_back.contended && !is_unstorable {
            self.greedy = true;
            return self.try_again(now);
        }
        let failure = target.refused(write_back.status, write_back.equal, false);
        if write_back.unable.is_empty() {
            self.end(ReadEnding::Failed(failure))
        } else {
            self.read_only(failure)
        }
    }

    fn end(&mut self, ending: ReadEnding) {
        debug_assert!(
            !matches!(self.phase, Phase::Repairing { .. } | Phase::Over),
            "a read ends once"
        );
        self.confirmed = match &self.phase {
            Phase::WritingBack(write_back) => write_back.equal.len(),
            _ => self.candidates.answered().len(),
        };
        self.phase = Phase::Over;
        self.hedge_at = None;
        self.effects.push_back(Effect::Finish(ending));
    }

    fn repair(&mut self) {
        let step = next_step(&self.views, &self.candidates.target().quorums);
        self.repairs |= !matches!(step, RepairStep::Nothing);
        match step {
            RepairStep::Nothing => {}
            RepairStep::Install { stale, request } => {
                note_installed(&mut self.views, &stale, &request);
                for replica in stale {
                    self.effects.push_back(Effect::Send {
                        replica,
                        request: request.clone(),
                    });
                }
            }
            RepairStep::Fetch { holders, want } => {
                let Phase::Repairing { fetches } = &mut self.phase else {
                    return;
                };
                let nearest = self
                    .candidates
                    .order()
                    .iter()
                    .copied()
                    .find(|r| holders.contains(r));
                let Some(nearest) = nearest
                    .filter(|r| *fetches < MAX_REPAIR_FETCHES && !self.outstanding.contains(*r))
                else {
                    return;
                };
                *fetches += 1;
                self.send_read(nearest, want);
            }
        }
    }
}

fn has_content(record: &RecordView) -> bool {
    record.head.tombstone || record.content.is_some()
}

fn remove(set: &mut ReplicaSet, replica: usize) {
    *set = set.without(ReplicaSet::from_iter([replica]));
}
