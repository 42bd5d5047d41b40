//! `ChunkKey`: the key under which a replica holds a chunk of a large value.

use crate::id::{PartitionId, UploadId};
use crate::key::Key;

/// The length of an encoded key.
const LEN: usize = 2 + 16 + 4 + 32;

/// The key of a chunk, in the [keyspace for chunks](crate::KeyspaceId::chunks) that belongs to the
/// value's keyspace.
///
/// The partition is that of the value's key, so the same replicas hold both. The hash makes a chunk
/// immutable: storing it twice does no harm, and a replica refuses bytes that do not fit. The
/// fields are encoded in this order with the high bytes first, so the chunks of an upload lie
/// together and in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ChunkKey {
    /// The partition of the value's key.
    pub partition: PartitionId,
    /// The upload that the chunk belongs to.
    pub upload: UploadId,
    /// The place of the chunk in the value, from 0, or [`ChunkKey::OWNER`].
    pub index: u32,
    /// The BLAKE3 of the chunk.
    pub hash: [u8; 32],
}

impl ChunkKey {
    /// The index of an entry that says which key an upload belongs to. Only replicas write it.
    pub const OWNER: u32 = u32::MAX;

    /// Creates the key of an upload's owner entry.
    pub fn owner(partition: PartitionId, upload: UploadId) -> Self {
        Self {
            partition,
            upload,
            index: Self::OWNER,
            hash: [0; 32],
        }
    }

    /// Encodes the key.
    pub fn to_key(&self) -> Key {
        let mut bytes = Vec::with_capacity(LEN);
        bytes.extend_from_slice(&self.partition.0.to_be_bytes());
        bytes.extend_from_slice(&self.upload.0.to_be_bytes());
        bytes.extend_from_slice(&self.index.to_be_bytes());
        bytes.extend_from_slice(&self.hash);
        Key::new(bytes).expect("short and not empty")
    }

    /// Decodes a key. Returns `None` if it is none of a chunk.
    pub fn from_bytes(key: &[u8]) -> Option<Self> {
        let (partition, rest) = key.split_first_chunk()?;
        let (upload, rest) = rest.split_first_chunk()?;
        let (index, rest) = rest.split_first_chunk()?;
        Some(Self {
            partition: PartitionId(u16::from_be_bytes(*partition)),
            upload: UploadId(u128::from_be_bytes(*upload)),
            index: u32::from_be_bytes(*index),
            hash: rest.try_into().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_lie_in_the_order_of_upload_and_index() {
        let key = |partition, upload, index, hash| ChunkKey {
            partition: PartitionId(partition),
            upload: UploadId(upload),
            index,
            hash: [hash; 32],
        };
        let keys = [
            key(1, 5, 0, 9),
            key(1, 5, 256, 0),
            ChunkKey::owner(PartitionId(1), UploadId(5)),
            key(1, 6, 0, 0),
            key(256, 0, 0, 0),
        ];
        assert!(keys.is_sorted_by_key(|key| key.to_key()));
        for key in keys {
            let bytes = key.to_key().to_bytes();
            assert_eq!(ChunkKey::from_bytes(&bytes), Some(key));
            assert_eq!(ChunkKey::from_bytes(&bytes[1..]), None);
            assert_eq!(ChunkKey::from_bytes(&[&bytes[..], &[0]].concat()), None);
        }
    }
}
