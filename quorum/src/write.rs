//! `Write`: a plain write of one key at any level (docs/protocol.md 1.4).

use std::time::Duration;

use dunlin_protocol::register::{RegisterReply, RegisterRequest};
use dunlin_protocol::{Answer, Failure, Mark, Record, ReplicaSet, Stamp, Status, Tick};

use crate::effect::Effect;
use crate::target::Target;

/// The effects of a [`Write`].
pub type WriteEffect = Effect<WriteEnding>;

/// How a [`Write`] ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteEnding {
    /// Enough replicas confirmed.
    Written {
        /// The record's stamp.
        version: Stamp,
        /// How many replicas confirmed.
        got: usize,
    },
    /// The key is serial. Continue as an unconditional serial write with the same operation id.
    GoSerial {
        /// Whether a replica stored the record, or may have. The serial write then counts as tried.
        /// If it is not tried and the key may have forgotten the operation, the client can safely
        /// be told that nothing happened (P4).
        tried: bool,
    },
    /// Too few replicas confirmed.
    Failed(Failure),
}

/// A plain write of one key. The record goes to all replicas, and the level says how many must
/// confirm.
///
/// Call [`start`](Self::start) once, then [`handle`](Self::handle) for each answer and
/// [`handle_timeout`](Self::handle_timeout) when the time of [`poll_timeout`](Self::poll_timeout)
/// has come. After each call, drain [`poll_effect`](Self::poll_effect). Drop the write when it
/// [`is_done`](Self::is_done).
#[derive(Debug)]
pub struct Write {
    target: Target,
    record: Record,
    resend: bool,
    confirmed: ReplicaSet,
    /// Replicas that refused because the key is serial.
    serial: ReplicaSet,
    /// Those of them that cannot have confirmed an earlier copy.
    never_confirmed: ReplicaSet,
    /// Replicas that will not confirm for another reason.
    failed: ReplicaSet,
    /// Whether a replica stored the record, or may have.
    may_be_stored: bool,
    is_superseded: bool,
    /// How long to wait for answers that only tell whether the write was tried.
    timeout: Duration,
    /// When that wait ends.
    wait_until: Option<Tick>,
    status: Option<Status>,
    ended: bool,
    /// Replicas that the record was not sent to yet.
    unsent: ReplicaSet,
    ending: Option<WriteEnding>,
}

impl Write {
    /// Creates a write of `record`. `resend` says that an earlier attempt may have sent the same
    /// record.
    #[inline]
    pub fn new(target: Target, record: Record, resend: bool) -> Self {
        let alive = target.alive.and(target.quorums.all());
        Self {
            target: Target { alive, ..target },
            record,
            resend,
            confirmed: ReplicaSet::EMPTY,
            serial: ReplicaSet::EMPTY,
            never_confirmed: ReplicaSet::EMPTY,
            failed: ReplicaSet::EMPTY,
            may_be_stored: false,
            is_superseded: false,
            timeout: Duration::from_millis(20),
            wait_until: None,
            status: None,
            ended: false,
            unsent: ReplicaSet::EMPTY,
            ending: None,
        }
    }

    /// Sets how long the write waits for the remaining replicas when the key turns out to be
    /// serial. If none of them stored the record, the write is not tried.
    #[inline]
    pub fn with_patience(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends the record to all replicas, even to those thought dead, or fails if too few are alive.
    pub fn start(&mut self) {
        if let Some(failure) = self.target.unavailable() {
            // No replica was asked, so there is no answer to wait for.
            self.failed = self.all();
            return self.finish(WriteEnding::Failed(failure));
        }
        self.unsent = self.all();
    }

    /// Takes a replica's answer. Only its first one counts.
    pub fn handle(&mut self, now: Tick, replica: usize, answer: Answer) {
        if !self.unanswered().contains(replica) {
            return;
        }
        match answer {
            Answer::Reply(RegisterReply::Written { stamp }) if stamp >= self.record.stamp => {
                // A higher stamp was there before the write came, so the write was not stored.
                self.may_be_stored |= stamp == self.record.stamp;
                self.is_superseded |= stamp > self.record.stamp;
                self.confirmed.insert(replica);
            }
            Answer::Reply(RegisterReply::Refused { seen }) => {
                self.serial.insert(replica);
                if seen < self.record.stamp {
                    self.never_confirmed.insert(replica);
                }
            }
            Answer::Reply(_) => self.fail(replica, Some(Status::BadFrame), true),
            Answer::Refused { status, .. } => {
                self.fail(replica, Some(status), may_be_stored(status))
            }
            Answer::NotSent => self.fail(replica, None, false),
            Answer::Lost => self.fail(replica, None, true),
        }
        debug_assert_eq!(
            self.confirmed.len() + self.serial.len() + self.failed.len(),
            self.all().without(self.unanswered()).len(),
            "a replica counts once"
        );
        if !self.ended {
            self.judge(now);
        }
    }

    /// Call this when the time of [`poll_timeout`](Self::poll_timeout) has come.
    pub fn handle_timeout(&mut self, now: Tick) {
        if self.wait_until.is_some_and(|at| at <= now) && !self.ended {
            Mark::WriteTurnsSerial.meet();
            self.finish(WriteEnding::GoSerial { tried: true });
        }
        if now < self.target.deadline {
            return;
        }
        if !self.ended {
            if self.is_impossible() {
                self.give_up();
            } else {
                let failure = self.target.timed_out(self.confirmed, true);
                self.finish(WriteEnding::Failed(failure));
            }
        }
        // Stop waiting for the remaining answers.
        self.failed = self.all();
    }

    /// Returns the next effect, if there is one.
    #[inline]
    pub fn poll_effect(&mut self) -> Option<WriteEffect> {
        let (alive, all) = (self.unsent.and(self.target.alive), self.unsent);
        if let Some(replica) = alive.iter().chain(all.iter()).next() {
            self.unsent = all.without(std::iter::once(replica).collect());
            return Some(Effect::Send {
                replica,
                request: RegisterRequest::Write {
                    record: self.record.clone(),
                },
            });
        }
        self.ending.take().map(Effect::Finish)
    }

    /// The time at which to call [`handle_timeout`](Self::handle_timeout), or `None` if the write
    /// is done.
    pub fn poll_timeout(&self) -> Option<Tick> {
        let wait_until = self.wait_until.filter(|_| !self.ended);
        let deadline = self.target.deadline;
        (!self.is_over()).then_some(wait_until.map_or(deadline, |at| at.min(deadline)))
    }

    /// Whether the write has ended and sends nothing more.
    pub fn is_done(&self) -> bool {
        self.is_over() && self.unsent.is_empty() && self.ending.is_none()
    }

    /// Whether a replica has confirmed the write because it holds a higher stamp.
    pub fn is_superseded(&self) -> bool {
        self.is_superseded
    }

    /// Whether all replicas have refused the write, and none can have confirmed another copy.
    pub fn is_unacknowledged(&self) -> bool {
        self.never_confirmed == self.all()
    }

    fn all(&self) -> ReplicaSet {
        self.target.quorums.all()
    }

    fn unanswered(&self) -> ReplicaSet {
        self.all()
            .without(self.confirmed)
            .without(self.serial)
            .without(self.failed)
    }

    fn is_over(&self) -> bool {
        self.ended && self.unanswered().is_empty()
    }

    fn is_impossible(&self) -> bool {
        !self.target.is_possible(
            self.all()
                .without(self.confirmed)
                .without(self.unanswered()),
        )
    }

    fn fail(&mut self, replica: usize, status: Option<Status>, may_be_stored: bool) {
        self.failed.insert(replica);
        self.may_be_stored |= may_be_stored;
        if let Some(status) = status {
            self.status = Some(Status::more_helpful(self.status, status));
        }
    }

    fn judge(&mut self, now: Tick) {
        let refused = !self.serial.is_empty();
        if refused && !self.target.is_quorum() {
            // Below a quorum, confirmations of the other replicas must not acknowledge a write that
            // a proposer has to decide.
            return self.go_serial(now);
        }
        if self.target.is_met(self.confirmed) {
            return self.finish(WriteEnding::Written {
                version: self.record.stamp,
                got: self.confirmed.len(),
            });
        }
        if !self.is_impossible() {
            if refused {
                // The remaining replicas may hang, and a proposer needs no more than a quorum.
                self.wait_until.get_or_insert(now + self.timeout);
            }
            return;
        }
        if refused {
            return self.go_serial(now);
        }
        // If no replica stored the record so far, the remaining answers tell whether the failure is
        // definite.
        if self.is_indefinite() || self.unanswered().is_empty() {
            self.give_up();
        }
    }

    /// Continues serially. If no replica stored the record so far, this waits for the remaining
    /// answers, because they tell whether the write was tried. Below a quorum, they also tell
    /// whether another copy was acknowledged.
    fn go_serial(&mut self, now: Tick) {
        let tried = self.resend || self.may_be_stored;
        let open = self.unanswered().and(self.target.alive);
        let may_learn = !self.target.is_quorum() && self.never_confirmed.or(open) == self.all();
        if tried && !may_learn || self.unanswered().is_empty() {
            Mark::WriteTurnsSerial.meet();
            return self.finish(WriteEnding::GoSerial { tried });
        }
        self.wait_until.get_or_insert(now + self.timeout);
    }

    fn is_indefinite(&self) -> bool {
        self.resend || self.may_be_stored || !self.confirmed.is_empty()
    }

    fn give_up(&mut self) {
        let indefinite = self.is_indefinite() || !self.unanswered().is_empty();
        let failure = self.target.refused(self.status, self.confirmed, indefinite);
        self.finish(WriteEnding::Failed(failure));
    }

    /// Whether the answers so far allow this ending. One that says "nothing happened" needs the
    /// word of every replica.
    fn is_justified(&self, ending: &WriteEnding) -> bool {
        match ending {
            WriteEnding::Written { .. } => self.target.is_met(self.confirmed),
            WriteEnding::GoSerial { tried: doubt }
            | WriteEnding::Failed(
                Failure::Refused {
                    indefinite: doubt, ..
                }
                | Failure::TimedOut {
                    indefinite: doubt, ..
                },
            ) => *doubt || !self.resend && !self.may_be_stored && self.unanswered().is_empty(),
            WriteEnding::Failed(Failure::Unavailable { .. }) => self.confirmed.is_empty(),
        }
    }

    fn finish(&mut self, ending: WriteEnding) {
        debug_assert!(!self.ended, "a write ends once");
        debug_assert!(self.is_justified(&ending), "{ending:?} of {self:?}");
        self.ended = true;
        self.ending = Some(ending);
    }
}

/// Whether a replica that refuses a write with this status may have stored it. A write of an older
/// epoch is stored without being counted, and so is one to a suspect partition.
pub(crate) fn may_be_stored(status: Status) -> bool {
    matches!(status, Status::StaleEpoch | Status::Suspect) || status.leaves_doubt()
}
