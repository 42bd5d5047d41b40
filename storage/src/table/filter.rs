//! Bloom filters: they pass every key that is in the table. Of other keys they pass about one in
//! 750 (a false positive), or one in two thousand above the lowest level.
//!
//! A filter is split into blocks of 32 bytes (Putze, Sanders, Singler 2007; the layout of Parquet),
//! so that a lookup touches one cache line. The high 32 bits of the key's hash, times the number of
//! blocks, shifted right by 32, choose the block. In each of its eight words of 32 bits, the low 32
//! bits of the hash, times the word's odd number, shifted right by 27, choose a bit. A filter
//! without blocks passes every key.

const SALTS: [u32; 8] = [
    0x47b6_137b,
    0x4497_4d91,
    0x8824_ad5b,
    0xa2b7_289d,
    0x7054_95c7,
    0x2df1_424b,
    0x9efc_4947,
    0x5c6b_fb31,
];
/// For a table with nothing older below it. Most keys are usually there. Each put looks its key up
/// first, so a false positive makes the put of a new key wait for the disk.
pub(crate) const BITS_PER_KEY: usize = 16;
/// For a table above that. An absent key is tested by one filter in each level, and by many if much
/// was written recently. So the few keys of the upper levels cause most false positives, and more
/// bits for them pay off (Monkey: Dayan, Athanassoulis, Idreos 2017).
pub(crate) const BITS_PER_KEY_ABOVE: usize = 20;
const BLOCK_BITS: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Filter {
    blocks: Vec<[u32; 8]>,
}

impl Filter {
    pub(crate) fn of(hashes: &[u64], bits_per_key: usize) -> Self {
        let blocks = (hashes.len() * bits_per_key).div_ceil(BLOCK_BITS);
        let mut filter = Self {
            blocks: vec![[0; 8]; blocks],
        };
        for &hash in hashes {
            let block = filter.block(hash);
            for (word, salt) in filter.blocks[block].iter_mut().zip(SALTS) {
                *word |= bit(hash, salt);
            }
        }
        filter
    }

    #[inline]
    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        if self.blocks.is_empty() {
            return true;
        }
        let block = &self.blocks[self.block(hash)];
        // A branch for each word would be unpredictable.
        let has_half = |from: usize| {
            let missing = |word: usize| !block[word] & bit(hash, SALTS[word]);
            (from..from + 4).fold(0, |all, word| all | missing(word)) == 0
        };
        has_half(0) && has_half(4)
    }

    /// Returns a word in the cache line that [`may_contain`](Self::may_contain) will read.
    #[inline]
    pub(crate) fn word(&self, hash: u64) -> &u32 {
        self.blocks
            .get(self.block(hash))
            .map_or(&0, |block| &block[0])
    }

    fn block(&self, hash: u64) -> usize {
        (((hash >> 32) * self.blocks.len() as u64) >> 32) as usize
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len_bytes());
        self.blocks
            .iter()
            .flatten()
            .for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
        bytes
    }

    /// Returns `None` if the bytes are no whole number of blocks.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (blocks, odd) = bytes.as_chunks::<32>();
        let words = |block: &[u8; 32]| {
            std::array::from_fn(|word| u32::from_le_bytes(block.as_chunks().0[word]))
        };
        odd.is_empty().then(|| Self {
            blocks: blocks.iter().map(words).collect(),
        })
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.blocks.len() * 32
    }
}

#[inline]
fn bit(hash: u64, salt: u32) -> u32 {
    1 << ((hash as u32).wrapping_mul(salt) >> 27)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::hash_key;

    #[test]
    fn a_filter_passes_its_keys_and_few_others() {
        let hash_of = |n: u64| hash_key(&n.to_be_bytes());
        let hashes: Vec<u64> = (0..20_000).map(hash_of).collect();
        let wrong = |filter: &Filter| {
            (20_000..120_000)
                .filter(|n| filter.may_contain(hash_of(*n)))
                .count()
        };
        let above = Filter::of(&hashes, BITS_PER_KEY_ABOVE);
        assert!(hashes.iter().all(|hash| above.may_contain(*hash)));
        assert!(
            (1..200).contains(&wrong(&above)),
            "{} of 100,000",
            wrong(&above)
        );
        let filter = Filter::of(&hashes, BITS_PER_KEY);
        assert!(hashes.iter().all(|hash| filter.may_contain(*hash)));
        assert!(
            (50..250).contains(&wrong(&filter)),
            "{} of 100,000",
            wrong(&filter)
        );
        assert_eq!(Filter::decode(&filter.encode()), Some(filter.clone()));
        assert_eq!(filter.encode().len(), filter.len_bytes());
        assert_eq!(Filter::decode(&filter.encode()[1..]), None);
        assert!(Filter::of(&[], BITS_PER_KEY).may_contain(7));
    }

    /// Filters are stored: what a bit means is for ever.
    #[test]
    fn the_stored_form_does_not_change() {
        let filter = Filter::of(&[hash_key(b"a"), hash_key(b"dunlin")], BITS_PER_KEY);
        assert_eq!(hash_key(b"dunlin"), 13_412_099_920_676_731_665);
        assert_eq!(crc32fast::hash(&filter.encode()), 4_058_035_761);
    }
}
