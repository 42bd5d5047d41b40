//! `Quorums`: which sets of replicas are quorums. A replica's number is its place in the preference
//! list of its partition.

/// Maximum number of replicas of a partition. While they change, old and new ones count together.
pub const MAX_REPLICAS: usize = 32;

/// A set of replica numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct ReplicaSet(u32);

impl ReplicaSet {
    /// No replica.
    pub const EMPTY: Self = Self(0);

    /// The replicas 0 to `count - 1`.
    pub fn first(count: usize) -> Self {
        assert!(count <= MAX_REPLICAS, "at most {MAX_REPLICAS} replicas");
        Self(((1u64 << count) - 1) as u32)
    }

    /// Adds a replica. Returns `false` if it was there already.
    pub fn insert(&mut self, replica: usize) -> bool {
        assert!(replica < MAX_REPLICAS, "at most {MAX_REPLICAS} replicas");
        let before = self.0;
        self.0 |= 1 << replica;
        self.0 != before
    }

    /// Whether the set contains a replica.
    pub fn contains(self, replica: usize) -> bool {
        replica < MAX_REPLICAS && self.0 >> replica & 1 == 1
    }

    /// The number of replicas in the set.
    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Whether the set is empty.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The replicas that are in both sets.
    pub fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The replicas that are in this set and not in the other.
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The replica numbers, in order.
    pub fn iter(self) -> impl Iterator<Item = usize> {
        let mut left = self.0;
        std::iter::from_fn(move || {
            let next = left.trailing_zeros();
            left &= left.wrapping_sub(1);
            (next < u32::BITS).then_some(next as usize)
        })
    }
}

impl FromIterator<usize> for ReplicaSet {
    fn from_iter<I: IntoIterator<Item = usize>>(replicas: I) -> Self {
        let mut set = Self::EMPTY;
        for replica in replicas {
            set.insert(replica);
        }
        set
    }
}

/// The quorums of a partition. A quorum is a majority of its replicas. While the replicas change,
/// it is a majority of the old and of the new ones (docs/protocol.md 1.9).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quorums {
    old: ReplicaSet,
    /// The number of old replicas. Those that lost their data are not in `old`, and still count
    /// here.
    old_len: usize,
    new: ReplicaSet,
}

impl Quorums {
    /// The majorities of the replicas 0 to `count - 1`.
    pub fn majority(count: usize) -> Self {
        let all = ReplicaSet::first(count);
        Self::joint(all, count, all)
    }

    /// The sets that contain a majority of `old_len` replicas, all of them in `old`, and a majority
    /// of `new`.
    pub fn joint(old: ReplicaSet, old_len: usize, new: ReplicaSet) -> Self {
        Self { old, old_len, new }
    }

    /// Whether `set` contains a quorum.
    pub fn is_quorum(&self, set: ReplicaSet) -> bool {
        self.has(set, usize::MAX)
    }

    /// Whether `set` contains at least `count` of the old replicas and at least `count` of the new
    /// ones. A majority is enough even if `count` is higher, so this is for levels below a quorum.
    pub fn has(&self, set: ReplicaSet, count: usize) -> bool {
        let sets = [(self.old, self.old_len), (self.new, self.new.len())];
        sets.iter()
            .all(|(s, len)| set.and(*s).len() >= count.min(len / 2 + 1))
    }

    /// Returns how many replicas [`has`](Self::has) needs, and how many of them `set` contains.
    /// While the replicas change, this counts the old or the new ones, whichever lack more.
    pub fn count(&self, set: ReplicaSet, count: usize) -> (usize, usize) {
        let sides = [(self.new, self.new.len()), (self.old, self.old_len)];
        let sides = sides.map(|(side, len)| (count.min(len / 2 + 1), set.and(side).len()));
        let lack = |(need, have): &(usize, usize)| *need as isize - *have as isize;
        sides.into_iter().max_by_key(lack).expect("there are two")
    }

    /// Like [`count`](Self::count), for a quorum.
    pub fn count_quorum(&self, set: ReplicaSet) -> (usize, usize) {
        self.count(set, usize::MAX)
    }

    /// Whether the replicas that are not in `lost` contain a quorum.
    pub fn is_possible(&self, lost: ReplicaSet) -> bool {
        self.is_quorum(self.all().without(lost))
    }

    /// All replicas, the old and the new ones.
    pub fn all(&self) -> ReplicaSet {
        ReplicaSet(self.old.0 | self.new.0)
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
        self.old_len.max(self.new.len()) / 2 + 1
    }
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
