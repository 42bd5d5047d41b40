//! `Quorums`: which sets of replicas are quorums.

use super::replica_set::{MAX_REPLICAS, ReplicaSet};
use crate::consistency::level::Level;

/// The quorums of a partition. A quorum is a majority of its replicas, without those that only
/// follow (docs/protocol.md 2.10). While the replicas change, it is a majority of the old and of
/// the new ones (1.9).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quorums {
    old: ReplicaSet,
    /// The number of old replicas. Those that lost their data are not in `old`, and still count
    /// here.
    old_len: usize,
    new: ReplicaSet,
    /// The old replicas that lost their data.
    lost: ReplicaSet,
    /// The old and the new replicas that count for no majority.
    followers: [ReplicaSet; 2],
    /// For each replica, the first one of its region.
    regions: [u8; MAX_REPLICAS],
    /// The replicas of the regions in which a quorum must have a part, too.
    each: ReplicaSet,
    /// Whether that part is a half, which meets every majority, instead of a majority.
    is_half_enough: bool,
}

/// Some replicas, and how many of them must be there.
type Side = (ReplicaSet, usize);

impl Quorums {
    /// The majorities of the replicas 0 to `count - 1`.
    pub fn majority(count: usize) -> Self {
        let all = ReplicaSet::first(count);
        Self::joint(all, count, all)
    }

    /// The sets that contain a majority of `old_len` replicas, all of them in `old`, and a majority
    /// of `new`.
    pub fn joint(old: ReplicaSet, old_len: usize, new: ReplicaSet) -> Self {
        Self {
            old,
            old_len,
            new,
            lost: ReplicaSet::EMPTY,
            followers: [ReplicaSet::EMPTY; 2],
            regions: [0; MAX_REPLICAS],
            each: ReplicaSet::EMPTY,
            is_half_enough: false,
        }
    }

    /// Names the old replicas that lost their data.
    pub(super) fn with_lost(self, lost: ReplicaSet) -> Self {
        Self { lost, ..self }
    }

    /// Lets these old and these new replicas count for no majority.
    #[must_use]
    pub fn with_followers(self, old: ReplicaSet, new: ReplicaSet) -> Self {
        Self {
            followers: [old, new],
            ..self
        }
    }

    /// Names the region of each replica, in their order.
    #[must_use]
    pub fn in_regions<T: PartialEq>(mut self, regions: &[T]) -> Self {
        for (own, region) in self.regions.iter_mut().zip(regions) {
            *own = regions.iter().position(|it| it == region).unwrap_or(0) as u8;
        }
        self
    }

    /// The quorums that also have a majority of every region.
    #[must_use]
    pub fn in_each_region(self) -> Self {
        Self {
            each: self.all(),
            is_half_enough: false,
            ..self
        }
    }

    /// The quorums that also meet every majority of every region. They have all that one region has
    /// confirmed on its own.
    #[must_use]
    pub fn meeting_each_region(self) -> Self {
        Self {
            each: self.all(),
            is_half_enough: true,
            ..self
        }
    }

    /// The sets of old replicas from which a new one may copy (1.9, rule 6). If regions confirm
    /// writes on their own, these also meet every majority of each region whose replicas change.
    #[must_use]
    pub fn of_old(self, has_local_writes: bool) -> Self {
        let [followers, _] = self.followers;
        Self {
            new: self.old,
            followers: [followers; 2],
            each: if has_local_writes {
                self.changing()
            } else {
                ReplicaSet::EMPTY
            },
            is_half_enough: true,
            ..self
        }
    }

    /// The sets of new replicas that must have copied before the old ones may go (1.9, rule 5):
    /// a majority, and one of each region whose replicas change or that stops deciding alone.
    #[must_use]
    pub fn of_new(self) -> Self {
        let [_, followers] = self.followers;
        Self {
            old: self.new,
            old_len: self.new.len(),
            lost: ReplicaSet::EMPTY,
            followers: [followers; 2],
            each: self.changing().or(self.stopping()),
            is_half_enough: false,
            ..self
        }
    }

    /// Like [`of_new`](Self::of_new). Half of a changing region is enough, because it meets every
    /// local majority, unless regions confirm writes on their own or one stops deciding alone.
    #[must_use]
    pub fn to_finish(self, has_local_writes: bool) -> Self {
        Self {
            is_half_enough: !has_local_writes && self.stopping().is_empty(),
            ..self.of_new()
        }
    }

    /// The replicas of the region that stops deciding alone. It may have writes only as pending
    /// proposals, which its reads then omit.
    fn stopping(&self) -> ReplicaSet {
        let stops = |region: &ReplicaSet| self.decided_in(*region) == [false, true];
        self.regions()
            .filter(stops)
            .fold(ReplicaSet::EMPTY, ReplicaSet::or)
    }

    /// The replicas of the regions in which the old and the new ones differ.
    fn changing(&self) -> ReplicaSet {
        let differs =
            |it: &ReplicaSet| it.and(self.old) != it.and(self.new) || !it.and(self.lost).is_empty();
        self.regions()
            .filter(differs)
            .fold(ReplicaSet::EMPTY, ReplicaSet::or)
    }

    /// The replicas of each region.
    fn regions(&self) -> impl Iterator<Item = ReplicaSet> {
        let known = self.all().or(self.lost).iter();
        let firsts: ReplicaSet = known.map(|it| usize::from(self.regions[it])).collect();
        firsts.iter().map(|first| self.region_of(first))
    }

    /// The replicas that are in one region with this one.
    pub fn region_of(&self, replica: usize) -> ReplicaSet {
        let known = self.all().or(self.lost).iter();
        known
            .filter(|it| self.regions[*it] == self.regions[replica])
            .collect()
    }

    /// Whether the replicas are in several regions.
    pub fn spans_regions(&self) -> bool {
        self.regions != [0; MAX_REPLICAS]
    }

    /// The new and the old replicas that count for a majority, each with the size of that.
    fn majorities(&self) -> [Side; 2] {
        let [old, new] = self.followers;
        let side = |all: ReplicaSet, len: usize, followers| match all.without(followers) {
            // The deciding replicas were given up (docs/protocol.md 2.5).
            ReplicaSet::EMPTY if !all.is_empty() => (all, all.len()),
            deciding => (deciding, len / 2 + 1),
        };
        [
            side(self.new, self.new.without(new).len(), new),
            side(self.old, self.old_len - old.len(), old),
        ]
    }

    /// The same within a region, in which followers count like others.
    fn majorities_in(&self, region: ReplicaSet) -> [Side; 2] {
        let (old, new) = (self.old.and(region), self.new.and(region));
        [
            (new, new.len() / 2 + 1),
            (old, (old.len() + self.lost.and(region).len()) / 2 + 1),
        ]
    }

    /// What a quorum needs of single regions. It never needs replicas that a region has lost, or
    /// does not have yet.
    fn parts(&self) -> impl Iterator<Item = Side> {
        let regions = self.regions().filter(|it| !it.and(self.each).is_empty());
        regions.flat_map(move |region| {
            let old_len = self.old.or(self.lost).and(region).len();
            let (old, new) = (self.old.and(region), self.new.and(region));
            [(new, new.len()), (old, old_len)].map(|(side, len)| {
                let need = if self.is_half_enough {
                    len.div_ceil(2)
                } else {
                    len / 2 + 1
                };
                (side, need.min(side.len()))
            })
        })
    }

    /// Whether `set` contains a quorum.
    #[inline]
    pub fn is_quorum(&self, set: ReplicaSet) -> bool {
        let is_usual = self.followers == [ReplicaSet::EMPTY; 2] && self.each.is_empty();
        if is_usual && self.old == self.new && self.old_len == self.new.len() {
            set.and(self.new).len() > self.old_len / 2
        } else {
            self.meets_all_sides(set)
        }
    }

    fn meets_all_sides(&self, set: ReplicaSet) -> bool {
        let is_met = |(side, need): Side| set.and(side).len() >= need;
        self.majorities().into_iter().all(is_met)
            && (self.each.is_empty() || self.parts().all(is_met))
    }

    /// Whether `set` contains what every quorum needs of the old replicas.
    pub fn is_quorum_of_old(&self, set: ReplicaSet) -> bool {
        let [_, (old, need)] = self.majorities();
        set.and(old).len() >= need
    }

    /// Whether every quorum has all old replicas, because a loss was accepted (2.5, H5).
    pub fn needs_all_survivors(&self) -> bool {
        !self.old.is_empty() && self.old.without(self.followers[0]).is_empty()
    }

    /// Whether `set` is enough for a level, where each key has this number of replicas.
    pub fn meets(&self, level: Level, replicas: usize, set: ReplicaSet) -> bool {
        let missing = || self.all().without(set).len();
        match level {
            Level::Count(n) => {
                let count = usize::from(n.get());
                let majority = replicas / 2 + 1;
                // Silenced replicas count in `replicas`, and confirm nothing.
                if set.and(self.all()).len() < count {
                    return false;
                }
                if count < majority {
                    return self.has(set, count);
                }
                // Above the majority, this counts the missing replicas. While the replicas change,
                // that is at least as strict as counting the present ones in the old and in the new
                // set.
                self.is_quorum(set)
                    && self.has(set, count)
                    && count <= replicas
                    && (count == majority || missing() <= replicas - count)
            }
            Level::Quorum | Level::Serial => self.is_quorum(set),
            Level::All => self.is_quorum(set) && missing() == 0,
        }
    }

    /// Whether `set` contains at least `count` of the old replicas and at least `count` of the new
    /// ones, followers included. A majority is enough even if `count` is higher, so this is for
    /// levels below a quorum.
    pub fn has(&self, set: ReplicaSet, count: usize) -> bool {
        let (need, have) = self.count(set, count);
        have >= need
    }

    /// Returns how many replicas [`has`](Self::has) needs, and how many of them `set` contains.
    /// While the replicas change, this counts the old or the new ones, whichever lack more.
    pub fn count(&self, set: ReplicaSet, count: usize) -> (usize, usize) {
        let sides = [(self.new, self.new.len()), (self.old, self.old_len)];
        most_lacking(sides.map(|(side, len)| (side, count.min(len / 2 + 1))), set)
    }

    /// Like [`count`](Self::count), for a quorum.
    pub fn count_quorum(&self, set: ReplicaSet) -> (usize, usize) {
        let lacking = self
            .parts()
            .filter(|(side, need)| set.and(*side).len() < *need);
        most_lacking(lacking.chain(self.majorities()), set)
    }

    /// Like [`count`](Self::count), for a majority of one region.
    pub fn count_in(&self, region: ReplicaSet, set: ReplicaSet) -> (usize, usize) {
        most_lacking(self.majorities_in(region), set)
    }

    /// Whether every majority of a region is a quorum.
    pub fn is_decided_in(&self, region: ReplicaSet) -> bool {
        self.decided_in(region) == [true; 2]
    }

    /// Whether that was so before the change. If nothing changes, this is the same.
    pub fn was_decided_in(&self, region: ReplicaSet) -> bool {
        self.decided_in(region)[1]
    }

    /// Whether every majority of a region has a majority of the new replicas, and of the old ones.
    fn decided_in(&self, region: ReplicaSet) -> [bool; 2] {
        let (all, near) = (self.majorities(), self.majorities_in(region));
        std::array::from_fn(|at| {
            let ((side, need), (local, have)) = (all[at], near[at]);
            !local.is_empty() && have >= need + local.without(side).len()
        })
    }

    /// Whether the replicas that are not in `lost` contain a quorum.
    pub fn is_possible(&self, lost: ReplicaSet) -> bool {
        self.is_quorum(self.all().without(lost))
    }

    /// All replicas, the old and the new ones.
    pub fn all(&self) -> ReplicaSet {
        self.old.or(self.new)
    }

    /// The old replicas that have their data.
    pub fn old(&self) -> ReplicaSet {
        self.old
    }

    /// The new replicas, or the present ones if nothing changes.
    pub fn target(&self) -> ReplicaSet {
        self.new
    }

    /// The replicas that count for no majority, neither as old nor as new ones.
    pub fn followers(&self) -> ReplicaSet {
        self.all().without(self.deciding())
    }

    /// The replicas that count for a majority, as old or as new ones.
    pub fn deciding(&self) -> ReplicaSet {
        let [(new, _), (old, _)] = self.majorities();
        old.or(new)
    }

    /// Whether no replica comes, goes or changes its role.
    pub fn is_settled(&self) -> bool {
        let [old, new] = self.followers;
        self.old == self.new && self.old_len == self.new.len() && old == new
    }

    /// Reorders replicas so that the first ones are a quorum of as few as possible: those that are
    /// both old and new, and then the old and the new ones in turn. Otherwise the order stays.
    ///
    /// So most reads need no replica that is still copying, and nothing has to be written back.
    pub fn arrange(&self, order: &mut [usize]) {
        if self.old == self.new {
            return;
        }
        let (mut ranks, mut old, mut new) = ([0; MAX_REPLICAS], 1.., 1..);
        for replica in &*order {
            let rank = match (self.old.contains(*replica), self.new.contains(*replica)) {
                (true, true) => Some(0),
                (true, false) => old.next().map(|n| 2 * n),
                (false, true) => new.next().map(|n| 2 * n + 1),
                (false, false) => None,
            };
            ranks[*replica] = rank.unwrap_or(u8::MAX);
        }
        order.sort_by_key(|replica| ranks[*replica]);
    }

    /// The number of replicas that a quorum needs, of the larger set while the replicas change.
    pub fn size(&self) -> usize {
        let [(_, new), (_, old)] = self.majorities();
        old.max(new)
    }
}

/// Returns how many replicas the side needs that lacks most, and how many of them `set` contains.
fn most_lacking(sides: impl IntoIterator<Item = Side>, set: ReplicaSet) -> (usize, usize) {
    let counts = sides
        .into_iter()
        .map(|(side, need)| (need, set.and(side).len()));
    counts
        .max_by_key(|(need, have)| *need as isize - *have as isize)
        .expect("there are two sides")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majorities_and_joint_majorities() {
        let of = |r: &[usize]| r.iter().copied().collect::<ReplicaSet>();
        let three = Quorums::majority(3);
        assert!(three.is_quorum(of(&[0, 2])) && !three.is_quorum(of(&[1])));
        assert!(three.is_possible(of(&[1])) && !three.is_possible(of(&[1, 2])));
        assert!(three.has(of(&[1]), 1) && !three.has(of(&[1]), 2));
        let joint = Quorums::joint(of(&[0, 1, 2]), 3, of(&[2, 3, 4]));
        assert!(
            joint.is_quorum(of(&[1, 2, 3]))
                && !joint.is_quorum(of(&[0, 1, 2]))
                && !joint.is_quorum(of(&[2, 3, 4]))
        );
        assert_eq!(joint.all().len(), 5);
        assert_eq!(ReplicaSet::first(MAX_REPLICAS).len(), MAX_REPLICAS);
    }

    #[test]
    fn smallest_quorum_comes_first() {
        let of = |r: &[usize]| r.iter().copied().collect::<ReplicaSet>();
        let check = |new: &[usize], nearest: &[usize], expected: &[usize]| {
            let mut order = nearest.to_vec();
            Quorums::joint(of(&[0, 1, 2]), 3, of(new)).arrange(&mut order);
            assert_eq!(order, expected);
        };
        check(&[0, 1, 2], &[2, 0, 1], &[2, 0, 1]);
        check(&[0, 1, 3], &[3, 2, 1, 0], &[1, 0, 2, 3]);
        check(&[0, 3, 4], &[4, 3, 2, 1, 0], &[0, 2, 4, 1, 3]);
    }
}
