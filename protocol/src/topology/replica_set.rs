//! `ReplicaSet`: some replicas of a partition. A replica's number is its place in the preference
//! list.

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
    #[inline]
    pub fn insert(&mut self, replica: usize) -> bool {
        assert!(replica < MAX_REPLICAS, "at most {MAX_REPLICAS} replicas");
        let before = self.0;
        self.0 |= 1 << replica;
        self.0 != before
    }

    /// Whether the set contains a replica.
    #[inline]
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

    /// The replicas that are in either set.
    pub fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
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
