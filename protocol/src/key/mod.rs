//! `Key`, and the partition that a key belongs to.
//!
//! `cell` and `chunk` have the keys of fields and of chunks. `prefix` keeps keys in one partition,
//! and `partition_set` has sets of partitions.

pub(crate) mod cell;
pub(crate) mod chunk;
pub(crate) mod partition_set;
pub(crate) mod prefix;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::{KeyspaceId, PartitionId};
use crate::key::chunk::ChunkKey;

/// A key: 1 to [`Key::MAX_LEN`] bytes of any kind. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

/// The error for bytes that are no key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyError {
    /// There are no bytes.
    #[error("a key has at least one byte")]
    Empty,
    /// There are more than [`Key::MAX_LEN`] bytes.
    #[error("a key has at most {} bytes, not {len}", Key::MAX_LEN)]
    TooLong {
        /// The number of bytes.
        len: usize,
    },
}

impl Key {
    /// Maximum length of a key in bytes.
    pub const MAX_LEN: usize = 4096;

    /// The prefix of the keys of locks.
    #[doc(hidden)]
    pub const LOCK: &[u8] = b"lock:";

    /// The prefix of *internal keys*, which hold multipart uploads. They share the replicas and
    /// byte quota of a keyspace. None of its bytes occurs in UTF-8, so it contains no delimiter.
    #[doc(hidden)]
    pub const INTERNAL: &[u8] = b"\xff\xf8\xfc\xf5\xfe\xf9\xf7\xfb\xf6\xfd\xfa\xf5\xf8\xfe\xf7\xfc";

    /// Returns whether a scan, count or feed with this prefix skips a key. Only a prefix that is
    /// internal itself finds internal keys.
    #[doc(hidden)]
    pub fn is_hidden(key: &[u8], prefix: &[u8]) -> bool {
        key.starts_with(Self::INTERNAL) && !prefix.starts_with(Self::INTERNAL)
    }

    /// The prefix of the internal keys that hold the decisions of transactions.
    #[doc(hidden)]
    pub const BOOKKEEPING: &[u8] =
        b"\xff\xf8\xfc\xf5\xfe\xf9\xf7\xfb\xf6\xfd\xfa\xf5\xf8\xfe\xf7\xfc\xf5\xf5";

    /// Returns whether a key holds Dunlin's own bookkeeping, and nothing of a tenant.
    #[doc(hidden)]
    #[inline]
    pub fn is_bookkeeping(key: &[u8]) -> bool {
        key.starts_with(Self::BOOKKEEPING)
    }

    /// How the keys end that clients read to probe a node.
    #[doc(hidden)]
    pub const PROBE: &str = "\0probe";

    /// Makes a key of these bytes.
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, KeyError> {
        let bytes = bytes.into();
        match bytes.len() {
            0 => Err(KeyError::Empty),
            len if len > Self::MAX_LEN => Err(KeyError::TooLong { len }),
            _ => Ok(Self(bytes)),
        }
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Removes the first `len` bytes, unless none would be left.
    #[doc(hidden)]
    pub fn strip(&mut self, len: usize) {
        if len < self.0.len() {
            bytes::Buf::advance(&mut self.0, len);
        }
    }

    /// The bytes, without a copy.
    pub fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({self})")
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(f)
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: Vec<u8> = serde_bytes::deserialize(deserializer)?;
        Self::new(bytes).map_err(serde::de::Error::custom)
    }
}

/// How a cluster divides its hash space: into `2^bits` equal partitions, with 6 to 16 bits. The
/// number is fixed when the cluster is founded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct Partitioning(u8);

/// The error for a number of bits that is not 6 to 16.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a cluster has 2^6 to 2^16 partitions, not 2^{0}")]
pub struct PartitioningError(u8);

impl Partitioning {
    /// 4,096 partitions.
    pub const DEFAULT: Self = Self(12);

    /// Creates a division into `2^bits` partitions.
    pub const fn new(bits: u8) -> Result<Self, PartitioningError> {
        if bits < 6 || bits > 16 {
            Err(PartitioningError(bits))
        } else {
            Ok(Self(bits))
        }
    }

    /// The number of partitions.
    pub const fn count(self) -> u32 {
        1 << self.0
    }

    /// All partitions, in order.
    pub fn all(self) -> impl DoubleEndedIterator<Item = PartitionId> + Clone {
        (0..=u16::MAX >> (16 - self.0)).map(PartitionId)
    }

    /// Returns the partition of a key: the highest bits of BLAKE3 over the keyspace id (4 bytes,
    /// little-endian) and `partition_key`. This is the whole key, or its [prefix](crate::KeyPrefix)
    /// if the keyspace is partitioned by that. `Topology::partition_of` knows which.
    ///
    /// A chunk belongs to the partition that [its key](crate::ChunkKey) names.
    pub fn partition(self, keyspace: KeyspaceId, partition_key: &[u8]) -> PartitionId {
        if keyspace.is_chunks() {
            return ChunkKey::from_bytes(partition_key).map_or(PartitionId(0), |key| key.partition);
        }
        let (id, mut short) = (keyspace.0.to_le_bytes(), [0; 128]);
        // One call is cheaper than a hasher.
        let hash = match short.get_mut(..id.len() + partition_key.len()) {
            Some(both) => {
                both[..id.len()].copy_from_slice(&id);
                both[id.len()..].copy_from_slice(partition_key);
                blake3::hash(both)
            }
            None => blake3::Hasher::new()
                .update(&id)
                .update(partition_key)
                .finalize(),
        };
        let top = u16::from_be_bytes([hash.as_bytes()[0], hash.as_bytes()[1]]);
        PartitionId(top >> (16 - self.0))
    }
}

impl TryFrom<u8> for Partitioning {
    type Error = PartitioningError;
    fn try_from(bits: u8) -> Result<Self, PartitioningError> {
        Self::new(bits)
    }
}

impl From<Partitioning> for u8 {
    fn from(p: Partitioning) -> u8 {
        p.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_bounds() {
        assert_eq!(Key::new(""), Err(KeyError::Empty));
        assert!(Key::new(vec![0xff; Key::MAX_LEN]).is_ok());
        assert_eq!(
            Key::new(vec![0; Key::MAX_LEN + 1]),
            Err(KeyError::TooLong { len: 4097 })
        );
    }

    #[test]
    fn partitions_are_the_same_for_ever() {
        let six = Partitioning::new(6).expect("in range");
        let sixteen = Partitioning::new(16).expect("in range");
        let golden: Vec<_> = [&b"a"[..], b"user:1", b"\x00\xff"]
            .into_iter()
            .map(|k| {
                (
                    six.partition(KeyspaceId::DEFAULT, k).0,
                    sixteen.partition(KeyspaceId::DEFAULT, k).0,
                )
            })
            .collect();
        assert_eq!(golden, GOLDEN);
        assert_eq!(sixteen.all().count(), 65536);
        assert_eq!(six.all().last(), Some(PartitionId(63)));
        assert!(Partitioning::new(5).is_err() && Partitioning::new(17).is_err());
    }

    const GOLDEN: [(u16, u16); 3] = [(6, 6350), (41, 42401), (26, 27304)];
}
