//! Keys: how a caller names one, and how the index orders and hashes it.
//!
//! An encoded key is partition (2), keyspace (4), both with the high bytes first, and the key. So
//! the order of the bytes is the order of partition, keyspace and key.

use dunlin_protocol::{KeyspaceId, PartitionId};

use crate::error::Affected;

/// The length of partition and keyspace at the start of an encoded key.
pub(crate) const PREFIX_LEN: usize = 6;
/// Maximum length of an encoded key that needs no allocation.
const SHORT: usize = 128;

/// Partition and keyspace, as they are encoded.
pub(crate) type Prefix = [u8; PREFIX_LEN];

/// A key, and where it belongs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct KeyRef<'a> {
    /// The partition. The caller derives it from the key.
    pub partition: PartitionId,
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// 1 to 4,096 bytes.
    pub key: &'a [u8],
}

impl KeyRef<'_> {
    /// What damage of the key's record affects. The other replicas have every chunk of a large
    /// value, and a replica that lacks one says so and fetches it. So damage of a chunk does not
    /// make its partition suspect.
    pub(crate) fn affected(&self) -> Affected {
        if self.keyspace.is_chunks() {
            Affected::Nothing
        } else {
            Affected::Partition(self.partition)
        }
    }

    pub(crate) fn prefix(&self) -> Prefix {
        let mut prefix = Prefix::default();
        prefix[..2].copy_from_slice(&self.partition.0.to_be_bytes());
        prefix[2..].copy_from_slice(&self.keyspace.0.to_be_bytes());
        prefix
    }
}

/// Encodes a partition and keyspace.
pub(crate) fn prefix(keyspace: KeyspaceId, partition: PartitionId) -> Prefix {
    let key = KeyRef {
        partition,
        keyspace,
        key: b"",
    };
    key.prefix()
}

pub(crate) fn encode_key(key: KeyRef<'_>) -> Vec<u8> {
    [&key.prefix(), key.key].concat()
}

/// Decodes an encoded key. Returns `None` if it is too short.
pub(crate) fn split_key(key: &[u8]) -> Option<KeyRef<'_>> {
    let ([p0, p1, keyspace @ ..], key) = key.split_first_chunk::<PREFIX_LEN>()?;
    Some(KeyRef {
        partition: PartitionId(u16::from_be_bytes([*p0, *p1])),
        keyspace: KeyspaceId(u32::from_be_bytes(*keyspace)),
        key,
    })
}

/// Returns the first 16 bytes of an encoded key as a number. If the numbers of two keys differ, the
/// keys have the same order.
#[inline]
pub(crate) fn key_head(key: &[u8]) -> u128 {
    if let Some(head) = key.first_chunk() {
        return u128::from_be_bytes(*head);
    }
    let mut head = [0; 16];
    head[..key.len()].copy_from_slice(key);
    u128::from_be_bytes(head)
}

/// Hashes an encoded key with XXH3 (64 bits), for the memtable and for filters. Filters are stored,
/// so this never changes.
pub(crate) fn hash_key(key: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot(key)
}

/// An encoded key and its hash, made once for each operation. A short key needs no allocation.
pub(crate) struct FullKey {
    short: [u8; SHORT],
    len: usize,
    long: Vec<u8>,
    pub(crate) hash: u64,
}

impl FullKey {
    #[inline]
    pub(crate) fn new(key: KeyRef<'_>) -> Self {
        let mut full = Self {
            short: [0; SHORT],
            len: PREFIX_LEN + key.key.len(),
            long: Vec::new(),
            hash: 0,
        };
        if full.len <= SHORT {
            full.short[..PREFIX_LEN].copy_from_slice(&key.prefix());
            full.short[PREFIX_LEN..full.len].copy_from_slice(key.key);
        } else {
            full.long = encode_key(key);
        }
        full.hash = hash_key(full.bytes());
        full
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        if self.len <= SHORT {
            &self.short[..self.len]
        } else {
            &self.long
        }
    }
}
