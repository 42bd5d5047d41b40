//! Compressed blocks. [The module above](super) has their format.

use bytes::Bytes;
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

/// Where a plain block has the number of its offsets, which is never 0.
const MARK: [u8; 2] = [0; 2];
/// Most blocks in a row that are not tried.
const LONGEST_PAUSE: u32 = 31;

/// Compresses the blocks of a table where that pays. After each block that does not shrink, it
/// leaves out twice as many as before. So data that does not compress costs next to nothing.
#[derive(Default)]
pub(crate) struct Compressor {
    buffer: Vec<u8>,
    /// How many blocks were to be left out after the last try, and how many still are.
    pause: u32,
    left: u32,
    /// Bytes that were saved so far.
    pub(crate) saved: u64,
}

impl Compressor {
    /// Returns the compressed form of a block without its checksum, if it saves a quarter.
    pub(crate) fn compress(&mut self, block: &[u8]) -> Option<&[u8]> {
        if self.left > 0 {
            self.left -= 1;
            return None;
        }
        let plain_len = u16::try_from(block.len()).ok()?;
        self.buffer.resize(get_maximum_output_size(block.len()), 0);
        let len = compress_into(block, &mut self.buffer).ok()?;
        self.buffer.truncate(len);
        self.buffer.extend_from_slice(&plain_len.to_le_bytes());
        self.buffer.extend_from_slice(&MARK);
        if self.buffer.len() > block.len() - block.len() / 4 {
            self.pause = (2 * self.pause + 1).min(LONGEST_PAUSE);
            self.left = self.pause;
            return None;
        }
        self.pause = 0;
        self.saved += (block.len() - self.buffer.len()) as u64;
        Some(&self.buffer)
    }
}

/// Returns the plain form of a stored block, with four bytes for its checksum at the end. Returns
/// `None` if it is compressed and makes no sense.
pub(crate) fn expand(stored: Bytes) -> Option<Bytes> {
    let contents = stored.get(..stored.len().checked_sub(4)?)?;
    let Some(marked) = contents.strip_suffix(&MARK) else {
        return Some(stored);
    };
    let (compressed, len) = marked.split_last_chunk::<2>()?;
    let len = usize::from(u16::from_le_bytes(*len));
    let mut plain = vec![0; len + 4];
    (decompress_into(compressed, &mut plain[..len]).ok()? == len).then(|| plain.into())
}
