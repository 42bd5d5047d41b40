//! `Buffer`: bytes of the log that are not written yet.
//!
//! They are kept in chunks of equal length, which are reused, the last one first. So a burst of
//! writes copies nothing into ever longer buffers, and the writer thread reads memory that is still
//! in the processor's cache.

/// The length of a chunk. Each chunk is written with one call.
const CHUNK_LEN: usize = 64 << 10;
/// Maximum number of chunks that are kept for reuse.
const KEPT_CHUNKS: usize = 64;

/// Chunks that can be reused.
#[derive(Default)]
pub(crate) struct SpareChunks(Vec<Vec<u8>>);

impl SpareChunks {
    fn take(&mut self) -> Vec<u8> {
        self.0
            .pop()
            .unwrap_or_else(|| Vec::with_capacity(CHUNK_LEN))
    }

    /// Takes back the chunks of a buffer that is no longer needed.
    pub(crate) fn put(&mut self, buffer: Buffer) {
        let space = KEPT_CHUNKS.saturating_sub(self.0.len());
        self.0
            .extend(buffer.chunks.into_iter().take(space).map(|mut chunk| {
                chunk.clear();
                chunk
            }));
    }

    /// Frees all chunks.
    pub(crate) fn clear(&mut self) {
        self.0 = Vec::new();
    }
}

/// Bytes in chunks. All chunks except the last one are full.
#[derive(Default)]
pub(crate) struct Buffer {
    chunks: Vec<Vec<u8>>,
}

impl Buffer {
    pub(crate) fn len(&self) -> u64 {
        let last = self.chunks.last().map_or(0, Vec::len);
        (self.chunks.len().saturating_sub(1) * CHUNK_LEN + last) as u64
    }

    pub(crate) fn append(&mut self, mut bytes: &[u8], spares: &mut SpareChunks) {
        while !bytes.is_empty() {
            let chunk = match self
                .chunks
                .last_mut()
                .filter(|chunk| chunk.len() < CHUNK_LEN)
            {
                Some(chunk) => chunk,
                None => self.chunks.push_mut(spares.take()),
            };
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK_LEN - chunk.len()));
            chunk.extend_from_slice(now);
            bytes = later;
        }
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.chunks.iter().map(Vec::as_slice)
    }

    /// The first chunk.
    pub(crate) fn first_mut(&mut self) -> &mut [u8] {
        self.chunks.first_mut().map_or(&mut [], Vec::as_mut_slice)
    }

    /// Copies `len` bytes from `start` on, or fewer if the buffer ends before.
    pub(crate) fn copy(&self, start: usize, len: usize) -> Vec<u8> {
        let mut copied = Vec::with_capacity(len);
        let mut from = start % CHUNK_LEN;
        for chunk in self.chunks.iter().skip(start / CHUNK_LEN) {
            let rest = chunk.get(from..).unwrap_or_default();
            copied.extend_from_slice(&rest[..rest.len().min(len - copied.len())]);
            from = 0;
        }
        copied
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_continue_from_chunk_to_chunk() {
        let (mut spares, mut all) = (SpareChunks::default(), Vec::new());
        for round in 0..3u8 {
            let mut buffer = Buffer::default();
            all.clear();
            for (n, len) in [0, 5, CHUNK_LEN - 6, 1, 3 * CHUNK_LEN, 7, CHUNK_LEN]
                .into_iter()
                .enumerate()
            {
                let bytes: Vec<u8> = (0..len)
                    .map(|at| round ^ n as u8 ^ at as u8 ^ (at >> 8) as u8)
                    .collect();
                buffer.append(&bytes, &mut spares);
                all.extend_from_slice(&bytes);
                assert_eq!(buffer.len(), all.len() as u64);
            }
            assert_eq!(buffer.chunks().collect::<Vec<_>>().concat(), all);
            for (start, len) in [
                (0, 0),
                (0, 9),
                (CHUNK_LEN - 3, 9),
                (CHUNK_LEN, 3),
                (70, all.len() - 70),
                (all.len(), 0),
            ] {
                assert_eq!(
                    buffer.copy(start, len),
                    all[start..start + len],
                    "{start} {len}"
                );
            }
            assert_eq!(buffer.copy(all.len() - 2, 9), all[all.len() - 2..]);
            buffer.first_mut()[0] = 9;
            assert_eq!(buffer.copy(0, 1), [9]);
            spares.put(buffer);
            assert_eq!(spares.0.len(), all.len().div_ceil(CHUNK_LEN));
        }
        let mut buffer = Buffer::default();
        buffer.append(&vec![1; (KEPT_CHUNKS + 9) * CHUNK_LEN], &mut spares);
        spares.put(buffer);
        assert_eq!(spares.0.len(), KEPT_CHUNKS);
        spares.clear();
        assert!(spares.0.is_empty() && Buffer::default().first_mut().is_empty());
    }
}
