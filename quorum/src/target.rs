//! `Target`: the replicas that an operation goes to, and how many of them must confirm.

use dunlin_protocol::{Failure, Level, Quorums, ReplicaSet, Status, Tick};

/// The replicas that an operation goes to, how many of them must confirm, and by when.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Target {
    /// The quorums of the partition.
    pub quorums: Quorums,
    /// The number of replicas that each key has.
    pub replicas: usize,
    /// The replicas that are thought alive.
    pub alive: ReplicaSet,
    /// The consistency level. With the fields above, it says which sets of replicas are enough.
    pub level: Level,
    /// When to give up.
    pub deadline: Tick,
    /// The regions in which the level is counted.
    pub scope: Scope,
}

/// The regions in which a level is counted (docs/protocol.md 2.10).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Scope {
    /// All of them together.
    #[default]
    All,
    /// Only these replicas of one region count: a majority of them at the level `quorum`, and
    /// otherwise one. This follows the rules below a quorum. Writes still go to all replicas.
    Within(ReplicaSet),
    /// A quorum, with a majority of every region.
    EachRegion,
}

impl Target {
    /// Whether the level follows the rules of a quorum.
    pub fn is_quorum(&self) -> bool {
        match self.scope {
            Scope::All => self.level.is_quorum(self.replicas),
            Scope::Within(_) => false,
            Scope::EachRegion => true,
        }
    }

    /// Returns the replicas of the region, if the level needs a majority of one.
    pub(crate) fn local_majority(&self) -> Option<ReplicaSet> {
        match (self.scope, self.level) {
            (Scope::Within(region), Level::Quorum) => Some(region),
            _ => None,
        }
    }

    /// The living replicas that a read asks first, if it takes them in this order.
    pub fn first_asked(&self, order: &[usize]) -> Vec<usize> {
        let (open, mut asked) = (self.readable().and(self.alive), ReplicaSet::EMPTY);
        let living = order
            .iter()
            .copied()
            .filter(|replica| open.contains(*replica));
        living
            .take_while(|replica| !self.is_met(asked) && asked.insert(*replica))
            .collect()
    }

    /// The replicas that a read may ask.
    pub(crate) fn readable(&self) -> ReplicaSet {
        match self.scope {
            Scope::Within(region) => self.quorums.all().and(region),
            Scope::All | Scope::EachRegion => self.quorums.all(),
        }
    }

    /// Whether it is enough that these replicas confirm.
    pub(crate) fn is_met(&self, set: ReplicaSet) -> bool {
        if self.scope != Scope::All {
            let (need, have) = self.count(set);
            return have >= need;
        }
        self.quorums.meets(self.level, self.replicas, set)
    }

    /// Whether the level can still be met without the replicas in `lost`.
    pub(crate) fn is_possible(&self, lost: ReplicaSet) -> bool {
        self.is_met(self.quorums.all().without(lost))
    }

    /// Returns how many replicas must confirm, and how many of those are in `set`, for failures.
    fn count(&self, set: ReplicaSet) -> (usize, usize) {
        match (self.scope, self.level) {
            (Scope::All, _) => {}
            (Scope::Within(region), Level::Quorum) => return self.quorums.count_in(region, set),
            (Scope::Within(region), _) => return (1, set.and(region).len()),
            (Scope::EachRegion, _) => return self.quorums.in_each_region().count_quorum(set),
        }
        let all = self.quorums.all();
        let spare = match self.level {
            Level::Count(n) if usize::from(n.get()) > self.replicas.min(all.len()) => {
                return (n.get().into(), set.and(all).len());
            }
            Level::Count(n) if usize::from(n.get()) > self.replicas / 2 + 1 => {
                self.replicas - usize::from(n.get())
            }
            Level::Count(_) if self.is_quorum() && !self.quorums.is_quorum(set) => {
                return self.quorums.count_quorum(set);
            }
            Level::Count(n) => return self.quorums.count(set, n.get().into()),
            Level::Quorum | Level::Serial => return self.quorums.count_quorum(set),
            Level::All => 0,
        };
        match (all.len().saturating_sub(spare), set.and(all).len()) {
            (need, have) if have < need => (need, have),
            _ if self.quorums.is_quorum(set) => (all.len().saturating_sub(spare), set.len()),
            _ => self.quorums.count_quorum(set),
        }
    }

    /// Whether enough replicas are alive to meet the level.
    pub fn is_available(&self) -> bool {
        self.is_met(self.alive.and(self.quorums.all()))
    }

    /// Returns the failure of an operation that cannot begin, if too few replicas are alive.
    pub(crate) fn unavailable(&self) -> Option<Failure> {
        (!self.is_met(self.alive)).then(|| {
            let (need, alive) = self.count(self.alive);
            Failure::Unavailable { need, alive }
        })
    }

    /// The failure of an operation that only these replicas confirmed in time.
    pub(crate) fn timed_out(&self, confirmed: ReplicaSet, indefinite: bool) -> Failure {
        let (need, got) = self.count(confirmed);
        Failure::TimedOut {
            need,
            got,
            indefinite,
        }
    }

    /// The failure of an operation that too few replicas can still confirm. `status` is the reason
    /// that they gave, if any.
    pub(crate) fn refused(
        &self,
        status: Option<Status>,
        confirmed: ReplicaSet,
        indefinite: bool,
    ) -> Failure {
        let (need, got) = self.count(confirmed);
        Failure::Refused {
            status: status.unwrap_or(Status::Unavailable),
            need,
            got,
            indefinite,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(replicas: &[usize]) -> ReplicaSet {
        replicas.iter().copied().collect()
    }

    fn target(quorums: Quorums, replicas: usize, level: &str) -> Target {
        Target {
            scope: Default::default(),
            quorums,
            replicas,
            alive: quorums.all(),
            level: level.parse().expect(level),
            deadline: Tick(0),
        }
    }

    #[track_caller]
    fn check(need: &Target, met: &[&[usize]], unmet: &[&[usize]]) {
        for set in met {
            assert!(need.is_met(of(set)), "{need:?} {set:?}");
        }
        for set in unmet {
            assert!(!need.is_met(of(set)), "{need:?} {set:?}");
        }
    }

    #[test]
    fn levels_against_three_and_five() {
        let need = |replicas, level| target(Quorums::majority(replicas), replicas, level);
        check(&need(3, "one"), &[&[2], &[0, 1]], &[&[]]);
        check(&need(3, "two"), &[&[0, 2]], &[&[1]]);
        check(&need(3, "quorum"), &[&[0, 2]], &[&[1]]);
        check(&need(3, "three"), &[&[0, 1, 2]], &[&[0, 1]]);
        check(&need(3, "all"), &[&[0, 1, 2]], &[&[0, 1]]);
        check(&need(3, "4"), &[], &[&[0, 1, 2]]);
        check(&need(5, "two"), &[&[0, 4]], &[&[4]]);
        check(&need(5, "4"), &[&[0, 1, 2, 4]], &[&[0, 1, 2]]);
        check(&need(0, "all"), &[], &[&[]]);
        assert!(need(3, "quorum").is_possible(of(&[1])) && !need(3, "all").is_possible(of(&[1])));
    }

    #[test]
    fn a_silenced_replica_is_no_copy() {
        let two_left = Quorums::joint(of(&[0, 1]), 3, of(&[0, 1]));
        check(&target(two_left, 3, "three"), &[], &[&[0, 1]]);
        check(&target(two_left, 3, "all"), &[&[0, 1]], &[&[0]]);
    }

    #[test]
    fn levels_while_the_replica_set_changes() {
        let joint = Quorums::joint(of(&[0, 1, 2]), 3, of(&[2, 3, 4]));
        let need = |level| target(joint, 3, level);
        check(&need("one"), &[&[2], &[0, 3]], &[&[0, 1], &[4]]);
        check(&need("quorum"), &[&[1, 2, 3]], &[&[0, 1, 2]]);
        check(&need("three"), &[&[0, 1, 2, 3, 4]], &[&[0, 1, 2, 3]]);
        check(&need("all"), &[&[0, 1, 2, 3, 4]], &[&[1, 2, 3, 4]]);
    }
}
