//! [`Index`]: the end of a segment, which says what its blocks have.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::block::MAX_BLOCK_LEN;
use super::seal::{Kind, Sealed};
use super::{ChunkName, SegmentName};

/// Where the index of a segment is. It ends the file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Extent {
    pub(crate) segment: SegmentName,
    pub(crate) offset: u32,
    pub(crate) len: u32,
    /// BLAKE3 of the sealed index, so that no other one can take its place.
    #[serde(with = "serde_bytes")]
    pub(crate) hash: [u8; 32],
}

/// What a segment has. Its records are sorted by partition and key. A partition may continue in
/// later segments of the layer.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Index {
    /// The blocks, which follow each other from the beginning of the file.
    pub(crate) blocks: Vec<Block>,
    /// The partitions that begin anew here. Earlier segments and layers do not count for them.
    pub(crate) resets: Vec<u16>,
    /// The chunks that the records name.
    pub(crate) chunks: Vec<ChunkName>,
    /// The segments of the layer before this one. Only a segment that ends a layer names them.
    pub(crate) earlier: Vec<Extent>,
}

/// A zstd frame with records.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) len: u32,
    /// BLAKE3 of the frame, as it is stored.
    #[serde(with = "serde_bytes")]
    pub(crate) hash: [u8; 32],
    /// The partitions of its records, in order.
    pub(crate) partitions: Vec<u16>,
}

impl Extent {
    pub(crate) fn range(&self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.len)
    }

    pub(super) fn is_valid(&self) -> bool {
        (1..=Kind::Index.max_sealed_len()).contains(&self.len.into())
    }
}

impl Index {
    /// Returns each block with its place in the file.
    pub(crate) fn places(&self) -> impl Iterator<Item = (Range<u64>, &Block)> {
        self.blocks.iter().scan(0, |end, block| {
            let start = std::mem::replace(end, *end + u64::from(block.len));
            Some((start..*end, block))
        })
    }
}

impl Sealed for Index {
    const KIND: Kind = Kind::Index;

    fn is_valid(&self) -> bool {
        let is_valid = |block: &Block| {
            (1..=2 * MAX_BLOCK_LEN).contains(&(block.len as usize))
                && block.partitions.is_sorted_by(|a, b| a < b)
        };
        self.blocks.iter().all(is_valid) && self.earlier.iter().all(Extent::is_valid)
    }
}
