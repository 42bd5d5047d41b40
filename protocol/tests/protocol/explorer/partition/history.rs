//! `History`: what clients wrote and read, and what a key may hold after that.

use std::collections::BTreeMap;

use dunlin_protocol::register::Register;
use dunlin_protocol::{Ballot, Consistency, Level, Millis, OpId, RecordHead, ReplicaSet, Stamp};

use super::super::world::TIMES;
use super::node::Cut;
use super::placement::Placement;
use super::regions::nodes_in;
use super::{KEYS, Violation};

/// A put or a delete. All times here are true ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub(super) key: usize,
    pub(super) op_id: OpId,
    pub(super) began: Millis,
    pub(super) acknowledged: Option<Millis>,
    pub(super) is_at_quorum: bool,
    pub(super) consistency: Consistency,
    /// The region of its coordinator.
    pub(super) region: usize,
    /// Whether its keyspace has no serial operations.
    pub(super) is_off: bool,
    /// The number of the placement under which it was sent.
    pub(super) number: usize,
    /// The members of Old in that placement.
    pub(super) old: ReplicaSet,
    /// From when on it leaves the key without a value, or `None` if never.
    pub(super) ends: Option<Millis>,
}

impl Written {
    /// Whether `fresh` vouches for it.
    pub(super) fn is_covered(&self) -> bool {
        self.is_at_quorum || self.consistency == Consistency::LocalQuorum
    }

    /// The time after which no other write can come before it.
    fn is_over_at(&self) -> Millis {
        if self.is_off {
            // Stamps alone order the writes, and follow the true time.
            return self.began;
        }
        let deadline = self.began + TIMES.op_lifetime + TIMES.max_clock_skew;
        let acknowledged = self.acknowledged.filter(|_| self.is_at_quorum);
        acknowledged.unwrap_or(deadline)
    }

    fn may_have_ended(&self, now: Millis) -> bool {
        let latest = now + TIMES.max_clock_skew;
        self.ends.is_some_and(|ends| ends <= latest)
    }
}

/// A read that was answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    pub(super) key: usize,
    pub(super) began: Millis,
    pub(super) answered: Millis,
    pub(super) is_serial: bool,
    /// Whether it was made at `each-quorum`.
    pub(super) is_everywhere: bool,
    /// The write whose value it returned.
    pub(super) value_of: Option<OpId>,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) writes: Vec<Written>,
    reads: Vec<Seen>,
    /// The writes that were refused for good.
    pub(super) refused: Vec<OpId>,
    /// The writes that a replica has accepted, by the version that they made.
    pub(super) accepted: BTreeMap<Stamp, OpId>,
    /// Whether a loss was accepted. Local reads may then meet replicas that still copy.
    pub(super) has_lost: bool,
    /// The placement number of the last failover of a quorum. Lower numbers promise nothing.
    pub(super) failed_over: usize,
    /// The writes that began under a lower number, after all survivors had learned that one.
    pub(super) abandoned: Vec<OpId>,
    /// Whether a proposer ever worked on each key.
    pub(super) was_serial: [bool; KEYS],
    /// When a replica last dropped each key.
    pub(super) dropped: [Millis; KEYS],
    /// Whether a cursor that has passed a version is a violation before any watermark shows it.
    pub(super) checks_cursors: bool,
    /// The first thing that went wrong.
    pub(super) violation: Option<Violation>,
}

impl History {
    pub(super) fn require(&mut self, holds: bool, violation: Violation) {
        if !holds {
            self.violation.get_or_insert(violation);
        }
    }

    /// Checks that a replica holds no refused write, which would take effect if it survived alone.
    pub(super) fn hold(&mut self, register: &Register<usize>) {
        let pending = register.pending.map(|(_, it)| it.head);
        let written = pending.filter(|it| !it.op_id.is_zero() && !it.is_claimed());
        self.accepted
            .extend(written.map(|it| (it.version, it.op_id)));
        let mut held = pending
            .into_iter()
            .chain([register.head()])
            .map(|it| it.op_id);
        let holds = held.all(|it| !self.refused.contains(&it));
        self.require(holds, Violation::Refusal);
    }

    /// Returns the write whose content a record has. One that rules an operation out names none.
    pub(super) fn write_of(&self, head: &RecordHead) -> OpId {
        // A claim and its release keep the version, which for a plain write is its id.
        let plain = self
            .writes
            .iter()
            .find(|it| it.op_id == head.version)
            .map(|it| it.op_id);
        let own = if head.is_claimed() {
            OpId::ZERO
        } else {
            head.op_id
        };
        self.accepted
            .get(&head.version)
            .copied()
            .or(plain)
            .unwrap_or(own)
    }

    /// Voids the acknowledgments of all writes but these, and what reads have seen.
    pub(super) fn lose_all_but(&mut self, kept: &[OpId]) {
        for write in self.writes.iter_mut() {
            write.acknowledged.take_if(|_| !kept.contains(&write.op_id));
        }
        self.reads.clear();
        self.has_lost = true;
    }

    /// Whether a record is as new as every write that `counts` and was acknowledged before `at`.
    pub(super) fn allows(
        &self,
        key: usize,
        head: &RecordHead,
        (at, now): (Millis, Millis),
        counts: impl Fn(&Written) -> bool,
    ) -> bool {
        let writes = || self.writes.iter().filter(|write| write.key == key);
        let is_done = |write: &&Written| write.acknowledged.is_some_and(|done| done < at);
        let done = writes().filter(is_done).filter(|write| counts(write));
        let last_began = done.map(|write| write.began).max();
        let mut left = writes().filter(|write| Some(write.is_over_at()) >= last_began);
        let op_id = self.write_of(head);
        if op_id.is_zero() {
            return last_began.is_none() || left.any(|write| write.may_have_ended(now));
        }
        left.find(|write| write.op_id == op_id)
            .is_some_and(|write| !head.tombstone || write.may_have_ended(now))
    }

    /// Checks that a replica has the versions of a cut or later ones, unless they were collected.
    pub(super) fn cover(&mut self, own: [(Ballot, Stamp); KEYS], cut: &Cut) {
        let has = |key: usize| {
            let version = cut.versions[key];
            own[key] >= version || version.1.wall() < self.dropped[key]
        };
        let holds = !self.checks_cursors || (0..KEYS).all(has);
        self.require(holds, Violation::Cursor);
    }

    /// Checks a read at `local-quorum` by R1.
    pub(super) fn read_locally(
        &mut self,
        seen: Seen,
        head: &RecordHead,
        region: usize,
        under: &Placement,
    ) {
        let near = |nodes: ReplicaSet| nodes.and(nodes_in(region));
        let counts = |write: &Written| {
            let is_local = write.consistency == Consistency::LocalQuorum && write.region == region;
            // Only in `off` does a copy tell a region that its replicas are being replaced.
            let is_known =
                write.is_off || write.number <= under.number || near(write.old) == near(under.old);
            is_known && (is_local || write.consistency == Consistency::EachQuorum)
        };
        let is_new = self.allows(seen.key, head, (seen.began, seen.answered), counts);
        self.require(is_new || self.has_lost, Violation::LocalRead);
    }

    /// Checks a read at a quorum or above that found this record.
    pub(super) fn read(&mut self, seen: Seen, head: &RecordHead) {
        let times = (seen.began, seen.answered);
        let counts =
            |write: &Written| write.is_at_quorum || seen.is_everywhere && write.is_covered();
        let is_new = self.allows(seen.key, head, times, counts);
        let is_read = |write: &&Written| Some(write.op_id) == seen.value_of && write.is_at_quorum;
        let came_back = self.writes.iter().find(is_read).is_some_and(|write| {
            self.reads.iter().any(|earlier| {
                // Other reads judge the expiry of a plain value each by its own clock.
                let is_binding = earlier.is_serial || write.ends.is_none();
                let is_between = earlier.answered < seen.began
                    && write.acknowledged.is_some_and(|at| at < earlier.began);
                let saw_other = earlier.key == seen.key && earlier.value_of != seen.value_of;
                is_binding && is_between && saw_other
            })
        });
        self.require(is_new && !came_back, Violation::Read);
        self.reads.push(seen);
        // No later read returns anything older than this one, whatever became of the write.
        let is_found = |write: &&Written| write.is_off && write.op_id == head.op_id;
        if let Some(write) = self.writes.iter().find(is_found) {
            self.writes.push(Written {
                acknowledged: Some(seen.answered),
                is_at_quorum: true,
                consistency: Level::Quorum.into(),
                ..*write
            });
        }
    }
}
