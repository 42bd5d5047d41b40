//! `Candidates`: the replicas that a read can ask, and how far it has got with them.

use dunlin_protocol::{Failure, ReplicaSet, Status};

use crate::target::Target;

/// The replicas that one read or scan can ask. It asks as many as the level needs, and another one
/// for each that fails.
#[derive(Clone, Debug)]
pub(crate) struct Candidates {
    target: Target,
    /// All replicas in the order in which they are asked: the living, nearest first, then those
    /// that are thought dead.
    order: Vec<usize>,
    asked: ReplicaSet,
    answered: ReplicaSet,
    failed: ReplicaSet,
    status: Option<Status>,
}

impl Candidates {
    pub(crate) fn new(mut target: Target, nearest: &[usize]) -> Self {
        let all = target.readable();
        let alive = target.alive.and(all);
        target.alive = alive;
        let mut order = Vec::with_capacity(all.len());
        for mut left in [alive, all.without(alive)] {
            for replica in nearest.iter().copied() {
                if left.contains(replica) {
                    left = left.without(ReplicaSet::from_iter([replica]));
                    order.push(replica);
                }
            }
            order.extend(left.iter());
        }
        Self {
            target,
            order,
            asked: ReplicaSet::EMPTY,
            answered: ReplicaSet::EMPTY,
            failed: ReplicaSet::EMPTY,
            status: None,
        }
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// All replicas, in the order in which they are asked.
    pub(crate) fn order(&self) -> &[usize] {
        &self.order
    }

    pub(crate) fn answered(&self) -> ReplicaSet {
        self.answered
    }

    /// Whether more replicas must be asked to meet the level.
    pub(crate) fn wants_more(&self) -> bool {
        !self.target.is_met(self.asked.without(self.failed))
    }

    /// Returns the next replica to ask, and counts it as asked.
    pub(crate) fn next(&mut self) -> Option<usize> {
        let next = self
            .order
            .iter()
            .copied()
            .find(|r| !self.asked.contains(*r))?;
        self.asked.insert(next);
        Some(next)
    }

    /// Counts a replica as asked. Returns `false` if it was asked before.
    pub(crate) fn ask(&mut self, replica: usize) -> bool {
        self.asked.insert(replica)
    }

    /// The living replicas that have neither answered nor failed.
    pub(crate) fn open(&self) -> ReplicaSet {
        self.target.alive.without(self.answered.or(self.failed))
    }

    /// Like [`next`](Self::next), but returns `None` if no living replica is left.
    pub(crate) fn next_alive(&mut self) -> Option<usize> {
        self.target.alive.without(self.asked).iter().next()?;
        self.next()
    }

    /// Returns the living replicas to ask because an answer is late, and counts them as asked. That
    /// is the next one, or all if they are in several regions: a whole region may be gone, and each
    /// further wait would take a far round trip.
    pub(crate) fn spares(&mut self) -> Vec<usize> {
        let most = if self.target.quorums.spans_regions() {
            usize::MAX
        } else {
            1
        };
        std::iter::from_fn(|| self.next_alive())
            .take(most)
            .collect()
    }

    /// Whether the replica was asked and has neither answered nor failed.
    pub(crate) fn is_in_flight(&self, replica: usize) -> bool {
        self.asked
            .without(self.answered)
            .without(self.failed)
            .contains(replica)
    }

    pub(crate) fn answer(&mut self, replica: usize) {
        debug_assert!(self.asked.contains(replica), "{replica} was not asked");
        self.answered.insert(replica);
    }

    /// Forgets the answers of these replicas. They may answer again.
    pub(crate) fn forget(&mut self, replicas: ReplicaSet) {
        self.answered = self.answered.without(replicas);
    }

    /// Notes that a replica failed. Its answer does not count, not even a later one.
    pub(crate) fn fail(&mut self, replica: usize, status: Option<Status>) {
        debug_assert!(self.asked.contains(replica), "{replica} was not asked");
        self.failed.insert(replica);
        self.answered = self.answered.without(self.failed);
        if let Some(status) = status {
            self.status = Some(Status::more_helpful(self.status, status));
        }
    }

    pub(crate) fn is_met(&self) -> bool {
        self.target.is_met(self.answered)
    }

    pub(crate) fn is_possible(&self) -> bool {
        self.target.is_possible(self.failed)
    }

    /// The failure of a read that has reached its deadline.
    pub(crate) fn timed_out(&self) -> Failure {
        self.target.timed_out(self.answered, false)
    }

    /// The failure of a read that too few replicas can still answer.
    pub(crate) fn refused(&self) -> Failure {
        self.target.refused(self.status, self.answered, false)
    }

    /// Starts again, as if no replica had been asked.
    pub(crate) fn restart(&mut self) {
        (self.asked, self.answered, self.failed) =
            (ReplicaSet::EMPTY, ReplicaSet::EMPTY, ReplicaSet::EMPTY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_protocol::{Level, Quorums, Tick};

    #[test]
    fn the_nearest_living_first_and_the_dead_last() {
        let alive = [0, 2, 4].into_iter().collect();
        let target = Target {
            scope: Default::default(),
            quorums: Quorums::majority(5),
            replicas: 5,
            alive,
            level: Level::Quorum,
            deadline: Tick(0),
        };
        let mut candidates = Candidates::new(target, &[1, 4, 99, 0]);
        assert_eq!(candidates.order(), [4, 0, 2, 1, 3]);
        let mut asked = Vec::new();
        while candidates.wants_more() {
            asked.push(candidates.next().expect("five replicas"));
        }
        assert_eq!(asked, [4, 0, 2]);
        assert_eq!(candidates.next_alive(), None);
        candidates.answer(4);
        candidates.fail(4, Some(Status::Suspect));
        assert!(candidates.wants_more() && candidates.answered().is_empty());
        assert_eq!(candidates.next(), Some(1));
        assert!(!candidates.wants_more() && candidates.is_possible());
        for replica in [0, 2] {
            candidates.fail(replica, Some(Status::StaleEpoch));
        }
        assert!(!candidates.is_possible());
        let refused = Failure::Refused {
            status: Status::StaleEpoch,
            need: 3,
            got: 0,
            indefinite: false,
        };
        assert_eq!(candidates.refused(), refused);
    }
}
