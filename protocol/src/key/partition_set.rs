//! `PartitionSet`: some partitions of a keyspace.

use bytes::Bytes;

use crate::id::PartitionId;

/// The first byte of a set that is encoded as a bitmap, and of one that is encoded as ranges.
const BITMAP: u8 = 0;
const RANGES: u8 = 1;
/// Maximum number of words in a set.
const MAX_WORDS: usize = (u16::MAX as usize + 1) / 64;

/// A set of partitions, as a bitmap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct PartitionSet {
    /// The last word is not zero.
    words: Vec<u64>,
}

impl PartitionSet {
    /// Whether it has no partition.
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// The number of partitions.
    pub fn len(&self) -> usize {
        self.words.iter().map(|it| it.count_ones() as usize).sum()
    }

    /// The memory that it takes, in bytes.
    pub fn byte_len(&self) -> usize {
        size_of_val(&*self.words)
    }

    /// Whether it has this partition.
    #[inline]
    pub fn contains(&self, partition: PartitionId) -> bool {
        let (word, bit) = place(partition);
        self.words.get(word).is_some_and(|word| word & bit != 0)
    }

    /// Adds a partition.
    #[inline]
    pub fn insert(&mut self, partition: PartitionId) {
        let (word, bit) = place(partition);
        if self.words.len() <= word {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= bit;
    }

    /// Adds all partitions of another set.
    pub fn insert_all(&mut self, other: &Self) {
        if self.words.len() < other.words.len() {
            self.words.resize(other.words.len(), 0);
        }
        for (own, theirs) in self.words.iter_mut().zip(&other.words) {
            *own |= theirs;
        }
    }

    /// Whether the two sets share a partition.
    pub fn meets(&self, other: &Self) -> bool {
        self.words.iter().zip(&other.words).any(|(a, b)| a & b != 0)
    }

    /// Whether it has all partitions of another set.
    pub fn covers(&self, other: &Self) -> bool {
        let mut both = self.words.iter().zip(&other.words);
        self.words.len() >= other.words.len() && both.all(|(own, theirs)| theirs & !own == 0)
    }

    /// Removes the partitions that `other` has, too, and returns them.
    pub fn take(&mut self, other: &Self) -> Self {
        self.take_by(|word| other.words.get(word).copied().unwrap_or(0))
    }

    /// Removes the partitions before `end`, and returns them.
    pub fn take_before(&mut self, end: PartitionId) -> Self {
        let (last, bit) = place(end);
        self.take_by(|word| match word.cmp(&last) {
            std::cmp::Ordering::Less => u64::MAX,
            std::cmp::Ordering::Equal => bit - 1,
            std::cmp::Ordering::Greater => 0,
        })
    }

    fn take_by(&mut self, mask: impl Fn(usize) -> u64) -> Self {
        let take = |(at, word): (usize, &mut u64)| {
            let taken = *word & mask(at);
            *word ^= taken;
            taken
        };
        let words = self.words.iter_mut().enumerate().map(take).collect();
        *self = Self::trimmed(std::mem::take(&mut self.words));
        Self::trimmed(words)
    }

    fn trimmed(mut words: Vec<u64>) -> Self {
        while words.pop_if(|word| *word == 0).is_some() {}
        Self { words }
    }

    /// Its lowest partition at or above this one.
    pub fn first_from(&self, start: PartitionId) -> Option<PartitionId> {
        let (first, bit) = place(start);
        let mut words = self.words.iter().enumerate().skip(first);
        words.find_map(|(at, word)| {
            let word = if at == first {
                word & !(bit - 1)
            } else {
                *word
            };
            (word != 0).then(|| PartitionId((64 * at) as u16 + word.trailing_zeros() as u16))
        })
    }

    /// Its highest partition.
    pub fn last(&self) -> Option<PartitionId> {
        let bit = self.words.last()?.ilog2() as usize;
        Some(PartitionId((64 * (self.words.len() - 1) + bit) as u16))
    }

    /// Its partitions, in their order.
    pub fn iter(&self) -> impl Iterator<Item = PartitionId> + use<'_> {
        ones(self.words.iter().copied()).map(|number| PartitionId(number as u16))
    }

    /// Encodes it as ranges or as a bitmap, whichever is shorter.
    pub fn encode(&self) -> Bytes {
        // A bit of these words is set where a range begins, and after its end.
        let before = [0].iter().chain(&self.words);
        let edges = self.words.iter().chain(&[0]).zip(before);
        let edges = edges.map(|(word, before)| word ^ (word << 1 | before >> 63));
        let count: u32 = edges.clone().map(u64::count_ones).sum();
        if 2 * count as usize > self.byte_len() {
            let bitmap = self.words.iter().flat_map(|word| word.to_le_bytes());
            return [BITMAP].into_iter().chain(bitmap).collect();
        }
        // Each range has its first and its last partition.
        let ends = ones(edges).enumerate().map(|(at, edge)| edge - at % 2);
        let ends = ends.flat_map(|end| (end as u16).to_le_bytes());
        [RANGES].into_iter().chain(ends).collect()
    }

    /// Decodes what [`encode`](Self::encode) has made. Returns `None` for other bytes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first()? {
            (&BITMAP, bitmap) => match bitmap.as_chunks() {
                (words, []) if words.len() <= MAX_WORDS => Some(Self::trimmed(
                    words.iter().copied().map(u64::from_le_bytes).collect(),
                )),
                _ => None,
            },
            (&RANGES, ranges) => {
                let (ranges, []) = ranges.as_chunks() else {
                    return None;
                };
                let (mut words, mut least) = (Vec::new(), 0);
                for &[a, b, c, d] in ranges {
                    let [first, last] = [[a, b], [c, d]].map(u16::from_le_bytes).map(usize::from);
                    if first < std::mem::replace(&mut least, last + 1) || last < first {
                        return None;
                    }
                    words.resize(last / 64 + 1, 0);
                    for (at, word) in words.iter_mut().enumerate().skip(first / 64) {
                        let (low, high) = (first.saturating_sub(64 * at), (last - 64 * at).min(63));
                        *word |= u64::MAX << low & u64::MAX >> (63 - high);
                    }
                }
                Some(Self { words })
            }
            _ => None,
        }
    }
}

impl FromIterator<PartitionId> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = PartitionId>>(partitions: I) -> Self {
        let mut set = Self::default();
        partitions.into_iter().for_each(|it| set.insert(it));
        set
    }
}

/// The word of a partition, and its bit there.
fn place(partition: PartitionId) -> (usize, u64) {
    (usize::from(partition.0) / 64, 1 << (partition.0 % 64))
}

/// The numbers of the bits that are set.
fn ones(words: impl Iterator<Item = u64>) -> impl Iterator<Item = usize> {
    words.enumerate().flat_map(|(at, mut word)| {
        std::iter::from_fn(move || {
            let bit = (word != 0).then(|| word.trailing_zeros())?;
            word &= word - 1;
            Some(64 * at + bit as usize)
        })
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn samples() -> Vec<BTreeSet<u16>> {
        vec![
            BTreeSet::new(),
            BTreeSet::from([0]),
            BTreeSet::from([63, 64, u16::MAX]),
            (0..4096).collect(),
            (5..64).chain(128..700).chain(701..=701).collect(),
            (0..4096).filter(|it| it % 3 != 0).collect(),
        ]
    }

    fn set<'a>(numbers: impl IntoIterator<Item = &'a u16>) -> PartitionSet {
        numbers.into_iter().copied().map(PartitionId).collect()
    }

    #[test]
    fn it_is_a_set() {
        for a in samples() {
            assert!(set(&a).iter().map(|it| it.0).eq(a.iter().copied()));
            assert_eq!(set(&a).last(), a.last().copied().map(PartitionId));
            assert_eq!(set(&a).len(), a.len());
            for start in [0, 6, 64, 700, u16::MAX] {
                let first = a.range(start..).next().copied().map(PartitionId);
                assert_eq!(set(&a).first_from(PartitionId(start)), first);
            }
            let mut rest = set(&a);
            assert_eq!(rest.take_before(PartitionId(64)), set(a.range(..64)));
            assert_eq!(rest, set(a.range(64..)));
            for b in samples() {
                let mut rest = set(&a);
                assert_eq!(rest.covers(&set(&b)), a.is_superset(&b));
                assert_eq!(rest.meets(&set(&b)), !a.is_disjoint(&b));
                assert_eq!(rest.take(&set(&b)), set(a.intersection(&b)));
                assert_eq!(rest, set(a.difference(&b)));
                rest.insert_all(&set(&b));
                assert_eq!(rest, set(a.union(&b)));
            }
        }
    }

    #[test]
    fn it_is_encoded_in_the_shorter_way() {
        let lens = samples().into_iter().map(|numbers| {
            let encoded = set(&numbers).encode();
            assert_eq!(PartitionSet::decode(&encoded), Some(set(&numbers)));
            encoded.len()
        });
        assert_eq!(Vec::from_iter(lens), [1, 5, 9, 5, 13, 513]);
        let twice = [RANGES, 0, 0, 9, 0, 9, 0, 9, 0];
        for bytes in [&[][..], &[2], &[BITMAP, 1], &[RANGES, 2, 0, 1, 0], &twice] {
            assert_eq!(PartitionSet::decode(bytes), None, "{bytes:?}");
        }
    }
}
