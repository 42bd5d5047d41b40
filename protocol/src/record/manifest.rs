//! `Manifest`: which chunks make up a large value.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::UploadId;

/// The length of a chunk that clients use, in bytes. A manifest may name another one.
pub const CHUNK_LEN: u32 = 1 << 20;
/// Clients cut values with more bytes than this into chunks.
pub const WHOLE_LEN: usize = 256 << 10;

/// The length of the fields before the hashes of the chunks.
const HEAD_LEN: usize = 16 + 4 + 8 + HASH_LEN;
const HASH_LEN: usize = 32;

/// The list of the chunks of a large value. It is the content of the key's record, and the chunks
/// are records of their own (see [`ChunkKey`](crate::ChunkKey)). Cheap to clone.
///
/// All chunks have the same length, except the last one, which may be shorter. The encoding is the
/// same in messages and on the disk (little-endian):
///
/// | bytes | field |
/// |---|---|
/// | 16 | the upload |
/// | 4 | length of a chunk |
/// | 8 | length of the value |
/// | 32 | BLAKE3 of the value |
/// | 32 n | BLAKE3 of each chunk |
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Manifest(Bytes);

/// The error for a manifest that contradicts itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ManifestError {
    /// The length of a chunk is not allowed.
    #[error(
        "a chunk has {} to {} bytes, not {chunk_len}",
        Manifest::MIN_CHUNK_LEN,
        Manifest::MAX_CHUNK_LEN
    )]
    ChunkLen {
        /// The length.
        chunk_len: u32,
    },
    /// The value is empty, or has too many chunks.
    #[error("a value of {len} bytes cannot be stored as {chunk_len}-byte chunks")]
    Len {
        /// The length of the value.
        len: u64,
        /// The length of a chunk.
        chunk_len: u32,
    },
    /// The number of hashes does not fit the length of the value.
    #[error("a manifest of {0} bytes does not have one hash for each chunk")]
    Hashes(usize),
}

impl Manifest {
    /// Minimum length of a chunk in bytes. Only the last one may be shorter.
    pub const MIN_CHUNK_LEN: u32 = 1 << 10;
    /// Maximum length of a chunk in bytes.
    pub const MAX_CHUNK_LEN: u32 = 1 << 20;
    /// Maximum number of chunks.
    pub const MAX_CHUNKS: u32 = 4096;

    /// Creates the manifest of a value. `hash` is the BLAKE3 of the value, and `chunks` has that of
    /// each chunk, in order.
    pub fn new(
        upload: UploadId,
        chunk_len: u32,
        len: u64,
        hash: [u8; 32],
        chunks: &[[u8; 32]],
    ) -> Result<Self, ManifestError> {
        let mut bytes = Vec::with_capacity(HEAD_LEN + HASH_LEN * chunks.len());
        bytes.extend_from_slice(&upload.0.to_le_bytes());
        bytes.extend_from_slice(&chunk_len.to_le_bytes());
        bytes.extend_from_slice(&len.to_le_bytes());
        bytes.extend_from_slice(&hash);
        bytes.extend_from_slice(chunks.as_flattened());
        Self::from_bytes(bytes.into())
    }

    /// Decodes a manifest, and checks that it does not contradict itself.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, ManifestError> {
        if bytes.len() < HEAD_LEN {
            return Err(ManifestError::Hashes(bytes.len()));
        }
        let manifest = Self(bytes);
        let (chunk_len, len) = (manifest.chunk_len(), manifest.value_len());
        if !(Self::MIN_CHUNK_LEN..=Self::MAX_CHUNK_LEN).contains(&chunk_len) {
            return Err(ManifestError::ChunkLen { chunk_len });
        }
        let count = len.div_ceil(chunk_len.into());
        if count == 0 || count > Self::MAX_CHUNKS.into() {
            return Err(ManifestError::Len { len, chunk_len });
        }
        if manifest.0.len() != HEAD_LEN + HASH_LEN * count as usize {
            return Err(ManifestError::Hashes(manifest.0.len()));
        }
        Ok(manifest)
    }

    /// The encoded manifest.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// The upload that the chunks belong to. No other value uses them.
    pub fn upload(&self) -> UploadId {
        UploadId(u128::from_le_bytes(self.array(0)))
    }

    /// The length of each chunk but the last one, in bytes.
    pub fn chunk_len(&self) -> u32 {
        u32::from_le_bytes(self.array(16))
    }

    /// The length of the value in bytes. Never 0.
    pub fn value_len(&self) -> u64 {
        u64::from_le_bytes(self.array(20))
    }

    /// The BLAKE3 of the value.
    pub fn hash(&self) -> [u8; 32] {
        self.array(28)
    }

    /// The number of chunks.
    pub fn chunk_count(&self) -> u32 {
        ((self.0.len() - HEAD_LEN) / HASH_LEN) as u32
    }

    /// Returns the BLAKE3 and the length of a chunk, or `None` if there is no chunk with this
    /// index.
    pub fn chunk(&self, index: u32) -> Option<([u8; 32], u32)> {
        if index >= self.chunk_count() {
            return None;
        }
        let start = u64::from(index) * u64::from(self.chunk_len());
        let len = (self.value_len() - start).min(self.chunk_len().into());
        let hash = self.array(HEAD_LEN + HASH_LEN * index as usize);
        Some((hash, len as u32))
    }

    /// Whether the value is these bytes. Hashes them if the length fits.
    pub fn is_of(&self, value: &[u8]) -> bool {
        self.value_len() == value.len() as u64 && *blake3::hash(value).as_bytes() == self.hash()
    }

    /// The bytes from `at` on. The constructor has checked that they are there.
    fn array<const N: usize>(&self, at: usize) -> [u8; N] {
        *self.0[at..].first_chunk().expect("the length was checked")
    }
}

impl fmt::Debug for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Manifest")
            .field("upload", &self.upload())
            .field("chunk_len", &self.chunk_len())
            .field("value_len", &self.value_len())
            .finish_non_exhaustive()
    }
}

impl Serialize for Manifest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Manifest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: Vec<u8> = serde_bytes::deserialize(deserializer)?;
        Self::from_bytes(bytes.into()).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: UploadId = UploadId(7);

    #[test]
    fn a_manifest_names_every_chunk() {
        let hashes = [[1; 32], [2; 32], [3; 32]];
        let manifest = Manifest::new(ID, 1024, 2049, [9; 32], &hashes).expect("sound");
        assert_eq!(manifest.upload(), ID);
        assert_eq!((manifest.hash(), manifest.value_len()), ([9; 32], 2049));
        let chunks: Vec<_> = (0..4).map(|index| manifest.chunk(index)).collect();
        let expected = [([1; 32], 1024), ([2; 32], 1024), ([3; 32], 1)];
        assert_eq!(chunks[..3], expected.map(Some));
        assert_eq!(chunks[3], None);
        assert_eq!(
            Manifest::from_bytes(manifest.as_bytes().clone()),
            Ok(manifest)
        );
    }

    #[test]
    fn what_contradicts_itself_is_refused() {
        let check = |chunk_len, len, chunks, expected| {
            let made = Manifest::new(ID, chunk_len, len, [0; 32], &vec![[0; 32]; chunks]);
            assert_eq!(made.err(), expected, "{chunk_len} {len} {chunks}");
        };
        let len = |len, chunk_len| Some(ManifestError::Len { len, chunk_len });
        let chunk_len = |chunk_len| Some(ManifestError::ChunkLen { chunk_len });
        check(1024, 1024, 1, None);
        check(1 << 20, 4096 << 20, 4096, None);
        check(1023, 1023, 1, chunk_len(1023));
        check((1 << 20) + 1, 1, 1, chunk_len((1 << 20) + 1));
        check(1024, 0, 0, len(0, 1024));
        check(1024, (4096 << 10) + 1, 4097, len((4096 << 10) + 1, 1024));
        check(1024, u64::MAX, 1, len(u64::MAX, 1024));
        check(1024, 1025, 1, Some(ManifestError::Hashes(HEAD_LEN + 32)));
        check(1024, 1024, 2, Some(ManifestError::Hashes(HEAD_LEN + 64)));
        for len in [0, 1, HEAD_LEN - 1] {
            let short = Manifest::from_bytes(vec![0; len].into());
            assert_eq!(short, Err(ManifestError::Hashes(len)));
        }
    }

    #[test]
    fn a_value_is_compared_by_its_hash() {
        let value = vec![5; 1500];
        let hash = *blake3::hash(&value).as_bytes();
        let manifest = Manifest::new(ID, 1024, 1500, hash, &[[0; 32]; 2]).expect("sound");
        assert!(manifest.is_of(&value));
        assert!(!manifest.is_of(&value[1..]));
        assert!(!manifest.is_of(&[6; 1500]));
    }
}
